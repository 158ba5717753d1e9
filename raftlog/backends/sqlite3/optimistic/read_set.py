"""The read set of one transaction. Statements are recorded as they run, but analysed only if the transaction writes.

Rule: certification.
"""

import sqlite3
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from operator import length_hint
from typing import Final

from raftlog.apply.transactions.row_ids import Key, encode_set, is_encoded_set
from raftlog.apply.transactions.table_schema import TableSchema, is_replicated
from raftlog.apply.transactions.write_set import Captured
from raftlog.backends.sqlite3.apply.versions import MAX_VERSIONED_ROWS
from raftlog.backends.sqlite3.capture.sink import changed_rows
from raftlog.backends.sqlite3.optimistic.lookups import Rows, StatementReads, find_keys
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.backends.sqlite3.sql.statements import EVERYTHING, Parameters, PlainInsertInfo, QueryInfo, StatementInfo
from raftlog.sql.statements import StatementKind

# Recorded statements are analysed at either limit, so that a long transaction needs little memory.
MAX_PENDING: Final = 512
MAX_PENDING_BYTES: Final = 4 << 20  # of their texts and blobs
MAX_ENCODED_BYTES: Final = 32 << 20  # of the keys that a transaction has read; enough for 3.7 million

type _Execution = tuple[StatementInfo, Parameters]  # a statement, and the parameters of that run


@dataclass
class Reads:
    """What a transaction has read: whole tables, and individual rows."""

    tables: set[str] = field(default_factory=set)
    rows: Rows = field(default_factory=dict)
    # How many items of `rows` stand for a whole set of keys (row_ids.encode_set()), and their total size.
    encoded_count: int = 0
    encoded_bytes: int = 0

    def bound_memory(self) -> None:
        """Encode the keys compactly if there are many. Once even that is too large, whole tables count as read."""
        if len(self.rows) - self.encoded_count <= MAX_VERSIONED_ROWS:
            return
        table_schemas: dict[str, TableSchema] = {}
        keys_by_table: dict[str, list[Key]] = {}
        for name, key in [(name, key) for name, key in self.rows if not is_encoded_set(key)]:
            table_schemas.setdefault(name, self.rows.pop((name, key)))
            keys_by_table.setdefault(name, []).append(key)
        for name, keys in keys_by_table.items():
            if self.encoded_bytes > MAX_ENCODED_BYTES:
                self.tables.add(name)
            elif name not in self.tables:
                encoded = encode_set(keys)
                self.rows[name, encoded] = table_schemas[name]
                self.encoded_bytes += len(encoded[1])
        self.encoded_count = len(self.rows)


class ReadSet:
    """Tables and rows that the statements of one transaction have read. Callers hold the connection's lock."""

    def __init__(self, schema: Schema, cursor: sqlite3.Cursor, internal: AbstractContextManager[None]) -> None:
        self._schema = schema
        self._cursor = cursor
        self._internal = internal
        self.is_recording = True  # a transaction whose entry is certified against all rows needs no read set
        self._has_joins = False  # whether a query with a join or a subquery has run since before_change()
        self._pending: list[_Execution] = []  # not yet analysed
        self._pending_bytes = 0
        self._reads = Reads()  # all analysed reads, including the ones before a rollback to a savepoint
        self._deferred: dict[str, list[_Execution]] = {}  # by table; see defer()

    def __bool__(self) -> bool:
        return bool(self._pending or self._reads.tables or self._reads.rows)

    def defer(self, table: str, info: StatementInfo, parameters: Parameters) -> None:
        """Record an addition that changes an indexed column. The addition counts as a read once its table is read.

        A later query could find the row by the row's new value. A concurrent change of the row would not update the
        version of that value, so certifying the query alone would miss the conflict.
        """
        self._deferred.setdefault(table, []).append((info, parameters))

    def add(self, info: StatementInfo, parameters: Parameters) -> None:
        if not self.is_recording:
            return
        if self._deferred:
            for table in self._deferred.keys() & info.tables_read():
                self._pending += self._deferred.pop(table)
        if type(parameters) is list:
            parameters = tuple(parameters)  # the caller may change its list before the analysis
        self._pending.append((info, parameters))
        values = parameters.values() if isinstance(parameters, dict) else parameters
        self._pending_bytes += sum(map(length_hint, values))
        if isinstance(info, QueryInfo) and info.joins:
            self._has_joins = True
        if len(self._pending) >= MAX_PENDING or self._pending_bytes > MAX_PENDING_BYTES:
            with self._internal:
                self._schema.refresh()  # before the first write, the schema may be older than the snapshot
            self._analyse(follows_joins=True)

    def before_change(self, read_ahead: Callable[[], None]) -> None:
        """Analyse the joins that have run so far. Call this before a statement changes rows.

        Analysing a join queries its tables, which must still be unchanged.
        """
        if self._has_joins:
            read_ahead()  # an unfinished query could join the new rows too
            self._analyse(follows_joins=True)
            self._has_joins = False

    def resolve(self) -> Reads:
        """Return everything that the transaction has read so far."""
        self._analyse(follows_joins=True)
        return self._reads

    def read_by(
        self, info: StatementInfo, parameters: Parameters, *, follows_joins: bool = False
    ) -> StatementReads | None:
        """Return what a statement reads by its own text, or None if the text cannot be analysed.

        The statement need not have run.

        This leaves out what the statement's triggers and foreign key actions read.
        """
        joins = isinstance(info, QueryInfo) and info.joins
        with self._internal:
            return find_keys(self._schema, self._cursor, info.sql, parameters, follows_joins and joins)

    def _analyse(self, *, follows_joins: bool) -> None:
        with self._internal:
            for info, parameters in self._pending:
                found = self._all_read_by(info, parameters, follows_joins)
                self._reads.tables |= found.tables
                self._reads.rows |= found.rows
            self._pending = []
            self._pending_bytes = 0
            self._reads.bound_memory()
            self._reads.tables = self._replicated(self._reads.tables)

    def _all_read_by(self, info: StatementInfo, parameters: Parameters, follows_joins: bool) -> StatementReads:
        implied = {name for name in info.writes if self._depends_on_all_rows(info, parameters, name)}
        found = None
        if info.prepared and not isinstance(info, PlainInsertInfo):
            found = self.read_by(info, parameters, follows_joins=follows_joins)
        if found is None:
            return StatementReads(info.tables_read() | implied, {})
        # A writing statement's other reads are for foreign keys, which every host checks.
        others = (info.writes if info.kind is StatementKind.WRITE else info.reads) - found.table_names
        found.tables.update(others, implied, info.trigger_reads)
        return found

    def _depends_on_all_rows(self, info: StatementInfo, parameters: Parameters, name: str) -> bool:
        """Return whether writing to this table counts as reading the table, although SQLite reports no read."""
        table_schema = self._schema.find(name)
        if table_schema is None:
            return False
        # Under ON CONFLICT IGNORE or REPLACE, apply would silently drop a row if another entry took the row's unique
        # value.
        if table_schema.resolves:
            return True
        # A row without a key gets the table's highest key plus one (rule: keys in order).
        key = table_schema.rowid_key
        return bool(key) and isinstance(info, PlainInsertInfo) and info.may_omit(key, parameters)

    def _replicated(self, tables: set[str]) -> set[str]:
        if EVERYTHING in tables:
            return {*self._schema.table_names(), *self._schema.virtual_tables.modules}
        return set(filter(is_replicated, self._schema.virtual_tables.read_with(tables)))

    def add_tables(self, tables: set[str]) -> None:
        self._reads.tables |= tables

    def add_all_tables(self) -> None:
        self.add_tables(self._replicated({EVERYTHING}))

    def add_undone(self, changes: Iterable[Captured], table_schemas: Mapping[int, SQLiteTable]) -> None:
        """Record the reads implied by changes that are being rolled back to a savepoint.

        The transaction has learned that a key or unique value was free, and that foreign keys allowed the changes.
        """
        self._analyse(follows_joins=False)
        tables = self._reads.tables
        for table_schema, old, new in changed_rows(changes, table_schemas):
            if old is None and new is not None and table_schema.unique.issubset(table_schema.key):
                self._reads.rows[table_schema.name, table_schema.key_of(new)] = table_schema
            elif new is not None:
                tables.add(table_schema.name)
            if new is not None:
                tables.update(key.parent for key in table_schema.foreign_keys)
            if old is not None:
                tables.update(key.table for key in self._schema.referring_to(table_schema.name))
