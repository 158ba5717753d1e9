"""Applies the steps of one entry to an SQLite database (see backends/sqlite3/apply/base_entry.py)."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from raftlog.backends.sqlite3.apply.base_entry import TransactionEntry
from raftlog.backends.sqlite3.capture.proof import run_proved
from raftlog.backends.sqlite3.sql.statement_pragmas import pragmas_set
from raftlog.state_machine.sqlite.config import switch_triggers
from raftlog.state_machine.sqlite.schema import Schema, SQLiteTable
from raftlog.state_machine.sqlite.virtual_tables import Copies, Copy
from raftlog.state_machine.transactions.certify import (
    ApplyStatus,
    ForeignKeyCheck,
    Refused,
)
from raftlog.state_machine.transactions.fingerprint import row_number
from raftlog.state_machine.transactions.fragments import Parts
from raftlog.state_machine.transactions.table_schema import ForeignKey, quoted
from raftlog.state_machine.transactions.write_set import (
    DELETE,
    Addition,
    Deletes,
    Inserts,
    Replay,
    SequenceSet,
    Statement,
    Statistics,
    Updates,
    VirtualWrite,
    is_same,
    row_hash,
)


class References(ForeignKeyCheck):
    """Checks the suspected references one at a time."""

    _may_be_renamed = False  # whether a schema statement has run

    def _find_dangling(self) -> Iterator[tuple[ForeignKey, tuple[Any, ...]]]:
        return (suspect for suspect in self._suspects if self._dangles(*suspect))

    def before_statement(self) -> None:
        """Discard the references that are valid, because the next schema statement may rename their tables."""
        self._suspects = {suspect: None for suspect in self._suspects if self._dangles(*suspect)}
        self._may_be_renamed = True

    def _dangles(self, key: ForeignKey, values: tuple[Any, ...]) -> bool:
        if self._may_be_renamed:
            tables = {name.lower() for name in self._schema.table_names()}
            if not {key.parent.lower(), key.table.lower()} <= tables:
                return True  # the table was renamed or dropped while the reference dangled
        cursor = self._cursor
        return not has_row(cursor, key.parent, key.parent_columns, values) and has_row(
            cursor, key.table, key.columns, values
        )


def has_row(cursor: sqlite3.Cursor, table: str, columns: Sequence[str], values: tuple[Any, ...]) -> bool:
    """Return whether any row has these values."""
    where = " AND ".join(f"{quoted(column)} = ?" for column in columns)
    return bool(cursor.execute(f"SELECT 1 FROM main.{quoted(table)} WHERE {where} LIMIT 1", values).fetchall())


def counter_of(cursor: sqlite3.Cursor, table: str) -> int:
    """Return the highest key that an AUTOINCREMENT table has ever had, or 0."""
    found = cursor.execute("SELECT seq FROM main.sqlite_sequence WHERE name = ?", (table,)).fetchall()
    return found[0][0] if found and isinstance(found[0][0], int) else 0


def first_free_key(cursor: sqlite3.Cursor, table_schema: SQLiteTable) -> int:
    """Return the key that SQLite would give to the next row of an AUTOINCREMENT table."""
    sql = f"SELECT max({quoted(table_schema.autoincrement)}) FROM main.{quoted(table_schema.name)}"
    [(highest,)] = cursor.execute(sql).fetchall()
    return max(counter_of(cursor, table_schema.name), highest or 0) + 1


def sums(
    cursor: sqlite3.Cursor, table_schema: SQLiteTable, step: Addition
) -> Iterator[tuple[Any, list[int], list[Any]]]:
    """Yield the old image, the changed columns and their new values for each row of an addition. Raises Refused."""
    sql = f"{table_schema.select()} {step.where and 'WHERE'} {step.where} LIMIT {step.count + 1}"
    if step.count > 1:  # the order must not depend on the query plan
        sql = f"SELECT * FROM ({sql}) ORDER BY {', '.join(f'c{position}' for position in table_schema.key)}"
    rows = cursor.execute(sql, step.parameters).fetchall()
    if len(rows) != step.count:
        reason = f"an addition to table {step.table} matches {'fewer' if len(rows) < step.count else 'more'} rows now"
        raise Refused(ApplyStatus.CONFLICT, reason)
    positions = table_schema.positions
    for old in rows:
        new = {positions[column]: value for column, value in step.assigned.items()}
        for column, amount in step.added.items():
            value = old[positions[column]]
            if type(value) is not int or not -(2**63) <= value + amount < 2**63:
                raise Refused(ApplyStatus.CONFLICT, f"an addition to {step.table}.{column} no longer gives an integer")
            new[positions[column]] = value + amount
        changed = sorted(position for position, value in new.items() if not is_same(old[position], value))
        yield old, changed, [new[position] for position in changed]


@contextmanager
def constraints_as_conflicts(step: Addition) -> Iterator[None]:
    """The origin saw the constraint hold. Its retry raises the real error, at the statement."""
    try:
        yield
    except sqlite3.IntegrityError as error:
        raise Refused(ApplyStatus.CONFLICT, f"an addition to table {step.table} is no longer valid: {error}") from None


def read_statistics(cursor: sqlite3.Cursor) -> dict[str, list[tuple[str | None, str]]]:
    """Return the rows of sqlite_stat1 by table."""
    found: dict[str, list[tuple[str | None, str]]] = {}
    if cursor.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_stat1'").fetchall():
        for table, index, stat in cursor.execute("SELECT tbl, idx, stat FROM main.sqlite_stat1 ORDER BY 1, 2"):
            found.setdefault(table, []).append((index, stat))
    return found


class SqliteEntry(TransactionEntry):
    """One entry that is being applied to an SQLite database."""

    schema: Schema
    cursor: sqlite3.Cursor
    references: References
    reference_check = References
    # The TEMP triggers that replace the project's triggers, or None while those are enabled.
    copies: Copies | None = None

    def switch_triggers(self, *, on: bool) -> None:
        """Switching triggers expires the connection's prepared statements, so do it only when necessary."""
        if on and self.copies:
            self.copies.drop()
            switch_triggers(self.cursor.connection, on=True)
            self.copies = None
        elif not on and not self.copies and self._has_triggers():
            switch_triggers(self.cursor.connection, on=False)
            self.copies = Copies(self.cursor)
            self.copies.make(self.schema.virtual_tables, self._may_fire)

    def _has_triggers(self) -> bool:
        """Return whether triggers would write rows that the entry already contains."""
        if self.is_schema:
            return self.schema.has_triggers()
        triggered = self.schema.triggered
        return bool(triggered) and any(name in triggered for name, _ in self.write_set.tables)

    def _may_fire(self, copy: Copy) -> bool:
        if self.write_set.is_applied_alone or isinstance(self.write_set.steps, Parts):
            return True
        kind = {"INSERT": Inserts, "UPDATE": Updates, "DELETE": Deletes}[copy.event]
        tables = self.write_set.tables
        return any(type(step) is kind and tables[step.table][0] == copy.table for step in self.write_set.steps)

    # Steps

    def insert_rows(self, table_schema: Any, rows: list[list[Any]]) -> None:
        self.cursor.executemany(table_schema.insert(), rows)

    def update(self, step: Updates) -> None:
        _, table_schema = self.table_schema(step.table)
        width = len(table_schema.key)
        rows = ((self._old_image(table_schema, row[:width], row[width]), row[width + 1 :]) for row in step.rows)
        self._update(table_schema, step.columns, rows)

    def add(self, step: Addition) -> None:
        table_schema = self.table(step.table)
        with constraints_as_conflicts(step):
            for old, changed, values in sums(self.cursor, table_schema, step):
                self._update(table_schema, changed, [(old, values)])

    def _update(self, table_schema: SQLiteTable, changed: list[int], rows: Iterable[tuple[Any, list[Any]]]) -> None:
        """Each row is its old image and the values of the `changed` columns."""
        name = table_schema.name
        sql = table_schema.update_by_key(changed) if changed else ""
        keys = self.written.setdefault(name, set())
        refers = self.checks_references and not set(changed).isdisjoint(self._positions_in_references(table_schema))
        difference = 0
        images: list[Sequence[Any]] = []
        for old, values in rows:
            keys.add(key := table_schema.key_of(old))
            if not changed:
                continue
            self.cursor.execute(sql, [*values, *key])
            new = list(old)
            for position, value in zip(changed, values, strict=True):
                new[position] = value
            keys.add(table_schema.key_of(new))
            images += (old, new)
            self.changes.update(table_schema, old, new, changed)
            difference += row_number(new) - row_number(old)
            if refers:
                self.references.removed(table_schema, old, changed)
                self.references.written(table_schema, new, changed)
        if changed:
            self._fold(name, difference)
            self.values.add(table_schema, images)

    def delete(self, step: Deletes) -> None:
        name, table_schema = self.table_schema(step.table)
        width = len(table_schema.key)
        keys = self.written.setdefault(name, set())
        refers = self.checks_references and bool(self.references.referring_to(name))
        removed, images, difference = [], [], 0
        for row in step.rows:
            key = row[:width]
            old = self._old_image(table_schema, key, row[width])
            difference -= row_number(old)
            removed.append(key)
            images.append(old)
            if refers:
                self.references.removed(table_schema, old)
        self.cursor.executemany(table_schema.delete_by_key(), removed)
        keys.update(map(tuple[Any, ...], removed))
        self.changes.add(DELETE, table_schema, [tuple(key) for key in removed])
        self.values.add(table_schema, images)
        self._fold(name, difference)

    def _old_image(self, table_schema: SQLiteTable, key: list[Any], before: bytes) -> tuple[Any, ...]:
        found = self.cursor.execute(table_schema.select_by_key(), key).fetchall()
        if len(found) != 1:
            row = (table_schema.name, tuple(key)) if before else None
            raise Refused(ApplyStatus.CONFLICT, f"row {key!r} of table {table_schema.name} no longer exists", row)
        if self.compares_old and before and row_hash(found[0]) != before:
            reason = f"row {key!r} of table {table_schema.name} differs from what the transaction saw"
            raise Refused(ApplyStatus.CONFLICT, reason, (table_schema.name, tuple(key)))
        image: tuple[Any, ...] = found[0]
        return image

    def statement(self, step: Statement) -> None:
        self.references.before_statement()
        with pragmas_set(self.cursor, step.settings):
            # Fetch all rows, because their functions may write.
            self.cursor.execute(step.sql, step.parameters).fetchall()
        self.schema.forget()
        self.references.forget()

    def run_proved(self, table_schema: SQLiteTable, step: Replay) -> tuple[int, int]:
        with pragmas_set(self.cursor, step.settings):
            return run_proved(self.cursor, self.schema, step)[:2]

    def write_virtual(self, step: VirtualWrite) -> None:
        with pragmas_set(self.cursor, step.settings):
            for parameters in step.runs:
                self.cursor.execute(step.sql, parameters).fetchall()
        self._note_virtual_write(step)

    def sequence(self, step: SequenceSet) -> None:
        before = self.counter(step.table)
        self.set_counter(step.table, step.value)
        (self.set_back if step.value is None or step.value < before else self.raised).add(step.table)

    def statistics(self, step: Statistics) -> None:
        """Recreate sqlite_stat1, because only a change of the schema makes open connections read it again.

        Only some builds of SQLite use sqlite_stat4, so it would give the hosts different plans.
        """
        tables, run = read_statistics(self.cursor) | step.tables, self.cursor.execute
        run("DROP TABLE IF EXISTS main.sqlite_stat1")
        run("DROP TABLE IF EXISTS main.sqlite_stat4")
        run("ANALYZE main.sqlite_master")  # this creates the table, and the second one loads it
        rows = [(table, *row) for table in sorted(tables) for row in tables[table]]
        self.cursor.executemany("INSERT INTO main.sqlite_stat1 VALUES (?, ?, ?)", rows)
        run("ANALYZE main.sqlite_master")

    def first_free_key(self, table_schema: Any) -> int | None:
        return first_free_key(self.cursor, table_schema) if table_schema.autoincrement else None

    def counters(self) -> dict[str, int]:
        found = self.cursor.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_sequence'").fetchall()
        return dict(self.cursor.execute("SELECT name, seq FROM main.sqlite_sequence").fetchall()) if found else {}

    def counter(self, table: str) -> int:
        return counter_of(self.cursor, table)

    def set_counter(self, table: str, value: int | None) -> None:
        self.cursor.execute("DELETE FROM main.sqlite_sequence WHERE name = ?", (table,))
        if value is not None:
            self.cursor.execute("INSERT INTO main.sqlite_sequence (name, seq) VALUES (?, ?)", (table, value))
