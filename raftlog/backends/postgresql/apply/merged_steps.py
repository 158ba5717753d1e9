"""Merges the steps of a batch's entries, so that each table needs only a few statements (rule: predicted results).

No trigger fires and no foreign key is checked where rows are repeated, so the order between tables does not matter.
Within a table, inserts can precede updates of different rows that change no unique column. Any other step is
written after what has been collected for its table.

This runs in the connection's thread, inside BatchingCursor.transaction().
"""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from raftlog.apply.transactions.write_set import Deletes, Inserts, Updates
from raftlog.backends.postgresql.apply.batching_cursor import BatchingCursor
from raftlog.backends.postgresql.apply.row_writer import RowWriter, carries_old_rows
from raftlog.backends.postgresql.apply.table_rows import TableRows
from raftlog.backends.postgresql.capture import sequences
from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable


class _Move(NamedTuple):
    """A new position of a sequence."""

    last: int
    is_called: bool
    may_go_back: bool


@dataclass
class _TableSteps:
    """The inserts and updates that have been collected for one table."""

    inserted: list[list[Any]] = field(default_factory=list)
    updates: dict[tuple[int, ...], Updates] = field(default_factory=dict)  # by their columns
    updated_keys: set[tuple[Any, ...]] = field(default_factory=set)


class MergedSteps:
    """What one transaction has yet to write. Call flush() before the commit, and before the search path changes."""

    def __init__(self, cursor: BatchingCursor, rows: TableRows) -> None:
        self._cursor = cursor
        self._rows = rows
        self._tables: dict[PostgreSQLTable, _TableSteps] = {}
        self._moves: dict[str, list[_Move]] = {}  # by sequence, in order
        self.markers: list[str] = []  # the gids of the committed transactions, whose markers are to be deleted

    def add(self, table: PostgreSQLTable, step: Inserts | Updates | Deletes) -> None:
        """Collect a step for the next flush(), or write it now if it cannot be merged.

        Raises Refused, as RowWriter.write() does.
        """
        if isinstance(step, Inserts) and all(len(image) == len(table.columns) for image in step.rows):
            self._steps_of(table).inserted += step.rows
        elif isinstance(step, Updates) and table.unique.isdisjoint(step.columns) and _can_merge(table, step):
            self._add_updates(table, step)
        else:
            self._flush_table(table)
            self._writer(table).write(step)

    def _add_updates(self, table: PostgreSQLTable, step: Updates) -> None:
        keys = {tuple(row[: len(table.key)]) for row in step.rows}
        if not keys.isdisjoint(self._steps_of(table).updated_keys):  # one statement changes a row only once
            self._flush_table(table)
        steps = self._steps_of(table)
        steps.updated_keys |= keys
        merged = steps.updates.setdefault(tuple(step.columns), Updates(step.table, step.columns, [], []))
        merged.rows += step.rows
        merged.old += step.old

    def move_sequence(self, name: str, last: int, is_called: bool, may_go_back: bool) -> None:
        if may_go_back:  # this move overrides the earlier ones
            self._moves.pop(name, None)
        self._moves.setdefault(name, []).append(_Move(last, is_called, may_go_back))

    def flush(self) -> None:
        for table in list(self._tables):
            self._flush_table(table)
        for name, moves in self._moves.items():
            for move in _decisive_moves(moves):
                self._cursor.defer(sequences.MOVE, [name, *move])
        if self.markers:
            self._cursor.defer("DELETE FROM raftlog.markers WHERE gid = ANY(%s::text[])", [self.markers])
        self._moves = {}
        self.markers = []

    def _flush_table(self, table: PostgreSQLTable) -> None:
        if (steps := self._tables.pop(table, None)) is not None:
            writer = self._writer(table)
            writer.write(Inserts(0, steps.inserted))
            for step in steps.updates.values():
                writer.write(step)

    def _steps_of(self, table: PostgreSQLTable) -> _TableSteps:
        if table not in self._tables:
            self._tables[table] = _TableSteps()
        return self._tables[table]

    def _writer(self, table: PostgreSQLTable) -> RowWriter:
        return RowWriter(self._cursor, self._rows, table)


def _can_merge(table: PostgreSQLTable, step: Updates) -> bool:
    """Return whether the step can be written without a query, and without raising an exception.

    A merged step is written later, when an exception could no longer be traced to its entry.
    """
    width = len(table.key) + 1 + len(step.columns)  # the key, the old row's hash and the new values
    has_columns = bool(step.columns) and all(0 <= position < len(table.columns) for position in step.columns)
    if not has_columns or any(len(row) != width for row in step.rows):
        return False
    has_only_text = all(value is None or type(value) is str for old in step.old for value in old)
    return has_only_text and carries_old_rows(table, step)


def _decisive_moves(moves: list[_Move]) -> list[_Move]:
    """Return the moves that decide where a sequence ends up, whether it ascends, descends or cycles."""
    positions = range(len(moves))
    highest = max(positions, key=lambda at: (moves[at].last, moves[at].is_called))
    lowest = max(positions, key=lambda at: (-moves[at].last, moves[at].is_called))
    return [moves[at] for at in sorted({0, highest, lowest, len(moves) - 1})]
