"""What a transaction depends on, so that it conflicts if another one changes any of it (rule: certification)."""

import sqlite3
from collections.abc import Iterable
from typing import Any

from raftlog.apply.transactions.results import Refused
from raftlog.apply.transactions.step_builder import StepBuilder
from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import Addition, WriteSet
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.apply.certify import check_unchanged_since
from raftlog.backends.sqlite3.capture.sink import changed_rows
from raftlog.backends.sqlite3.capture.triggers import Capture
from raftlog.backends.sqlite3.connection.authorizer import Authorizer
from raftlog.backends.sqlite3.optimistic.additions import Additions, parse_addition
from raftlog.backends.sqlite3.optimistic.keys import TransactionKeys
from raftlog.backends.sqlite3.optimistic.read_set import ReadSet
from raftlog.backends.sqlite3.sql.statements import StatementInfo
from raftlog.client.waits import count_conflict


class Dependencies:
    """The reads, allocated keys and additions of one connection's transaction. Callers hold the connection's lock."""

    def __init__(
        self, cursor: sqlite3.Cursor, internal: Authorizer, capture: Capture, applier: TransactionApplier
    ) -> None:
        self._cursor = cursor
        self._internal = internal
        self._capture = capture
        self._applier = applier
        self.read_set = ReadSet(capture.schema, cursor, internal)
        self.keys = TransactionKeys(applier)
        self._additions = Additions(capture)

    def clear(self) -> None:
        self.read_set = ReadSet(self._capture.schema, self._cursor, self._internal)
        self.keys.tables.clear()
        self._additions.tables.clear()

    def record_as_addition(self, info: StatementInfo, parameters: Any, start: int) -> bool:
        """Turn the statement that has just run into an addition, and return whether that was possible.

        `start` is the position of the statement's first captured change.
        """
        addition = parse_addition(info.sql, parameters)
        if addition is None:
            return False
        with self._internal:
            if not self._additions.replace_rows(addition, parameters, start):
                return False
            if self._additions.columns(addition.table).indexed & {*addition.added, *addition.assigned}:
                self.read_set.defer(addition.table, info, parameters)
        return True

    def record_undone(self, start: int) -> None:
        """Record what the transaction has learned from the changes from `start` on, which a savepoint rolls back."""
        sink = self._capture.sink
        self.read_set.add_undone(sink.changes.between(start, len(sink.changes)), sink.table_schemas)
        # The application has seen the row count of an addition, which no host checks once the addition is out of the
        # entry.
        undone = sink.changes.between(start, len(sink.changes))
        self.read_set.add_tables({change.table for change in undone if isinstance(change, Addition)})

    def resolve(self) -> None:
        """Determine all dependencies now, because the rows that they are derived from are about to be rolled back."""
        sink = self._capture.sink
        inserted = (
            (table.name, new[table.positions[table.autoincrement]])
            for table, old, new in changed_rows(sink.changes, sink.table_schemas)
            if old is None and table.autoincrement
        )
        self.read_set.add_tables(self.keys.tables_of_unallocated(inserted))
        self.read_set.resolve()

    def check_since(self, base: int, changed: Iterable[tuple[TableSchema, Any, Any]]) -> None:
        """Raise Refused if an entry after `base` changed something that the transaction read, or a `changed` row."""
        reads = self.read_set.resolve()
        rows, written_tables = list(reads.rows), set(self._additions.tables)
        for table_schema, old, _ in changed:
            written_tables.add(table_schema.name)
            if old is not None:
                rows.append((table_schema.name, table_schema.key_of(old)))
        try:
            check_unchanged_since(self._applier.versions, base, sorted(reads.tables), rows, written_tables)
        except Refused as refused:
            count_conflict(refused.apply_result.tables)
            raise

    def add_to(self, write_set: WriteSet, builder: StepBuilder) -> None:
        """List the dependencies in the write set that `builder` has built, so that every host can certify them."""
        write_set.allocated, tables_with_other_keys = self.keys.origins(builder)
        self.read_set.add_tables(tables_with_other_keys)
        reads = self.read_set.resolve()
        write_set.read_tables = sorted(reads.tables | builder.read_tables)
        write_set.read_rows = [[builder.table_of(table_schema), *key] for (_, key), table_schema in reads.rows.items()]
        write_set.tables = builder.tables  # now with the tables that were only read
