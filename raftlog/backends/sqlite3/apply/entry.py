"""Certifies one transaction or schema change and applies it step by step (rule: order of changes).

An applier creates a TransactionEntry for each entry, and undoes the changes if run() raises.

A Refused message suggests no fix, because it becomes an apply result from which the origin builds the final error.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from raftlog.apply.metadata.changes import ChangeCollector, Group
from raftlog.apply.metadata.running_hash import encode_differences
from raftlog.apply.transactions.altered import adopt
from raftlog.apply.transactions.certify import (
    APPLIED,
    ApplyResult,
    ApplyStatus,
    Refused,
    Unexplained,
    check_keys_in_order,
    check_unchanged_since,
)
from raftlog.apply.transactions.fingerprint import EMPTY, Remainder, as_sum, row_number, sum_of
from raftlog.apply.transactions.fragments import Parts
from raftlog.apply.transactions.row_ids import ids_of
from raftlog.apply.transactions.table_schema import TableSchema, quoted
from raftlog.apply.transactions.versions import (
    MAX_VERSIONED_ROWS,
    NO_VERSIONS,
    BaseVersions,
    TableVersions,
    WrittenValues,
)
from raftlog.apply.transactions.write_set import (
    DELETE,
    FAST_PATH,
    INSERT,
    SOLE_WRITER,
    UPDATE,
    Addition,
    Altered,
    Captured,
    Checksum,
    Deletes,
    Fragment,
    Inserts,
    Replay,
    SequenceSet,
    Statement,
    Statistics,
    Updates,
    VirtualWrite,
    WriteSet,
    is_same,
    row_hash,
)
from raftlog.backends.sqlite3.apply.references import References, related_tables
from raftlog.backends.sqlite3.capture.proof import run_proved
from raftlog.backends.sqlite3.db_config import switch_triggers
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.backends.sqlite3.schema.virtual_tables import Copies, Copy
from raftlog.backends.sqlite3.sql.statement_pragmas import pragmas_set
from raftlog.exceptions import MalformedEntry
from raftlog.utils.redaction import key_without_secrets

_LAST_KEY: Final = 2**63 - 1
# Step type -> the method that applies it.
_STEPS: Final[dict[type, str]] = {Inserts: "insert", Updates: "update", Deletes: "delete", Statement: "statement"}
_STEPS.update({VirtualWrite: "write_virtual", SequenceSet: "sequence"})
_STEPS.update({Checksum: "checksum", Statistics: "statistics"})
_STEPS.update({Replay: "replay", Fragment: "store", Addition: "add"})
_Unversioned = Checksum | Statistics | Fragment  # they change nothing that certification looks at


def counter_of(cursor: sqlite3.Cursor, table: str) -> int:
    """Return the highest key that an AUTOINCREMENT table has ever had, or 0."""
    found = cursor.execute("SELECT seq FROM main.sqlite_sequence WHERE name = ?", (table,)).fetchall()
    return found[0][0] if found and isinstance(found[0][0], int) else 0


def set_counter(cursor: sqlite3.Cursor, table: str, value: int | None) -> None:
    """Set the table's auto-increment counter. None removes it."""
    cursor.execute("DELETE FROM main.sqlite_sequence WHERE name = ?", (table,))
    if value is not None:
        cursor.execute("INSERT INTO main.sqlite_sequence (name, seq) VALUES (?, ?)", (table, value))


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


class TransactionEntry:
    """One entry that a TransactionApplier is applying. Only its own methods change its attributes."""

    def __init__(self, applier: Any, index: int, write_set: WriteSet) -> None:
        self.applier = applier
        self.index = index
        self.write_set = write_set
        self.is_schema = write_set.is_schema
        self.schema: Schema = applier.schema
        self.versions: BaseVersions = applier.versions
        self.cursor: sqlite3.Cursor = applier.cursor
        self.references = References(self.cursor, self.schema)
        self.checks_references = not write_set.foreign_keys_off
        # The TEMP triggers that replace the project's triggers, or None while those are enabled.
        self.copies: Copies | None = None
        # For each table, the change in its fingerprint and the keys of the rows written.
        self.differences: dict[str, int] = {}
        self.written: dict[str, set[tuple[Any, ...]]] = {}
        # Tables in which more rows were written than `written` keeps, so that all their rows count as changed.
        self.whole_tables: set[str] = set()
        self.values = WrittenValues()
        # The result, unless a step raises Refused. assign_keys() adds the first key to it.
        self.apply_result = APPLIED
        # Tables whose auto-increment counter sequence() has lowered.
        self.lowered: set[str] = set()
        # Tables whose counter the entry may have raised.
        self.raised: set[str] = set()
        # Altered table -> its fingerprint, which record_schema() computes from all rows.
        self.counted: dict[str, bytes] = {}
        # Altered tables whose rows still differ from the origin's after record_schema().
        self.unlike_origin: list[str] = []
        # Whether the entry passed certify(), in which case any later refusal is caused by its rows.
        self.is_certified = False
        self.changes = ChangeCollector()  # for the change feed

    def run(self) -> ApplyResult:
        self.certify()
        self.is_certified = True
        counters = self.counters() if self.is_schema else {}
        if self.is_schema and self.checks_references:
            # The statements need foreign keys, but each row is written on its own, and a child may precede its parent.
            self.cursor.execute("PRAGMA defer_foreign_keys = ON")
        is_large = not isinstance(self.write_set.steps, list)
        try:
            for step in self.write_set.steps:
                self.switch_triggers(on=isinstance(step, Statement))
                getattr(self, _STEPS[type(step)])(step)
                if is_large:
                    self._bound_memory()
            if self.checks_references and (reason := self.references.dangling()):
                raise Refused(ApplyStatus.INTEGRITY if self.is_schema else ApplyStatus.CONFLICT, reason)
            self.record()
            if self.is_schema:
                self.switch_triggers(on=False)  # the origin's rows already include the effects of its triggers
                self.record_schema(counters)
        finally:
            self.switch_triggers(on=True)
        return self.apply_result

    def _bound_memory(self) -> None:
        for name in [name for name, keys in self.written.items() if len(keys) > MAX_VERSIONED_ROWS]:
            self._version_whole_table(name)
        self.references.drop_valid()

    def _version_whole_table(self, name: str) -> None:
        self.whole_tables.add(name)
        self.written[name] = set()
        self._fold(name, 0)

    def switch_triggers(self, *, on: bool) -> None:
        """Enable or disable the project's triggers. They are enabled only while a statement step runs.

        Switching triggers expires the connection's prepared statements, so do it only when necessary.
        """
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

    # Certification by index

    def certify(self) -> None:
        write_set, base = self.write_set, self.write_set.base
        if base >= self.index:
            raise MalformedEntry(f"entry {self.index} claims to be based on entry {base}. Report this as a bug")
        for allocated in write_set.allocated:
            check_keys_in_order(self.versions, allocated, partial(counter_of, self.cursor))
        recent = self.versions.positions()
        if max(recent.last_data, recent.last_schema) <= base:
            return  # nothing has changed since its base
        if write_set.flags & SOLE_WRITER:  # rule: cluster's write lock
            raise Refused(ApplyStatus.CONFLICT, f"others have written since entry {base}")
        if self.is_schema:
            raise Refused(ApplyStatus.CONFLICT, f"rows or schema changed after entry {base}, on which it is based")
        self._certify_rows()

    def _certify_rows(self) -> None:
        write_set, base = self.write_set, self.write_set.base
        rows = [(write_set.tables[number][0], tuple(key)) for number, *key in write_set.read_rows]
        for step in write_set.steps:
            if isinstance(step, (Updates, Deletes)):
                name, table_schema = self.table_schema(step.table)
                width = len(table_schema.key)
                rows += [(name, tuple(row[:width])) for row in step.rows if row[width]]
            if len(rows) > MAX_VERSIONED_ROWS:
                check_unchanged_since(self.versions, base, (), rows, ())
                rows = []
        if rows or write_set.read_tables or self.versions.positions().last_schema > base:
            check_unchanged_since(self.versions, base, write_set.read_tables, rows, dict(write_set.tables))

    def table(self, name: str) -> SQLiteTable:
        try:
            return self.schema.table(name)
        except KeyError:
            raise Refused(ApplyStatus.CONFLICT, f"table {name} no longer exists") from None

    def table_schema(self, number: int) -> tuple[str, SQLiteTable]:
        name, digest = self.write_set.tables[number]
        table_schema = self.table(name)
        if table_schema.digest != digest:
            raise Refused(ApplyStatus.CONFLICT, f"table {name} has changed columns since the transaction ran")
        return name, table_schema

    # Steps

    def insert(self, step: Inserts) -> None:
        name, table_schema = self.table_schema(step.table)
        rows = step.rows
        if self.write_set.flags & FAST_PATH:
            position = table_schema.positions[table_schema.autoincrement]
            for key, image in enumerate(rows, self.assign_keys(table_schema, len(rows))):
                image[position] = key
        self.cursor.executemany(table_schema.insert(), rows)
        self.raised.add(name)
        written = list(map(table_schema.key_of, rows))
        self.written.setdefault(name, set()).update(written)
        self.changes.add(INSERT, table_schema, written)
        self.values.add(table_schema, rows)
        self._fold(name, sum(map(row_number, rows)))
        if table_schema.foreign_keys and self.checks_references:
            for image in rows:
                self.references.written(table_schema, image)

    def update(self, step: Updates) -> None:
        """Update rows. Raises Refused if one of them is missing or has changed."""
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

    def _positions_in_references(self, table_schema: TableSchema) -> set[int]:
        columns = {column for key in table_schema.foreign_keys for column in key.columns}
        columns.update(column for key in self.schema.referring_to(table_schema.name) for column in key.parent_columns)
        return {table_schema.positions[column] for column in columns if column in table_schema.positions}

    def delete(self, step: Deletes) -> None:
        """Delete rows. Raises Refused if one of them is missing or has changed."""
        name, table_schema = self.table_schema(step.table)
        width = len(table_schema.key)
        keys = self.written.setdefault(name, set())
        refers = self.checks_references and bool(self.schema.referring_to(name))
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
            reason = f"row {key_without_secrets(key)} of table {table_schema.name} no longer exists"
            raise Refused(ApplyStatus.CONFLICT, reason, row)
        # In a schema entry, rows may differ from those that the transaction saw until they are compared with the
        # origin's, and certify() has already checked that nothing has changed since its base.
        if not self.is_schema and before and row_hash(found[0]) != before:
            reason = (
                f"row {key_without_secrets(key)} of table {table_schema.name} differs from what the transaction saw"
            )
            raise Refused(ApplyStatus.CONFLICT, reason, (table_schema.name, tuple(key)))
        image: tuple[Any, ...] = found[0]
        return image

    def statement(self, step: Statement) -> None:
        """Run a schema statement under the settings that it had on the origin."""
        self.references.before_statement()
        with pragmas_set(self.cursor, step.settings):
            # Fetch all rows, because their functions may write.
            self.cursor.execute(step.sql, step.parameters).fetchall()
        self.schema.forget()

    def replay(self, step: Replay) -> None:
        """Run a large statement, and check that it changes the rows as it did on the origin."""
        self.table(step.table)  # raises Refused if it has been dropped
        with pragmas_set(self.cursor, step.settings):
            proof = run_proved(self.cursor, self.schema, step)
        if (proof.rows, proof.checksum) != (step.count, step.checksum):
            reason = f"a statement changes other rows of table {step.table} than it did on the origin"
            raise Refused(ApplyStatus.CONFLICT, reason, (step.table, ()))
        self._version_whole_table(step.table)
        self.differences[step.table] = 0
        self.versions.leave_unhashed(step.table, self.index)
        self.changes.add_table(step.table, step.count)
        if step.operation == INSERT:
            self.raised.add(step.table)

    def write_virtual(self, step: VirtualWrite) -> None:
        with pragmas_set(self.cursor, step.settings):
            for parameters in step.runs:
                self.cursor.execute(step.sql, parameters).fetchall()
        self._note_virtual_write(step)

    def sequence(self, step: SequenceSet) -> None:
        before = counter_of(self.cursor, step.table)
        set_counter(self.cursor, step.table, step.value)
        (self.lowered if step.value is None or step.value < before else self.raised).add(step.table)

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

    def store(self, step: Fragment) -> None:
        self.applier.fragments.store(step, self.applier.log_time)

    def _note_virtual_write(self, step: VirtualWrite) -> None:
        """Record that a virtual table has changed, so that transactions that read it are certified correctly."""
        self.written.setdefault(step.table, set())
        self._fold(step.table, 0)

    def checksum(self, step: Checksum) -> None:
        self.versions.establish(step.table, Remainder(step.since, step.sum))

    def assign_keys(self, table_schema: SQLiteTable, count: int) -> int:
        """Return the first of the table's next `count` keys, which becomes part of the result."""
        if not table_schema.autoincrement:
            raise Refused(ApplyStatus.CONFLICT, f"table {table_schema.name} has no auto-increment counter")
        first = first_free_key(self.cursor, table_schema)
        if first + count > _LAST_KEY + 1:
            raise Refused(ApplyStatus.INTEGRITY, f"table {table_schema.name} has fewer than {count} keys left")
        self.apply_result = ApplyResult(ApplyStatus.APPLIED, "", first)
        return first

    def counters(self) -> dict[str, int]:
        """Return the auto-increment counters, which would be lost if a schema statement rebuilt their tables."""
        found = self.cursor.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_sequence'").fetchall()
        return dict(self.cursor.execute("SELECT name, seq FROM main.sqlite_sequence").fetchall()) if found else {}

    # The changes of a command

    def captured(self, changes: Iterable[Captured], table_schemas: Mapping[int, TableSchema]) -> bool:
        """Record a command's changes. Returns whether it may also have changed the schema."""
        has_statements = False
        for change in changes:
            if isinstance(change, (Statement, SequenceSet)):
                has_statements = True
            elif isinstance(change, VirtualWrite):
                self._note_virtual_write(change)
            elif isinstance(change, tuple):
                self.captured_row(table_schemas[change[1]], change[0], change[2])
        return has_statements

    def captured_row(self, table_schema: TableSchema, operation: int, values: tuple[Any, ...]) -> None:
        keys = self.written.setdefault(table_schema.name, set())
        self.changes.captured(table_schema, operation, values)
        if operation == UPDATE:
            width = len(table_schema.columns)
            old, new = values[:width], values[width:]
            keys.update((table_schema.key_of(old), table_schema.key_of(new)))
            self.values.add(table_schema, (old, new))
            self._fold(table_schema.name, row_number(new) - row_number(old))
            return
        keys.add(table_schema.key_of(values))
        if operation == INSERT:
            self.raised.add(table_schema.name)
        self.values.add(table_schema, (values,))
        self._fold(table_schema.name, row_number(values) * (1 if operation == INSERT else -1))

    # Versions, against which later entries are certified

    def _fold(self, name: str, difference: int) -> None:
        self.differences[name] = self.differences.get(name, 0) + difference

    def record(self) -> None:
        """Update the versions of the rows that the entry has written."""
        for name in self.lowered:  # this restarts the leader's sequence
            self.versions.set_table(name, self.versions.table(name)._replace(schema_changed=self.index))
        terms = {allocated.table: allocated.term for allocated in self.write_set.allocated}
        for name in sorted(self.raised):
            found, term = self.versions.table(name), terms.get(name, 0)
            if found.key_term != term:
                self.versions.set_table(
                    name, found._replace(key_term=term, other_keys=max(found.changed, found.schema_changed))
                )
        for name, difference in self.differences.items():
            all_rows = name in self.whole_tables or len(self.written[name]) > MAX_VERSIONED_ROWS
            self.versions.fold(name, self.index, difference, all_rows=all_rows)
        if not self.written and all(isinstance(step, _Unversioned) for step in self.write_set.steps):
            return
        self._record_rows()

    def _record_rows(self) -> None:
        rows = self.values.ids
        for name, keys in self.written.items():
            if len(keys) <= MAX_VERSIONED_ROWS or name not in self.differences:
                rows.setdefault(name, set()).update(ids_of(keys))
        for name, ids in rows.items():
            self.versions.set_rows(name, ids, self.index)
        self.versions.open().last_data = self.index

    def record_schema(self, counters: dict[str, int]) -> None:
        """Update the versions of each table that the entry's statements altered, and give it the origin's rows.

        A rebuilt table keeps its auto-increment counter, which SQLite would otherwise reset to the highest key in use.
        """
        self.schema.forget()
        rows, names = self.applier.rows, set(self.schema.table_names())
        altered: dict[str, Altered | None] = {each.table: each for each in self.write_set.altered}
        if not self.is_schema:  # statements of a command may have altered any table
            altered = dict.fromkeys(names)
        # The entry may have written rows into a table that it renamed or dropped later.
        for name in sorted(altered.keys() | (self.differences.keys() - names)):
            table_schema, given = rows.table_schema_of(name), altered.get(name)
            fingerprint, unhashed = EMPTY, 0
            if table_schema is not None:
                if given is None or given.sum is not None:
                    fingerprint = sum_of(rows.images(table_schema)) if given is None else adopt(rows, given)
                elif given.is_unchanged:
                    fingerprint, unhashed = (found := self.versions.table(name)).fingerprint, found.unhashed
                else:
                    unhashed = self.index
                if name in counters and table_schema.autoincrement and counter_of(self.cursor, name) < counters[name]:
                    set_counter(self.cursor, name, counters[name])
            if given is not None and given.sum not in (None, fingerprint):
                self.unlike_origin.append(name)
            self.counted[name] = fingerprint
            self.versions.set_table(
                name, TableVersions(self.index, self.index, self.index, fingerprint, unhashed=unhashed)
            )
        self.versions.open().last_schema = self.index

    def finish(self) -> tuple[bytes, list[Group]]:
        """Complete an accepted entry and return its effects (see TransactionPort.take_effects())."""
        self.versions.end_entry(self.index)
        moved = {name: as_sum(moved) for name, moved in self.differences.items()}
        return encode_differences(moved | self.counted), self.changes.finish(self.counted)

    # Refusals that no entry explains

    def other_rows(self) -> Unexplained | None:
        """Report the altered tables whose rows differ from the origin's, or return None if there are none."""
        if not self.unlike_origin:
            return None
        tables = ", ".join(self.unlike_origin)
        return Unexplained(tables, None, f"the rows of {tables} differ from those on the origin", is_refusal=True)

    def unexplained(self, reason: str, row: tuple[str, tuple[Any, ...]] | None) -> Unexplained | None:
        """Report the refusal, or return None if an entry since the base changed these tables and so explains it."""
        base = self.write_set.base
        if not self.is_certified or not base:
            return None
        if row is None:  # otherwise the row's version already shows that no entry changed it
            versions = {name.lower(): found for name, found in self.versions.tables().items()}
            for name in related_tables(self.schema, (name for name, _ in self.write_set.tables)):
                found = versions.get(name, NO_VERSIONS)
                if max(found.changed, found.schema_changed) > base:
                    return None
        table = row[0] if row else ", ".join(sorted(name for name, _ in self.write_set.tables))
        return Unexplained(table, row[1] if row else None, reason)
