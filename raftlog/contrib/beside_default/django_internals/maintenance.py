"""Connects to a PostgreSQL server as Django does when it creates or drops a test database."""

from contextlib import AbstractContextManager
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.utils.upstream import require

require(BaseDatabaseWrapper, "_nodb_cursor")


def maintenance_cursor(connection: Any) -> AbstractContextManager[Any]:
    """Return a cursor on the connection's server, outside the connection's own database if possible."""
    cursor: AbstractContextManager[Any] = connection._nodb_cursor()
    return cursor
