"""The captured changes of a transaction, which move to a temporary file as they grow (rule: fragments)."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, cast

import msgspec

from raftlog.apply.transactions import step_builder
from raftlog.apply.transactions.spool import Spool
from raftlog.apply.transactions.step_builder import size_of
from raftlog.apply.transactions.write_set import Assigned, Captured, Step

# A change in the temporary file: (operation, table, values, extra). For a changed row, `extra` is Assigned.columns or
# None. For a step, `extra` is the encoded step and the other items are unused.
_Row = tuple[int, int, tuple[Any, ...], set[int] | bytes | None]

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_rows: Final = msgspec.msgpack.Decoder(list[_Row]).decode
_decode_step: Final = msgspec.msgpack.Decoder(Step).decode


def _as_row(change: Captured) -> _Row:
    if not isinstance(change, tuple):
        return 0, 0, (), _encode(change)
    operation, table, values = change
    return operation, table, values, getattr(values, "columns", None)


def _from_row(row: _Row) -> Captured:
    operation, table, values, extra = row
    if extra is None:
        return operation, table, values
    if isinstance(extra, bytes):
        return cast("Captured", _decode_step(extra))
    assigned = Assigned(values)
    assigned.columns = extra
    return operation, table, assigned


class Changes:
    """Changes in the order in which they happened. Callers hold the connection's lock."""

    def __init__(self) -> None:
        self._spool = Spool()  # the older changes, in encoded batches
        # The position of each batch's first change. The last item is for `_recent`, which counts as the last batch.
        self._starts = [0]
        self._recent: list[Captured] = []
        self._size = 0  # the estimated bytes of `_recent`. truncate() does not reduce it

    def __len__(self) -> int:
        return self._starts[-1] + len(self._recent)

    def __iter__(self) -> Iterator[Captured]:
        return self.between(0, len(self))

    def between(self, start: int, stop: int) -> Iterator[Captured]:
        for number in range(bisect_right(self._starts, start) - 1, bisect_right(self._starts, stop)):
            first = self._starts[number]
            yield from islice(self._batch(number), max(start - first, 0), stop - first)

    def append(self, change: Captured) -> None:
        """Raises OperationalError if the temporary file cannot be written."""
        if self._size > step_builder.PART_BYTES and self._recent:
            self._spool.append(_encode(list(map(_as_row, self._recent))))
            self._starts.append(len(self))
            self._recent = []
            self._size = 0
        self._recent.append(change)
        self._size += size_of(change)

    def truncate(self, length: int) -> None:
        """Discard all but the first `length` changes."""
        number = bisect_right(self._starts, length) - 1
        if number < len(self._spool):
            self._recent = self._batch(number)
            self._spool.truncate(number)
            del self._starts[number + 1 :]
        del self._recent[length - self._starts[-1] :]

    def _batch(self, number: int) -> list[Captured]:
        if number == len(self._spool):
            return self._recent
        return list(map(_from_row, _decode_rows(self._spool[number])))
