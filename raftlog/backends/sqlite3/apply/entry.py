"""Certifies one transaction or schema change and applies it step by step (rule: order of changes).

An applier creates a TransactionEntry for each entry, and undoes the changes if run() raises.

A Refused message suggests no fix, because it becomes an apply result from which the origin builds the final error.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, Protocol

from raftlog.apply.metadata.changes import Group
from raftlog.apply.transactions.entry import BaseEntry
from raftlog.apply.transactions.fingerprint import Remainder, total_of
from raftlog.apply.transactions.fragments import FragmentStore
from raftlog.apply.transactions.results import APPLIED, ApplyResult, ApplyStatus, Refused, Unexplained
from raftlog.apply.transactions.versions import NO_VERSIONS
from raftlog.apply.transactions.write_set import (
    DELETE,
    FAST_PATH,
    INSERT,
    SOLE_WRITER,
    Addition,
    Checksum,
    Deletes,
    EndOfCall,
    Fragment,
    Inserts,
    Replay,
    SequenceSet,
    Statement,
    Statistics,
    Updates,
    VirtualWrite,
    WriteSet,
    row_hash,
)
from raftlog.backends.sqlite3.apply.additions import constraints_as_conflicts, evaluate_addition
from raftlog.backends.sqlite3.apply.certify import check_keys_in_order, check_unchanged_since
from raftlog.backends.sqlite3.apply.entry_changes import EntryChanges
from raftlog.backends.sqlite3.apply.project_triggers import ProjectTriggers
from raftlog.backends.sqlite3.apply.statistics import write_statistics
from raftlog.backends.sqlite3.apply.table_rows import TableRows
from raftlog.backends.sqlite3.apply.versions import MAX_VERSIONED_ROWS, Versions
from raftlog.backends.sqlite3.capture.proof import run_with_checksum
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.backends.sqlite3.sql.statement_pragmas import pragmas_set
from raftlog.backends.sqlite3.tables.counters import LAST_KEY, counter_of, first_free_key, read_counters, set_counter
from raftlog.backends.sqlite3.tables.references import References, related_tables
from raftlog.exceptions import MalformedEntry
from raftlog.utils.redaction import key_without_secrets


class Applier(Protocol):
    """What an entry needs from its TransactionApplier."""

    cursor: sqlite3.Cursor
    schema: Schema
    rows: TableRows
    versions: Versions
    fragments: FragmentStore
    log_time: int


class TransactionEntry(BaseEntry):
    """One entry that a TransactionApplier is applying. Only its own methods change its attributes."""

    def __init__(self, applier: Applier, index: int, write_set: WriteSet) -> None:
        self.applier = applier
        self.index = index
        self.write_set = write_set
        self.is_schema = write_set.is_schema
        self.schema = applier.schema
        self.versions = applier.versions
        self.cursor = applier.cursor
        self.changes = EntryChanges(index, write_set, self.versions)
        self.references = References(self.cursor, self.schema)
        self.checks_references = not write_set.foreign_keys_off
        # The result, unless a step raises Refused. _assign_keys() adds the first key to it.
        self.apply_result = APPLIED
        # Whether the entry passed certify(), in which case any later refusal is caused by its rows.
        self.is_certified = False

    def run(self) -> ApplyResult:
        self.certify()
        self.is_certified = True
        counters = dict(read_counters(self.cursor)) if self.is_schema else {}
        if self.is_schema and self.checks_references:
            # The statements must run with foreign keys enabled, as on the origin. The entry's rows are written one at a
            # time, though, and a child row may precede its parent.
            self.cursor.execute("PRAGMA defer_foreign_keys = ON")
        triggers = ProjectTriggers(self.cursor, self.schema, self.write_set)
        try:
            self._run_steps(triggers)
            if self.checks_references and (reason := self.references.describe_dangling()):
                raise Refused(ApplyStatus.INTEGRITY if self.is_schema else ApplyStatus.CONFLICT, reason)
            self.changes.record()
            if self.is_schema:
                triggers.disable()  # the origin's rows already include the effects of its triggers
                self.changes.record_schema(self.cursor, self.schema, self.applier.rows, counters)
        finally:
            triggers.enable()
        return self.apply_result

    def _run_steps(self, triggers: ProjectTriggers) -> None:
        is_large = not isinstance(self.write_set.steps, list)  # they are decoded part by part (rule: fragments)
        for step in self.write_set.steps:
            if isinstance(step, Statement):
                # The entry has neither the rows that a statement writes nor those of its triggers, so these must fire.
                triggers.enable()
            else:
                triggers.disable()
            _STEPS[type(step)](self, step)
            if is_large:
                self._bound_memory()

    def _bound_memory(self) -> None:
        self.changes.bound_memory()
        self.references.bound_memory()

    # Certification

    def certify(self) -> None:
        """Raise Refused if an entry after the base has changed something that the transaction depends on."""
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
        rows = []  # those that the transaction has read, updated or deleted, as (table, key)
        for number, *key in write_set.read_rows:
            name, _ = write_set.tables[number]
            rows.append((name, tuple(key)))
        for step in write_set.steps:
            if isinstance(step, (Updates, Deletes)):
                table_schema = self._table_of(step.table)
                width = len(table_schema.key)
                # row[width] is the hash of the old image. It is empty if an earlier step of this entry wrote the row.
                rows += [(table_schema.name, tuple(row[:width])) for row in step.rows if row[width]]
            if len(rows) > MAX_VERSIONED_ROWS:  # check them now, to bound memory
                check_unchanged_since(self.versions, base, (), rows, ())
                rows = []
        if rows or write_set.read_tables or self.versions.positions().last_schema > base:
            check_unchanged_since(self.versions, base, write_set.read_tables, rows, dict(write_set.tables))

    def _table_named(self, name: str) -> SQLiteTable:
        try:
            return self.schema.table(name)
        except KeyError:
            raise Refused(ApplyStatus.CONFLICT, f"table {name} no longer exists") from None

    def _table_of(self, number: int) -> SQLiteTable:
        """Return the table at this position of the write set. Raises Refused if its columns have changed."""
        name, digest = self.write_set.tables[number]
        table_schema = self._table_named(name)
        if table_schema.digest != digest:
            raise Refused(ApplyStatus.CONFLICT, f"table {name} has changed columns since the transaction ran")
        return table_schema

    # Steps that contain rows

    def _insert(self, step: Inserts) -> None:
        table_schema = self._table_of(step.table)
        name, rows, changes = table_schema.name, step.rows, self.changes
        if self.write_set.flags & FAST_PATH:
            position = table_schema.positions[table_schema.autoincrement]
            for key, image in enumerate(rows, self._assign_keys(table_schema, len(rows))):
                image[position] = key
        self.cursor.executemany(table_schema.insert(), rows)
        keys = list(map(table_schema.key_of, rows))
        changes.raised_counters.add(name)
        changes.written_keys(name).update(keys)
        changes.feed.add(INSERT, table_schema, keys)
        changes.indexed_values.add(table_schema, rows)
        changes.add_difference(name, total_of(rows))
        if table_schema.foreign_keys and self.checks_references:
            for image in rows:
                self.references.add_written_row(table_schema, image)

    def _assign_keys(self, table_schema: SQLiteTable, count: int) -> int:
        """Return the first of the table's next `count` keys, which becomes part of the result."""
        if not table_schema.autoincrement:
            raise Refused(ApplyStatus.CONFLICT, f"table {table_schema.name} has no auto-increment counter")
        first = first_free_key(self.cursor, table_schema)
        if first + count > LAST_KEY + 1:
            raise Refused(ApplyStatus.INTEGRITY, f"table {table_schema.name} has fewer than {count} keys left")
        self.apply_result = ApplyResult(ApplyStatus.APPLIED, "", first)
        return first

    def _update(self, step: Updates) -> None:
        """Update rows. Raises Refused if one of them is missing or has changed."""
        table_schema = self._table_of(step.table)
        width = len(table_schema.key)
        # Each row of the step has its key, the hash of its old image, and its new values.
        rows = ((self._old_image(table_schema, row[:width], row[width]), row[width + 1 :]) for row in step.rows)
        self._update_rows(table_schema, step.columns, rows)

    def _apply_addition(self, step: Addition) -> None:
        table_schema = self._table_named(step.table)
        with constraints_as_conflicts(step):
            for old, changed, values in evaluate_addition(self.cursor, table_schema, step):
                self._update_rows(table_schema, changed, [(old, values)])

    def _update_rows(
        self, table_schema: SQLiteTable, changed: list[int], rows: Iterable[tuple[Sequence[Any], list[Any]]]
    ) -> None:
        """Each row is its old image and the values of the `changed` columns."""
        keys = self.changes.written_keys(table_schema.name)
        if not changed:  # the rows still get new versions
            keys.update(table_schema.key_of(old) for old, _ in rows)
            return
        sql = table_schema.update_by_key(changed)
        may_break_references = self.checks_references and self.references.uses_columns(table_schema, changed)
        difference = 0
        images: list[Sequence[Any]] = []
        for old, values in rows:
            key = table_schema.key_of(old)
            self.cursor.execute(sql, [*values, *key])
            new = list(old)
            for position, value in zip(changed, values, strict=True):
                new[position] = value
            keys.update((key, table_schema.key_of(new)))
            images += (old, new)
            self.changes.feed.update(table_schema, [key], [table_schema.key_of(new)], changed)
            difference += total_of([new]) - total_of([old])
            if may_break_references:
                self.references.add_removed_row(table_schema, old, changed)
                self.references.add_written_row(table_schema, new, changed)
        self.changes.add_difference(table_schema.name, difference)
        self.changes.indexed_values.add(table_schema, images)

    def _delete(self, step: Deletes) -> None:
        """Delete rows. Raises Refused if one of them is missing or has changed."""
        table_schema = self._table_of(step.table)
        name, width, changes = table_schema.name, len(table_schema.key), self.changes
        may_break_references = self.checks_references and bool(self.schema.referring_to(name))
        images = []
        for row in step.rows:
            old = self._old_image(table_schema, row[:width], row[width])
            images.append(old)
            if may_break_references:
                self.references.add_removed_row(table_schema, old)
        keys = [tuple(row[:width]) for row in step.rows]
        self.cursor.executemany(table_schema.delete_by_key(), keys)
        changes.written_keys(name).update(keys)
        changes.feed.add(DELETE, table_schema, keys)
        changes.indexed_values.add(table_schema, images)
        changes.add_difference(name, -total_of(images))

    def _old_image(self, table_schema: SQLiteTable, key: list[Any], old_hash: bytes) -> tuple[Any, ...]:
        """Return the row that has this key. Raises Refused unless it is the one that the transaction saw."""
        name = table_schema.name
        found = self.cursor.execute(table_schema.select_by_key(), key).fetchall()
        if len(found) != 1:
            reason = f"row {key_without_secrets(key)} of table {name} no longer exists"
            raise Refused(ApplyStatus.CONFLICT, reason, (name, tuple(key)) if old_hash else None)
        image: tuple[Any, ...] = found[0]
        # In a schema entry, a row may have values that this host has computed, until record_schema() replaces them with
        # the origin's. The hash is not needed there, because certify() has found no change since the base.
        if not self.is_schema and old_hash and row_hash(image) != old_hash:
            reason = f"row {key_without_secrets(key)} of table {name} differs from what the transaction saw"
            raise Refused(ApplyStatus.CONFLICT, reason, (name, tuple(key)))
        return image

    # Steps that contain SQL

    def _run_statement(self, step: Statement) -> None:
        """Run a schema statement under the settings that it had on the origin."""
        self.references.before_statement()
        with pragmas_set(self.cursor, step.settings):
            # Fetch all rows, because their functions may write.
            self.cursor.execute(step.sql, step.parameters).fetchall()
        self.schema.forget()

    def _replay(self, step: Replay) -> None:
        """Run a large statement, and check that it changes the rows as it did on the origin."""
        self._table_named(step.table)  # raises Refused if it has been dropped
        with pragmas_set(self.cursor, step.settings):
            proof = run_with_checksum(self.cursor, self.schema, step)
        if (proof.rows, proof.checksum) != (step.count, step.checksum):
            reason = f"a statement changes other rows of table {step.table} than it did on the origin"
            raise Refused(ApplyStatus.CONFLICT, reason, (step.table, ()))
        self.changes.add_replay(step.table, step.count)
        if step.operation == INSERT:
            self.changes.raised_counters.add(step.table)

    def _write_virtual_table(self, step: VirtualWrite) -> None:
        with pragmas_set(self.cursor, step.settings):
            for parameters in step.parameter_sets:
                self.cursor.execute(step.sql, parameters).fetchall()
        self.changes.add_virtual_write(step.table)

    # Other steps

    def _set_counter(self, step: SequenceSet) -> None:
        before = counter_of(self.cursor, step.table)
        set_counter(self.cursor, step.table, step.value)
        if step.value is None or step.value < before:
            self.changes.lowered_counters.add(step.table)
        else:
            self.changes.raised_counters.add(step.table)

    def _set_statistics(self, step: Statistics) -> None:
        write_statistics(self.cursor, step.tables)

    def _set_checksum(self, step: Checksum) -> None:
        self.versions.complete_fingerprint(step.table, Remainder(step.since, step.sum))

    def _store_fragment(self, step: Fragment) -> None:
        self.applier.fragments.store(step, self.applier.log_time)

    def _end_call(self, step: EndOfCall) -> None:
        self.changes.feed.end_call(step.position)

    def finish(self) -> tuple[bytes, list[Group]]:
        return self.changes.finish()

    # Results that no earlier entry explains, which point to a diverged database

    def other_result(self) -> Unexplained | None:
        """Report the altered tables whose rows differ from the origin's, or return None if there are none."""
        if not self.changes.unlike_origin:
            return None
        tables = ", ".join(self.changes.unlike_origin)
        return Unexplained(tables, None, f"the rows of {tables} differ from those on the origin", is_refusal=True)

    def unexplained(self, reason: str, row: tuple[str, tuple[Any, ...]] | None) -> Unexplained | None:
        """Report the refusal, or return None if an entry since the base changed these tables and so explains it."""
        base = self.write_set.base
        if not self.is_certified or not base:
            return None
        if row is not None:  # certify() has already found that no entry changed it
            table, key = row
            return Unexplained(table, key, reason)
        tables = sorted(name for name, _ in self.write_set.tables)
        versions = {name.lower(): found for name, found in self.versions.tables().items()}
        for name in related_tables(self.schema, tables):
            found = versions.get(name, NO_VERSIONS)
            if max(found.changed, found.schema_changed) > base:
                return None
        return Unexplained(", ".join(tables), None, reason)


# Step type -> the method that applies it.
_STEPS: Final[dict[type, Callable[[TransactionEntry, Any], None]]] = {
    Inserts: TransactionEntry._insert,
    Updates: TransactionEntry._update,
    Deletes: TransactionEntry._delete,
    Addition: TransactionEntry._apply_addition,
    Statement: TransactionEntry._run_statement,
    Replay: TransactionEntry._replay,
    VirtualWrite: TransactionEntry._write_virtual_table,
    SequenceSet: TransactionEntry._set_counter,
    Statistics: TransactionEntry._set_statistics,
    Checksum: TransactionEntry._set_checksum,
    Fragment: TransactionEntry._store_fragment,
    EndOfCall: TransactionEntry._end_call,
}
