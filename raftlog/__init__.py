"""raftlog replicates a Django project's database across several hosts. This module exports the core's public API.

Exceptions are in `raftlog.exceptions`, and each optional part in `raftlog.contrib` exports its own names.

Names are imported lazily, so that the Raft packages can be imported without Django.
All of them can be imported before the app registry is ready.
"""

lazy from raftlog import exceptions as exceptions  # so that `except raftlog.exceptions.Overloaded` needs no import
lazy from raftlog.client.actor import Actor, actor
lazy from raftlog.client.open_work import delay_shutdown
lazy from raftlog.client.reads import linearizable, max_staleness
lazy from raftlog.client.retry import retry_on_conflict
lazy from raftlog.commands.context import CommandContext
lazy from raftlog.commands.decorator import Command, command
lazy from raftlog.commands.idempotency.idempotent_transaction import IdempotentRequest, idempotent
lazy from raftlog.commands.middleware.base import CommandMiddleware
lazy from raftlog.commands.outcome import aoutcome, outcome
lazy from raftlog.operations.inspection.history import History, RecordedCall, history
lazy from raftlog.operations.status.cluster_status import ClusterStatus, Member, cluster_status
lazy from raftlog.version import __version__ as __version__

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
