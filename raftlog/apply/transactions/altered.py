"""Ensures that after a schema entry every host has the same rows as the entry's origin (rule: the origin's rows).

A statement can compute values, such as the current time, random numbers or serial numbers for existing rows. Each host
would compute different ones. For each table that may have such values (altering.py), a SQLite origin does this:

1. It saves the table's rows (KeptTable), and rolls back.
2. It performs a dry run, applying the entry in the same way as every host will.
3. It adds the table's fingerprint to the entry, with the rows or columns that differ between the two runs,
   and the columns that another release of SQLite may convert differently.

On PostgreSQL the primary commits the transaction itself, so it sends all values that may have been computed, with the
statement that has computed them.

A host whose table has the same fingerprint does nothing more. Other hosts take the values from the entry, which has all
rows of a small table. For a large table it has the columns that are constant, and the columns that differed.

The backends implement Rows. Everything here runs in their connection's thread, inside its transaction.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from hashlib import blake2b
from itertools import batched, chain, zip_longest
from typing import Any, Final, Protocol

import msgspec

from raftlog.apply.transactions.fingerprint import EMPTY, as_sum, sum_of
from raftlog.apply.transactions.spool import Spool
from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import HASH_BYTES, Altered, is_same

SMALL: Final = 64 << 10  # bytes; a table up to this size is always included in full
BATCH: Final = 1_000  # rows per statement

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode

type Image = Sequence[Any]


class Rows(Protocol):
    """The tables of one database, inside the open transaction."""

    def table_schema_of(self, name: str) -> TableSchema | None:
        """Return the table's schema, or None if the table does not exist."""

    def images(self, table_schema: Any, *, in_order: bool = False) -> Iterator[Image]:
        """Yield all rows, sorted by key if `in_order` is true."""

    def is_small(self, table_schema: Any) -> bool:
        """Return whether the rows take about SMALL bytes at most, without reading more. Hosts may disagree."""

    def old_rows_may_stay(self, table_schema: Any) -> AbstractContextManager[None]:
        """Temporarily allow rewriting rows that violate a constraint that applies only to new rows."""

    def set_column(self, table_schema: Any, position: int, value: Any) -> None:
        """Set a column to the same value in all rows."""

    def set_columns(self, table_schema: Any, columns: Sequence[int], rows: Sequence[Sequence[Any]]) -> None:
        """Update non-unique columns. Each item of `rows` is a key followed by the new value of each column."""

    def replace(self, table_schema: Any, removed: Sequence[Image], images: Sequence[Image]) -> None:
        """Delete rows and then insert rows, without triggering foreign key actions."""


class KeptTable:
    """An immutable copy of one table's current rows."""

    def __init__(self, rows: Rows, name: str) -> None:
        self.name = name
        table_schema = rows.table_schema_of(name)
        self._table_schema = table_schema
        images = rows.images(table_schema, in_order=True) if table_schema is not None else ()
        self._batches = Spool()
        self.size = 0  # bytes of all rows
        total = 0
        constants: dict[int, Any] | None = None
        batch: list[msgspec.Raw] = []
        for image in images:
            encoded = _encode(image)
            total += int.from_bytes(blake2b(encoded, digest_size=HASH_BYTES).digest(), "big")
            batch.append(msgspec.Raw(encoded))
            self.size += len(encoded)
            if self.size - self._batches.size > SMALL:
                self._batches.append(_encode(batch))
                batch = []
            if constants is None:
                constants = dict(enumerate(image))
            elif constants:
                constants = {at: value for at, value in constants.items() if is_same(value, image[at])}
        self._batches.append(_encode(batch))
        self.sum = as_sum(total)
        self._constants = list((constants or {}).items())

    def images(self) -> Iterator[list[Any]]:
        return chain.from_iterable(map(_decode, self._batches))

    def altered(self, dry_run: Rows | None, converted: Collection[str] | None = ()) -> Altered:
        """Return the part of the entry that describes this table.

        `dry_run` is the database after the dry run, or None if there has been none and nothing can be compared.
        `converted` has the lowercase names of columns to send even if the dry run has the same values, or is None for
        all.
        """
        if self.sum == EMPTY or self._table_schema is None:
            return Altered(self.name, self.sum)
        if self.size <= SMALL:
            return self.whole()
        if dry_run is None:
            return Altered(self.name, self.sum)
        other = dry_run.table_schema_of(self.name)
        differing = self._differing(self._table_schema, dry_run.images(other, in_order=True)) if other else None
        if differing is None or converted is None:
            return self.whole()
        named = [at for at, column in enumerate(self._table_schema.columns) if column.lower() in converted]
        return self._with(sorted({*differing, *named}))

    def computed(self, columns: list[int] | None) -> Altered:
        """Return the part of the entry that describes this table, like altered() but without a dry run.

        Each host may have other values in `columns`, or in any column if that is None.
        """
        assert self._table_schema is not None
        if self.size <= SMALL or columns is None or not self._table_schema.unique.isdisjoint(columns):
            return self.whole()
        return self._with([at for at in columns if at not in dict(self._constants)])

    def _with(self, columns: list[int]) -> Altered:
        table_schema = self._table_schema
        assert table_schema is not None
        if not table_schema.unique.isdisjoint(columns):
            return self.whole()
        rows = (
            [[*table_schema.key_of(image), *(image[at] for at in columns)] for image in self.images()]
            if columns
            else []
        )
        constants = [(at, value) for at, value in self._constants if at not in table_schema.unique]
        return Altered(self.name, self.sum, constants, columns, rows)

    def whole(self) -> Altered:
        """Return the part of the entry that describes this table, with all of its rows."""
        return Altered(self.name, self.sum, [], [], list(self.images()), True)

    def _differing(self, table_schema: TableSchema, dry_run: Iterable[Image]) -> list[int] | None:
        """Return the columns in which rows with the same key differ, or None if the keys themselves differ."""
        columns: set[int] = set()
        for mine, other in zip_longest(self.images(), dry_run):
            if mine is None or other is None:
                return None
            if list(mine) != list(other):
                if table_schema.hidden_key or table_schema.key_of(mine) != table_schema.key_of(other):
                    return None
                columns.update(at for at in range(len(mine)) if not is_same(mine[at], other[at]))
        return sorted(columns)


def adopt(rows: Rows, altered: Altered) -> bytes:
    """Give a table the origin's rows. Return its new fingerprint, which differs from the entry's on failure."""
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
        for batch in batched(altered.rows if altered.columns else (), BATCH):
            rows.set_columns(table_schema, altered.columns, batch)
    return sum_of(rows.images(table_schema))


def _replace(rows: Rows, table_schema: TableSchema, wanted: list[list[Any]]) -> None:
    missing: dict[bytes, list[Image]] = {}
    for given in wanted:
        missing.setdefault(_encode(given), []).append(given)
    removed: list[Image] = []
    for image in rows.images(table_schema):
        identical = missing.get(_encode(image))
        if identical:
            identical.pop()
        else:
            removed.append(image)
    rows.replace(table_schema, removed, [image for identical in missing.values() for image in identical])
