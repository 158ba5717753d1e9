"""Keeps a project's LOGGING from silencing raftlog by accident. docs/reference/logs.md describes the behaviour."""

import logging
from typing import Final

from django.utils.log import AdminEmailHandler, RequireDebugFalse, RequireDebugTrue

ROOT: Final = "raftlog"
CHILDREN: Final = (
    "admin",
    "apply",
    "backends",
    "backup",
    "commands",
    "consensus",
    "digest",
    "divergence",
    "feed",
    "live",
    "locks",
    "middleware",
    "node",
    "runtime",
    "singleton",
    "snapshots",
    "tasks",
    "transport",
    "transport.websockets",
    "waits",
)


def children() -> list[logging.Logger]:
    return [logging.getLogger(f"{ROOT}.{name}") for name in CHILDREN]


def keep_enabled() -> None:
    """Exempt raftlog's loggers from `disable_existing_loggers`, which is on unless LOGGING turns it off.

    Enabling them once would not last, because each call of get_asgi_application() or get_wsgi_application() applies
    LOGGING again, as may any library. Levels, filters and handlers work as usual.
    """
    for logger in children():
        logger.__class__ = _always_enabled(type(logger))


def _always_enabled(kind: type[logging.Logger]) -> type[logging.Logger]:
    """Return a subclass that ignores `disabled`. The project may have chosen `kind` with setLoggerClass()."""
    if isinstance(getattr(kind, "disabled", None), property):
        return kind
    return type(kind.__name__, (kind,), {"disabled": property(lambda self: False, lambda self, value: None)})


def ensure_output() -> None:
    """Write warnings and errors to stderr if LOGGING does not mention raftlog and would record none of its errors.

    Python does that only if there is no handler at all. `raft run` calls this once LOGGING has been applied.
    """
    logger, handlers = logging.getLogger(ROOT), logging.getLogger().handlers
    if logger.handlers or not logger.propagate or not handlers or any(map(_records_errors, handlers)):
        return
    handler = logging.StreamHandler()
    handler.setLevel(logging.WARNING)
    logger.addHandler(handler)


def _records_errors(handler: logging.Handler) -> bool:
    if isinstance(handler, logging.NullHandler | AdminEmailHandler) or handler.level > logging.ERROR:
        return False
    record = logging.makeLogRecord({})
    return all(
        each.filter(record) for each in handler.filters if isinstance(each, RequireDebugTrue | RequireDebugFalse)
    )
