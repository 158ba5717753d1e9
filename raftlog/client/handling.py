"""The HTTP status and the retry rule of each of raftlog's exceptions (rule: retries).

The middleware and `retry_on_conflict` follow TABLE, and docs/reference/exceptions.md shows the table. The table has the
names of the classes, because many of them belong to higher layers or optional apps.
"""

from __future__ import annotations

import enum
from typing import Final, NamedTuple

from raftlog.exceptions import NotProposed, RaftlogError


class Retry(enum.Enum):
    """Whether the work that has raised an exception may be repeated."""

    AUTOMATIC = "automatic"  # nothing was changed, and raftlog repeats work that has had no irreversible effect
    SAFE = "safe"  # nothing was changed, and the caller or a load balancer may repeat the work
    CHECK_FIRST = "check first"  # the work may have taken effect
    NEVER = "never"  # the work would fail again, or was ended on purpose


class Handling(NamedTuple):
    """A `status` of 503 becomes 500 if a request whose method is not idempotent may have changed something."""

    status: int
    retry: Retry


AS_IN_DJANGO: Final = Handling(500, Retry.NEVER)

TABLE: Final[dict[Handling, tuple[str, ...]]] = {
    Handling(503, Retry.AUTOMATIC): ("PrimaryLost", "WriteLockLost"),
    Handling(500, Retry.AUTOMATIC): ("TransactionConflict", "UniqueConflict"),
    Handling(503, Retry.SAFE): (
        "NotProposed",
        "TransactionNotProposed",
        "NoLeader",
        "NotLeader",
        "Overloaded",
        "LeaderBusy",
        "WriteLockHeld",
        "CommandBlocked",
        "NodeCannotApply",
        "NodeUnavailable",
        "NodeSilent",
        "NodeOffLimits",
        "NodeDiverged",
        "ReadNotConfirmed",
        "TooStale",
        "DatabaseMissing",
    ),
    Handling(500, Retry.SAFE): ("DatabaseLocked", "DatabaseReplaced", "LockNotAcquired"),
    Handling(503, Retry.CHECK_FIRST): ("OutcomeUnknown", "TransactionOutcomeUnknown", "FileOutcomeUnknown"),
    Handling(500, Retry.CHECK_FIRST): ("ProposalError", "SessionExpired"),
    AS_IN_DJANGO: (
        "RaftlogError",
        "NotReplicable",
        "SchemaChanged",
        "PayloadTooLarge",
        "TransactionTooLarge",
        "CommandNotSupported",
        "ConfigurationChangeRefused",
        "CommandFailed",
        "CommandTimedOut",
        "CommandCrashed",
        "NotMigrated",
        "IdempotencyKeyReused",
        "InsideTransaction",
        "InvalidArguments",
        "CannotEncode",
        "ChangeFeedOff",
        "HistoryUnavailable",
        "LockError",
        "LockLost",
        "StaleToken",
    ),
}

_BY_NAME: Final = {name: handling for handling, names in TABLE.items() for name in names}


def handling_of(error: BaseException | None) -> Handling:
    """Return the row of an exception's class, or else of its nearest base class."""
    if not isinstance(error, RaftlogError):
        return AS_IN_DJANGO
    if isinstance(error, NotProposed) and isinstance(error.__cause__, NotProposed):  # a query wraps the real reason
        return handling_of(error.__cause__)
    names = [each.__name__ for each in type(error).__mro__ if each.__module__.startswith("raftlog.")]
    return next(_BY_NAME[name] for name in names if name in _BY_NAME)


def is_retried(error: BaseException) -> bool:
    return handling_of(error).retry is Retry.AUTOMATIC


def is_unavailable(error: BaseException | None) -> bool:
    """Return whether another host, or a later attempt, might succeed where this host was cut off or failing over."""
    return handling_of(error).status == 503
