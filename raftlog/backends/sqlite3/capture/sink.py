"""The SQL functions through which the capture triggers (triggers.py) pass each changed row to Python."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import zip_longest
from typing import Any

from django.db.utils import OperationalError

from raftlog.apply.transactions.write_set import UPDATE, Captured, RowChanges, Value
from raftlog.backends.sqlite3.capture.cascades import record_update
from raftlog.backends.sqlite3.capture.changes import Changes
from raftlog.backends.sqlite3.schema.table_schema import SQLiteTable
from raftlog.backends.sqlite3.tables.references import Reference
from raftlog.exceptions.database import NotReplicable

# Position in a change's values -> a number -> the stored value that SQLite may have converted to that number.
type _PreservedValues = dict[int, dict[Value, Value]]


class RowLimitReached(Exception):
    """Stops a statement that changes too many rows, so that the Writer can try to replicate it as SQL instead."""


class RowSink:
    """Receives rows from the triggers, with the connection's lock held.

    The `table` argument of each function is the *trigger number* under which Capture has installed a table's triggers.

    A sink must not refer to the connection. SQLite keeps the functions, and therefore this object, alive for as long
    as the connection. Python's garbage collector cannot see that reference, so it would never free the cycle.
    """

    def __init__(self) -> None:
        # How many more rows the running statement may change, or None for no limit. The Writer sets it.
        self.rows_left: int | None = None
        # Whether changed rows are ignored, because raftlog itself or a replayed statement is changing them. If neither
        # this nor `enabled` is set, a changed row is an error.
        self.muted = False
        # Trigger number -> its table. Capture and Pausing maintain it.
        self.table_schemas: dict[int, SQLiteTable] = {}
        self.clear()

    def clear(self, *, enabled: bool = False) -> None:
        self.changes = Changes()  # in order, without those that were undone
        self.statement_positions: list[int] = []  # of the schema statements in `changes`
        self.checked_changes = 0  # the foreign keys of so many changes were checked at the end of a command
        # Whether changed rows are recorded, which is the case while a transaction is writing.
        self.enabled = enabled
        # An error raised inside a trigger. SQLite replaces it with its own, so Writer.fail() re-raises it.
        self.error: Exception | None = None
        # The values of a wide row received so far (see on_part()).
        self._parts: tuple[Value, ...] = ()
        # (trigger number, key) -> the length of `changes` when each unfinished update of that row began.
        self._updating: dict[tuple[int, tuple[object, ...]], list[int]] = {}
        # Trigger number -> the positions of the columns that on_sets() has reported for the next updated row.
        self._assigned: dict[int, set[int]] = {}
        # Trigger number -> the values that on_preserve() has received.
        self._preserved: dict[int, _PreservedValues] = {}
        # Foreign key references that dangled during a large statement, and must be checked again on commit.
        self.references_to_check: set[Reference] = set()

    def on_row(self, operation: int, table: int, *values: Value) -> None:
        """Record a row that has just changed. For an update, `values` are the old image followed by the new one."""
        if not self.enabled:
            self._reject_unless_muted(table)
            return
        if self._parts:
            values = self._parts + values
            self._parts = ()
        if table in self._preserved:
            values = self._restore(self._preserved[table], values)
        assigned: tuple[int, ...] = ()
        if operation == UPDATE and table in self._assigned:
            assigned = tuple(sorted(self._assigned.pop(table)))
        try:
            if self.rows_left is not None:
                if self.rows_left == 0:
                    raise RowLimitReached
                self.rows_left -= 1
            row = (operation, table, assigned, values)
            if self._updating and operation == UPDATE:
                record_update(self.changes, row, self._start_of_update(table, values), self.table_schemas[table])
            else:
                self.changes.append_row(row)
        except (RowLimitReached, OperationalError) as error:
            self.error = error
            raise

    def on_part(self, *values: Value) -> None:
        """Receive the leading values of a row that has too many for one call."""
        self._parts += values

    def on_preserve(self, table: int, position: int, number: Value, value: Value) -> None:
        """Remember a value that SQLite may convert to `number`, before its row changes (converted.py)."""
        if self.enabled:
            self._preserved.setdefault(table, {}).setdefault(position, {})[number] = value

    @staticmethod
    def _restore(preserved: _PreservedValues, values: tuple[Value, ...]) -> tuple[Value, ...]:
        """Replace each value that SQLite has converted with the one that the table stores."""
        return tuple(preserved.get(position, {}).pop(value, value) for position, value in enumerate(values))

    def on_sets(self, table: int, position: int) -> None:
        """Record that an update is about to set a column which a trigger for a virtual table watches."""
        if self.enabled:
            self._assigned.setdefault(table, set()).add(position)

    def on_updating(self, table: int, *key: Value) -> None:
        """Record where an update begins, because it may cause other changes of its row (cascades.py)."""
        if self.enabled:
            self._updating.setdefault((table, key), []).append(len(self.changes))

    def tables_with_unfinished_update(self, start: int) -> set[str]:
        """Return where an update that began at or after this position has caused changes, but was not captured."""
        return {
            self.table_schemas[table].name
            for (table, _), starts in self._updating.items()
            if any(start <= began < len(self.changes) for began in starts)
        }

    def _start_of_update(self, table: int, values: tuple[Value, ...]) -> int:
        """Return the position at which on_updating() was called for this update, or else the current one."""
        row = (table, self.table_schemas[table].key_of(values))
        starts = self._updating.pop(row, [len(self.changes)])
        if len(starts) > 1:
            self._updating[row] = starts[:-1]
        return starts[-1]

    def _reject_unless_muted(self, table: int) -> None:
        self._parts = ()
        if not self.muted:
            name = self.table_schemas[table].name
            self.error = NotReplicable(
                f"a row of {name} was changed outside a replicated transaction; use Django's cursor"
            )
            raise self.error

    @contextmanager
    def muting(self) -> Iterator[None]:
        """Ignore changed rows within this block."""
        was_enabled = self.enabled
        self.enabled = False
        self.muted = True
        try:
            yield
        finally:
            self.enabled = was_enabled
            self.muted = False

    def truncate(self, length: int) -> None:
        """Discard all but the first `length` changes, because SQLite has undone the rest."""
        self.changes.truncate(length)
        self.checked_changes = min(self.checked_changes, length)
        self.statement_positions = [position for position in self.statement_positions if position < length]
        self._parts = ()
        self._updating.clear()
        self._assigned.clear()
        self._preserved.clear()


def changed_rows(
    changes: Iterable[Captured], table_schemas: Mapping[int, SQLiteTable]
) -> Iterator[tuple[SQLiteTable, Any, Any]]:
    """Yield the table, old image and new image of each changed row. An insert has no old image, a delete no new one."""
    for change in changes:
        if isinstance(change, RowChanges):
            for old, new in zip_longest(change.old, change.new):
                yield table_schemas[change.table], old, new
