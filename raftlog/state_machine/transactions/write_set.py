"""The body of a transaction's entry: its changes, row by row, and the state on which it is based.

A write set is msgpack, arrays without field names. Its `steps` keep the order of capture. So two unique values that
were swapped through NULL can be swapped again. Neighbouring changes of one kind on one table share a step. So a bulk
insert costs little more than its values.

The hash of a row is BLAKE2b with 16 bytes over the msgpack array of its image. Integers have their shortest form, and
floats have 64 bits. Test vectors: tests/state_machine/transactions/test_write_set.py.

Rules: bounded messages, certification, order of changes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.exceptions import InvalidEntry
from raftlog.state_machine.transactions.table_schema import TableSchema

FORMAT: Final = 1
HASH_BYTES: Final = 16

# Flags of a write set
FOREIGN_KEYS_OFF: Final = 1  # ran under PRAGMA foreign_keys = OFF: no foreign key is checked
SNAPSHOT: Final = 2  # ran under snapshot isolation; for people who read the log
FAST_INSERT: Final = 4  # did not run before it was proposed, so a database may refuse it (rule: insert fast path)

_encode = msgspec.msgpack.Encoder().encode

Value = None | int | float | str | bytes


def row_hash(image: Sequence[Any]) -> bytes:
    return blake2b(_encode(image), digest_size=HASH_BYTES).digest()


# Captured changes, in the order in which they happened


class RowChange(NamedTuple):
    """`values`: the new image for an insert, the old one for a delete, both for an update."""

    operation: int
    table: int
    values: tuple[Any, ...]


class Assigned(tuple[Any, ...]):
    """Both images of an update that has set some of TableSchema.watched, perhaps to the values that they had."""

    columns: set[int]  # the watched positions that the update has set. Capture sets it once


INSERT: Final = 0
UPDATE: Final = 1
DELETE: Final = 2


class Statement(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """A schema statement, or the copy of a table by a schema editor. Every node runs it."""

    sql: str
    parameters: list[Any]
    # The session's settings that differ from the defaults, and that can change the result.
    settings: dict[str, str] = {}


class SequenceSet(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """A statement set the counter of automatic keys. None: it removed the counter's row."""

    table: str
    value: int | None


class Reserve(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """Reserves a block of `count` automatic keys for a process (client/key_blocks.py)."""

    table: str
    count: int


class VirtualWrite(msgspec.Struct, array_like=True, tag=6):
    """A statement that writes to a derived table (virtual_tables.py). Every node runs it, once with each item of `runs`."""

    table: str
    sql: str
    runs: list[Any]  # parameters
    settings: dict[str, str] = {}  # as those of a Statement


class SearchPath(msgspec.Struct, array_like=True, frozen=True, tag=7):
    """PostgreSQL: the following rows were written under this search path, given as the text of an array."""

    schemas: str


Captured = RowChange | tuple[Any, ...] | Statement | SequenceSet | VirtualWrite | SearchPath


# Steps of a write set. `table` is a position in its `tables`.


class Inserts(msgspec.Struct, array_like=True, tag=0):
    """Each row is a whole image."""

    table: int
    rows: list[list[Any]]


class Updates(msgspec.Struct, array_like=True, tag=1):
    """Each row: old key, hash of the old row (empty: this write set made it), new values of `columns`."""

    table: int
    columns: list[int]
    rows: list[list[Any]]


class Deletes(msgspec.Struct, array_like=True, tag=2):
    """Each row: key, hash of the old row (empty: this write set made it)."""

    table: int
    rows: list[list[Any]]


Step = Inserts | Updates | Deletes | Statement | SequenceSet | Reserve | VirtualWrite | SearchPath


class Altered(msgspec.Struct, array_like=True, frozen=True):
    """The rows that an altered table has on the origin (altered.py). A host with another `sum` takes them."""

    table: str
    # The sum of the row hashes.
    sum: bytes
    # (position, value) of each column that has one value in all rows.
    constants: list[tuple[int, Any]] = []
    # Positions of columns, and their values in `rows`, each of which begins with its key.
    columns: list[int] = []
    rows: list[list[Any]] = []
    # `rows` are images, and the table has no others.
    is_whole: bool = False


class WriteSet(msgspec.Struct, array_like=True):
    """One transaction. `base`: the applied index of the state that it saw."""

    format: int
    base: int
    flags: int
    tables: list[tuple[str, bytes]]  # name, digest of its shape
    steps: list[Step]
    # Tables of which more was read than rows by key. The marks of the tables certify them.
    read_tables: list[str]
    # Rows that were read by key, even if there was none: (position in tables, *key). A search by another column is
    # (position, column, value) and (position,), see shapes.Lookup.
    read_rows: list[list[Any]]
    # The tables that its statements altered, made or dropped.
    altered: list[Altered] = []
    # Tables and rows that select_for_update() found under snapshot isolation, in the same form. They count as written.
    # So of two transactions that lock a row only one is applied.
    locked_tables: list[str] = []
    locked_rows: list[list[Any]] = []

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


def encode_write_set(write_set: WriteSet) -> bytes:
    return _write_set_encoder.encode(write_set)


def decode_write_set(body: bytes) -> WriteSet:
    """Raises InvalidEntry if the bytes are no write set of this version."""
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


def reservation(table: str, count: int) -> bytes:
    """The body of an entry that reserves keys. It has no base, so it never conflicts."""
    return encode_write_set(WriteSet(FORMAT, 0, 0, [], [Reserve(table, count)], [], []))


def is_same(left: Value, right: Value) -> bool:
    """Whether SQLite stores both alike. 1, 1.0, '1' and b'1' are four values, and 0.0 and -0.0 are two."""
    if type(left) is not type(right) or left != right:
        return False
    return left != 0 or type(left) is not float or repr(left) == repr(right)


def columns_to_set(table_schema: TableSchema, values: Sequence[Any]) -> tuple[int, ...]:
    """The columns by which an update is made again: the changed ones, and those that fire the same triggers."""
    width = len(table_schema.columns)
    changed = {position for position in range(width) if not is_same(values[position], values[width + position])}
    if isinstance(values, Assigned):
        changed |= values.columns
    if not changed and table_schema.watched is not None:  # `UPDATE … SET a = a` is how an index is filled again
        changed = {max(set(range(width)) - table_schema.watched, default=0)}
    return tuple(sorted(changed))


class StepBuilder:
    """Turns captured changes into steps. It groups neighbours, hashes old rows, and merges updates.

    An update is merged into an earlier change of the same row, unless it changes a column of a key or of a unique
    index. There the order of the changes counts (rule: order of changes). The thread that commits makes and uses it.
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
        self.changes_anything = False  # False: all updates set the values that were there, so no entry is needed

    def add_all(self, captured: Iterable[Captured]) -> None:
        for change in captured:
            if isinstance(change, (Statement, SequenceSet, SearchPath)):
                # Changes are not merged across a schema statement. Rows that this write set made still need no hash.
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
        """The statement may read rows of this write set. So they must be as they were when it ran."""
        self._mergeable.clear()
        self.changes_anything = True
        last = self.steps[-1] if self.steps else None
        if isinstance(last, VirtualWrite) and (last.sql, last.settings) == (change.sql, change.settings):
            last.runs += change.runs
            return
        self.steps.append(VirtualWrite(change.table, change.sql, list(change.runs), change.settings))
        if (change.table, b"") not in self.tables:  # certification looks whether its schema has changed
            self.tables.append((change.table, b""))

    def table(self, number: int) -> int:
        position = self._numbers.get(number)
        if position is None:
            position = self._numbers[number] = self.table_of(self._table_schemas[number])
        return position

    def table_of(self, table_schema: TableSchema) -> int:
        """Position of a table in `tables`, added where it is not there yet."""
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
