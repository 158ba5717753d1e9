"""The public exceptions that don't depend on Django, so that the Raft packages can raise them.

pickle and Celery rebuild an exception as `type(error)(*error.args)`. So `args` must fit the constructor, and a class
that composes its message from the arguments does that in `__str__()`.
"""


class RaftlogError(Exception):
    """Base class of all raftlog exceptions."""


# Every exception that reaches an application has exactly one of these three base classes.


class RetryableError(RaftlogError):
    """The operation changed nothing, and it is safe to repeat. A later attempt may succeed.

    In `atomic()`, repeat the whole block, unless the exception came from an `on_commit()` hook, which runs after the
    commit. Transactions and commands that had already committed stay committed."""


class OutcomeUnknown(RaftlogError):
    """The operation may have been committed, or may still commit later. Usually, it has timed out.

    Pass this exception's `proposal_id` attribute to `raftlog.outcome()` to find out. It is safe to retry a command with
    the same ID. `proposal_id` is "" if the outcome cannot be looked up, as for a transaction on PostgreSQL that this
    host could not apply."""

    def __init__(self, message: str, proposal_id: str) -> None:
        self.proposal_id = proposal_id
        super().__init__(message, proposal_id)

    def __str__(self) -> str:
        advice = f" (proposal {self.proposal_id}). Call raftlog.outcome() to find out whether it committed"
        return f"{self.args[0]}{advice if self.proposal_id else ''}"


class PermanentError(RaftlogError):
    """The operation failed, and repeating it will not help until you have fixed the cause that the message names."""


# Proposals


class NotInLog(RaftlogError):
    """Internal: the proposal was refused, so it had no effect and never will, whether or not a retry can succeed.

    Code that decides whether something may have been committed must catch this class, and not only NotProposed."""


class NotProposed(RetryableError, NotInLog):
    """The command or transaction had no effect, and never will. It is safe to retry.

    For example, there is no leader, or this host's node is not running or has stopped serving."""


class Overloaded(NotProposed):
    """The cluster is too busy to accept the proposal. Retry after `retry_after` seconds.

    Too many proposals are pending, or a transaction has held a lock that a command needs for too long."""

    def __init__(self, message: str, retry_after: float = 0.1) -> None:
        self.retry_after = retry_after
        super().__init__(message)


class PayloadTooLarge(PermanentError, NotInLog):
    """The command or transaction exceeds a size limit, or a transaction exceeds the free disk space.

    Nothing was changed."""


class SessionExpired(OutcomeUnknown):
    """The cluster no longer stores whether the proposal was applied.

    Neither `raftlog.outcome()` nor a retry with the same ID can find out, so check your data."""

    def __str__(self) -> str:
        return str(self.args[0])


# Commands


class CommandNotSupported(PermanentError, NotInLog):
    """The leader's code lacks the command, or does not accept the call's arguments, so the call was not run.

    It fails until the leader runs the same release as the caller."""


class CommandFailed(PermanentError):
    """The command raised an undeclared exception, or ended the command worker. Its changes were rolled back.

    `type_name` and `text` are the class name and message of the original exception. `traceback` is that exception's
    formatted traceback from the command's function onwards, which is also shown as the cause of this exception."""

    def __init__(self, type_name: str, text: str, traceback: str = "") -> None:
        self.type_name = type_name
        self.text = text
        self.traceback = traceback
        super().__init__(type_name, text)

    def __str__(self) -> str:
        return f"{self.type_name}: {self.text}"


class CommandTimedOut(CommandFailed):
    """The command was stopped at its time limit, and its changes were rolled back.

    `traceback` shows where the command was.
    """


class IdempotencyKeyReused(PermanentError):
    """The idempotency key was already used for a different operation or different arguments. Nothing was changed.

    Give each operation its own key, and reuse a key only to retry that operation."""


class InsideTransaction(PermanentError):
    """The call or write is not allowed inside a command, or inside the transaction that is open."""


class InvalidArguments(PermanentError, TypeError):
    """The arguments do not match the command's signature or cannot be encoded. Nothing was proposed."""


class HistoryUnavailable(PermanentError):
    """`history()` cannot report every call from the requested start on, usually because entries have been removed."""


# Locks


class LockNotAcquired(RetryableError):
    """The lock did not become free in time. The message names its holder."""


class LockLost(PermanentError):
    """The lock may have expired, and another process may hold it. Stop the work that it protects.

    What that work has already committed stays committed."""


class StaleToken(PermanentError):
    """A later holder of the lock has used this resource. The caller has lost the lock and must not change anything."""


# Warnings


class RaftlogWarning(RuntimeWarning):
    """The category of every warning that raftlog issues, for use in a warnings filter."""
