"""Keeps a table that a migration creates, renames or rebuilds from issuing keys that a restore has undone.

Rule: used keys. This runs in the schema editor's thread and transaction.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from django.db import transaction

from raftlog.apply.key_counters import (
    NEW_TABLES_VIEW,
    USED_KEYS_VIEW,
    Counter,
    Counters,
    counters_in,
    key_counters_of,
    new_tables_in,
    new_tables_query,
)


class NewCounters:
    """Follows the counters that appear while one schema editor is open. It does nothing unless there was a restore.

    With `defers_new_tables`, the counter of a created table is left to raise_new_tables().
    """

    def __init__(self, connection: Any, *, defers_new_tables: bool) -> None:
        self._connection = connection
        self._engine = key_counters_of(connection)
        self._defers_new_tables = defers_new_tables
        self._used = _read_used_keys(connection)
        self._tables: set[str] = set()
        self._counters: set[Counter] = set()
        self._recorded: set[str] = set()  # the tables that the view names
        if self._used:
            self._tables, self._counters = self._read_schema()
            self._recorded = read_new_tables(connection)
        self._new_tables = self._recorded & self._tables
        self._was_new: dict[str, bool] = {}  # for each name that has disappeared

    def skip_used_keys(self) -> None:
        """Raise the counters that have appeared since the last call. The project may have reset others on purpose."""
        if not self._used:
            return
        tables, counters = self._read_schema()
        self._follow_tables(tables)
        appeared, self._counters = counters - self._counters, counters
        _raise(self._connection, {each for each in appeared if each.table not in self._new_tables}, self._used)
        if not self._connection.in_atomic_block:  # the statement is committed, even if the next one fails
            self._record()

    def finish(self) -> None:
        """Raise the remaining new counters, and record the new tables. Call this before the editor commits."""
        self.skip_used_keys()  # RunPython may have created a table with a cursor
        self._record()

    def _follow_tables(self, tables: set[str]) -> None:
        """Update the set of new tables. A name that appears while another disappears is taken for a rename."""
        appeared, disappeared = tables - self._tables, self._tables - tables
        for table in appeared:
            if not disappeared:
                is_new = self._defers_new_tables
            elif table in self._was_new:  # SQLite rebuilds a table by dropping it, and giving its name to a copy
                is_new = self._was_new[table]
            else:
                is_new = disappeared <= self._new_tables
            if is_new:
                self._new_tables.add(table)
        self._was_new |= {table: table in self._new_tables for table in disappeared}
        self._new_tables -= disappeared
        self._tables = tables

    def _record(self) -> None:
        if self._new_tables != self._recorded:
            _write_new_tables(self._connection, self._new_tables)
            self._recorded = set(self._new_tables)

    def _read_schema(self) -> tuple[set[str], set[Counter]]:
        with _own_cursor(self._connection) as cursor:
            return self._engine.tables(cursor), self._engine.existing(cursor)


def read_new_tables(connection: Any) -> set[str]:
    """Return the tables that `migrate` has created since a restore, and whose counters have yet to be raised."""
    with _own_cursor(connection) as cursor:
        return new_tables_in(key_counters_of(connection).view_definitions(cursor, NEW_TABLES_VIEW))


def raise_new_tables(connection: Any) -> None:
    """Raise the counters of read_new_tables(), and forget those tables. Call this inside a schema editor."""
    tables = read_new_tables(connection)
    with _own_cursor(connection) as cursor:
        counters = {counter for counter in key_counters_of(connection).existing(cursor) if counter.table in tables}
    _write_new_tables(connection, set())
    _raise(connection, counters, _read_used_keys(connection))


def _raise(connection: Any, counters: set[Counter], used: Counters) -> None:
    for counter in sorted(counters):
        if key := used.get(counter.name):
            key_counters_of(connection).continue_after(counter, key)


def _read_used_keys(connection: Any) -> Counters:
    with _own_cursor(connection) as cursor:
        return counters_in(key_counters_of(connection).view_definitions(cursor, USED_KEYS_VIEW))


def _write_new_tables(connection: Any, tables: set[str]) -> None:
    with _own_cursor(connection) as cursor:
        view = key_counters_of(connection).view_name(cursor, NEW_TABLES_VIEW)
    with transaction.atomic(using=connection.alias, savepoint=False), connection.cursor() as cursor:
        cursor.execute(f"DROP VIEW IF EXISTS {view}")
        if tables:
            cursor.execute(f"CREATE VIEW {view} AS {new_tables_query(tables)}")


@contextmanager
def _own_cursor(connection: Any) -> Iterator[Any]:
    """Yield a cursor whose queries the project's wrappers and counts do not see."""
    connection.ensure_connection()
    with connection.wrap_database_errors, closing(connection.create_cursor()) as cursor:
        yield cursor
