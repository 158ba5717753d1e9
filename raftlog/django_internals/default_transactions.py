"""Points the functions of django.db.transaction at another database than `default`, in one thread.

Django has no hook for this. A call that names `default` is redirected like one that names no alias, because a bare
`@atomic` has stored "default" at import, and because packages fill that in for a missing argument.

The ORM wraps its own writes in blocks without a savepoint, and these stay on `default`. Otherwise a write that fails
there would mark the other database's transaction for rollback, and code that catches the error would lose its changes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.utils.connection import ConnectionProxy

from raftlog.django_internals.transactions import replacing_methods
from raftlog.utils.upstream import require

_FORWARDED: Final = ("savepoint", "savepoint_commit", "savepoint_rollback", "get_rollback", "set_rollback")
# An attribute of the thread's connection to `default`. A context variable would also reach other threads and tasks.
_TARGET: Final = "raftlog_transaction_alias"

require(transaction, "get_connection")
require(transaction.Atomic, "using", "savepoint")


@contextmanager
def redirecting_default_transactions(alias: str) -> Iterator[None]:
    """Make this thread's blocks, savepoints and rollback flag on `default` those of `alias`. Not reentrant.

    A hook without an alias still goes to the on_commit() of `default`, which the caller is to replace.
    """
    if alias == DEFAULT_DB_ALIAS:
        yield
        return
    _install()
    default, target = connections[DEFAULT_DB_ALIAS], connections[alias]
    with replacing_methods(default, **{name: getattr(target, name) for name in _FORWARDED}):
        setattr(default, _TARGET, alias)
        try:
            yield
        finally:
            delattr(default, _TARGET)


def _install() -> None:
    if not hasattr(transaction.Atomic, "using"):
        transaction.get_connection = partial(_get_connection, transaction.get_connection)
        transaction.Atomic.using = property(_alias_of_block, _set_alias_of_block)  # type: ignore[assignment]


def _target_alias() -> str | None:
    return getattr(connections[DEFAULT_DB_ALIAS], _TARGET, None)


def _get_connection(original: Callable[[str | None], Any], using: str | None = None) -> Any:
    if using is None and (alias := _target_alias()) is not None:
        return _RedirectedConnection(connections, alias)
    return original(using)


class _RedirectedConnection(ConnectionProxy):  # type: ignore[type-arg]  # only the stubs make it generic
    """Lets a hook without an alias be told from one that names the target."""

    def on_commit(self, *args: Any, **kwargs: Any) -> None:
        connections[DEFAULT_DB_ALIAS].on_commit(*args, **kwargs)

    def __hash__(self) -> int:
        return hash(connections[self.alias])


def _alias_of_block(block: Any) -> Any:
    using = vars(block)["using"]
    if using is None or (using == DEFAULT_DB_ALIAS and block.savepoint):
        return _target_alias() or using
    return using


def _set_alias_of_block(block: Any, using: str | None) -> None:
    vars(block)["using"] = using
