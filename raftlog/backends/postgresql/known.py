"""A cache of the shapes of tables and the epochs of keys, which all connections of this process share.

Django closes its connection after each request. Its next one would ask PostgreSQL for the shapes of tables again.

Thread-safety: any thread may use all of this, with no lock. Two threads that make a value at once make the same.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Generic, TypeVar

from raftlog.backends.postgresql.table_schema import Catalog

Value = TypeVar("Value")

MAX_DATABASES: Final = 16  # a process of tests sees many


class Newest(Generic[Value]):
    """A value that is made anew for each entry that changes what it is about."""

    def __init__(self, make: Callable[[], Value]) -> None:
        self._make = make
        self._held = (-1, make())  # (index, its value); after() replaces both at once

    def after(self, index: int) -> Value:
        """The value for transactions that see entry `index` as the last change."""
        newest, value = self._held
        if index == newest:
            return value
        value = self._make()
        if index > newest:  # else a transaction has an older snapshot, and its value serves nobody else
            self._held = (index, value)
        return value


class Database:
    """One database, until a snapshot is installed in it."""

    def __init__(self, positions_table: int) -> None:
        # OID of raftlog_appliedindex. An installed snapshot brings another table of this name.
        self.positions_table = positions_table
        # The shapes of tables, after the last entry that changed the schema.
        self.catalogs: Newest[Catalog] = Newest(Catalog)
        # Table -> index of the last entry that set back its automatic keys, after the last such entry for any table.
        self.key_epochs: Newest[dict[str, int]] = Newest(dict)


# (log, the name from setup.start_session()) -> the database. Changes: note().
_databases: dict[tuple[object, str], Database] = {}


def find(log: object, name: str, positions_table: int) -> Database | None:
    """None: the process has not seen this database yet, or another one was in its place."""
    found = _databases.get((log, name))
    return found if found is not None and found.positions_table == positions_table else None


def note(log: object, name: str, positions_table: int) -> Database:
    if len(_databases) >= MAX_DATABASES:
        _databases.clear()
    found = _databases[log, name] = Database(positions_table)
    return found
