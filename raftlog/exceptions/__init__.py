"""raftlog's public exceptions. The modules of this package, and the other classes in them, are internal.

Those of queries (database.py) subclass Django's. They are imported on first use (PEP 562), because the Raft packages
import the others without Django.

Each docstring tells the code that catches the exception what happened. The code that raises it adds the remedy.

A failed command's result stores the module and name of its exception, so moving such a class changes a stored format.
"""

import importlib
from typing import TYPE_CHECKING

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

if TYPE_CHECKING:
    from raftlog.exceptions.database import NotReplicable, ReadNotConfirmed, TooStale, TransactionConflict
else:

    def __getattr__(name):
        if name not in __all__:
            raise AttributeError(f"module 'raftlog.exceptions' has no attribute {name!r}")
        return getattr(importlib.import_module("raftlog.exceptions.database"), name)

    def __dir__():
        return sorted({*globals(), *__all__})
