"""Turns a transaction's captured changes into the steps of its write set (rule: order of changes)."""

from collections.abc import Iterable, Mapping
from itertools import chain
from operator import length_hint
from typing import Any, Final

from raftlog.apply.transactions.column_names import column_names_of
from raftlog.apply.transactions.fragments import Parts, encode_part
from raftlog.apply.transactions.spool import Spool
from raftlog.apply.transactions.table_schema import TableSchema, values_at
from raftlog.apply.transactions.write_set import (
    DELETE,
    HAS_NOTIFICATIONS,
    HAS_REPLAYS,
    HAS_STATEMENTS,
    INSERT,
    Addition,
    Captured,
    ColumnNames,
    Deletes,
    EndOfCall,
    Images,
    Inserts,
    Notifications,
    Replay,
    RowChanges,
    SearchPath,
    SequencePositions,
    SequenceSet,
    Statement,
    Step,
    Updates,
    VirtualWrite,
    row_hashes,
)

PART_BYTES: Final = 2 << 20  # the memory that the changes of one part take, by size_of()
VALUE_BYTES: Final = 32  # the memory that a value takes besides its length


def size_of(change: Captured) -> int:
    """Estimate the bytes that a change takes in memory, without copying its values."""
    if isinstance(change, RowChanges):
        values = list(chain(*change.old, *change.new))
        return sum(map(length_hint, values), VALUE_BYTES * len(values))
    return len(encode_part(change))


def columns_to_set(table_schema: TableSchema, updates: RowChanges) -> list[tuple[int, ...]]:
    """Return the columns to set when redoing each update: the changed ones, and any that fire the same triggers."""
    changed = updates.changed_columns()
    if table_schema.watched is None:
        return changed
    # `UPDATE … SET a = a` is used to refill an index, so an update that changes nothing must still set a column.
    unwatched = max(set(range(len(table_schema.columns))) - table_schema.watched, default=0)
    return [tuple(sorted({*columns, *updates.assigned})) or (unwatched,) for columns in changed]


class StepBuilder:
    """Turns captured changes into steps by grouping consecutive changes, hashing old rows and merging updates.

    An update is merged into an earlier change of the same row unless the update changes a key or unique column, where
    order matters (rule: order of changes). The steps of a large transaction are encoded part by part, and nothing is
    merged across parts. Only the committing thread uses a builder.
    """

    def __init__(self, table_schemas: Mapping[int, TableSchema]) -> None:
        self._table_schemas = table_schemas  # by capture's numbers
        self._numbers: dict[int, int] = {}  # capture's number -> position in tables
        self.tables: list[tuple[str, bytes]] = []
        self.steps: list[Step] = []  # of the current part
        self._size = 0  # of the changes in `steps`
        self.parts = Spool()  # the earlier parts, encoded
        self.flags = 0  # for the write set
        self.read_tables: set[str] = set()  # the tables that replayed statements depend on
        # (table, key) -> the last change of the row, if a later update may be merged into that change
        self._mergeable: dict[tuple[Any, ...], tuple[tuple[int, ...] | None, list[Any]]] = {}
        # (table, key) of each row that this write set has changed. The row's next change needs no hash of the old row.
        self._touched: set[tuple[Any, ...]] = set()
        self.changes_anything = False  # False if every update set existing values, so no entry is needed

    def add_all(self, captured: Iterable[Captured]) -> None:
        for change in captured:
            if self._size > PART_BYTES:
                self._end_part()
            self._size += size_of(change)
            if isinstance(change, RowChanges):
                self._add_rows(change)
            elif isinstance(change, VirtualWrite):
                self._write_virtual(change)
            else:
                self._add_step(change)

    def all_steps(self) -> list[Step]:
        """Return the steps for the write set. Call this after add_all()."""
        if not self.parts:
            return self.steps
        if self.steps:
            self._end_part()
        return Parts(self.parts.__getitem__, len(self.parts), self.parts.size)  # type: ignore[return-value]

    def column_names(self) -> list[ColumnNames]:
        """Name the columns of a schema entry's rows, whose tables may have had them only between two statements."""
        if not self.flags & HAS_STATEMENTS:
            return []
        return column_names_of(self._table_schemas[number] for number in self._numbers)

    def _end_part(self) -> None:
        """Encode the steps so far as one part, and begin the next part.

        A row that changes again in a later part gets the hash of the image that this part has written.
        """
        self.parts.append(encode_part(self.steps))
        self.steps, self._size = [], 0
        self._mergeable.clear()
        self._touched.clear()

    def _add_rows(self, changes: RowChanges) -> None:
        table_schema = self._table_schemas[changes.table]
        table = self.table(changes.table)
        if changes.operation == INSERT:
            self._insert(table, table_schema, changes.new)
        elif changes.operation == DELETE:
            self._delete(table, table_schema, changes.old)
        else:
            for columns, old, new in changes.runs(columns_to_set(table_schema, changes)):
                self._update(table, table_schema, columns, old, new)
        if table_schema.watched is not None:  # a trigger has seen all rows as they are now
            self._mergeable.clear()

    def _add_step(
        self,
        step: Statement | SequenceSet | SequencePositions | Notifications | SearchPath | Replay | Addition | EndOfCall,
    ) -> None:
        # Never merge across a statement or a call. Rows that this write set wrote still need no hash.
        self._mergeable.clear()
        self.steps.append(step)
        self.changes_anything |= not isinstance(step, SearchPath)
        if isinstance(step, Statement):
            self.flags |= HAS_STATEMENTS
        elif isinstance(step, Replay):
            self.flags |= HAS_REPLAYS
            self.read_tables.update(step.reads, [step.table])
            self._name_table(step.table)
        elif isinstance(step, Notifications):
            self.flags |= HAS_NOTIFICATIONS
        elif isinstance(step, Addition):
            self._name_table(step.table)

    def _name_table(self, name: str) -> None:
        """List a table that a statement writes to, so that certification checks whether its schema has changed."""
        if (name, b"") not in self.tables:
            self.tables.append((name, b""))

    def _write_virtual(self, change: VirtualWrite) -> None:
        """Stop merging here, because the statement may read rows of this write set as they were when it ran."""
        self._mergeable.clear()
        self.changes_anything = True
        last = self.steps[-1] if self.steps else None
        if isinstance(last, VirtualWrite) and (last.sql, last.settings) == (change.sql, change.settings):
            last.parameter_sets += change.parameter_sets
            return
        self.steps.append(VirtualWrite(change.table, change.sql, list(change.parameter_sets), change.settings))
        self._name_table(change.table)

    def table(self, number: int) -> int:
        position = self._numbers.get(number)
        if position is None:
            position = self._numbers[number] = self.table_of(self._table_schemas[number])
        return position

    def table_of(self, table_schema: TableSchema) -> int:
        """Return the position of a table in `tables`, adding it if necessary."""
        described = (table_schema.name, table_schema.digest)
        if described not in self.tables:
            self.tables.append(described)
        return self.tables.index(described)

    def _insert(self, table: int, table_schema: TableSchema, new: Images) -> None:
        self.changes_anything = True
        images = list(map(list, new))
        for key, image in zip(table_schema.keys_of(new), images, strict=True):
            row = (table, key)
            self._touched.add(row)
            self._mergeable[row] = (None, image)
        last = self.steps[-1] if self.steps else None
        if type(last) is Inserts and last.table == table:
            last.rows += images
        else:
            self.steps.append(Inserts(table, images))

    def _delete(self, table: int, table_schema: TableSchema, old: Images) -> None:
        self.changes_anything = True
        changes = []
        for key, old_hash in zip(table_schema.keys_of(old), row_hashes(old), strict=True):
            row = (table, key)
            changes.append([*key, b"" if row in self._touched else old_hash])
            self._touched.add(row)
            self._mergeable.pop(row, None)
        last = self.steps[-1] if self.steps else None
        if type(last) is Deletes and last.table == table:
            last.rows += changes
        else:
            self.steps.append(Deletes(table, changes))

    def _update(
        self, table: int, table_schema: TableSchema, columns: tuple[int, ...], old: Images, new: Images
    ) -> None:
        """Add updates that all set the same `columns`."""
        self.changes_anything |= bool(columns)
        may_merge = table_schema.watched is None and table_schema.unique.isdisjoint(columns)
        changes_key = not set(table_schema.key).isdisjoint(columns)
        changes = []
        updates = zip(table_schema.keys_of(old), row_hashes(old), new, values_at(columns, new), strict=True)
        for key, old_hash, image, values in updates:
            row = (table, key)
            if may_merge and row in self._mergeable and self._merge(row, columns, values):
                continue
            change = [*key, b"" if row in self._touched else old_hash, *values]
            changes.append(change)
            self._touched.add(row)
            if changes_key:
                self._mergeable.pop(row, None)
                row = (table, table_schema.key_of(image))
                self._touched.add(row)
            self._mergeable[row] = (columns, change)
        last = self.steps[-1] if self.steps else None
        if type(last) is Updates and last.table == table and last.columns == list(columns):
            last.rows += changes
        elif changes:
            self.steps.append(Updates(table, list(columns), changes))

    def _merge(self, row: tuple[Any, ...], columns: tuple[int, ...], values: tuple[Any, ...]) -> bool:
        """Put an update's values in the row's last change, and return whether that was possible."""
        earlier_columns, change = self._mergeable[row]
        if earlier_columns is None:  # an insert: its image holds every column
            for position, value in zip(columns, values, strict=True):
                change[position] = value
            return True
        if earlier_columns != columns:
            return False
        change[len(change) - len(columns) :] = values
        return True
