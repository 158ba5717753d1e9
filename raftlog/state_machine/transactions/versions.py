"""Row and table versions: the index of the entry that last changed each one, which certification compares.

Versions are part of the apply metadata in the replicated database (applied.py), so they survive a restart and are
included in snapshots. A table has one version for its rows and one for its schema. Rows share 65,536 version buckets,
chosen by a hash of the table and key (version_buckets.py). Two rows in the same bucket cause a false conflict, which
happens about once in 65,536 concurrent pairs.

A value by which rows are looked up (table_schema.Lookup) also has a bucket, chosen by its column and value.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.state_machine.metadata.applied import DIALECTS, ROW
from raftlog.state_machine.transactions.fingerprint import EMPTY, Remainder, Unhashed, add
from raftlog.state_machine.transactions.table_schema import MANY_VALUES, TableSchema
from raftlog.state_machine.transactions.version_buckets import BUCKETS, buckets_of

# If a write set has more rows of one table than this, it updates the version of the whole table instead.
MAX_VERSIONED_ROWS: Final = 4_096
# If a write set has more old and new images of one table than this, one bucket stands for all its lookup values.
MAX_VERSIONED_IMAGES: Final = 64
# The metadata row holds this many buckets (about 1 KB) before they move to the checkpoint. A table counts as ten.
MAX_RECENT: Final = 120

_CHECKPOINT: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_tables (name text PRIMARY KEY, changed bigint NOT NULL, schema_changed bigint "
    "NOT NULL, all_rows bigint NOT NULL, fingerprint {bytes} NOT NULL, key_term bigint NOT NULL, other_keys bigint "
    "NOT NULL, unhashed bigint NOT NULL){options}",
    "CREATE TABLE IF NOT EXISTS raftlog_buckets (bucket integer PRIMARY KEY, changed bigint NOT NULL)",
)


class TableVersions(NamedTuple):
    """The versions of one table. Each number is the index of an entry, or 0 if there has been none."""

    changed: int
    schema_changed: int
    all_rows: int  # the last entry that changed or locked too many rows to version individually
    fingerprint: bytes
    # The term of the leader whose sequence gave the newest keys, or 0 if the table's own counter did. No entry after
    # `other_keys` has inserted keys from elsewhere.
    key_term: int = 0
    other_keys: int = 0
    # The entry that changed rows without hashing them, or 0 if `fingerprint` covers all rows. Otherwise it is only the
    # sum of the changes after that entry, until the background scan has established the rest.
    unhashed: int = 0

    @property
    def unhashed_since(self) -> int:
        """Remainder.since. It covers schema changes, because one may give this name to another table."""
        return self.unhashed and max(self.unhashed, self.schema_changed)

    def remainder(self, total: bytes) -> Remainder:
        """Return what the fingerprint lacks, given the sum of the table's rows."""
        return Remainder(self.unhashed_since, add(total, -int.from_bytes(self.fingerprint, "big")))


NO_VERSIONS: Final = TableVersions(0, 0, 0, EMPTY)


class Recent(msgspec.Struct, array_like=True):
    """The versions in the metadata row, as entry indexes. BaseVersions and the callers of its open() change them."""

    applied: int = 0  # the last entry applied, by a node or inline
    last_data: int = 0  # the last entry that changed rows
    last_schema: int = 0  # the last entry that changed the schema
    # The versions set since the last checkpoint.
    tables: dict[str, TableVersions] = {}
    buckets: dict[int, int] = {}


_encode = msgspec.msgpack.Encoder().encode
decode_recent = msgspec.msgpack.Decoder(Recent).decode


class BaseVersions(ABC):
    """Reads and writes versions through one cursor, in its thread and inside the caller's transaction.

    A reader queries the database each time. A transaction that applies entries keeps the versions in memory from open()
    to close(), which is safe because only one connection applies entries at a time. Call forget() after a rollback.

    A reader outside a transaction reads the metadata row first, so a concurrent checkpoint can only make the versions
    that it sees newer.
    """

    vendor: str
    placeholder: str
    own: str  # the prefix for the names of raftlog's tables

    def __init__(self, cursor: Any) -> None:
        self._cursor = cursor
        self.unhashed: Unhashed = {}  # until the backend's port takes it. A rollback leaves it, which costs a scan
        self.forget()

    def forget(self) -> None:
        """Discard all versions held in memory."""
        # The recent versions that this transaction will write, or None if it has applied nothing.
        self._open: Recent | None = None
        # The versions that close() adds to the checkpoint. They are newer than it, but older than the recent ones.
        self._due = Recent()

    def make_tables(self, fingerprints: Callable[[], Mapping[str, bytes]]) -> None:
        """Create any missing tables. If they are new, `fingerprints` is called for the rows that already exist."""
        for statement in (*ROW, *_CHECKPOINT):
            self._cursor.execute(statement.format(**DIALECTS[self.vendor]))
        sql = f"UPDATE {self.own}raftlog_appliedindex SET versions = {self.placeholder} WHERE versions IS NULL"
        if self._cursor.execute(sql, [_encode(Recent())]).rowcount:
            found = [(name, *TableVersions(0, 0, 0, of)) for name, of in fingerprints().items() if of != EMPTY]
            self._store("raftlog_tables", found)

    # Queries

    def positions(self) -> Recent:
        return self._open or decode_recent(self._rows("SELECT versions FROM {}raftlog_appliedindex")[0][0])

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
        """Return the index of the last entry that wrote a row in any of these buckets, or 0."""
        for newer in (self.positions().buckets, self._due.buckets):  # newest first
            if found := newer.keys() & buckets:
                return max(newer[bucket] for bucket in found)
        return self._stored_bucket(buckets) or 0

    # Changes

    def open(self) -> Recent:
        """Return the recent versions, for this transaction to change."""
        self._open = self._open or self.positions()
        return self._open

    def set_table(self, name: str, versions: TableVersions) -> None:
        self.open().tables[name] = versions
        if versions.unhashed:
            self.unhashed[name] = versions.unhashed_since, None

    def fold(self, name: str, index: int, difference: int, *, all_rows: bool) -> None:
        """Record that entry `index` changed rows of table `name`, and changed its fingerprint by `difference`."""
        _, schema_changed, earlier, fingerprint, *keys = self.table(name)
        versions = TableVersions(
            index, schema_changed, index if all_rows else earlier, add(fingerprint, difference), *keys
        )
        self.open().tables[name] = versions

    def leave_unhashed(self, name: str, index: int) -> None:
        """Record that entry `index` changed rows of table `name` without hashing them (rule: fingerprints)."""
        self.set_table(
            name, self.table(name)._replace(changed=index, all_rows=index, fingerprint=EMPTY, unhashed=index)
        )

    def establish(self, name: str, remainder: Remainder) -> None:
        """Complete the fingerprint of an unhashed table, unless the remainder is out of date."""
        found = self.table(name)
        if found.unhashed and found.unhashed_since == remainder.since:
            fingerprint = add(found.fingerprint, int.from_bytes(remainder.sum, "big"))
            self.set_table(name, found._replace(fingerprint=fingerprint, unhashed=0))
            self.unhashed[name] = remainder

    def savepoint(self) -> Recent:
        """Return a copy of the recent versions, for restore() to use if the entry is undone."""
        recent = self.open()
        return msgspec.structs.replace(recent, tables=dict(recent.tables), buckets=dict(recent.buckets))

    def restore(self, saved: Recent) -> None:
        self._open = saved

    def end_entry(self) -> None:
        """Finish an entry. If the metadata row is now too large, move all recent versions to the checkpoint."""
        recent = self.open()
        if len(recent.buckets) + 10 * len(recent.tables) > MAX_RECENT:
            self._due.tables |= recent.tables
            self._due.buckets |= recent.buckets
            recent.tables, recent.buckets = {}, {}

    def close(self, index: int) -> bytes:
        """End the transaction at entry `index`. Writes any due checkpoint, and returns the versions for the row."""
        recent, due = self.open(), self._due
        if due.tables or due.buckets:
            self._store("raftlog_tables", [(name, *versions) for name, versions in due.tables.items()])
            self._store("raftlog_buckets", sorted(due.buckets.items()))
        self.forget()
        recent.applied, recent.tables = index, dict(sorted(recent.tables.items()))
        return _encode(recent)

    def write(self, encoded: bytes) -> None:
        """Store the result of close(), for callers that have no node to write the whole metadata row."""
        self._cursor.execute(f"UPDATE {self.own}raftlog_appliedindex SET versions = {self.placeholder}", [encoded])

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
    """Collects the buckets of the values that an entry has written to indexed columns (table_schema.Lookup)."""

    def __init__(self) -> None:
        self.buckets: set[int] = set()
        self._images: dict[str, int] = {}  # table -> images so far

    def add(self, table_schema: TableSchema, images: Sequence[Sequence[Any]]) -> None:
        """Add old and new row images. The entry changes the result of a query for any of their values."""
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
                elif value is not None:  # an equality never matches NULL
                    self.buckets |= buckets_of(table_schema.name, [(column, value)])
