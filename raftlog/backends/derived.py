"""Lets an application's own backend classes, which derive from Django's, run on top of raftlog's.

Wherever the application supplies a subclass of a stock class that raftlog overrides too, the two are combined, with the
application's first. The application's `super()` calls then reach raftlog's code instead of bypassing that code.
"""

from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.db.utils import load_backend


def combined(custom: type, replicated: type) -> type:
    """Return a subclass of the application's class and raftlog's, or either one if it already extends the other."""
    if issubclass(custom, replicated):
        return custom
    if issubclass(replicated, custom):
        return replicated
    return type(custom.__name__, (custom, replicated), {"__module__": custom.__module__})


def guarded_cursor(custom: type, guard_for: Callable[[type], type]) -> type:
    """Combine the application's cursor class with raftlog's, which is `guard_for(custom)`.

    The result is cached on `custom` itself, because a global cache would keep a temporary class alive.
    """
    if (guarded := vars(custom).get("_raftlog_guarded")) is None:
        guarded = combined(custom, guard_for(custom))
        custom._raftlog_guarded = guarded  # type: ignore[attr-defined]
    return guarded


def wrapped_backend(replicated: type) -> Any:
    """Combine `replicated` with the DatabaseWrapper of the ENGINE that raftlog.settings has replaced."""
    engine = getattr(settings, "RAFTLOG_WRAPPED_ENGINE", "")
    return combined(load_backend(engine).DatabaseWrapper, replicated) if engine else replicated
