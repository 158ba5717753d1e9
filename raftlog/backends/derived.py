"""Lets an application's own backend classes, which derive from Django's, run on top of raftlog's.

Wherever the application supplies a subclass of a stock class that raftlog overrides too, the two are combined, with the
application's first. Its `super()` calls then reach raftlog's code instead of bypassing it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.db.utils import load_backend


def combined(own: type, ours: type) -> type:
    """Return a class that has the behavior of both, in that order."""
    if issubclass(own, ours):
        return own
    if issubclass(ours, own):
        return ours
    return type(own.__name__, (own, ours), {"__module__": own.__module__})


def guarded_cursor(own: type, guard_for: Callable[[type], type]) -> type:
    """Combine a cursor class with `guard_for(own)`. The result is kept on the class, which may be a temporary one."""
    if (guarded := vars(own).get("_raftlog_guarded")) is None:
        guarded = combined(own, guard_for(own))
        own._raftlog_guarded = guarded  # type: ignore[attr-defined]
    return guarded


def wrapped_backend(ours: type) -> Any:
    """Combine `ours` with the DatabaseWrapper of the ENGINE that raftlog.settings has replaced."""
    engine = getattr(settings, "RAFTLOG_WRAPPED_ENGINE", "")
    return combined(load_backend(engine).DatabaseWrapper, ours) if engine else ours
