"""raftlog replicates a Django project's database across several hosts. This module exports its public API.

Names are imported on first use (PEP 562), so that the Raft packages can be imported without Django.
All of them can be imported before the app registry is ready.
"""

import importlib
from typing import TYPE_CHECKING

__version__ = "0.1.0"

__all__ = [
    "Actor",
    "Change",
    "ChangedRow",
    "Command",
    "CommandContext",
    "CommandFailed",
    "CommandMiddleware",
    "CommandNotSupported",
    "CommandTimedOut",
    "FeedProgress",
    "FeedReset",
    "History",
    "HistoryUnavailable",
    "IdempotencyKeyReused",
    "IdempotentRequest",
    "InsideTransaction",
    "InvalidArguments",
    "Lease",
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
    "RecordedCall",
    "RetryableError",
    "SessionExpired",
    "StaleToken",
    "TooStale",
    "TransactionConflict",
    "actor",
    "aoutcome",
    "changes",
    "command",
    "delay_shutdown",
    "follow_changes",
    "history",
    "idempotent",
    "linearizable",
    "lock",
    "max_staleness",
    "outcome",
    "retry_on_conflict",
    "semaphore",
    "singleton",
]

if TYPE_CHECKING:
    from raftlog import exceptions as exceptions
    from raftlog.client.actor import Actor, actor
    from raftlog.client.open_work import delay_shutdown
    from raftlog.client.reads import linearizable, max_staleness
    from raftlog.client.retry import retry_on_conflict
    from raftlog.commands.context import CommandContext
    from raftlog.commands.decorator import Command, command
    from raftlog.commands.idempotent_transaction import IdempotentRequest, idempotent
    from raftlog.commands.middleware.base import CommandMiddleware
    from raftlog.commands.outcome import aoutcome, outcome
    from raftlog.contrib.locks import lock, semaphore
    from raftlog.contrib.locks.lease import Lease
    from raftlog.contrib.singleton import singleton
    from raftlog.exceptions import (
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
        NotReplicable,
        OutcomeUnknown,
        Overloaded,
        PayloadTooLarge,
        PermanentError,
        RaftlogError,
        RaftlogWarning,
        ReadNotConfirmed,
        RetryableError,
        SessionExpired,
        StaleToken,
        TooStale,
        TransactionConflict,
    )
    from raftlog.feed.changes import Change, ChangedRow, FeedProgress, FeedReset, changes
    from raftlog.feed.follow import follow_changes
    from raftlog.operations.inspection.history import History, RecordedCall, history
else:
    # Hidden from type checkers, which would otherwise accept any attribute of this module.
    def __getattr__(name):
        if name == "exceptions":  # so that `except raftlog.exceptions.Overloaded` needs no import of its own
            return importlib.import_module("raftlog.exceptions")
        if name not in __all__:
            raise AttributeError(f"module 'raftlog' has no attribute {name!r}")
        module = next((module for module, names in _EXPORTS.items() if name in names), "exceptions")
        return getattr(importlib.import_module(f"raftlog.{module}"), name)


# Where each name is defined. Those that are not listed come from raftlog.exceptions.
_EXPORTS = {
    "client.actor": ("Actor", "actor"),
    "client.open_work": ("delay_shutdown",),
    "client.reads": ("linearizable", "max_staleness"),
    "client.retry": ("retry_on_conflict",),
    "commands.context": ("CommandContext",),
    "commands.decorator": ("Command", "command"),
    "commands.idempotent_transaction": ("IdempotentRequest", "idempotent"),
    "commands.middleware.base": ("CommandMiddleware",),
    "commands.outcome": ("aoutcome", "outcome"),
    "contrib.locks": ("lock", "semaphore"),
    "contrib.locks.lease": ("Lease",),
    "contrib.singleton": ("singleton",),
    "feed.changes": ("Change", "ChangedRow", "FeedProgress", "FeedReset", "changes"),
    "feed.follow": ("follow_changes",),
    "operations.inspection.history": ("History", "RecordedCall", "history"),
}
