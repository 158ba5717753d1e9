"""What the admin and the system checks use of this package, each imported on first use.

Every process loads those two, even in a project that has no commands.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from django.utils.functional import SimpleLazyObject

from raftlog.utils.lazy import LazyModule

__all__ = [
    "codec",
    "idempotent_result_types",
    "is_in_use",
    "loading",
    "named",
    "periodic",
    "registry",
    "schedule",
    "schedule_table",
    "wrapping",
]

if TYPE_CHECKING:
    from raftlog.commands.middleware import loading, wrapping
    from raftlog.commands.registry import idempotent_result_types, registry
    from raftlog.commands.scheduling import periodic, schedule, schedule_table
    from raftlog.commands.values import codec, named
else:
    codec = LazyModule("raftlog.commands.values.codec")
    loading = LazyModule("raftlog.commands.middleware.loading")
    named = LazyModule("raftlog.commands.values.named")
    periodic = LazyModule("raftlog.commands.scheduling.periodic")
    schedule = LazyModule("raftlog.commands.scheduling.schedule")
    schedule_table = LazyModule("raftlog.commands.scheduling.schedule_table")
    wrapping = LazyModule("raftlog.commands.middleware.wrapping")
    _registry = LazyModule("raftlog.commands.registry")
    registry = SimpleLazyObject(lambda: _registry.registry)
    idempotent_result_types = SimpleLazyObject(lambda: _registry.idempotent_result_types)


def is_in_use() -> bool:
    """Return False if the project has certainly declared neither a command nor an idempotent transaction."""
    return "raftlog.commands.registry" in sys.modules
