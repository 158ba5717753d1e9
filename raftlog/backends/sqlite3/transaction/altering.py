"""Finds the tables that a transaction's schema statements have altered, so that its entry can describe them.

The tables are found by a changed definition or root page, and by the writes that the authorizer reports. Parsing the
SQL would not do, because functions can alter tables too. A table's rows are read only if they may differ between hosts,
or if there are few (rule: the origin's rows).
"""

import sqlite3
from typing import NamedTuple

from raftlog.apply.transactions import altered
from raftlog.apply.transactions.altered import KeptTable
from raftlog.apply.transactions.column_names import column_names_of
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.apply.transactions.table_schema import Definition, is_replicated, quoted
from raftlog.apply.transactions.write_set import Altered, ColumnNames, WriteSet
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.apply.table_rows import TableRows
from raftlog.backends.sqlite3.capture.replayable import copies_only
from raftlog.backends.sqlite3.capture.triggers import Capture
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.sql.statements import Parameters, SchemaChangeInfo, StatementInfo, WriteInfo
from raftlog.sql.tokens import Words, sqlite_tokens

# Few statements need these.
lazy from raftlog.backends.sqlite3.capture.conversions import converted_columns, query_may_convert


class _StoredTable(NamedTuple):
    root_page: int
    sql: str


class Classification(NamedTuple):
    """The tables that a transaction has altered, created or dropped."""

    unread: list[Altered]  # those that get the same rows on every host, so that the entry need not carry any
    copied: list[KeptTable]  # the others, with a copy of their rows
    column_names: list[ColumnNames]  # of all that still exist
    # The columns that another release of SQLite may fill differently, in lowercase. None stands for all.
    converted: set[str] | None

    @property
    def are_small(self) -> bool:
        """Whether the entry can contain all rows of the copied tables."""
        return all(table.size <= altered.SMALL for table in self.copied)

    def describe(self, after_dry_run: TableRows | None = None) -> list[Altered]:
        """Return WriteSet.altered. After a dry run, that includes the values in which its result differs."""
        return self.unread + [table.altered(after_dry_run, self.converted) for table in self.copied]


class AlteredTables:
    """Tracks the altered tables of one connection's transaction. Callers are inside the transaction's internal()."""

    def __init__(self, cursor: sqlite3.Cursor, applier: TransactionApplier, capture: Capture) -> None:
        self._applier = applier
        self._cursor = cursor
        self._capture = capture
        self._tables: dict[str, _StoredTable] = {}  # before the current statement
        self.clear()

    def clear(self) -> None:
        # Table -> its definition before the first schema statement, or None if there has been no such statement.
        self._before: dict[str, Definition] | None = None
        # The tables whose row images a schema statement may have changed.
        self._changed: set[str] = set()
        # Those in which a statement may have computed values that differ between hosts, such as timestamps.
        self._computed: set[str] = set()
        # The lowercase names of their columns that have got converted values, which a dry run cannot find.
        self._converted: set[str] = set()

    @property
    def has_computed(self) -> bool:
        """Whether some values may differ between hosts until the end of the entry."""
        return bool(self._computed)

    def before_statement(self) -> None:
        if self._before is None:
            self._before = self._applier.schema.definitions()
        self._tables = self._read_tables()

    def after_statement(self, sql: str, parameters: Parameters, info: StatementInfo) -> set[str]:
        """Record a schema statement's effects, and return the tables in which it may have broken references."""
        before, after = self._tables, self._read_tables()
        # The tables that rows were written into, and those whose columns were changed in place.
        filled = {name for name in after if name not in before or before[name].root_page != after[name].root_page}
        filled |= info.writes & after.keys()
        redefined = {name for name in after.keys() - filled if before[name] != after[name]}
        changed = filled | redefined
        self._changed |= changed
        if self._computed:  # the new rows may stem from values that an earlier statement has computed
            self._computed |= filled
        converted = self._converts(sql, parameters, info, changed) if any(map(self._has_rows, changed)) else set()
        self._converted |= converted
        if converted or (changed and self._computes(sql, parameters, info)):
            self._computed.update(filter(self._has_rows, changed))
        to_check = filled | (before.keys() - after.keys())
        if isinstance(info, SchemaChangeInfo) and info.has_references:
            to_check |= redefined
        return to_check

    def _converts(self, sql: str, parameters: Parameters, info: StatementInfo, changed: set[str]) -> set[str]:
        """Return the lowercase names of the columns that have converted values because of the statement."""
        schema, words = self._capture.schema, Words(sqlite_tokens(sql))
        if isinstance(info, WriteInfo) and info.may_be_large and info.word != "DELETE":
            target = schema.find(info.declared_target())
            return converted_columns(words, parameters, target, schema) if target else set()
        if info.word == "CREATE" and query_may_convert(words, schema):
            return {column.lower() for name in changed for column in schema.declared_types(name)}
        if info.word == "ALTER" and (to := words.find(("TO",))) > 0 and words.text(to - 1) in self._converted:
            return {words.text(to + 1)}  # RENAME COLUMN
        return set()

    def _computes(self, sql: str, parameters: Parameters, info: StatementInfo) -> bool:
        """Return whether the statement may give existing rows values that differ between hosts."""
        if isinstance(info, WriteInfo) and info.may_be_large and info.word == "INSERT":
            return not copies_only(self._cursor, self._capture.schema, sql, parameters, info.declared_target())
        return info.word != "ALTER"  # SQLite adds a column to existing rows only with a constant default

    def _read_tables(self) -> dict[str, _StoredTable]:
        rows = self._cursor.execute("SELECT name, rootpage, sql FROM main.sqlite_master WHERE type = 'table'")
        return {name: _StoredTable(page, sql) for name, page, sql in rows.fetchall() if page and is_replicated(name)}

    def _has_rows(self, table: str) -> bool:
        return bool(self._cursor.execute(f"SELECT 1 FROM main.{quoted(table)} LIMIT 1").fetchall())

    def classify(self) -> Classification:
        """Return the tables that the transaction has altered, and copy those that are small or have computed values.

        Call this before the transaction is rolled back, because it copies rows.
        """
        schema, before = self._applier.schema, self._before or {}
        schema.forget()
        after = schema.definitions()
        changed = self._changed & after.keys()
        names = changed | {name for name in before.keys() | after.keys() if before.get(name) != after.get(name)}
        rows = self._applier.rows
        unread, copied = [], []
        for name in sorted(names):
            table_schema = rows.table_schema_of(name)
            if table_schema is None or name in self._computed:
                copied.append(KeptTable(rows, name))
            elif name in before and name not in changed and before[name].rows == after[name].rows:
                unread.append(Altered(name, None, is_unchanged=True))
            elif rows.is_small(table_schema):
                copied.append(KeptTable(rows, name))
            else:
                unread.append(Altered(name, None))
        column_names = column_names_of(map(schema.find, sorted(names)))
        remaining = {column.lower() for name in self._computed for column in schema.declared_types(name)}
        is_renamed = not self._converted <= remaining
        return Classification(unread, copied, column_names, None if is_renamed else set(self._converted))

    def dry_run(self, write_set: WriteSet, tables: Classification) -> ApplyResult:
        """Apply the entry as every host will, then roll it back. Raises the database's own errors.

        The values that come out differently the second time are added to the write set. Call this outside a
        transaction, holding the host's write lock.
        """
        applier = self._applier
        self._cursor.execute("BEGIN IMMEDIATE")
        try:
            self._capture.drop()
            apply_result = applier.apply(max(applier.applied_index, write_set.base) + 1, write_set).result
            if apply_result.kind is ApplyStatus.APPLIED:
                write_set.altered = tables.describe(applier.rows)
        finally:
            if has_open_transaction(self._cursor.connection):
                self._cursor.execute("ROLLBACK")
            applier.versions.forget()
            applier.schema.forget()
            self._capture.rolled_back()
        return apply_result
