"""raftlog's public exceptions. The modules of this package, and the other classes in them, are internal.

Those of queries (database.py) subclass Django's. They are imported lazily, because the Raft packages
import the others without Django.

Each docstring tells the code that catches the exception what happened. The code that raises it adds the remedy.

A failed command's result stores the module and name of its exception, so moving such a class changes a stored format.
"""

from raftlog.exceptions.base import (
    CommandFailed,
    CommandNotSupported,
    CommandTimedOut,
    HistoryUnavailable,
    IdempotencyKeyReused,
    InsideTransaction,
    InvalidArguments,
    LockLost,
    LockNotAcquired,
    NotProposed,
    OutcomeUnknown,
    Overloaded,
    PayloadTooLarge,
    PermanentError,
    RaftlogError,
    RaftlogWarning,
    RetryableError,
    SessionExpired,
    StaleToken,
)
lazy from raftlog.exceptions.database import NotReplicable, ReadNotConfirmed, TooStale, TransactionConflict

__all__ = [
    "CommandFailed",
    "CommandNotSupported",
    "CommandTimedOut",
    "HistoryUnavailable",
    "IdempotencyKeyReused",
    "InsideTransaction",
    "InvalidArguments",
    "LockLost",
    "LockNotAcquired",
    "NotProposed",
    "NotReplicable",
    "OutcomeUnknown",
    "Overloaded",
    "PayloadTooLarge",
    "PermanentError",
    "RaftlogError",
    "RaftlogWarning",
    "ReadNotConfirmed",
    "RetryableError",
    "SessionExpired",
    "StaleToken",
    "TooStale",
    "TransactionConflict",
]
