"""The exceptions that raftlog adds to queries. All subclass OperationalError, so existing handlers catch them.

Only those in `raftlog.exceptions.__all__` are public.
"""

import math

from django.db.utils import IntegrityError, OperationalError

from raftlog.exceptions import apply
from raftlog.exceptions.base import NotProposed, OutcomeUnknown, PayloadTooLarge, PermanentError, RetryableError


class ReadNotConfirmed(RetryableError, OperationalError):
    """The query did not run, because no leader confirmed in time that this host's database is up to date.

    Retry, or allow stale reads with `max_staleness()`."""


class TooStale(ReadNotConfirmed):
    """This host's database may be further behind than `max_staleness()` or `RAFTLOG["MAX_STALENESS"]` allows.

    `behind` is the number of seconds since a leader last confirmed the database to this process, or `math.inf` if none
    has."""

    def __init__(self, message: str, behind: float = math.inf) -> None:
        self.behind = behind
        super().__init__(message)


class TransactionConflict(RetryableError, OperationalError):
    """A concurrent transaction changed rows that this one read or wrote, or a failover ended this one.

    It was rolled back and can be retried. If another transaction took a unique value first, the exception is also an
    `IntegrityError`.
    """


class UniqueConflict(TransactionConflict, IntegrityError):
    """A concurrent transaction committed the same primary key or unique value first. This one was rolled back."""


class TransactionOutcomeUnknown(OutcomeUnknown, OperationalError):
    """The commit timed out and may still succeed. Pass `proposal_id` to `raftlog.outcome()` to find out."""


class TransactionNotProposed(NotProposed, OperationalError):
    """The transaction never reached the log, because there is no leader or node, or too many proposals are pending."""


class DatabaseLocked(RetryableError, OperationalError):
    """Other transactions held the write lock for the whole of `OPTIONS["timeout"]`. The statement did not run.

    As on Django's own SQLite backend, the message begins with "database is locked".
    """


class WriteLockLost(TransactionConflict):
    """The transaction's process was stopped or its host was cut off, so the write lock was lost.

    The transaction was rolled back.
    """


class StaleGroup(TransactionConflict):
    """A command worker's entry was rejected, because of a change of leader. Only the worker sees this exception."""


class PrimaryLost(TransactionConflict):
    """A failover ended the transaction on PostgreSQL. The transaction was rolled back and can be retried.

    A database session that an administrator or a time limit ends raises the same exception as on Django's own
    backend."""


class TransactionTooLarge(PayloadTooLarge, OperationalError):
    """The transaction exceeds `RAFTLOG["MAX_TRANSACTION_BYTES"]` or the free disk space, and was rolled back."""


class NotReplicable(PermanentError, OperationalError):
    """The statement was rejected because its effect could differ between nodes. The message suggests an alternative."""


class DatabaseReplaced(apply.DatabaseReplaced, OperationalError):
    """The database file was deleted, renamed or replaced while in use. Nothing was written to the old file."""


class DatabaseMissing(RetryableError, OperationalError):
    """The local node has not created the database file yet."""
