"""What one entry has changed, and what follows from that: new versions, fingerprints and records in the change feed.

Later entries are certified against the versions (rules: certification, fingerprints).
"""

import sqlite3
from typing import NamedTuple

from raftlog.apply.metadata.changes import ChangeCollector, Group
from raftlog.apply.metadata.running_hash import encode_differences
from raftlog.apply.transactions.altered import adopt
from raftlog.apply.transactions.fingerprint import EMPTY, as_sum, sum_of
from raftlog.apply.transactions.row_ids import Key, ids_of
from raftlog.apply.transactions.versions import TableVersions
from raftlog.apply.transactions.write_set import (
    Altered,
    Checksum,
    EndOfCall,
    Fragment,
    Statistics,
    WriteSet,
)
from raftlog.backends.sqlite3.apply.table_rows import TableRows
from raftlog.backends.sqlite3.apply.versions import MAX_VERSIONED_ROWS, Versions, WrittenValues
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.backends.sqlite3.tables.counters import counter_of, set_counter

_Unversioned = Checksum | Statistics | Fragment | EndOfCall  # these steps change nothing that certification looks at


class _Fingerprint(NamedTuple):
    """The two fields of TableVersions that describe a table's rows."""

    fingerprint: bytes
    unhashed: int


class EntryChanges:
    """Collects the changes of the entry at `index` while its steps run, and then records them."""

    def __init__(self, index: int, write_set: WriteSet, versions: Versions) -> None:
        self._index = index
        self._write_set = write_set
        self._versions = versions
        self.feed = ChangeCollector()
        self.indexed_values = WrittenValues()
        self._differences: dict[str, int] = {}  # table -> the change in its fingerprint
        self._keys: dict[str, set[Key]] = {}  # table -> the keys of the rows written
        # Tables whose written keys are too many or unknown, so that all their rows count as changed.
        self._whole_tables: set[str] = set()
        # Tables whose auto-increment counter the entry has lowered, and those whose counter it may have raised.
        self.lowered_counters: set[str] = set()
        self.raised_counters: set[str] = set()
        # Altered table -> its fingerprint, which record_schema() computes from all rows.
        self._new_fingerprints: dict[str, bytes] = {}
        # Altered tables whose rows still differ from the origin's after record_schema().
        self.unlike_origin: list[str] = []

    # While the steps run

    def written_keys(self, table: str) -> set[Key]:
        """Return the set to which a step adds the keys of the rows that it writes."""
        return self._keys.setdefault(table, set())

    def add_difference(self, table: str, difference: int) -> None:
        """Record a change of the table's fingerprint. Even with 0, the table gets a new version."""
        self._differences[table] = self._differences.get(table, 0) + difference

    def add_virtual_write(self, table: str) -> None:
        """Record that a virtual table has changed, so that transactions that read it conflict."""
        self.written_keys(table)
        self.add_difference(table, 0)

    def add_replay(self, table: str, row_count: int) -> None:
        """Record a large statement, whose rows are unknown. The table's fingerprint is computed later."""
        self._add_whole_table(table)
        self._differences[table] = 0
        self._versions.leave_unhashed(table, self._index)
        self.feed.add_table(table, row_count)

    def bound_memory(self) -> None:
        for table in [table for table, keys in self._keys.items() if len(keys) > MAX_VERSIONED_ROWS]:
            self._add_whole_table(table)

    def _add_whole_table(self, table: str) -> None:
        self._whole_tables.add(table)
        self._keys[table] = set()
        self.add_difference(table, 0)

    # After the last step

    def record(self) -> None:
        """Update the versions of the tables and rows that the entry has written."""
        self._record_counters()
        for name, difference in self._differences.items():
            self._versions.record_change(name, self._index, difference)
            if name in self._whole_tables or len(self._keys[name]) > MAX_VERSIONED_ROWS:
                self._versions.set_all_rows(name, self._index)
        if self._keys or not all(isinstance(step, _Unversioned) for step in self._write_set.steps):
            self._record_rows()

    def _record_counters(self) -> None:
        """Record where each table's newest keys came from, for check_keys_in_order()."""
        versions = self._versions
        for name in self.lowered_counters:  # a new schema version restarts the leader's sequence
            versions.set_table(name, versions.table(name)._replace(schema_changed=self._index))
        terms = {allocated.table: allocated.term for allocated in self._write_set.allocated}
        for name in sorted(self.raised_counters):
            current, term = versions.table(name), terms.get(name, 0)
            if current.key_term != term:
                last_change = max(current.changed, current.schema_changed)
                versions.set_table(name, current._replace(key_term=term, other_keys=last_change))

    def _record_rows(self) -> None:
        ids_by_table = self.indexed_values.ids
        for name, keys in self._keys.items():
            if len(keys) <= MAX_VERSIONED_ROWS or name not in self._differences:
                ids_by_table.setdefault(name, set()).update(ids_of(keys))
        for name, ids in ids_by_table.items():
            self._versions.set_rows(name, ids, self._index)
        self._versions.open().last_data = self._index

    def record_schema(self, cursor: sqlite3.Cursor, schema: Schema, rows: TableRows, counters: dict[str, int]) -> None:
        """Update the versions of each table that the entry's statements altered, and give it the origin's rows.

        `counters` are the auto-increment counters from before the statements. A rebuilt table gets its counter back,
        which SQLite has reset to the highest key in use.
        """
        schema.forget()
        existing = set(schema.table_names())
        altered = {each.table: each for each in self._write_set.altered}
        removed = self._differences.keys() - existing  # the entry wrote to these, and then renamed or dropped them
        for name in sorted(altered.keys() | removed):
            on_origin = altered.get(name)
            table_schema = rows.table_schema_of(name)
            if table_schema is None:
                adopted = _Fingerprint(EMPTY, unhashed=0)
            else:
                adopted = self._adopt_rows(rows, name, table_schema, on_origin)
                if table_schema.autoincrement and name in counters:
                    _restore_counter(cursor, name, counters[name])
            if on_origin is not None and on_origin.sum not in (None, adopted.fingerprint):
                self.unlike_origin.append(name)
            self._record_altered(name, adopted)
        self._versions.open().last_schema = self._index

    def _record_altered(self, name: str, adopted: _Fingerprint) -> None:
        self._new_fingerprints[name] = adopted.fingerprint
        table_versions = TableVersions(
            changed=self._index,
            schema_changed=self._index,
            all_rows=self._index,
            fingerprint=adopted.fingerprint,
            unhashed=adopted.unhashed,
        )
        self._versions.set_table(name, table_versions)

    def _adopt_rows(
        self, rows: TableRows, name: str, table_schema: SQLiteTable, on_origin: Altered | None
    ) -> _Fingerprint:
        """Give a table the rows that the entry has for it, and return its new fingerprint."""
        if on_origin is None:
            # The entry does not describe the table, so hash this host's rows.
            return _Fingerprint(sum_of(rows.images(table_schema)), unhashed=0)
        if on_origin.sum is not None:
            # The origin has hashed its rows. If this host's differ, it takes the origin's values.
            return _Fingerprint(adopt(rows, on_origin), unhashed=0)
        if on_origin.is_unchanged:
            # The statements have left every row as it was, so the fingerprint still holds.
            current = self._versions.table(name)
            return _Fingerprint(current.fingerprint, current.unhashed)
        # Every host has the same rows, but the origin has not hashed them. The background scan does that later.
        return _Fingerprint(EMPTY, unhashed=self._index)

    def finish(self) -> tuple[bytes, list[Group]]:
        """Complete an accepted entry and return its effects (see BaseEntry.finish())."""
        self._versions.end_entry(self._index)
        differences = {name: as_sum(difference) for name, difference in self._differences.items()}
        return encode_differences(differences | self._new_fingerprints), self.feed.finish(self._new_fingerprints)


def _restore_counter(cursor: sqlite3.Cursor, table: str, counter_before: int) -> None:
    if counter_of(cursor, table) < counter_before:
        set_counter(cursor, table, counter_before)
