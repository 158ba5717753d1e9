"""Keeps a call's search path and role away from the statements that record its idempotency key.

On PostgreSQL, a middleware's SET LOCAL outlasts the middleware. The key would then be looked up in raftlog's table, but
recorded in a tenant's table of the same name, or under a role that may not write it.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from django.db import connections


class TableAccess(NamedTuple):
    search_path: str
    role: str


def current(alias: str) -> TableAccess | None:
    """Return the settings of this thread's connection, or None if the database has no such settings."""
    connection = connections[alias]
    if connection.vendor != "postgresql":
        return None
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting('search_path'), current_setting('role')")
        return TableAccess(*cursor.fetchone())


@contextmanager
def restored(alias: str, earlier: TableAccess | None) -> Iterator[None]:
    """Run the block with the settings `earlier`, if any. After an exception, the savepoint must be rolled back."""
    if earlier is None or (of_call := current(alias)) is None or of_call == earlier:
        yield
        return
    _set_local(alias, earlier)
    yield
    _set_local(alias, of_call)  # the call's deferred triggers have yet to run


def _set_local(alias: str, access: TableAccess) -> None:
    with connections[alias].cursor() as cursor:
        cursor.execute("SELECT set_config('search_path', %s, true), set_config('role', %s, true)", list(access))
