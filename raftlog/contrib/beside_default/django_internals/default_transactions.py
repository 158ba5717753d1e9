"""Points the functions of django.db.transaction at another database than `default`, in one thread,
and tells a hook without an alias from one that names `default`.

Django has no hook for this. A call that names `default` is redirected like one that names no alias, because a bare
`@atomic` has stored "default" at import, and because packages fill that in for a missing argument.

The ORM wraps its own writes in blocks without a savepoint, and these stay on `default`. Otherwise a write that fails
there would mark the other database's transaction for rollback, and code that catches the error would lose its changes.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from types import SimpleNamespace
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.utils.connection import ConnectionProxy

from raftlog.contrib.beside_default.django_internals.atomic_blocks import watch_blocks
from raftlog.django_internals.transactions import replacing_methods
from raftlog.utils.upstream import require

_FORWARDED: Final = ("savepoint", "savepoint_commit", "savepoint_rollback", "get_rollback", "set_rollback")
# An attribute of the thread's connection to `default`. A context variable would also reach other threads and tasks.
_TARGET: Final = "raftlog_transaction_alias"

require(transaction, "connections", "DEFAULT_DB_ALIAS")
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


def is_redirected(block: transaction.Atomic) -> bool:
    """Return whether a block that is open on the target was meant for `default`."""
    return vars(block)["using"] in (None, DEFAULT_DB_ALIAS)


def handle_hooks_without_alias(on_commit: Callable[..., None]) -> None:
    """Make transaction.on_commit() call this function if it gets no alias, unless the thread is redirected."""
    _install()
    _connections.hooks.on_commit = on_commit


class _NoAlias(str):
    """What get_connection() looks up if it gets no alias."""


class _Connections:
    """Takes the place of `connections` in django.db.transaction, whose functions a module may have imported by name."""

    def __init__(self) -> None:
        self.hooks = SimpleNamespace(on_commit=_on_commit_of_default)

    def __getitem__(self, using: str) -> Any:
        if not isinstance(using, _NoAlias):
            return connections[using]
        if (alias := _target_alias()) is not None:
            return _RedirectedConnection(connections, alias)
        caller = sys._getframe(2)  # of get_connection()
        is_for_hook = caller.f_code.co_name == "on_commit" and caller.f_globals is vars(transaction)
        return self.hooks if is_for_hook else connections[DEFAULT_DB_ALIAS]

    def __getattr__(self, name: str) -> Any:
        return getattr(connections, name)


def _on_commit_of_default(*args: Any, **kwargs: Any) -> None:
    connections[DEFAULT_DB_ALIAS].on_commit(*args, **kwargs)


_connections: Final = _Connections()


@cache
def _install() -> None:
    watch_blocks()
    vars(transaction).update(connections=_connections, DEFAULT_DB_ALIAS=_NoAlias(DEFAULT_DB_ALIAS))
    transaction.Atomic.using = property(_alias_of_block, _set_alias_of_block)  # type: ignore[assignment]


def _target_alias() -> str | None:
    return getattr(connections[DEFAULT_DB_ALIAS], _TARGET, None)


class _RedirectedConnection(ConnectionProxy):  # type: ignore[type-arg]  # only the stubs make it generic
    """Lets a hook without an alias be told from one that names the target."""

    def on_commit(self, *args: Any, **kwargs: Any) -> None:
        _on_commit_of_default(*args, **kwargs)

    def __hash__(self) -> int:
        return hash(connections[self.alias])


def _alias_of_block(block: Any) -> Any:
    using = vars(block)["using"]
    if using is None or (using == DEFAULT_DB_ALIAS and block.savepoint):
        return _target_alias() or using
    return using


def _set_alias_of_block(block: Any, using: str | None) -> None:
    vars(block)["using"] = using
