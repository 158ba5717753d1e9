"""raftlog replicates a Django project's database across several hosts. This module exports its public API.

Names are imported on first use (PEP 562), so that `raftlog.consensus`, `raftlog.storage` and `raftlog.runtime` can be
imported without Django. All of them can be imported before the app registry is ready.
"""

import importlib
from typing import TYPE_CHECKING

__version__ = "0.1.0"

__all__ = [
    "Change",
    "ChangeFeedOff",
    "ChangedRow",
    "CommandContext",
    "CommandFailed",
    "DatabaseLocked",
    "FeedProgress",
    "FeedReset",
    "IdempotencyKeyReused",
    "InsideTransaction",
    "InvalidArguments",
    "NoLeader",
    "NodeUnavailable",
    "NotMigrated",
    "NotProposed",
    "NotReplicable",
    "OutcomeUnknown",
    "Overloaded",
    "PayloadTooLarge",
    "ProposalError",
    "RaftlogError",
    "ReadNotConfirmed",
    "SessionExpired",
    "TooStale",
    "TransactionConflict",
    "TransactionNotProposed",
    "TransactionOutcomeUnknown",
    "UniqueConflict",
    "WriteLockLost",
    "aoutcome",
    "changes",
    "command",
    "follow_changes",
    "idempotent",
    "is_applying",
    "linearizable",
    "lock",
    "max_staleness",
    "only_on_leader",
    "outcome",
    "retry_on_conflict",
    "semaphore",
]

if TYPE_CHECKING:
    from raftlog.client.changes import Change, ChangedRow, FeedProgress, FeedReset, changes
    from raftlog.client.command import command
    from raftlog.client.exceptions import (
        DatabaseLocked,
        NotReplicable,
        ReadNotConfirmed,
        TooStale,
        TransactionConflict,
        TransactionNotProposed,
        TransactionOutcomeUnknown,
        UniqueConflict,
        WriteLockLost,
    )
    from raftlog.client.follow import follow_changes
    from raftlog.client.idempotent import idempotent
    from raftlog.client.outcome import aoutcome, outcome
    from raftlog.client.reads import linearizable, max_staleness
    from raftlog.client.retry import retry_on_conflict
    from raftlog.contrib.leader import only_on_leader
    from raftlog.contrib.locks import lock, semaphore
    from raftlog.exceptions import (
        ChangeFeedOff,
        CommandFailed,
        IdempotencyKeyReused,
        InsideTransaction,
        InvalidArguments,
        NodeUnavailable,
        NoLeader,
        NotMigrated,
        NotProposed,
        OutcomeUnknown,
        Overloaded,
        PayloadTooLarge,
        ProposalError,
        RaftlogError,
        SessionExpired,
    )
    from raftlog.state_machine.commands.context import CommandContext, is_applying
else:
    # Hidden from type checkers, which would otherwise accept any attribute of this module.
    def __getattr__(name):
        if name not in __all__:
            raise AttributeError(f"module 'raftlog' has no attribute {name!r}")
        module = next((module for module, names in _EXPORTS.items() if name in names), "exceptions")
        return getattr(importlib.import_module(f"raftlog.{module}"), name)


# Where each name is defined. Those that are not listed are in raftlog.exceptions.
_EXPORTS = {
    "client.changes": ("Change", "ChangedRow", "FeedProgress", "FeedReset", "changes"),
    "client.command": ("command",),
    "client.exceptions": (
        "NotReplicable",
        "ReadNotConfirmed",
        "TooStale",
        "TransactionConflict",
        "TransactionNotProposed",
        "TransactionOutcomeUnknown",
        "UniqueConflict",
        "DatabaseLocked",
        "WriteLockLost",
    ),
    "client.follow": ("follow_changes",),
    "client.idempotent": ("idempotent",),
    "client.outcome": ("aoutcome", "outcome"),
    "client.reads": ("linearizable", "max_staleness"),
    "client.retry": ("retry_on_conflict",),
    "contrib.leader": ("only_on_leader",),
    "contrib.locks": ("lock", "semaphore"),
    "state_machine.commands.context": ("CommandContext", "is_applying"),
}
