"""The body of a transaction's entry: its row changes, and the state that it is based on.

A write set is encoded as msgpack arrays without field names. Its `steps` preserve the order of capture, so that, for
example, two unique values that were swapped through NULL can be swapped again. Consecutive changes of the same kind to
the same table share a step, so a bulk insert costs little more than its values.

A row's hash is the 16-byte BLAKE2b of its image as a msgpack array, with integers in their shortest form and 64-bit
floats. Test vectors are in tests/state_machine/transactions/test_write_set.py.

Rules: bounded messages, certification, order of changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from itertools import takewhile
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.consensus.entries import HEADER_BYTES, WRITE_SET_KINDS
from raftlog.exceptions import InvalidEntry
from raftlog.state_machine.transactions.table_schema import TableSchema

FORMAT: Final = 1
HASH_BYTES: Final = 16

# Flags of a write set
FOREIGN_KEYS_OFF: Final = 1  # ran under PRAGMA foreign_keys = OFF: no foreign key is checked
SNAPSHOT: Final = 2  # ran under snapshot isolation; informational only
FAST_INSERT: Final = 4  # did not run before, so its rows have no keys yet and may be refused (rule: insert fast path)
SOLE_WRITER: Final = 8  # had the cluster's write lock from BEGIN on, so no rows may have changed since its base

_encode = msgspec.msgpack.Encoder().encode

Value = None | int | float | str | bytes


def row_hash(image: Sequence[Any]) -> bytes:
    return blake2b(_encode(image), digest_size=HASH_BYTES).digest()


# Captured changes, in the order in which they happened


class RowChange(NamedTuple):
    """`values` is the new image for an insert, the old image for a delete, and both for an update."""

    operation: int
    table: int
    values: tuple[Any, ...]


class Assigned(tuple[Any, ...]):
    """Both images of an update that set some of TableSchema.watched, possibly to their existing values."""

    columns: set[int]  # the watched positions that the update has set. Capture sets it once


INSERT: Final = 0
UPDATE: Final = 1
DELETE: Final = 2


class Statement(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """A schema statement, or a schema editor's copy of a table. Every node runs it."""

    sql: str
    parameters: list[Any]
    # The session's settings that differ from the defaults, and that can change the result.
    settings: dict[str, str] = {}


class SequenceSet(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """Sets a table's auto-increment counter. A value of None removes the counter's row."""

    table: str
    value: int | None


class Reserve(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """PostgreSQL: reserves the next `count` auto-increment keys that are greater than `above`."""

    table: str
    count: int
    above: int = 0


class Checksum(msgspec.Struct, array_like=True, frozen=True, tag=16):
    """Completes the fingerprint of an unhashed table with the Remainder that a majority has found."""

    table: str
    since: int
    sum: bytes


class VirtualWrite(msgspec.Struct, array_like=True, tag=6):
    """A statement that writes to a virtual table. Every node runs it once for each item of `runs`."""

    table: str
    sql: str
    runs: list[Any]  # parameters
    settings: dict[str, str] = {}  # as in Statement


class SearchPath(msgspec.Struct, array_like=True, frozen=True, tag=7):
    """PostgreSQL: the following rows were written under this search path, given as the text of an array."""

    schemas: str


class Statistics(msgspec.Struct, array_like=True, tag=20):
    """SQLite: the new rows of sqlite_stat1 for these tables, as (index, statistics)."""

    tables: dict[str, list[tuple[str | None, str]]]


class UpkeepStatement(msgspec.Struct, array_like=True, frozen=True, tag=21):
    """PostgreSQL: an ANALYZE or VACUUM that has run on the node `origin`. The others run it in the background."""

    sql: str
    search_path: str
    origin: str


Upkeep = Statistics | UpkeepStatement
Captured = RowChange | tuple[Any, ...] | Statement | SequenceSet | VirtualWrite | SearchPath


# Steps of a write set. `table` is a position in its `tables`.


class Inserts(msgspec.Struct, array_like=True, tag=0):
    """Each row is a whole image."""

    table: int
    rows: list[list[Any]]


class Updates(msgspec.Struct, array_like=True, tag=1):
    """Each row has the old key, the old row's hash (empty if this write set wrote it) and the values of `columns`."""

    table: int
    columns: list[int]
    rows: list[list[Any]]


class Deletes(msgspec.Struct, array_like=True, tag=2):
    """Each row has the key and the old row's hash (empty if this write set wrote it)."""

    table: int
    rows: list[list[Any]]


Step = Inserts | Updates | Deletes | Statement | SequenceSet | Reserve | Checksum | VirtualWrite | SearchPath | Upkeep


class Altered(msgspec.Struct, array_like=True, frozen=True):
    """The rows of an altered table on the origin (altered.py). A host whose `sum` differs adopts them."""

    table: str
    # The sum of the row hashes.
    sum: bytes
    # (position, value) of each column that has one value in all rows.
    constants: list[tuple[int, Any]] = []
    # Positions of columns, and their values in `rows`, each of which begins with its key.
    columns: list[int] = []
    rows: list[list[Any]] = []
    # Whether `rows` contains the complete images of all rows in the table.
    is_whole: bool = False


class DrawnFrom(msgspec.Struct, array_like=True, frozen=True):
    """SQLite: new rows have keys from `lowest` upwards, from the sequence of the leader in `term` (0: not only).

    The request for them reported the table's counter as of entry `base`.
    """

    table: str
    lowest: int
    base: int
    term: int


class WriteSet(msgspec.Struct, array_like=True):
    """One transaction. `base` is the applied index of the state that it saw."""

    format: int
    base: int
    flags: int
    tables: list[tuple[str, bytes]]  # name and schema digest
    steps: list[Step]
    # Tables that were read other than by key. They are certified by their table versions.
    read_tables: list[str]
    # Rows that were read by key, whether or not they existed, as (position in tables, *key). A query by another column
    # is stored as (position, column, value) and (position,). See table_schema.Lookup.
    read_rows: list[list[Any]]
    # The tables that its statements altered, created or dropped.
    altered: list[Altered] = []
    # The tables and rows that select_for_update() read under snapshot isolation, in the same form. They count as
    # written, so only one of two transactions that lock the same row is applied.
    locked_tables: list[str] = []
    locked_rows: list[list[Any]] = []
    drawn: list[DrawnFrom] = []
    # PostgreSQL (rule: table locks). The tables that applying it uses, except for those that its origin has locked.
    uses: list[str] | None = None
    # For a migration: each table that it has locked, and the entry as of which it saw that table.
    bases: dict[str, int] | None = None

    @property
    def is_schema(self) -> bool:
        return Statement in map(type, self.steps)

    @property
    def foreign_keys_off(self) -> bool:
        return bool(self.flags & FOREIGN_KEYS_OFF)

    @property
    def row_count(self) -> int:
        return sum(len(step.rows) for step in self.steps if isinstance(step, (Inserts, Updates, Deletes)))


_write_set_encoder = msgspec.msgpack.Encoder()
_write_set_decoder = msgspec.msgpack.Decoder(WriteSet)
_BEFORE_USES: Final = [(name, msgspec.Raw) for name in takewhile("uses".__ne__, WriteSet.__struct_fields__)]
_uses_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(
    msgspec.defstruct("Uses", [*_BEFORE_USES, ("uses", list[str] | None)], array_like=True)
)


def encode_write_set(write_set: WriteSet) -> bytes:
    return _write_set_encoder.encode(write_set)


def decode_write_set(body: bytes) -> WriteSet:
    """Raises InvalidEntry unless the bytes are a write set in this version's format."""
    try:
        write_set = _write_set_decoder.decode(body)
    except msgspec.MsgspecError as error:
        raise InvalidEntry(
            f"a transaction entry of {len(body)} bytes cannot be decoded: {error}. Install the version of raftlog that "
            "made it"
        ) from error
    if write_set.format != FORMAT:
        raise InvalidEntry(
            f"a transaction entry has format {write_set.format}, and this version reads {FORMAT}; "
            "install the version of raftlog that made it"
        )
    return write_set


def reservation(step: Reserve | Checksum, uses: list[str] | None = None) -> bytes:
    """Return the body of a RESERVE entry. It has no base, so it never conflicts."""
    return encode_write_set(WriteSet(FORMAT, 0, 0, [], [step], [], [], uses=uses))


def tables_used(payload: bytes) -> list[str] | None:
    """Return the `uses` of an entry without decoding its rows, or None if it may use any table."""
    try:
        return _uses_decoder.decode(memoryview(payload)[HEADER_BYTES:]).uses if payload[0] in WRITE_SET_KINDS else None
    except msgspec.MsgspecError:
        return None


def is_same(left: Value, right: Value) -> bool:
    """Return whether two values are stored identically. 1, 1.0, '1' and b'1' all differ, as do 0.0 and -0.0."""
    if type(left) is not type(right) or left != right:
        return False
    return left != 0 or type(left) is not float or repr(left) == repr(right)


def columns_to_set(table_schema: TableSchema, values: Sequence[Any]) -> tuple[int, ...]:
    """Return the columns to set when redoing an update: the changed ones, and any needed to fire the same triggers."""
    width = len(table_schema.columns)
    changed = {position for position in range(width) if not is_same(values[position], values[width + position])}
    if isinstance(values, Assigned):
        changed |= values.columns
    if not changed and table_schema.watched is not None:  # `UPDATE … SET a = a` is used to refill an index
        changed = {max(set(range(width)) - table_schema.watched, default=0)}
    return tuple(sorted(changed))


class StepBuilder:
    """Turns captured changes into steps by grouping consecutive changes, hashing old rows and merging updates.

    An update is merged into an earlier change of the same row unless it changes a key or unique column, where order
    matters (rule: order of changes). Only the committing thread uses a builder.
    """

    def __init__(self, table_schemas: Mapping[int, TableSchema]) -> None:
        self._table_schemas = table_schemas  # by capture's numbers
        self._numbers: dict[int, int] = {}  # capture's number -> position in tables
        self.tables: list[tuple[str, bytes]] = []
        self.steps: list[Step] = []
        # (table, key) -> the last change of the row, if a later update may be merged into it
        self._mergeable: dict[tuple[Any, ...], tuple[tuple[int, ...] | None, list[Any]]] = {}
        # (table, key) of each row that this write set has changed. Its next change needs no hash of the old row.
        self._touched: set[tuple[Any, ...]] = set()
        self.changes_anything = False  # False if every update set existing values, so no entry is needed

    def add_all(self, captured: Iterable[Captured]) -> None:
        for change in captured:
            if isinstance(change, (Statement, SequenceSet, SearchPath)):
                # Never merge across a schema statement. Rows that this write set wrote still need no hash.
                self._mergeable.clear()
                self.steps.append(change)
                self.changes_anything |= not isinstance(change, SearchPath)
                continue
            if isinstance(change, VirtualWrite):
                self._write_virtual(change)
                continue
            operation, number, values = change
            table_schema = self._table_schemas[number]
            table = self.table(number)
            if operation == INSERT:
                self._insert(table, table_schema, values)
            elif operation == DELETE:
                self._delete(table, table_schema, values)
            else:
                self._update(table, table_schema, values)
            if table_schema.watched is not None:  # a trigger has seen all rows as they are now
                self._mergeable.clear()

    def _write_virtual(self, change: VirtualWrite) -> None:
        """Stop merging here, because the statement may read rows of this write set as they were when it ran."""
        self._mergeable.clear()
        self.changes_anything = True
        last = self.steps[-1] if self.steps else None
        if isinstance(last, VirtualWrite) and (last.sql, last.settings) == (change.sql, change.settings):
            last.runs += change.runs
            return
        self.steps.append(VirtualWrite(change.table, change.sql, list(change.runs), change.settings))
        if (change.table, b"") not in self.tables:  # certification checks whether its schema has changed
            self.tables.append((change.table, b""))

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

    def _hash_of(self, row: tuple[Any, ...], image: Sequence[Any]) -> bytes:
        if row in self._touched:
            return b""
        self._touched.add(row)
        return row_hash(image)

    def _insert(self, table: int, table_schema: TableSchema, values: Sequence[Any]) -> None:
        self.changes_anything = True
        row = (table, table_schema.key_of(values))
        self._touched.add(row)
        image = list(values)
        self._mergeable[row] = (None, image)
        last = self.steps[-1] if self.steps else None
        if type(last) is Inserts and last.table == table:
            last.rows.append(image)
        else:
            self.steps.append(Inserts(table, [image]))

    def _delete(self, table: int, table_schema: TableSchema, values: Sequence[Any]) -> None:
        self.changes_anything = True
        key = table_schema.key_of(values)
        row = (table, key)
        self._mergeable.pop(row, None)
        change = [*key, self._hash_of(row, values)]
        last = self.steps[-1] if self.steps else None
        if type(last) is Deletes and last.table == table:
            last.rows.append(change)
        else:
            self.steps.append(Deletes(table, [change]))

    def _update(self, table: int, table_schema: TableSchema, values: Sequence[Any]) -> None:
        width = len(table_schema.columns)
        old, new = values[:width], values[width:]
        changed = columns_to_set(table_schema, values)
        if changed:
            self.changes_anything = True
        key = table_schema.key_of(old)
        row = (table, key)
        if table_schema.unique.isdisjoint(changed):
            if self._merge(row, changed, new):
                return
        elif not set(table_schema.key).isdisjoint(changed):
            self._mergeable.pop(row, None)
        change = [*key, self._hash_of(row, old), *(new[position] for position in changed)]
        new_row = (table, table_schema.key_of(new))
        self._touched.add(new_row)
        self._mergeable[new_row] = (changed, change)
        last = self.steps[-1] if self.steps else None
        if type(last) is Updates and last.table == table and last.columns == list(changed):
            last.rows.append(change)
        else:
            self.steps.append(Updates(table, list(changed), [change]))

    def _merge(self, row: tuple[Any, ...], changed: tuple[int, ...], new: Sequence[Any]) -> bool:
        earlier = self._mergeable.get(row)
        if earlier is None:
            return False
        columns, change = earlier
        if columns is None:  # an insert: its image holds every column
            for position in changed:
                change[position] = new[position]
            return True
        if columns != changed:
            return False
        change[len(change) - len(changed) :] = [new[position] for position in changed]
        return True
