"""The HTTP status and the retry rule of each of raftlog's exceptions (rule: retries).

Both follow from the base classes, as docs/reference/exceptions.md describes. The middleware and `retry_on_conflict` use
them.
"""

import enum
from typing import Final, NamedTuple

from raftlog.exceptions import (
    NotProposed,
    OutcomeUnknown,
    ReadNotConfirmed,
    RetryableError,
    SessionExpired,
    TransactionConflict,
)
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.database import DatabaseMissing, PrimaryLost, WriteLockLost


class Retry(enum.Enum):
    """Whether the work that has raised an exception may be repeated."""

    AUTOMATIC = "automatic"  # nothing was changed, and raftlog repeats work that has had no irreversible effect
    SAFE = "safe"  # nothing was changed, and the caller or a load balancer may repeat the work
    CHECK_FIRST = "check first"  # the work may have taken effect
    NEVER = "never"  # the work would fail again, or was ended on purpose


class Handling(NamedTuple):
    """The HTTP status and the retry rule for one kind of exception.

    A `status` of 503 becomes 500 if a request whose method is not idempotent may have changed something.
    """

    status: int
    retry: Retry


# This host is cut off, overloaded or failing over.
_UNAVAILABLE: Final = (NotProposed, OutcomeUnknown, ReadNotConfirmed, DatabaseMissing, PrimaryLost, WriteLockLost)


def handling_of(error: BaseException | None) -> Handling:
    if isinstance(error, NotInLog) and isinstance(error.__cause__, NotInLog):  # a query wraps the real reason
        return handling_of(error.__cause__)
    is_outage = isinstance(error, _UNAVAILABLE) and not isinstance(error, SessionExpired)
    return Handling(503 if is_outage else 500, _retry_of(error))


def _retry_of(error: BaseException | None) -> Retry:
    if isinstance(error, TransactionConflict):
        return Retry.AUTOMATIC
    if isinstance(error, RetryableError):
        return Retry.SAFE
    if isinstance(error, OutcomeUnknown):
        return Retry.CHECK_FIRST
    return Retry.NEVER


def is_retried(error: BaseException) -> bool:
    return handling_of(error).retry is Retry.AUTOMATIC


def is_unavailable(error: BaseException | None) -> bool:
    """Return whether another host, or a later attempt, might succeed where this host was cut off or failing over."""
    return handling_of(error).status == 503
