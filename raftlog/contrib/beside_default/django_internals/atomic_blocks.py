"""Tells who has opened an atomic() block, and calls functions when one ends. Django has no hook for either.

Only a project that replicates another alias than `default` needs this, so nothing is replaced until watch_blocks().
"""

import enum
import sys
from collections.abc import Callable, Hashable
from functools import cache, wraps
from typing import Any, Final

from django.db import transaction

from raftlog.utils.upstream import require

require(transaction.Atomic, "using", "savepoint")


class Origin(enum.Enum):
    PROJECT = enum.auto()  # including its packages
    # Meant to be part of its caller's transaction: any block without a savepoint, and the ORM's own around one call.
    JOINING = enum.auto()
    REQUEST = enum.auto()  # around a view or an admin action, which do not know about the block


_ORIGINS: Final = {
    "django.db.models.": Origin.JOINING,
    "django.core.handlers.": Origin.REQUEST,
}
_ORIGIN: Final = "raftlog_origin"  # an attribute of a block
_MODULE: Final = "raftlog_module"  # likewise
_CALLBACKS: Final = "raftlog_exit_callbacks"  # an attribute of a connection: depth -> key -> function

# Each function is called with the alias when a joining block is made, which for a decorator is long before its use.
before_joining_block: Final[list[Callable[[str | None], None]]] = []
# Each function is called with the connection after an exception has ended a block without a savepoint.
after_failed_block: Final[list[Callable[[Any], None]]] = []


def origin_of(block: transaction.Atomic) -> Origin:
    origin: Origin = getattr(block, _ORIGIN, Origin.PROJECT)  # a decorator's block may predate watch_blocks()
    return origin if block.savepoint else Origin.JOINING


def module_of(block: transaction.Atomic) -> str:
    """Return the name of the module that has called atomic(), or "" if that was before watch_blocks()."""
    return getattr(block, _MODULE, "")


def request_block(alias: str) -> transaction.Atomic:
    block = transaction.atomic(using=alias)
    setattr(block, _ORIGIN, Origin.REQUEST)
    return block


def call_at_exit(connection: Any, depth: int, key: Hashable, callback: Callable[[bool], None]) -> None:
    """Call `callback` just before the connection's block at `depth` ends, unless it has one under that key already.

    The outermost block has depth 0. The callback is told whether an exception ends the block. If it raises one itself,
    the block is rolled back.
    """
    vars(connection).setdefault(_CALLBACKS, {}).setdefault(depth, {}).setdefault(key, callback)


def has_callback(connection: Any, depth: int, key: Hashable) -> bool:
    return key in vars(connection).get(_CALLBACKS, {}).get(depth, ())


@cache
def watch_blocks() -> None:
    initialize, leave = transaction.Atomic.__init__, transaction.Atomic.__exit__

    @wraps(initialize)
    def initialize_with_origin(block: Any, *args: Any, **kwargs: Any) -> None:
        initialize(block, *args, **kwargs)
        module = sys._getframe(2).f_globals.get("__name__", "")  # the caller of atomic()
        setattr(block, _MODULE, module)
        setattr(block, _ORIGIN, _origin_in(module))
        if origin_of(block) is Origin.JOINING:
            for listener in before_joining_block:
                listener(block.using)

    @wraps(leave)
    def leave_after_callbacks(block: Any, kind: Any, error: Any, traceback: Any) -> None:
        connection = transaction.get_connection(block.using)
        callbacks = vars(connection).get(_CALLBACKS, {}).pop(len(connection.atomic_blocks) - 1, {})
        try:
            for callback in callbacks.values():
                callback(kind is not None)
        except BaseException:
            leave(block, *sys.exc_info())
            raise
        leave(block, kind, error, traceback)
        if kind is not None and not block.savepoint:
            for listener in after_failed_block:
                listener(connection)

    transaction.Atomic.__init__ = initialize_with_origin  # type: ignore[method-assign,assignment]
    transaction.Atomic.__exit__ = leave_after_callbacks  # type: ignore[method-assign]


@cache
def _origin_in(module: str) -> Origin:
    return next((origin for prefix, origin in _ORIGINS.items() if module.startswith(prefix)), Origin.PROJECT)
