"""A cache of table schemas, shared by all connections of this process.

Django closes its connection after each request, so without the cache every request would query the catalog again.

Thread-safe without a lock, because two threads that compute a value concurrently get the same result.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Generic, TypeVar

from raftlog.backends.postgresql.table_schema import Catalog

Value = TypeVar("Value")

MAX_DATABASES: Final = 16  # a test process sees many


class Newest(Generic[Value]):
    """A cached value that is recomputed after each entry that invalidates it."""

    def __init__(self, make: Callable[[], Value]) -> None:
        self._make = make
        self._held = (-1, make())  # (index, its value); after() replaces both at once

    def after(self, index: int) -> Value:
        """The value for transactions that see entry `index` as the last change."""
        newest, value = self._held
        if index == newest:
            return value
        value = self._make()
        if index > newest:  # otherwise the transaction has an older snapshot, whose value nobody else needs
            self._held = (index, value)
        return value


class Database:
    """One database, until a snapshot is installed in it."""

    def __init__(self, positions_table: int) -> None:
        # OID of raftlog_appliedindex. Installing a snapshot replaces that table.
        self.positions_table = positions_table
        # The table schemas as of the last entry that changed the schema.
        self.catalogs: Newest[Catalog] = Newest(Catalog)


# (log, the name from setup.start_session()) -> the database. Changes: note().
_databases: dict[tuple[object, str], Database] = {}


def find(log: object, name: str, positions_table: int) -> Database | None:
    """Return None if this process has not seen the database yet, or if it has been replaced since."""
    found = _databases.get((log, name))
    return found if found is not None and found.positions_table == positions_table else None


def note(log: object, name: str, positions_table: int) -> Database:
    if len(_databases) >= MAX_DATABASES:
        _databases.clear()
    found = _databases[log, name] = Database(positions_table)
    return found
