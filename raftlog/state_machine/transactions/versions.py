"""Marks: which entry was the last to change a table, or a row. Certification compares them.

They are part of the books in the replicated database (applied.py). So they survive a restart and travel with a snapshot.
A table has a mark for its rows and one for its schema. Rows share 65,536 marks, which are called slots: a hash of table
and key decides into which slot a row falls (slots.py). Two rows in one slot can cause a needless conflict. That happens
about once in 65,536 concurrent pairs.

A value by which rows are looked up (shapes.Lookup) falls into a slot too, as a pair of column and value.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.state_machine.metadata.applied import DIALECTS, ROW
from raftlog.state_machine.transactions.fingerprint import EMPTY, add
from raftlog.state_machine.transactions.table_schema import MANY_VALUES, TableSchema
from raftlog.state_machine.transactions.version_buckets import BUCKETS, buckets_of

# A write set with more rows of one table than this marks the whole table.
MAX_VERSIONED_ROWS: Final = 4_096
# A write set with more old and new rows of one table than this marks one slot for all values of the table's lookups.
MAX_VERSIONED_IMAGES: Final = 64
# The books' row holds at most so many slots, about 1 KB, before they go into the checkpoint. A table counts as ten.
MAX_RECENT: Final = 120

_CHECKPOINT: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_tables (name text PRIMARY KEY, changed bigint NOT NULL, schema_changed bigint "
    "NOT NULL, all_rows bigint NOT NULL, key_epoch bigint NOT NULL, fingerprint {bytes} NOT NULL){options}",
    "CREATE TABLE IF NOT EXISTS raftlog_slots (slot integer PRIMARY KEY, changed bigint NOT NULL)",
)


class TableVersions(NamedTuple):
    """The marks of one table. The numbers are indices of entries; 0: there was none."""

    changed: int
    schema_changed: int
    all_rows: int  # the last one that changed or locked too many rows to mark each
    key_epoch: int  # the last one that made reserved automatic keys void
    fingerprint: bytes


NO_VERSIONS: Final = TableVersions(0, 0, 0, 0, EMPTY)


class Recent(msgspec.Struct, array_like=True):
    """The marks in the books' row. The numbers are indices of entries. Changes: Marks, and callers of Marks.open()."""

    applied: int = 0  # the last one that was applied, by a node or inline
    last_data: int = 0  # the last one that changed rows
    last_schema: int = 0  # the last one that changed the schema
    last_key_epoch: int = 0  # the highest key_epoch of all tables
    # Marks that were set since the checkpoint.
    tables: dict[str, TableVersions] = {}
    buckets: dict[int, int] = {}


_encode = msgspec.msgpack.Encoder().encode
decode_recent = msgspec.msgpack.Decoder(Recent).decode


class BaseVersions(ABC):
    """The marks of a SQLite database, through one cursor, in its thread and inside the caller's transaction.

    A reader asks the database each time. A transaction that applies entries keeps the marks in memory, from open() to
    close(). That is safe, since one connection at a time applies entries. After a rollback the caller calls forget().

    A reader outside a transaction asks the row first. So a checkpoint meanwhile gives it newer marks, never older ones.
    """

    vendor: str
    placeholder: str
    own: str  # the prefix for the names of raftlog's tables

    def __init__(self, cursor: Any) -> None:
        self._cursor = cursor
        self.forget()

    def forget(self) -> None:
        """Drop all marks that are kept in memory."""
        # The recent marks that this transaction will write. None: it has applied nothing. Changes: open(), restore().
        self._open: Recent | None = None
        # Marks for close() to write: newer than the checkpoint, and older than the recent ones. Changes: end_entry().
        self._due = Recent()

    def make_tables(self, fingerprints: Callable[[], Mapping[str, bytes]]) -> None:
        """Make the tables where they are missing. `fingerprints` then gives the sums of the rows that are there."""
        for statement in (*ROW, *_CHECKPOINT):
            self._cursor.execute(statement.format(**DIALECTS[self.vendor]))
        sql = f"UPDATE {self.own}raftlog_appliedindex SET marks = {self.placeholder} WHERE marks IS NULL"
        if self._cursor.execute(sql, [_encode(Recent())]).rowcount:
            self._store(
                "raftlog_tables", [(name, 0, 0, 0, 0, of) for name, of in fingerprints().items() if of != EMPTY]
            )

    # Questions

    def positions(self) -> Recent:
        return self._open or decode_recent(self._rows("SELECT marks FROM {}raftlog_appliedindex")[0][0])

    def table(self, name: str) -> TableVersions:
        found = self.positions().tables.get(name) or self._due.tables.get(name)
        if found is None:
            rows = self._rows(f"SELECT * FROM {{}}raftlog_tables WHERE name = {self.placeholder}", name)
            found = TableVersions._make(rows[0][1:]) if rows else NO_VERSIONS
        return found

    def tables(self) -> dict[str, TableVersions]:
        newer = self._due.tables | self.positions().tables
        return {
            name: TableVersions._make(versions) for name, *versions in self._rows("SELECT * FROM {}raftlog_tables")
        } | newer

    def newest_bucket(self, buckets: Sequence[int]) -> int:
        """Index of the last entry that wrote a row in any of these slots (0: none)."""
        for newer in (self.positions().buckets, self._due.buckets):  # each has only newer marks than the next place
            if found := newer.keys() & buckets:
                return max(newer[bucket] for bucket in found)
        return self._stored_bucket(buckets) or 0

    # Changes

    def open(self) -> Recent:
        """The recent marks, for this transaction to change."""
        self._open = self._open or self.positions()
        return self._open

    def set_table(self, name: str, versions: TableVersions) -> None:
        recent = self.open()
        recent.tables[name] = versions
        recent.last_key_epoch = max(recent.last_key_epoch, versions.key_epoch)

    def fold(self, name: str, index: int, difference: int, *, all_rows: bool) -> None:
        """Entry `index` changed rows of `name`, and its fingerprint by `difference`."""
        _, schema_changed, earlier, key_epoch, fingerprint = self.table(name)
        versions = TableVersions(
            index, schema_changed, index if all_rows else earlier, key_epoch, add(fingerprint, difference)
        )
        self.open().tables[name] = versions

    def savepoint(self) -> Recent:
        """A copy of the recent marks, which restore() puts back if the entry is undone."""
        recent = self.open()
        return msgspec.structs.replace(recent, tables=dict(recent.tables), buckets=dict(recent.buckets))

    def restore(self, saved: Recent) -> None:
        self._open = saved

    def end_entry(self) -> None:
        """Nothing can undo the entry alone any more. If it has overfilled the row, all recent marks leave the row."""
        recent = self.open()
        if len(recent.buckets) + 10 * len(recent.tables) > MAX_RECENT:
            self._due.tables |= recent.tables
            self._due.buckets |= recent.buckets
            recent.tables, recent.buckets = {}, {}

    def close(self, index: int) -> bytes:
        """Entry `index` ends the transaction. Writes the checkpoint if it is due. Returns the marks for the row."""
        recent, due = self.open(), self._due
        if due.tables or due.buckets:
            self._store("raftlog_tables", [(name, *versions) for name, versions in due.tables.items()])
            self._store("raftlog_slots", sorted(due.buckets.items()))
        self.forget()
        recent.applied, recent.tables = index, dict(sorted(recent.tables.items()))
        return _encode(recent)

    def write(self, encoded: bytes) -> None:
        """Write what close() gave, where no node writes the whole row."""
        self._cursor.execute(f"UPDATE {self.own}raftlog_appliedindex SET marks = {self.placeholder}", [encoded])

    # Statements

    def _rows(self, sql: str, *parameters: object) -> Any:
        return self._cursor.execute(sql.format(self.own), parameters).fetchall()

    @abstractmethod
    def _stored_bucket(self, buckets: Sequence[int]) -> Any:
        """Return the highest version that the checkpoint has for any of these buckets."""

    @abstractmethod
    def _store(self, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
        """Insert or replace rows in a checkpoint table."""


class WrittenValues:
    """The slots of the values that an entry has written into columns with an index (shapes.Lookup). add() fills it."""

    def __init__(self) -> None:
        self.buckets: set[int] = set()
        self._images: dict[str, int] = {}  # table -> images so far

    def add(self, table_schema: TableSchema, images: Sequence[Sequence[Any]]) -> None:
        """`images`: old and new rows. A search for one of their values had another result before the entry."""
        if not table_schema.lookups:
            return
        count = self._images[table_schema.name] = self._images.get(table_schema.name, 0) + len(images)
        if count > MAX_VERSIONED_IMAGES:
            self.buckets |= buckets_of(table_schema.name, [MANY_VALUES])
            return
        for column, position, _, first_bucket in table_schema.lookups:
            for image in images:
                value = image[position]
                if type(value) is int:
                    self.buckets.add((first_bucket + value) % BUCKETS)
                elif value is not None:  # no search finds NULL
                    self.buckets |= buckets_of(table_schema.name, [(column, value)])
