"""raftlog replicates a Django project's database to several servers. These are its public names.

They are loaded on first use (PEP 562), so that importing `raftlog.consensus`, `raftlog.storage` or `raftlog.runtime`
imports no Django.
"""

from __future__ import annotations

import importlib
from typing import Any

__version__ = "1.0.0"

# Public name -> the module that has it.
_PUBLIC = {
    "command": "raftlog.client.command",
    "aoutcome": "raftlog.client.outcome",
    "idempotent": "raftlog.client.idempotent",
    "outcome": "raftlog.client.outcome",
    **dict.fromkeys(("Change", "ChangedRow", "Progress", "Reset", "achanges", "changes"), "raftlog.client.changes"),
    "follow_changes": "raftlog.client.follow",
    "is_applying": "raftlog.state_machine.apply",
    "last_index": "raftlog.client.effects",
    "retry_on_conflict": "raftlog.client.retry",
    **dict.fromkeys(
        ("acatch_up", "alinearizable", "amax_staleness", "catch_up", "linearizable", "max_staleness"),
        "raftlog.client.reads",
    ),
    "TransactionConflict": "raftlog.client.exceptions",
    "WriteLockTimeout": "raftlog.client.exceptions",
    "UniqueConflict": "raftlog.client.exceptions",
    **dict.fromkeys(("alock", "asemaphore", "lock", "semaphore"), "raftlog.contrib.locks"),
    "only_on_leader": "raftlog.contrib.leader",
    **dict.fromkeys(
        (
            "ApplyStopped",
            "ChangeFeedOff",
            "CommandFailed",
            "IdempotencyKeyReused",
            "InsideTransaction",
            "InvalidArguments",
            "NoLeader",
            "NodeUnavailable",
            "NotLeader",
            "NotMigrated",
            "NotProposed",
            "OutcomeUnknown",
            "Overloaded",
            "PayloadTooLarge",
            "ProposalError",
            "RaftlogError",
            "ReadNotConfirmed",
            "SessionExpired",
            "TooStale",
        ),
        "raftlog.exceptions",
    ),
}

# Modules that are public under a shorter name.
_MODULES = {"clock": "raftlog.runtime.clock", "leader": "raftlog.contrib.leader", "locks": "raftlog.contrib.locks"}

__all__ = ["__version__", *sorted([*_PUBLIC, *_MODULES])]  # noqa: PLE0604


def __getattr__(name: str) -> Any:
    if name in _PUBLIC:
        return getattr(importlib.import_module(_PUBLIC[name]), name)
    if name in _MODULES:
        return importlib.import_module(_MODULES[name])
    raise AttributeError(f"module 'raftlog' has no attribute {name!r}")
