"""`django.db.connections` and `django.core.cache.caches`, and the database connections that the former holds."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from asgiref.local import Local
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import BaseConnectionHandler

from raftlog.utils.upstream import require

require(BaseConnectionHandler, "_connections", "_settings", "create_connection")
require(BaseDatabaseWrapper, "make_debug_cursor", "execute_wrappers", "queries_log", "inc_thread_sharing")


def forget_database_settings() -> None:
    """Make `connections` read DATABASES again."""
    vars(connections).pop("settings", None)
    connections._settings = None  # type: ignore[attr-defined]


def existing_item(handler: Any, alias: str) -> Any:
    """Return `handler[alias]` if that connection or cache backend exists, and None instead of creating it."""
    return getattr(handler._connections, alias, None)


def stop_logging_queries(connection: Any) -> None:
    """Keep a connection from logging its queries under DEBUG. Django has no setting for that."""
    connection.make_debug_cursor = connection.make_cursor


@contextmanager
def wrapping_queries(connection: Any, wrapper: Callable[..., Any], *, is_outermost: bool = False) -> Iterator[None]:
    """Pass the connection's queries through `wrapper` during the block, and then remove that same wrapper.

    Django's execute_wrapper() removes the last wrapper instead, even one that a signal handler has added.
    """
    wrappers = connection.execute_wrappers
    wrappers.insert(0 if is_outermost else len(wrappers), wrapper)
    try:
        yield
    finally:
        wrappers.remove(wrapper)


@contextmanager
def replacing_connections(alias: str, create: Callable[[], BaseDatabaseWrapper]) -> Iterator[None]:
    """Give each thread a new connection for `alias`, which `create` makes, and its old one again afterwards."""
    handler: Any = connections
    storage, create_original = handler._connections, handler.create_connection
    handler._connections = _ConnectionStorage(alias, storage)
    handler.create_connection = lambda name: create() if name == alias else create_original(name)
    try:
        yield
    finally:
        handler._connections, handler.create_connection = storage, create_original


class _ConnectionStorage:
    """Replaces Django's storage of each thread's connections, and keeps those of one alias apart.

    A thread that outlives the block, such as that of sync_to_async(), would otherwise stay with its first database.
    """

    def __init__(self, alias: str, original: Any) -> None:
        vars(self).update(_alias=alias, _original=original, _own=Local(thread_critical=True))

    def _storage_of(self, alias: str) -> Any:
        return self._own if alias == self._alias else self._original

    def __getattr__(self, alias: str) -> Any:
        return getattr(self._storage_of(alias), alias)

    def __setattr__(self, alias: str, connection: Any) -> None:
        setattr(self._storage_of(alias), alias, connection)

    def __delattr__(self, alias: str) -> None:
        delattr(self._storage_of(alias), alias)
