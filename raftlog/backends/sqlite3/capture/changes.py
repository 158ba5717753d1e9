"""The captured changes of a transaction, which move to a temporary file as they grow (rule: fragments)."""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import itemgetter, length_hint
from typing import Any, Final, cast

import msgspec

from raftlog.apply.transactions import step_builder
from raftlog.apply.transactions.spool import Spool
from raftlog.apply.transactions.step_builder import VALUE_BYTES
from raftlog.apply.transactions.write_set import DELETE, INSERT, Captured, RowChanges, Step

# The change of one row: the operation, the table, RowChanges.assigned, and the old image followed by the new one.
Row = tuple[int, int, tuple[int, ...], tuple[Any, ...]]
_Change = Row | bytes  # a step is kept in its encoded form

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_batch: Final = msgspec.msgpack.Decoder(list[_Change]).decode
_decode_step: Final = msgspec.msgpack.Decoder(Step).decode


def _as_row_changes(rows: Iterable[Row]) -> Iterator[RowChanges]:
    for (operation, table, assigned), run in groupby(rows, itemgetter(0, 1, 2)):
        values = list(map(itemgetter(3), run))
        if operation == INSERT:
            yield RowChanges(operation, table, [], values)
        elif operation == DELETE:
            yield RowChanges(operation, table, values, [])
        else:
            width = len(values[0]) // 2
            old, new = itemgetter(slice(width)), itemgetter(slice(width, None))
            yield RowChanges(operation, table, list(map(old, values)), list(map(new, values)), assigned)


class Changes:
    """Changes in the order in which they happened. Callers hold the connection's lock.

    Each changed row and each step has a position of its own, so that a rollback can discard any number of them.
    """

    def __init__(self) -> None:
        self._spool = Spool()  # the older changes, in encoded batches
        # The position of each batch's first change. The last item is for `_recent`, which counts as the last batch.
        self._starts = [0]
        self._recent: list[_Change] = []
        self._size = 0  # the estimated bytes of `_recent`. truncate() does not reduce it

    def __len__(self) -> int:
        return self._starts[-1] + len(self._recent)

    def __iter__(self) -> Iterator[Captured]:
        return self.between(0, len(self))

    def between(self, start: int, stop: int) -> Iterator[Captured]:
        """Yield the changes at these positions, with consecutive rows together."""
        for number in range(bisect_right(self._starts, start) - 1, bisect_right(self._starts, stop)):
            first = self._starts[number]
            for kind, run in groupby(self._batch(number)[max(start - first, 0) : stop - first], type):
                if kind is bytes:
                    yield from map(_decode_step, cast("Iterable[bytes]", run))
                else:
                    yield from _as_row_changes(cast("Iterable[Row]", run))

    def append_row(self, row: Row) -> None:
        """Add a changed row at the end. Raises OperationalError if the temporary file cannot be written."""
        if self._size > step_builder.PART_BYTES:
            self._end_batch()
        self._recent.append(row)
        values = row[3]
        self._size += sum(map(length_hint, values), VALUE_BYTES * len(values))  # as in size_of()

    def append(self, step: Step) -> None:
        """Add a change other than a row at the end. Raises like append_row()."""
        if self._size > step_builder.PART_BYTES:
            self._end_batch()
        encoded = _encode(step)
        self._recent.append(encoded)
        self._size += len(encoded)

    def rows_from(self, start: int) -> Iterator[tuple[int, Row]]:
        """Yield each changed row from this position on, with its position."""
        for position, change in enumerate(self._changes_from(start), start):
            if not isinstance(change, bytes):
                yield position, change

    def insert_row(self, position: int, row: Row) -> None:
        """Insert a changed row before the change at this position. Raises like append_row()."""
        later = list(self._changes_from(position))
        self.truncate(position)
        for change in (row, *later):
            if isinstance(change, bytes):
                self.append(_decode_step(change))
            else:
                self.append_row(change)

    def _changes_from(self, start: int) -> Iterator[_Change]:
        for number in range(bisect_right(self._starts, start) - 1, len(self._starts)):
            yield from self._batch(number)[max(start - self._starts[number], 0) :]

    def _end_batch(self) -> None:
        if self._recent:
            self._spool.append(_encode(self._recent))
            self._starts.append(len(self))
            self._recent = []
            self._size = 0

    def truncate(self, length: int) -> None:
        """Discard all but the first `length` changes."""
        number = bisect_right(self._starts, length) - 1
        if number < len(self._spool):
            self._recent = self._batch(number)
            self._spool.truncate(number)
            del self._starts[number + 1 :]
        del self._recent[length - self._starts[-1] :]

    def _batch(self, number: int) -> list[_Change]:
        if number == len(self._spool):
            return self._recent
        return _decode_batch(self._spool[number])
