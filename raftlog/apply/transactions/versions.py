"""Row and table versions: the index of the entry that last changed each one, which certification compares.

Versions are part of the apply metadata in the replicated database (applied.py), so they survive a restart and are
included in snapshots. A table has one version for its rows and one for its schema. Each row has a version under its ID
(row_ids.py), and so has each value by which rows are looked up (table_schema.Lookup).

Old row versions are pruned, table by table, after the table's `all_rows` version has been raised to cover them. A
transaction therefore conflicts needlessly only if, while it runs, others write a whole generation of that table's rows.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.apply.administration import dialect_of
from raftlog.apply.metadata.applied import ROW
from raftlog.apply.transactions.fingerprint import EMPTY, Remainder, Unhashed, add
from raftlog.apply.transactions.row_ids import Key, ids_in_portions, ids_of, offset
from raftlog.apply.transactions.table_schema import MANY_VALUES, TableSchema
from raftlog.apply.transactions.write_set import Primary

# If a write set has more rows of one table than this, it updates the version of the whole table instead. If it has more
# lookup values, MANY_VALUES stands for all of them.
MAX_VERSIONED_ROWS: Final = 4_096
# The checkpoint keeps the current and the previous generation of each table's row versions. A generation has this many.
GENERATION: Final = 65_536
# The metadata row holds this many row versions (about 1 KB) before they move to the checkpoint. A table counts as ten.
MAX_RECENT: Final = 120

# The checkpoint of the table versions. On SQLite, that of the row versions is the table raftlog_rows.
_TABLE_VERSIONS: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog_tables (name text PRIMARY KEY, changed bigint NOT NULL, schema_changed bigint "
    "NOT NULL, all_rows bigint NOT NULL, fingerprint {bytes} NOT NULL, key_term bigint NOT NULL, other_keys bigint "
    "NOT NULL, unhashed bigint NOT NULL, stored bigint NOT NULL, generation bigint NOT NULL, generation_rows bigint "
    "NOT NULL){options}"
)


class TableVersions(NamedTuple):
    """The versions of one table. Each number is the index of an entry, or 0 if there has been none."""

    changed: int
    schema_changed: int
    all_rows: int  # any row may have changed up to this entry: it wrote or locked too many, or its versions are pruned
    fingerprint: bytes
    # The term of the leader whose sequence gave the newest keys, or 0 if the table's own counter did. No entry after
    # `other_keys` has inserted keys from elsewhere.
    key_term: int = 0
    other_keys: int = 0
    # The entry that changed rows without hashing them, or 0 if `fingerprint` covers all rows. Otherwise it is only the
    # sum of the changes after that entry, until the background scan has summed the rest.
    unhashed: int = 0
    # The row versions in the checkpoint: the newest, the entry after which their generation began, and its size so far.
    stored: int = 0
    generation: int = 0
    generation_rows: int = 0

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
    rows: dict[str, dict[int, int]] = {}  # by table and ID
    # PostgreSQL: the primary, and the transactions that Abort entries have rolled back in its epoch.
    primary: Primary | None = None
    aborted: tuple[str, ...] = ()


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
    schema_prefix: str  # qualifies the names of raftlog's tables, such as "main."
    current_row = ""  # applied.CURRENT_ROW, where the database needs it
    row_tables: tuple[str, ...] = ()  # the statements that create the checkpoint of row versions, if rows have any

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
        self._pruned: dict[str, int] = {}  # table -> the entry up to which close() deletes its row versions

    def make_tables(self, fingerprints: Callable[[], Mapping[str, bytes]]) -> None:
        """Create any missing tables. If they are new, `fingerprints` is called for the rows that already exist."""
        for statement in (*ROW, _TABLE_VERSIONS, *self.row_tables):
            self._cursor.execute(statement.format(**dialect_of(self.vendor)))
        sql = (
            f"UPDATE {self.schema_prefix}raftlog_appliedindex SET versions = {self.placeholder} WHERE versions IS NULL"
        )
        if self._cursor.execute(sql, [_encode(Recent())]).rowcount:
            found = [(name, *TableVersions(0, 0, 0, of)) for name, of in fingerprints().items() if of != EMPTY]
            self._store_tables(found)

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

    def may_have_changed(self, names: set[str], base: int) -> set[str]:
        """Return those of the tables that may have a version above `base`. A request reads many that have none."""
        recent = self.positions()
        changed = {*recent.tables, *recent.rows, *self._due.tables}
        if not names <= changed:
            columns = ("changed", "schema_changed", "all_rows", "stored")
            is_newer = " OR ".join(f"{column} > {self.placeholder}" for column in columns)
            rows = self._rows(f"SELECT name FROM {{}}raftlog_tables WHERE {is_newer}", *[base] * len(columns))
            changed.update(name for (name,) in rows)
        return names & changed

    def newest_row(self, name: str, keys: list[Key], base: int = 0) -> int:
        """Return the last entry after `base` that may have written any of these rows, or `base` if there is none."""
        newer = [rows for rows in (self.positions().rows.get(name), self._due.rows.get(name)) if rows]
        found = self.table(name)
        newest = max(base, found.all_rows, found.schema_changed)
        is_stored = found.stored > newest
        for ids in ids_in_portions(keys) if newer or is_stored else ():
            newest = max([newest, *(rows[each] for rows in newer for each in rows.keys() & ids)])
            if ids and is_stored:
                newest = max(newest, self._stored_row(name, sorted(ids)))
        return newest

    # Changes

    def open(self) -> Recent:
        """Return the recent versions, for this transaction to change."""
        self._open = self._open or self.positions()
        return self._open

    def set_table(self, name: str, versions: TableVersions) -> None:
        self.open().tables[name] = versions
        if versions.unhashed:
            self.unhashed[name] = versions.unhashed_since, None

    def record_change(self, name: str, index: int, difference: int, *, all_rows: bool) -> None:
        """Record that entry `index` changed rows of table `name`, and changed its fingerprint by `difference`."""
        _, schema_changed, earlier, fingerprint, *keys = self.table(name)
        versions = TableVersions(
            index, schema_changed, index if all_rows else earlier, add(fingerprint, difference), *keys
        )
        self.open().tables[name] = versions

    def set_rows(self, name: str, ids: set[int], index: int) -> None:
        """Record that entry `index` wrote or locked these rows, unless the table's `all_rows` already says so."""
        recent = self.open()
        if ids and recent.tables.get(name, NO_VERSIONS).all_rows != index:
            recent.rows[name] = recent.rows.get(name, {}) | dict.fromkeys(sorted(ids), index)

    def leave_unhashed(self, name: str, index: int) -> None:
        """Record that entry `index` changed rows of table `name` without hashing them (rule: fingerprints)."""
        self.set_table(
            name, self.table(name)._replace(changed=index, all_rows=index, fingerprint=EMPTY, unhashed=index)
        )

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
        for name in recent.tables.keys() | recent.rows.keys():
            found, rows = self.table(name), recent.rows.get(name, {})
            stored, count = max([found.stored, *rows.values()]), found.generation_rows + len(rows)
            found = found._replace(stored=stored, generation_rows=count)
            if count > GENERATION or not found.generation:  # a schema change resets it, and outdates all row versions
                self._pruned[name] = floor = max(found.all_rows, found.generation)
                found = found._replace(all_rows=floor, generation=index, generation_rows=0)
            self._due.tables[name] = found
            self._due.rows.setdefault(name, {}).update(rows)
        recent.tables, recent.rows = {}, {}

    def close(self, index: int) -> bytes:
        """End the transaction at entry `index`. Writes any due checkpoint, and returns the versions for the row."""
        recent, due = self.open(), self._due
        if due.tables:
            self._store_tables([(name, *versions) for name, versions in due.tables.items()])
            self._store_rows(due.rows, self._pruned)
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
        return TableVersions._make(rows[0][1:]) if rows else NO_VERSIONS

    def _stored_tables(self) -> dict[str, TableVersions]:
        return {name: TableVersions._make(found) for name, *found in self._rows("SELECT * FROM {}raftlog_tables")}

    @abstractmethod
    def _store_tables(self, rows: Sequence[tuple[Any, ...]]) -> None:
        """Insert or replace rows of raftlog_tables."""

    # Only an engine that certifies transactions gives rows versions, and overrides these.

    def _stored_row(self, name: str, ids: Sequence[int]) -> int:
        """Return the highest version that the checkpoint has for any of these rows, or 0."""
        return 0

    def _store_rows(self, versions: Mapping[str, Mapping[int, int]], pruned: Mapping[str, int]) -> None:  # noqa: B027
        """Add row versions to the checkpoint, and delete those of each table in `pruned` up to its entry."""


class WrittenValues:
    """Collects the IDs of the values that an entry has written to indexed columns (table_schema.Lookup)."""

    def __init__(self) -> None:
        self.ids: dict[str, set[int]] = {}  # by table
        self._many: set[str] = set()  # tables with too many values

    def add(self, table_schema: TableSchema, images: Sequence[Sequence[Any]]) -> None:
        """Add old and new row images. The entry changes the result of a query for any of their values."""
        name = table_schema.name
        if not table_schema.lookups or name in self._many:
            return
        ids = self.ids.setdefault(name, set())
        for _, positions, _, prefix, first_id in table_schema.lookups:
            for values in {tuple([image[position] for position in positions]) for image in images}:
                if len(values) == 1 and type(values[0]) is int:
                    ids.add(offset(first_id, values[0]))
                elif None not in values:  # an equality never matches NULL
                    ids |= ids_of([prefix + values])
                if len(ids) > MAX_VERSIONED_ROWS:
                    self._many.add(name)
                    self.ids[name] = ids_of([MANY_VALUES])
                    return
