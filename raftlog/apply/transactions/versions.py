"""Table versions: the index of the entry that last changed each table's rows or schema, and its fingerprint.

Versions are part of the apply metadata in the replicated database (applied.py), so they survive a restart and are
included in snapshots. The recent ones are in the metadata row, and the others in the table raftlog_tables, which is
their checkpoint. SQLite certifies transactions, so it also gives rows versions (backends/sqlite3/apply/versions.py).
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.apply.administration import dialect_of
from raftlog.apply.metadata.applied import ROW
from raftlog.apply.transactions.fingerprint import EMPTY, Remainder, Unhashed, add
from raftlog.apply.transactions.write_set import Primary

# The metadata row holds this many row versions (about 1 KB) before they move to the checkpoint. A table counts as ten.
MAX_RECENT: Final = 120


class TableVersions(NamedTuple):
    """The versions of one table. Each number is the index of an entry, or 0 if there has been none."""

    changed: int
    schema_changed: int
    fingerprint: bytes
    # The entry that changed rows without hashing them, or 0 if `fingerprint` covers all rows. Otherwise the fingerprint
    # is only the sum of the changes after that entry, until the background scan has summed the rest.
    unhashed: int = 0

    # The remaining fields serve certification. On PostgreSQL they are always 0, and have no columns.

    # Any row may have changed up to this entry: the entry wrote or locked too many, or their versions are pruned.
    all_rows: int = 0
    # The term of the leader whose sequence gave the newest keys, or 0 if the table's own counter did. No entry after
    # `other_keys` has inserted keys from elsewhere.
    key_term: int = 0
    other_keys: int = 0
    # The row versions in the checkpoint: the newest, the entry after which their generation began, and its size so far.
    stored: int = 0
    generation: int = 0
    generation_rows: int = 0

    @property
    def unhashed_since(self) -> int:
        """The `since` of this table's Remainder: the index from which the table counts as unhashed, or 0.

        It covers schema changes, because one may give this name to another table.
        """
        return self.unhashed and max(self.unhashed, self.schema_changed)

    def remainder(self, total: bytes) -> Remainder:
        """Return the difference between `total`, the sum of the table's rows, and the table's fingerprint."""
        return Remainder(self.unhashed_since, add(total, -int.from_bytes(self.fingerprint, "big")))


NO_VERSIONS: Final = TableVersions(0, 0, EMPTY)


class Recent(msgspec.Struct, array_like=True):
    """The versions in the metadata row, as entry indexes. BaseVersions and the callers of its open() change them."""

    applied: int = 0  # the last entry applied, by a node or inline
    last_data: int = 0  # the last entry that changed rows
    last_schema: int = 0  # the last entry that changed the schema
    # The versions set since the last checkpoint.
    tables: dict[str, TableVersions] = {}
    rows: dict[str, dict[int, int]] = {}  # SQLite: by table and ID
    # PostgreSQL: the primary, and the transactions that Abort entries have rolled back in the primary's epoch.
    primary: Primary | None = None
    aborted: tuple[str, ...] = ()


_encode = msgspec.msgpack.Encoder().encode
decode_recent = msgspec.msgpack.Decoder(Recent).decode


class BaseVersions(ABC):
    """Reads and writes versions through one cursor, in its thread and inside the caller's transaction.

    A reader queries the database each time. A transaction that applies entries keeps the versions in memory from open()
    to close(), which is safe because only one connection applies entries at a time. Call forget() after a rollback.

    A reader outside a transaction reads the metadata row first, so a concurrent checkpoint can only make the versions
    that the reader sees newer.
    """

    vendor: str
    placeholder: str
    schema_prefix: str  # qualifies the names of raftlog's tables, such as "main."
    current_row = ""  # applied.CURRENT_ROW, where the database needs that clause
    # The statements that create the checkpoint. raftlog_tables has the name, and then fields of TableVersions in order.
    checkpoint_tables: tuple[str, ...]

    def __init__(self, cursor: Any) -> None:
        self._cursor = cursor
        self.unhashed: Unhashed = {}  # until the backend's port takes this. A rollback leaves this, which costs a scan
        self.forget()

    def forget(self) -> None:
        """Discard all versions held in memory."""
        # The recent versions that this transaction will write, or None if the transaction has applied nothing.
        self._open: Recent | None = None
        # The versions that close() adds to the checkpoint. They are newer than the checkpoint, but older than the
        # recent ones.
        self._due = Recent()

    def make_tables(self, existing: Callable[[], Mapping[str, TableVersions]]) -> None:
        """Create any missing tables. If they are new, `existing` is called for the project's tables."""
        for statement in (*ROW, *self.checkpoint_tables):
            self._cursor.execute(statement.format(**dialect_of(self.vendor)))
        sql = (
            f"UPDATE {self.schema_prefix}raftlog_appliedindex SET versions = {self.placeholder} WHERE versions IS NULL"
        )
        if self._cursor.execute(sql, [_encode(Recent())]).rowcount:
            self._store_tables({name: versions for name, versions in existing().items() if versions != NO_VERSIONS})

    # Queries

    def positions(self) -> Recent:
        return self._open or decode_recent(self._metadata("versions"))

    def feature_version(self) -> int:
        """Return the cluster's feature version in the state that this transaction sees (rule: feature version)."""
        return int(self._metadata("feature_version"))

    def table(self, name: str) -> TableVersions:
        return self.positions().tables.get(name) or self._due.tables.get(name) or self._stored_table(name)

    def tables(self) -> dict[str, TableVersions]:
        newer = self._due.tables | self.positions().tables
        return self._stored_tables() | newer

    # Changes

    def open(self) -> Recent:
        """Return the recent versions, for this transaction to change."""
        self._open = self._open or self.positions()
        return self._open

    def set_table(self, name: str, versions: TableVersions) -> None:
        self.open().tables[name] = versions
        if versions.unhashed:
            self.unhashed[name] = versions.unhashed_since, None

    def record_change(self, name: str, index: int, difference: int) -> None:
        """Record that entry `index` changed rows of table `name`, and changed its fingerprint by `difference`."""
        _, schema_changed, fingerprint, *others = self.table(name)
        self.open().tables[name] = TableVersions(index, schema_changed, add(fingerprint, difference), *others)

    def leave_unhashed(self, name: str, index: int) -> None:
        """Record that entry `index` changed rows of table `name` without hashing them (rule: fingerprints)."""
        self.set_table(name, self.table(name)._replace(changed=index, fingerprint=EMPTY, unhashed=index))

    def complete_fingerprint(self, name: str, remainder: Remainder) -> None:
        """Complete the fingerprint of an unhashed table, unless the remainder is out of date."""
        found = self.table(name)
        if found.unhashed and found.unhashed_since == remainder.since:
            fingerprint = add(found.fingerprint, int.from_bytes(remainder.sum, "big"))
            self.set_table(name, found._replace(fingerprint=fingerprint, unhashed=0))
            self.unhashed[name] = remainder

    def savepoint(self) -> Recent:
        """Return a copy of the recent versions, for restore() to use if the entry is undone."""
        recent = self.open()
        return msgspec.structs.replace(recent, tables=dict(recent.tables), rows=dict(recent.rows))

    def restore(self, saved: Recent) -> None:
        self._open = saved

    def end_entry(self, index: int) -> None:
        """Finish an entry. If the metadata row is now too large, move all recent versions to the checkpoint."""
        recent = self.open()
        if sum(map(len, recent.rows.values())) + 10 * len(recent.tables) <= MAX_RECENT:
            return
        self._move_to_checkpoint(recent, index)
        recent.tables, recent.rows = {}, {}

    def _move_to_checkpoint(self, recent: Recent, index: int) -> None:
        """Make the recent versions due after entry `index`, so that close() stores them."""
        self._due.tables.update(recent.tables)

    def close(self, index: int) -> bytes:
        """End the transaction at entry `index`. Writes any due checkpoint, and returns the versions for the row."""
        recent = self.open()
        if self._due.tables:
            self._store_checkpoint()
        self.forget()
        recent.applied = index
        recent.tables, recent.rows = dict(sorted(recent.tables.items())), dict(sorted(recent.rows.items()))
        return _encode(recent)

    def write(self, encoded: bytes) -> None:
        """Store the result of close(), for callers that have no node to write the whole metadata row."""
        self._cursor.execute(
            f"UPDATE {self.schema_prefix}raftlog_appliedindex SET versions = {self.placeholder}", [encoded]
        )

    # Statements

    def _rows(self, sql: str, *parameters: object) -> Any:
        return self._cursor.execute(sql.format(self.schema_prefix), parameters).fetchall()

    def _metadata(self, column: str) -> Any:
        return self._rows(f"SELECT {column} FROM {{}}raftlog_appliedindex {self.current_row}")[0][0]

    def _stored_table(self, name: str) -> TableVersions:
        rows = self._rows(f"SELECT * FROM {{}}raftlog_tables WHERE name = {self.placeholder}", name)
        return TableVersions(*rows[0][1:]) if rows else NO_VERSIONS

    def _stored_tables(self) -> dict[str, TableVersions]:
        return {name: TableVersions(*found) for name, *found in self._rows("SELECT * FROM {}raftlog_tables")}

    def _store_checkpoint(self) -> None:
        self._store_tables(self._due.tables)

    @abstractmethod
    def _store_tables(self, tables: Mapping[str, TableVersions]) -> None:
        """Insert or replace rows of raftlog_tables."""
