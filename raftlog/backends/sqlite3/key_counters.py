"""Reads and raises SQLite's auto-increment counters. apply.key_counters.KeyCounters documents the methods."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import msgspec

from raftlog.apply.administration import Query, administration_of
from raftlog.apply.key_counters import USED_KEYS_VIEW, Counter, Counters, KeyCounters, view_query
from raftlog.apply.transactions.table_schema import is_replicated
from raftlog.apply.transactions.write_set import (
    FAST_PATH,
    HAS_STATEMENTS,
    INSERT,
    Altered,
    ColumnNames,
    Inserts,
    Replay,
    SequenceSet,
    Statement,
    Step,
    WriteSet,
)
from raftlog.backends.sqlite3.connection.side import file_uri
from raftlog.backends.sqlite3.tables.counters import LAST_KEY
from raftlog.exceptions.storage import SnapshotError
from raftlog.operations.key_sequences import continue_after

# SQLite creates sqlite_sequence together with the first table that needs it, which the restored database may lack.
_CREATE_COUNTERS: Final = (
    "CREATE TABLE main.raftlog_restoring (id integer PRIMARY KEY AUTOINCREMENT)",
    "DROP TABLE main.raftlog_restoring",
)
_ADD_COUNTER: Final = (
    "INSERT INTO main.sqlite_sequence (name, seq) SELECT name, 0 FROM main.sqlite_master "
    "WHERE type = 'table' AND name = :name AND sql LIKE '%AUTOINCREMENT%' "
    "AND name NOT IN (SELECT name FROM main.sqlite_sequence)"
)
# follow() recognizes this statement in archives by its text.
_RAISE_COUNTER: Final = "UPDATE main.sqlite_sequence SET seq = max(seq, :key) WHERE name = :name"
_TABLES: Final = "SELECT name FROM sqlite_master WHERE type = 'table'"
_COUNTED_TABLES: Final = f"{_TABLES} AND sql LIKE '%AUTOINCREMENT%'"
_VIEW_DEFINITION: Final = "SELECT sql FROM sqlite_master WHERE type = 'view' AND name = '{}'"
_RENAME: Final = re.compile(r'^\s*ALTER\s+TABLE\s+"?([^"]+?)"?\s+RENAME\s+TO\b', re.IGNORECASE)


class DatabaseKeyCounters(KeyCounters):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._counters: Counters = {}  # after the backups and entries so far
        self._key_columns: dict[bytes, tuple[int, ...]] = {}  # their positions, by the digest of a table schema
        self._tables: set[str] = set()  # with a counter, in the databases and backups so far

    def read_database(self) -> Counters:
        with administration_of(self.connection).querying() as query:
            return self._read(query)

    def _read(self, query: Query) -> Counters:
        self._keep(sql for (sql,) in query(_VIEW_DEFINITION.format(USED_KEYS_VIEW)))
        if tables := {name for (name,) in query(_COUNTED_TABLES)}:
            self.renamed |= self._tables - tables  # a dropped table looks the same
            self._tables |= tables
        return _read_counters(query)

    def read_backup(self, path: Path, size: int) -> Counters:
        try:
            with closing(sqlite3.Connection(f"{file_uri(path, 'ro')}&immutable=1", uri=True)) as backup:

                def query(sql: str) -> list[Any]:
                    return backup.execute(sql).fetchall()

                counters = self._read(query)
                encoded = _rows_if_exists(query, "encoded", "raftlog_columnnames")
        except sqlite3.Error as error:
            raise SnapshotError(f"the counters in {path} cannot be read: {error}. Use another backup") from error
        self._add_schemas([msgspec.msgpack.decode(each, type=ColumnNames) for (each,) in encoded])
        for table, key in counters.items():
            self._advance(table, key)
        return counters

    def follow(self, write_set: WriteSet) -> Iterator[tuple[str, int]]:
        self._add_schemas(write_set.column_names)
        for altered in write_set.altered:
            yield self._advance(altered.table, 0)
        for step in write_set.steps:
            match step:
                case Inserts() if write_set.flags & FAST_PATH:  # the rows get their keys when they are applied
                    table, _ = write_set.tables[step.table]
                    yield self._allocate(table, len(step.rows))
                case Inserts():
                    table, digest = write_set.tables[step.table]
                    if highest := self._highest_key(digest, step.rows):
                        yield self._advance(table, highest)
                case Replay() if step.operation == INSERT:
                    yield self._allocate(step.table, step.count)
                case SequenceSet():
                    # The counter is not lowered, because the entry may have been rejected.
                    yield self._advance(step.table, step.value or 0)
                case Statement(parameters={"name": str(table), "key": int(key)}) if step.sql == _RAISE_COUNTER:
                    yield self._advance(table, key)
                case Statement():
                    self._keep([step.sql])
                    self.renamed.update(_RENAME.findall(step.sql))

    def raising(self, counters: Counters, base: int) -> WriteSet:
        """Return the write set that records these counters, and raises those in sqlite_sequence to them.

        It uses statements, which compare each counter when they are applied. A SequenceSet could lower a counter.
        """
        steps: list[Step] = [Statement(sql, []) for sql in _CREATE_COUNTERS]
        steps.append(Statement(f"DROP VIEW IF EXISTS main.{USED_KEYS_VIEW}", []))
        steps.append(Statement(f"CREATE VIEW main.{USED_KEYS_VIEW} AS {view_query(counters)}", []))
        for table, key in counters.items():
            steps.append(Statement(_ADD_COUNTER, {"name": table}))
            steps.append(Statement(_RAISE_COUNTER, {"name": table, "key": key}))
        # A new schema version of a table rejects keys that were allocated from its old counter (rule: keys in order).
        altered = [Altered(table, None, is_unchanged=True) for table in counters]
        return msgspec.structs.replace(WriteSet.of_steps(steps, flags=HAS_STATEMENTS), base=base, altered=altered)

    def view_name(self, cursor: Any, view: str) -> str:
        return f"main.{view}"

    def view_definitions(self, cursor: Any, view: str) -> list[str]:
        return [sql for (sql,) in cursor.execute(_VIEW_DEFINITION.format(view)).fetchall()]

    def tables(self, cursor: Any) -> set[str]:
        return {name for (name,) in cursor.execute(_TABLES).fetchall()}

    def existing(self, cursor: Any) -> set[Counter]:
        return {Counter(name, table=name) for (name,) in cursor.execute(_COUNTED_TABLES).fetchall()}

    def continue_after(self, counter: Counter, key: int) -> None:
        continue_after(self.connection.alias, counter.name, key)

    def _add_schemas(self, column_names: list[ColumnNames]) -> None:
        self._key_columns.update((each.digest, each.key) for each in column_names)

    def _highest_key(self, digest: bytes, rows: list[list[Any]]) -> int:
        """Return the highest key among the rows, or 0 unless the table's key is a single integer."""
        columns = self._key_columns.get(digest, ())
        if len(columns) != 1:
            return 0
        keys = (row[columns[0]] for row in rows)
        return max((key for key in keys if isinstance(key, int)), default=0)

    def _allocate(self, table: str, count: int) -> tuple[str, int]:
        return self._advance(table, min(self._counters.get(table, 0) + count, LAST_KEY))

    def _advance(self, table: str, key: int) -> tuple[str, int]:
        self._counters[table] = max(self._counters.get(table, 0), key)
        return table, self._counters[table]


def _read_counters(query: Query) -> Counters:
    rows = _rows_if_exists(query, "name, seq", "sqlite_sequence")
    return {name: key for name, key in rows if isinstance(name, str) and isinstance(key, int) and is_replicated(name)}


def _rows_if_exists(query: Query, columns: str, table: str) -> list[Any]:
    if not query(f"SELECT 1 FROM sqlite_master WHERE name = '{table}'"):
        return []
    return query(f"SELECT {columns} FROM {table}")
