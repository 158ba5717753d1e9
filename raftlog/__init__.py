"""raftlog replicates a Django project's database across several hosts. This module exports the core's public API.

Exceptions are in `raftlog.exceptions`, and each optional part in `raftlog.contrib` exports its own names.

Names are imported on first use (PEP 562), so that the Raft packages can be imported without Django.
All of them can be imported before the app registry is ready.
"""

import importlib
from typing import TYPE_CHECKING

__version__ = "0.3.0"

__all__ = [
    "Actor",
    "ClusterStatus",
    "Command",
    "CommandContext",
    "CommandMiddleware",
    "History",
    "IdempotentRequest",
    "Member",
    "RecordedCall",
    "actor",
    "aoutcome",
    "cluster_status",
    "command",
    "delay_shutdown",
    "history",
    "idempotent",
    "linearizable",
    "max_staleness",
    "outcome",
    "retry_on_conflict",
]

if TYPE_CHECKING:
    from raftlog import exceptions as exceptions
    from raftlog.client.actor import Actor, actor
    from raftlog.client.open_work import delay_shutdown
    from raftlog.client.reads import linearizable, max_staleness
    from raftlog.client.retry import retry_on_conflict
    from raftlog.commands.context import CommandContext
    from raftlog.commands.decorator import Command, command
    from raftlog.commands.idempotency.idempotent_transaction import IdempotentRequest, idempotent
    from raftlog.commands.middleware.base import CommandMiddleware
    from raftlog.commands.outcome import aoutcome, outcome
    from raftlog.operations.inspection.history import History, RecordedCall, history
    from raftlog.operations.status.cluster_status import ClusterStatus, Member, cluster_status
else:
    # Hidden from type checkers, which would otherwise accept any attribute of this module.
    def __getattr__(name):
        if name == "exceptions":  # so that `except raftlog.exceptions.Overloaded` needs no import of its own
            return importlib.import_module("raftlog.exceptions")
        if name not in __all__:
            raise AttributeError(f"module 'raftlog' has no attribute {name!r}")
        module = next(module for module, names in _EXPORTS.items() if name in names)
        return getattr(importlib.import_module(f"raftlog.{module}"), name)

    def __dir__():
        return sorted({*globals(), *__all__, "exceptions"})


# Where each name is defined.
_EXPORTS = {
    "client.actor": ("Actor", "actor"),
    "client.open_work": ("delay_shutdown",),
    "client.reads": ("linearizable", "max_staleness"),
    "client.retry": ("retry_on_conflict",),
    "commands.context": ("CommandContext",),
    "commands.decorator": ("Command", "command"),
    "commands.idempotency.idempotent_transaction": ("IdempotentRequest", "idempotent"),
    "commands.middleware.base": ("CommandMiddleware",),
    "commands.outcome": ("aoutcome", "outcome"),
    "operations.inspection.history": ("History", "RecordedCall", "history"),
    "operations.status.cluster_status": ("ClusterStatus", "Member", "cluster_status"),
}
