"""Certifies one transaction or schema change and applies it step by step (rule: order of changes).

An applier creates a TransactionEntry for each entry, and undoes the changes if run() raises.

A Refused message suggests no fix, because it becomes an apply result from which the origin builds the final error.
"""

import sqlite3
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import batched, chain
from operator import add
from typing import Any, Final, NamedTuple, Protocol

from raftlog.apply.metadata.changes import Group
from raftlog.apply.transactions.entry import BaseEntry
from raftlog.apply.transactions.fingerprint import Remainder, total_of, total_of_hashes
from raftlog.apply.transactions.fragments import FragmentStore
from raftlog.apply.transactions.results import APPLIED, ApplyResult, ApplyStatus, Refused, Unexplained
from raftlog.apply.transactions.table_schema import values_at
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
    row_hashes,
)
from raftlog.backends.sqlite3.apply.additions import constraints_as_conflicts, evaluate_addition
from raftlog.backends.sqlite3.apply.certify import check_keys_in_order, check_unchanged_since, others_have_written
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
from raftlog.exceptions.consensus import MalformedEntry
from raftlog.utils.redaction import key_without_secrets

KEYS_PER_QUERY: Final = 32  # with which old rows are read


class Applier(Protocol):
    """What an entry needs from its TransactionApplier."""

    cursor: sqlite3.Cursor
    schema: Schema
    rows: TableRows
    versions: Versions
    fragments: FragmentStore
    log_time: int


class _OldRows(NamedTuple):
    """Rows as they are before a step changes them."""

    images: list[tuple[Any, ...]]
    hashes: list[bytes]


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
            raise Refused(ApplyStatus.CONFLICT, others_have_written(base))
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
        keys = table_schema.keys_of(rows)
        changes.raised_counters.add(name)
        changes.written_keys(name).update(keys)
        changes.feed.add(INSERT, table_schema, keys)
        changes.indexed_values.add(table_schema, rows)
        changes.add_difference(name, total_of(rows))
        if table_schema.foreign_keys and self.checks_references:
            self.references.add_written_rows(table_schema, rows)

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
        for rows in _independent_updates(table_schema, step):
            old = self._old_images(table_schema, rows)
            self._update_rows(table_schema, step.columns, old, [tuple(row[width + 1 :]) for row in rows])

    def _apply_addition(self, step: Addition) -> None:
        table_schema = self._table_named(step.table)
        with constraints_as_conflicts(step):
            for old, changed, values in evaluate_addition(self.cursor, table_schema, step):
                self._update_rows(table_schema, changed, _OldRows([old], list(row_hashes([old]))), [tuple(values)])

    def _update_rows(
        self, table_schema: SQLiteTable, changed: list[int], old: _OldRows, values: list[tuple[Any, ...]]
    ) -> None:
        """Give each of the `old` rows its `values` for the `changed` columns."""
        name, changes = table_schema.name, self.changes
        keys = table_schema.keys_of(old.images)
        changes.written_keys(name).update(keys)
        if not changed:  # the rows still get new versions
            return
        self.cursor.executemany(table_schema.update_by_key(changed), map(add, values, keys))

        new = _with_values(old.images, changed, values)
        new_keys = table_schema.keys_of(new)
        changes.written_keys(name).update(new_keys)
        changes.feed.update(table_schema, keys, new_keys, changed)
        changes.indexed_values.add(table_schema, old.images + new)
        changes.add_difference(name, total_of(new) - total_of_hashes(old.hashes))
        if self.checks_references:
            self.references.add_removed_rows(table_schema, old.images, changed)
            self.references.add_written_rows(table_schema, new, changed)

    def _delete(self, step: Deletes) -> None:
        """Delete rows. Raises Refused if one of them is missing or has changed."""
        table_schema = self._table_of(step.table)
        name, changes = table_schema.name, self.changes
        old = self._old_images(table_schema, step.rows)
        keys = values_at(range(len(table_schema.key)), step.rows)
        self.cursor.executemany(table_schema.delete_by_key(), keys)
        changes.written_keys(name).update(keys)
        changes.feed.add(DELETE, table_schema, keys)
        changes.indexed_values.add(table_schema, old.images)
        changes.add_difference(name, -total_of_hashes(old.hashes))
        if self.checks_references:
            self.references.add_removed_rows(table_schema, old.images)

    def _old_images(self, table_schema: SQLiteTable, rows: Sequence[list[Any]]) -> _OldRows:
        """Read the rows that a step names. Raises Refused unless they are the ones that the transaction saw."""
        name, width = table_schema.name, len(table_schema.key)
        images = []
        for batch in batched(rows, KEYS_PER_QUERY):
            images += self._read_rows(table_schema, batch)
        hashes = list(row_hashes(images))
        # In a schema entry, a row may have values that this host has computed, until record_schema() replaces them with
        # the origin's. The hash is not needed there, because certify() has found no change since the base.
        if not self.is_schema:
            for row, found_hash in zip(rows, hashes, strict=True):
                if row[width] and row[width] != found_hash:
                    key = row[:width]
                    reason = f"row {key_without_secrets(key)} of table {name} differs from what the transaction saw"
                    raise Refused(ApplyStatus.CONFLICT, reason, (name, tuple(key)))
        return _OldRows(images, hashes)

    def _read_rows(self, table_schema: SQLiteTable, rows: Sequence[list[Any]]) -> list[tuple[Any, ...]]:
        """Return the stored image of each of a step's rows. Raises Refused if one is missing."""
        name, width = table_schema.name, len(table_schema.key)
        if len(rows) == KEYS_PER_QUERY:  # any other number would need a prepared statement of its own
            keys = values_at(range(width), rows)
            images = self.cursor.execute(table_schema.select_by_keys(len(keys)), list(chain(*keys))).fetchall()
            if table_schema.keys_of(images) == keys:  # otherwise the loop below finds out which row is missing
                return images
        images = []
        for row in rows:
            key = row[:width]
            found = self.cursor.execute(table_schema.select_by_key(), key).fetchall()
            if len(found) != 1:
                reason = f"row {key_without_secrets(key)} of table {name} no longer exists"
                raise Refused(ApplyStatus.CONFLICT, reason, (name, tuple(key)) if row[width] else None)
            images += found
        return images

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


def _independent_updates(table_schema: SQLiteTable, step: Updates) -> Iterator[list[list[Any]]]:
    """Split the rows of a step into runs whose old images can all be read before the first is updated.

    That is not so if a row occurs twice, or if a unique value changes, which may move or replace another row.
    """
    keys = values_at(range(len(table_schema.key)), step.rows)
    if keys and table_schema.unique.isdisjoint(step.columns) and len(set(keys)) == len(keys):
        yield step.rows
    else:
        yield from ([row] for row in step.rows)


def _with_values(
    images: list[tuple[Any, ...]], positions: Sequence[int], values: list[tuple[Any, ...]]
) -> list[tuple[Any, ...]]:
    """Return a copy of each image that has its `values` at these positions."""
    width = len(images[0])
    sources = list(range(width))  # for each column, its position in an image that is followed by its values
    for source, position in enumerate(positions, width):
        sources[position] = source
    return values_at(sources, map(add, images, values))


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
