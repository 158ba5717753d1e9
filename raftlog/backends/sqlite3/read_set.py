"""The read set of one transaction. Statements are recorded as they run, but analysed only if the transaction writes.

Rule: certification.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from raftlog.backends.sqlite3.capture import changed_rows, table_schema_of
from raftlog.backends.sqlite3.statements import EVERYTHING, Equality, StatementInfo
from raftlog.backends.statements import Kind
from raftlog.backends.transaction import Reads
from raftlog.state_machine.sqlite.schema import Schema, Table
from raftlog.state_machine.transactions.table_schema import MANY_VALUES, is_replicated
from raftlog.state_machine.transactions.write_set import Captured

# Recorded statements are analysed once there are this many, so that a long read transaction needs little memory.
_KEPT: Final = 512

Rows = dict[tuple[str, tuple[Any, ...]], Any]


class ReadSet:
    """Tables and rows that the statements of one transaction have read. Callers hold the connection's lock."""

    def __init__(self, schema: Schema) -> None:
        self._schema = schema
        # Executions not yet analysed: (statement, parameters, whether it is a target, whether it locks).
        self._runs: list[tuple[StatementInfo, Any, bool, bool]] = []
        # Whether a select_for_update() query is running. Its reads count even under snapshot isolation.
        self.locks = False
        self._reads = Reads()  # all analysed reads, including those before a rollback to a savepoint
        # The reads of writing statements and select_for_update(), which are all that snapshot isolation certifies.
        self._targets = Reads()
        self._deferred: dict[str, list[tuple[StatementInfo, Any]]] = {}  # by table; see defer()

    def __bool__(self) -> bool:
        return bool(self._runs or self._reads.tables or self._reads.rows)

    def defer(self, table: str, info: StatementInfo, parameters: Any) -> None:
        """Record an addition that changes an indexed column. It counts as a read once its table is read.

        A later query could find the row by its new value, which a concurrent change of the row has not versioned.
        """
        self._deferred.setdefault(table, []).append((info, parameters))

    def add(self, info: StatementInfo, parameters: Any) -> None:
        for table in self._deferred.keys() & info.tables_read() if self._deferred else ():
            self._runs += [(*run, True, False) for run in self._deferred.pop(table)]
        self._runs.append((info, parameters, self.locks or info.kind is Kind.WRITE, self.locks))
        if len(self._runs) >= _KEPT:
            self.settle()

    def settle(self, *, targets_only: bool = False) -> Reads:
        """Return everything read so far or, with `targets_only`, what counts under snapshot isolation."""
        runs, self._runs = self._runs, []
        for info, parameters, is_target, is_lock in runs:
            implied = {name for name in info.writes if self._depends_on_all_rows(info, parameters, name)}
            tables = info.tables_read() | implied
            found = None if implied else self._found_by_key(info, parameters, tables)
            if is_lock:
                self._lock(found, tables)
            for reads in (self._reads, self._targets) if is_target else (self._reads,):
                if found is None:
                    reads.tables |= tables
                else:
                    reads.rows.update(found)
        for reads in (self._reads, self._targets):
            reads.bound_memory()
            reads.tables = self._replicated(reads.tables)
        return self._targets if targets_only else self._reads

    def _depends_on_all_rows(self, info: StatementInfo, parameters: Any, name: str) -> bool:
        """Return whether writing to this table counts as reading it, although SQLite reports no read."""
        table_schema = table_schema_of(self._schema, name)
        if table_schema is None:
            return False
        if table_schema.resolves:  # apply would silently drop a row if another entry took its unique value
            return True
        key = table_schema.rowid_key  # SQLite takes the highest key plus one (rule: keys in order)
        return bool(key) and info.adds_rows_only and info.may_omit(key, parameters)

    def _lock(self, found: Rows | None, tables: set[str]) -> None:
        """Rows that were not found by key cannot be identified, so their whole table is locked."""
        if found is None or any(key == MANY_VALUES for _, key in found):
            self._targets.locked_tables |= self._replicated(tables)
        else:
            self._targets.locked_rows.update(found)

    def _replicated(self, tables: set[str]) -> set[str]:
        if EVERYTHING in tables:
            return {*self._schema.table_names(), *self._schema.virtual_tables.modules}
        return set(filter(is_replicated, self._schema.virtual_tables.read_with(tables)))

    def failed(self, info: StatementInfo) -> None:
        """Record that a statement conflicted with an existing row, which amounts to reading that row."""
        self.add_tables(info.reads | info.writes)

    def add_tables(self, tables: set[str]) -> None:
        for reads in (self._reads, self._targets):
            reads.tables |= tables

    def undone(self, changes: Iterable[Captured], table_schemas: Mapping[int, Table]) -> None:
        """Record the reads implied by changes that are being rolled back to a savepoint.

        The transaction has learned that a key or unique value was free, and that foreign keys allowed the changes.
        """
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

    def _found_by_key(self, info: StatementInfo, parameters: Any, tables: set[str]) -> Rows | None:
        """Return the rows that an execution examined, or None if it may have examined every row of `tables`."""
        if info.by_column is None or isinstance(parameters, Mapping) or not isinstance(parameters, Sequence):
            return None
        table, equalities = info.by_column
        table_schema = table_schema_of(self._schema, table) if tables == {table} else None
        if table_schema is None:
            return None
        keys = _keys_of(table_schema, equalities, parameters)
        return None if keys is None else dict.fromkeys(((table_schema.name, key) for key in keys), table_schema)


def _keys_of(
    table_schema: Table, equalities: Sequence[Equality], parameters: Sequence[Any]
) -> list[tuple[Any, ...]] | None:
    """Return the primary keys that a condition selects, or else the values of an indexed column (see Lookup).

    Returns None if the conditions specify neither.
    """
    key_column = table_schema.columns[table_schema.key[0]] if len(table_schema.key) == 1 else ""
    for equality in equalities:
        values = parameters[equality.start : equality.stop]
        if equality.column == key_column and all(type(value) is table_schema.lookup_type for value in values):
            return [(value,) for value in values]
    for equality in equalities:
        values = parameters[equality.start : equality.stop]
        for lookup in table_schema.lookups:
            if lookup.column == equality.column and all(type(value) is lookup.type for value in values):
                return [MANY_VALUES, *((lookup.column, value) for value in values)]
    return None
