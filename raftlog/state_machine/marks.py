"""Marks: which entry was the last to change a table, or a row. Certification compares them.

They are kept in the replicated database beside the applied index. So they survive a restart and travel with a snapshot.
A table has a mark for its rows and one for its schema. Rows share 65,536 marks, which are called slots: a hash of table
and key decides into which slot a row falls (slots.py). Two rows in one slot can cause a needless conflict. That happens
about once in 65,536 concurrent pairs.

A value by which rows are looked up (shapes.Lookup) falls into a slot too, as a pair of column and value.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from raftlog.state_machine.fingerprint import EMPTY, add
from raftlog.state_machine.shapes import MANY_VALUES, TableShape
from raftlog.state_machine.slots import SLOTS, slots_of

# A write set with more rows of one table than this marks the whole table.
MAX_MARKED_ROWS: Final = 4_096
# A write set with more old and new rows of one table than this marks one slot for all values of the table's lookups.
MAX_MARKED_IMAGES: Final = 64
# Slots in one query.
_CHUNK: Final = 500

STATE_TABLES: Final = (
    "CREATE TABLE IF NOT EXISTS main.raftlog_positions (id INTEGER PRIMARY KEY CHECK (id = 1), "
    "applied INTEGER NOT NULL, last_data INTEGER NOT NULL, last_schema INTEGER NOT NULL)",
    "INSERT OR IGNORE INTO main.raftlog_positions VALUES (1, 0, 0, 0)",
    "CREATE TABLE IF NOT EXISTS main.raftlog_tables (name TEXT PRIMARY KEY, changed INTEGER NOT NULL DEFAULT 0, "
    "schema_changed INTEGER NOT NULL DEFAULT 0, all_rows INTEGER NOT NULL DEFAULT 0, "
    "key_epoch INTEGER NOT NULL DEFAULT 0, fingerprint BLOB NOT NULL) WITHOUT ROWID",
    "CREATE TABLE IF NOT EXISTS main.raftlog_slots (slot INTEGER PRIMARY KEY, changed INTEGER NOT NULL)",
)


class Positions(NamedTuple):
    """Indices of entries: the last one applied, the last that changed rows, the last that changed the schema."""

    applied: int
    last_data: int
    last_schema: int


class TableMarks(NamedTuple):
    """One row of raftlog_tables. The numbers are indices of entries; 0: there was none."""

    changed: int
    schema_changed: int
    all_rows: int  # the last one that changed or locked too many rows to mark each
    key_epoch: int  # the last one that made reserved automatic keys void
    fingerprint: bytes


NO_MARKS: Final = TableMarks(0, 0, 0, 0, EMPTY)


class LastChanged:
    """The tables of STATE_TABLES, through one connection, inside the caller's transaction."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._cursor = connection.cursor(sqlite3.Cursor)
        self._cursor.row_factory = None

    def make_tables(self, fingerprints: Callable[[], Mapping[str, bytes]] = dict) -> None:
        """Make all of the tables in one transaction, since other code looks for one of them only.

        `fingerprints`: of tables that may have rows already. Called outside of a transaction.
        """
        self._cursor.execute("BEGIN IMMEDIATE")
        try:
            for statement in STATE_TABLES:
                self._cursor.execute(statement)
            for name, fingerprint in fingerprints().items():
                if fingerprint != EMPTY:
                    # Written at once, also by StagedMarks.
                    LastChanged.set_table(self, name, LastChanged.table(self, name)._replace(fingerprint=fingerprint))
        except BaseException:
            self._cursor.execute("ROLLBACK")
            raise
        self._cursor.execute("COMMIT /* raftlog */")

    def begin(self) -> None:
        """A transaction has begun: forget marks that were read in an earlier one."""

    def positions(self) -> Positions:
        rows = self._cursor.execute("SELECT applied, last_data, last_schema FROM raftlog_positions").fetchall()
        return Positions._make(rows[0])

    def set_applied(self, index: int) -> None:
        self._cursor.execute("UPDATE raftlog_positions SET applied = ?", (index,))

    def set_last_data(self, index: int) -> None:
        self._cursor.execute("UPDATE raftlog_positions SET last_data = ?", (index,))

    def set_last_schema(self, index: int) -> None:
        self._cursor.execute("UPDATE raftlog_positions SET last_schema = ?", (index,))

    def table(self, name: str) -> TableMarks:
        sql = "SELECT changed, schema_changed, all_rows, key_epoch, fingerprint FROM raftlog_tables WHERE name = ?"
        found = self._cursor.execute(sql, (name,)).fetchall()
        return TableMarks._make(found[0]) if found else NO_MARKS

    def set_table(self, name: str, marks: TableMarks) -> None:
        self._cursor.execute("INSERT OR REPLACE INTO raftlog_tables VALUES (?, ?, ?, ?, ?, ?)", (name, *marks))

    def tables(self) -> dict[str, TableMarks]:
        sql = "SELECT name, changed, schema_changed, all_rows, key_epoch, fingerprint FROM raftlog_tables"
        return {name: TableMarks._make(marks) for name, *marks in self._cursor.execute(sql)}

    def fold(self, name: str, index: int, difference: int, *, all_rows: bool) -> None:
        """Entry `index` changed rows of `name`, and its fingerprint by `difference`."""
        marks = self.table(name)
        fingerprint = add(marks.fingerprint, difference)
        all_rows_index = index if all_rows else marks.all_rows
        self.set_table(name, marks._replace(changed=index, all_rows=all_rows_index, fingerprint=fingerprint))

    def mark_slots(self, slots: Iterable[int], index: int) -> None:
        self._cursor.executemany(
            "INSERT OR REPLACE INTO raftlog_slots VALUES (?, ?)", [(slot, index) for slot in sorted(slots)]
        )

    def newest_slot(self, slots: Sequence[int]) -> int:
        """Index of the last entry that wrote a row in any of these slots (0: none)."""
        newest = 0
        for start in range(0, len(slots), _CHUNK):
            chunk = slots[start : start + _CHUNK]
            sql = f"SELECT max(changed) FROM raftlog_slots WHERE slot IN ({', '.join('?' * len(chunk))})"
            newest = max(newest, self._cursor.execute(sql, chunk).fetchall()[0][0] or 0)
        return newest


class StagedMarks(LastChanged):
    """Marks of one transaction of apply: read once, kept in memory, and written by set_applied() for all entries.

    That is safe: the transaction holds SQLite's write lock, so no other connection changes these tables. And an entry
    sets marks only when nothing can refuse it any more. begin() drops the marks of a transaction that was rolled back.
    """

    def __init__(self, connection: sqlite3.Connection) -> None:
        super().__init__(connection)
        self.begin()

    def begin(self) -> None:
        # As this transaction will write them. None: not read yet.
        self._positions: Positions | None = None
        self._known: dict[str, TableMarks] = {}
        self._set: set[str] = set()  # names in _known that are to be written
        self._slots: dict[int, int] = {}  # slot -> index of the entry that marked it

    def positions(self) -> Positions:
        if self._positions is None:
            self._positions = super().positions()
        return self._positions

    def set_last_data(self, index: int) -> None:
        self._positions = self.positions()._replace(last_data=index)

    def set_last_schema(self, index: int) -> None:
        self._positions = self.positions()._replace(last_schema=index)

    def table(self, name: str) -> TableMarks:
        found = self._known.get(name)
        if found is None:
            found = self._known[name] = super().table(name)
        return found

    def set_table(self, name: str, marks: TableMarks) -> None:
        self._known[name] = marks
        self._set.add(name)

    def tables(self) -> dict[str, TableMarks]:
        return super().tables() | {name: self._known[name] for name in self._set if name in self._known}

    def mark_slots(self, slots: Iterable[int], index: int) -> None:
        self._slots.update(dict.fromkeys(slots, index))

    def newest_slot(self, slots: Sequence[int]) -> int:
        return max(super().newest_slot(slots), *(self._slots.get(slot, 0) for slot in slots), 0)

    def set_applied(self, index: int) -> None:
        self._cursor.execute(
            "UPDATE raftlog_positions SET applied = ?, last_data = ?, last_schema = ?", (index, *self.positions()[1:])
        )
        self._cursor.executemany(
            "INSERT OR REPLACE INTO raftlog_tables VALUES (?, ?, ?, ?, ?, ?)",
            [(name, *self._known[name]) for name in sorted(self._set)],
        )
        self._cursor.executemany("INSERT OR REPLACE INTO raftlog_slots VALUES (?, ?)", sorted(self._slots.items()))
        self.begin()


class WrittenValues:
    """The slots of the values that an entry has written into columns with an index (shapes.Lookup)."""

    def __init__(self) -> None:
        self.slots: set[int] = set()
        self._images: dict[str, int] = {}  # table -> images so far

    def add(self, shape: TableShape, images: Sequence[Sequence[Any]]) -> None:
        """`images`: old and new rows. A search for one of their values had another result before the entry."""
        if not shape.lookups:
            return
        count = self._images[shape.name] = self._images.get(shape.name, 0) + len(images)
        if count > MAX_MARKED_IMAGES:
            self.slots |= slots_of(shape.name, [MANY_VALUES])
            return
        for column, position, _, first_slot in shape.lookups:
            for image in images:
                value = image[position]
                if type(value) is int:
                    self.slots.add((first_slot + value) % SLOTS)
                elif value is not None:  # no search finds NULL
                    self.slots |= slots_of(shape.name, [(column, value)])
