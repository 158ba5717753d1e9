"""Gives all hosts, after a schema entry, the rows of the host that the entry comes from (rule: the origin's rows).

A statement may compute values: the time, chance, numbers for old rows. Each host would compute others, and no list of
functions tells which statements do so. So the origin proceeds in three steps:

1. It keeps the rows of the tables that its statements have altered (KeptTable), and rolls back.
2. It applies the entry in the same way as every host will. That is the rehearsal.
3. It adds to the entry the sum of each altered table, and the rows or columns that differ between the two runs.

A host whose table has the same sum does nothing more. Others take the values from the entry. Of a small table the entry
carries all rows. Of a large one it carries each column that has one value in all rows, and the columns that differ.

The backends implement Rows. All of this runs in the thread of their connection, inside its transaction.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from hashlib import blake2b
from itertools import zip_longest
from typing import IO, Any, Final, Protocol

import msgspec

from raftlog.state_machine.transactions.fingerprint import EMPTY, as_sum, sum_of
from raftlog.state_machine.transactions.table_schema import TableSchema
from raftlog.state_machine.transactions.write_set import HASH_BYTES, Altered, is_same

SMALL: Final = 64 << 10  # bytes of rows, up to which a table always travels as a whole
IN_MEMORY: Final = 4 << 20  # bytes of rows that are kept in memory; more go into a temporary file
BATCH: Final = 1_000  # rows that are changed by one statement

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode

Image = Sequence[Any]


class Rows(Protocol):
    """The tables of one database, inside the open transaction."""

    def table_schema_of(self, name: str) -> TableSchema | None:
        """None where there is no such table."""

    def images(self, table_schema: Any, *, in_order: bool = False) -> Iterator[Image]:
        """All rows; `in_order`: of their keys."""

    def keeps_sum(self, table_schema: Any) -> bool:
        """Whether the table's rows come from entries alone, so that a sum of them is kept."""

    def old_rows_may_stay(self, table_schema: Any) -> AbstractContextManager[None]:
        """Inside, rows can be written again that break a constraint which holds for new rows only."""

    def set_column(self, table_schema: Any, position: int, value: Any) -> None:
        """All rows get this value."""

    def set_columns(self, table_schema: Any, columns: Sequence[int], rows: Sequence[Sequence[Any]]) -> None:
        """`rows`: the key, then the new value of each column. None of these is part of a key or unique."""

    def replace(self, table_schema: Any, doomed: Sequence[Image], images: Sequence[Image]) -> None:
        """Remove rows, and then add rows. Foreign keys do not act on that."""


class KeptTable:
    """The rows of one table as they are now. No field changes later. The caller must close() it."""

    def __init__(self, rows: Rows, name: str) -> None:
        self.name = name
        table_schema = rows.table_schema_of(name)
        self._table_schema = table_schema
        images = rows.images(table_schema, in_order=True) if table_schema is not None else ()
        self._file: IO[bytes] = tempfile.SpooledTemporaryFile(IN_MEMORY)  # noqa: SIM115  (close() is the caller's)
        self.size = 0  # bytes of all rows
        total = 0
        constants: dict[int, Any] | None = None
        for image in images:
            packed = _encode(image)
            total += int.from_bytes(blake2b(packed, digest_size=HASH_BYTES).digest(), "big")
            self._file.write(len(packed).to_bytes(4, "big") + packed)
            self.size += len(packed)
            if constants is None:
                constants = dict(enumerate(image))
            elif constants:
                constants = {at: value for at, value in constants.items() if is_same(value, image[at])}
        self.sum = as_sum(total)
        self._constants = list((constants or {}).items())

    def close(self) -> None:
        self._file.close()

    def images(self) -> Iterator[list[Any]]:
        self._file.seek(0)
        while header := self._file.read(4):
            yield _decode(self._file.read(int.from_bytes(header, "big")))

    def altered(self, rehearsed: Rows | None) -> Altered:
        """The part of the entry about this table.

        `rehearsed`: the database after the rehearsal. None: there was none yet, so nothing can be compared.
        """
        if self.sum == EMPTY or self._table_schema is None:
            return Altered(self.name, self.sum)
        if self.size <= SMALL:
            return self._whole()
        if rehearsed is None:
            return Altered(self.name, self.sum)
        table_schema = self._table_schema
        other = rehearsed.table_schema_of(self.name)
        columns = self._differing(table_schema, rehearsed.images(other, in_order=True)) if other is not None else None
        if columns is None or not table_schema.unique.isdisjoint(columns):
            return self._whole()
        rows = (
            [[*table_schema.key_of(image), *(image[at] for at in columns)] for image in self.images()]
            if columns
            else []
        )
        constants = [(at, value) for at, value in self._constants if at not in table_schema.unique]
        return Altered(self.name, self.sum, constants, columns, rows)

    def _whole(self) -> Altered:
        return Altered(self.name, self.sum, [], [], list(self.images()), True)

    def _differing(self, table_schema: TableSchema, rehearsed: Iterable[Image]) -> list[int] | None:
        """The columns in which rows of one key differ; None where there are other keys."""
        columns: set[int] = set()
        for mine, other in zip_longest(self.images(), rehearsed):
            if mine is None or other is None:
                return None
            if list(mine) != list(other):
                if table_schema.hidden_key or table_schema.key_of(mine) != table_schema.key_of(other):
                    return None
                columns.update(at for at in range(len(mine)) if not is_same(mine[at], other[at]))
        return sorted(columns)


def needs_dry_run(kept: Iterable[KeptTable], *, applies_inline: bool) -> bool:
    """Whether the origin rehearses the entry. A log that applies inline needs that for large tables only."""
    return not applies_inline or any(table.size > SMALL for table in kept)


def adopt(rows: Rows, altered: Altered) -> bytes:
    """Give a table the rows of the origin. Returns its sum then, which differs from the entry's if that failed."""
    table_schema = rows.table_schema_of(altered.table)
    if table_schema is None:
        return EMPTY
    found = sum_of(rows.images(table_schema))
    if found == altered.sum:
        return found
    with rows.old_rows_may_stay(table_schema):
        if altered.is_whole:
            _replace(rows, table_schema, altered.rows)
        for position, value in altered.constants:
            rows.set_column(table_schema, position, value)
        for start in range(0, len(altered.rows) if altered.columns else 0, BATCH):
            rows.set_columns(table_schema, altered.columns, altered.rows[start : start + BATCH])
    return sum_of(rows.images(table_schema))


def _replace(rows: Rows, table_schema: TableSchema, wanted: list[list[Any]]) -> None:
    missing: dict[bytes, list[Image]] = {}
    for given in wanted:
        missing.setdefault(_encode(given), []).append(given)
    doomed: list[Image] = []
    for image in rows.images(table_schema):
        alike = missing.get(_encode(image))
        if alike:
            alike.pop()
        else:
            doomed.append(image)
    rows.replace(table_schema, doomed, [image for alike in missing.values() for image in alike])
