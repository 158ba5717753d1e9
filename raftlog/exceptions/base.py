"""The exceptions that don't depend on Django, so that the Raft packages can raise them.

pickle and Celery rebuild an exception as `type(error)(*error.args)`. So `args` must fit the constructor, and a class
that composes its message from the arguments does that in `_message()`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar


class RaftlogError(Exception):
    """Base class of all raftlog exceptions."""

    # Puts the real name of `manage.py` into the message. Set by program.py.
    reword: ClassVar[Callable[[str], str]] = str

    def __str__(self) -> str:
        return RaftlogError.reword(self._message())

    def _message(self) -> str:
        return super().__str__()


# propose()


class ProposalError(RaftlogError):
    """A proposal did not produce a result."""


class NotProposed(ProposalError):
    """The proposal never reached the log, so it had no effect and never will. It is safe to retry."""


class NoLeader(NotProposed):
    """No leader could be reached in time, because there is no quorum or an election is in progress."""


class NotLeader(NotProposed):
    """This node is not the leader. `leader_id` is the ID of the leader, or "" if it is unknown."""

    def __init__(self, leader_id: str = "") -> None:
        self.leader_id = leader_id
        super().__init__(leader_id)

    def _message(self) -> str:
        return f"not the leader; it is {self.leader_id}" if self.leader_id else "not the leader, and none is known"


class Overloaded(NotProposed):
    """Too many proposals are pending. Retry after `retry_after` seconds."""

    def __init__(self, message: str, retry_after: float = 0.1) -> None:
        self.retry_after = retry_after
        super().__init__(message)


class LeaderBusy(Overloaded):
    """The leader is temporarily rejecting proposals, because its disk is full or leadership is being transferred."""


class WriteLockHeld(Overloaded):
    """A transaction or a schema change held the cluster's write lock for the whole timeout of a command."""


class CommandBlocked(Overloaded):
    """On PostgreSQL, another transaction held a lock that a call needs until shortly before the call's timeout.

    The call was rolled back. The message names that transaction's database process."""


class ConfigurationChangeRefused(NotProposed):
    """A membership change was rejected, because it is invalid or another change came first."""


class PayloadTooLarge(NotProposed):
    """The encoded command exceeds a size limit."""


class CommandNotSupported(NotProposed):
    """The leader's code lacks the command, or does not accept the call's arguments, so the call was not run.

    Retry once the leader runs the same release as the caller."""


class NodeCannotApply(NotProposed):
    """The local node has stopped at an entry that the node's code cannot apply. The node has not skipped anything.

    Deploy code that supports the entry and restart the node."""


class NodeUnavailable(NotProposed):
    """The local node cannot be reached. Check that `manage.py raft run` is running on this host."""


class NodeDiverged(NotProposed):
    """This host's database differs from the majority's, so its node rejects proposals and confirms no reads.

    A node whose cluster was replaced by a restore does the same. Run `manage.py raft status` for instructions."""


class OutcomeUnknown(ProposalError):
    """The proposal timed out. The proposal may have been committed, or may still commit later.

    Pass this exception's `proposal_id` attribute to `raftlog.outcome()` to find out. It is safe to retry with the same
    ID."""

    def __init__(self, message: str, proposal_id: str) -> None:
        self.proposal_id = proposal_id
        super().__init__(message, proposal_id)

    def _message(self) -> str:
        advice = f" (proposal {self.proposal_id}). Call raftlog.outcome() to find out whether it committed"
        return f"{self.args[0]}{advice if self.proposal_id else ''}"


class SessionExpired(ProposalError):
    """The proposal's client session is unknown or has expired. This attempt was not applied."""


class CommandFailed(RaftlogError):
    """The command raised an exception that is not declared. The command's changes were rolled back.

    `type_name` and `text` are the class name and message of the original exception. `traceback` is that exception's
    formatted traceback from the command's function onwards, which is also shown as the cause of this exception."""

    def __init__(self, type_name: str, text: str, traceback: str = "") -> None:
        self.type_name = type_name
        self.text = text
        self.traceback = traceback
        super().__init__(type_name, text)

    def __str__(self) -> str:
        # Not reworded, because the text is stored with the command's result, and may quote the project's data.
        return f"{self.type_name}: {self.text}"


class CommandTimedOut(CommandFailed):
    """The command was stopped at its time limit, and its changes were rolled back.

    `traceback` shows where the command was.
    """


class CommandCrashed(CommandFailed):
    """The worker's process ended while running the command, for example for lack of memory. Nothing was changed."""


class NotMigrated(RaftlogError):
    """The command uses a table or column that the replicated database lacks. The command's changes were rolled back.

    Run `manage.py migrate` and propose the command again."""

    __str__ = Exception.__str__  # as for CommandFailed


class IdempotencyKeyReused(RaftlogError):
    """The idempotency key was already used for a different operation or different arguments. Nothing was changed.

    Give each operation its own key, and reuse a key only to retry that operation."""


class InsideTransaction(RaftlogError):
    """The call is not allowed inside a command or an open transaction on the replicated database."""


class InvalidArguments(RaftlogError, TypeError):
    """The arguments do not match the command's signature or cannot be encoded. Nothing was proposed."""


# Reading


class HistoryUnavailable(RaftlogError):
    """`history()` cannot report every call from the requested start on, usually because entries have been removed."""


class ChangeFeedOff(RaftlogError):
    """The change feed is disabled or missing on this host."""


# Consensus


class InvalidEntry(RaftlogError):
    """An entry or a batch of entries violates an invariant of its type."""


class MalformedEntry(InvalidEntry):
    """A client's entry that no release of raftlog can apply, so that it fails on every host."""


class ProtocolViolation(RaftlogError):
    """A peer sent a message that no correct member of this cluster would send."""


# Storage


class StorageError(RaftlogError):
    """Base class of storage errors."""


class StorageFailed(StorageError):
    """A write or fsync failed. The state of the disk is now unknown, so this process must stop."""


class DiskFull(StorageError):
    """There is no space for an append. The log is intact, and the append can be retried once space is available."""


class LogDamaged(StorageError):
    """The log or its metadata is corrupt on disk.

    The attributes give the details: `path`, `offset` (in bytes, or None for the whole file), `what` is wrong, and a
    description of the affected `entries`."""

    path = ""
    offset: int | None = None
    what = ""
    entries = ""


class LogCompacted(StorageError):
    """The requested entries were removed by compaction. A peer that needs them fetches a snapshot instead."""


class LogTruncated(StorageError):
    """The requested entries were removed by a concurrent truncation. The reader must consult the current log."""


class DirectoryInUse(StorageError):
    """Another process owns this log directory."""


class IdentityMismatch(StorageError):
    """The directory belongs to a different node or cluster than the one in the settings."""


class LogLost(IdentityMismatch):
    """The database has applied entries that are missing from this node's log, so the node must rejoin the cluster.

    The log directory was emptied or replaced by an older copy, and the node has forgotten its votes and promises."""


class DatabaseExchanged(IdentityMismatch):
    """The database belongs to a different cluster than the log. The node can rebuild the database."""


# Snapshots


class SnapshotError(RaftlogError):
    """A database snapshot could not be created, read or installed."""


# Transport


class TransportError(RaftlogError):
    """Base class of transport errors."""


class HandshakeRefused(TransportError):
    """The peer refused the connection. `code` and `reason` are the WebSocket close code and reason."""

    def __init__(self, code: int, reason: str) -> None:
        self.code = code
        self.reason = reason
        super().__init__(code, reason)

    def _message(self) -> str:
        return f"{self.reason} (close code {self.code})"


class AddressInUse(TransportError):
    """Another program is listening on this node's address."""


class FrameRefused(TransportError):
    """A frame was too large, failed authentication or could not be decoded.

    `code` is the WebSocket close code to report to the sender."""

    def __init__(self, message: str, code: int = 4400) -> None:
        self.code = code
        super().__init__(message)


# Apply


class ApplyStopped(RaftlogError):
    """This node cannot apply an entry, because the command is unknown or the node is faulty. No entry is skipped."""


class UnknownEntry(ApplyStopped):
    """This node's code does not support the command, version, argument or entry type. Newer code may."""


class DatabaseNotAdopted(ApplyStopped):
    """The replicated database contains data that is not in any log. The node neither uses nor replaces the data.

    `found` describes the tables and rows."""

    def __init__(self, found: str) -> None:
        self.found = found
        super().__init__(found)

    def _message(self) -> str:
        return f"{self.found}. To create a cluster from this data, run: manage.py raft init --adopt"


class NeedsSnapshot(ApplyStopped):
    """Entry `index` cannot be applied here as on other nodes, so the node fetches a peer's snapshot."""

    def __init__(self, index: int, reason: str) -> None:
        self.index = index
        super().__init__(index, reason)

    def _message(self) -> str:
        return str(self.args[1])


class DatabaseReplaced(ApplyStopped):
    """The database was deleted, renamed, replaced or reverted while a process had the database open.

    The node continues with the database that is there now, and reapplies the missing entries."""


# Warnings


class RaftlogWarning(RuntimeWarning):
    """The category of every warning that raftlog issues, for use in a warnings filter."""
