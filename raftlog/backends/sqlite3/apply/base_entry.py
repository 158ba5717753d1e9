"""Certifies one transaction or schema change and applies it step by step (rule: order of changes).

An applier creates a TransactionEntry for each entry, and undoes the changes if run() raises. Each backend has a
subclass that provides the SQL.

A Refused message suggests no fix, because it becomes an apply result from which the origin builds the final error.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from typing import Any, Final

from raftlog.exceptions import InvalidEntry
from raftlog.state_machine.metadata.changes import ChangeCollector, Group
from raftlog.state_machine.metadata.running_hash import encode_differences
from raftlog.state_machine.transactions.altered import adopt
from raftlog.state_machine.transactions.certify import (
    APPLIED,
    ApplyResult,
    ApplyStatus,
    ForeignKeyCheck,
    Refused,
    Unexplained,
    check_keys_in_order,
    check_unchanged_since,
    related_tables,
)
from raftlog.state_machine.transactions.fingerprint import EMPTY, Remainder, as_sum, row_number, sum_of
from raftlog.state_machine.transactions.row_ids import ids_of
from raftlog.state_machine.transactions.table_schema import BaseSchema, TableSchema
from raftlog.state_machine.transactions.versions import (
    MAX_VERSIONED_ROWS,
    NO_VERSIONS,
    BaseVersions,
    TableVersions,
    WrittenValues,
)
from raftlog.state_machine.transactions.write_set import (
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
    Upkeep,
    UpkeepStatement,
    VirtualWrite,
    WriteSet,
)

_LAST_KEY: Final = 2**63 - 1
# Step type -> the method that applies it.
_STEPS: Final[dict[type, str]] = {Inserts: "insert", Updates: "update", Deletes: "delete", Statement: "statement"}
_STEPS.update({VirtualWrite: "write_virtual", SequenceSet: "sequence"})
_STEPS.update({Checksum: "checksum", Statistics: "statistics", UpkeepStatement: "upkeep"})
_STEPS.update({Replay: "replay", Fragment: "store", Addition: "add"})
_Unseen = Checksum | Upkeep | Fragment  # they change nothing that certification looks at


class TransactionEntry(ABC):
    """One entry that a BaseApplier is applying. Only its own methods change its attributes."""

    reference_check: type[ForeignKeyCheck]

    def __init__(self, applier: Any, index: int, write_set: WriteSet) -> None:
        self.applier = applier
        self.index = index
        self.write_set = write_set
        self.is_schema = write_set.is_schema
        self.schema: BaseSchema = applier.schema
        self.versions: BaseVersions = applier.versions
        self.cursor = applier.cursor
        self.references = self.reference_check(self.cursor, self.schema)
        self.checks_references = not write_set.foreign_keys_off
        # For each table, the change in its fingerprint and the keys of the rows written.
        self.differences: dict[str, int] = {}
        self.written: dict[str, set[tuple[Any, ...]]] = {}
        # Tables in which more rows were written than `written` keeps.
        self.many: set[str] = set()
        self.values = WrittenValues()
        # The result, unless a step raises Refused. assign_keys() adds the first key to it.
        self.apply_result = APPLIED
        # Tables whose auto-increment counter sequence() has lowered.
        self.set_back: set[str] = set()
        # Tables whose counter the entry may have raised.
        self.raised: set[str] = set()
        # Altered table -> its fingerprint, which record_schema() computes from all rows.
        self.counted: dict[str, bytes] = {}
        # Altered tables whose rows still differ from the origin's after record_schema().
        self.unlike_origin: list[str] = []
        # Whether the entry passed certify(), in which case any later refusal is caused by its rows.
        self.is_certified = False
        self.changes = ChangeCollector()  # for the change feed
        # Whether old rows must match what the transaction saw. In a schema entry they may differ until they are
        # compared with the origin's, and certify() has already checked that nothing has changed since its base.
        self.compares_old = not self.is_schema

    def run(self) -> ApplyResult:
        self.certify()
        self.is_certified = True
        counters = self.counters() if self.is_schema else {}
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
            self._note_many(name)
        self.references.drop_valid()

    def _note_many(self, name: str) -> None:
        self.many.add(name)
        self.written[name] = set()
        self._fold(name, 0)

    @abstractmethod
    def switch_triggers(self, *, on: bool) -> None:
        """Enable or disable the project's triggers. They are enabled only while a statement step runs."""

    # Certification by index

    def certify(self) -> None:
        write_set, base = self.write_set, self.write_set.base
        if base >= self.index:
            raise InvalidEntry(f"entry {self.index} claims to be based on entry {base}. Report this as a bug")
        for allocated in write_set.allocated:
            check_keys_in_order(self.versions, allocated, self.counter)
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

    def table(self, name: str) -> Any:
        try:
            return self.schema.table(name)
        except KeyError:
            raise Refused(ApplyStatus.CONFLICT, f"table {name} no longer exists") from None

    def table_schema(self, number: int) -> tuple[str, Any]:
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
        self.insert_rows(table_schema, rows)
        self.raised.add(name)
        written = list(map(table_schema.key_of, rows))
        self.written.setdefault(name, set()).update(written)
        self.changes.add(INSERT, table_schema, written)
        self.values.add(table_schema, rows)
        self._fold(name, sum(map(row_number, rows)))
        if table_schema.foreign_keys and self.checks_references:
            for image in rows:
                self.references.written(table_schema, image)

    @abstractmethod
    def insert_rows(self, table_schema: Any, rows: list[list[Any]]) -> None:
        """Insert complete row images."""

    @abstractmethod
    def update(self, step: Updates) -> None:
        """Update rows. Raises Refused if one of them is missing or has changed."""

    def _positions_in_references(self, table_schema: TableSchema) -> set[int]:
        columns = {column for key in table_schema.foreign_keys for column in key.columns}
        columns.update(
            column for key in self.references.referring_to(table_schema.name) for column in key.parent_columns
        )
        return {table_schema.positions[column] for column in columns if column in table_schema.positions}

    @abstractmethod
    def delete(self, step: Deletes) -> None:
        """Delete rows. Raises Refused if one of them is missing or has changed."""

    @abstractmethod
    def statement(self, step: Statement) -> None:
        """Run a schema statement under the settings that it had on the origin."""

    def replay(self, step: Replay) -> None:
        """Run a large statement, and check that it changes the rows as it did on the origin."""
        if self.run_proved(self.table(step.table), step) != (step.count, step.checksum):
            reason = f"a statement changes other rows of table {step.table} than it did on the origin"
            raise Refused(ApplyStatus.CONFLICT, reason, (step.table, ()))
        self._note_many(step.table)
        self.differences[step.table] = 0
        self.versions.leave_unhashed(step.table, self.index)
        self.changes.add_table(step.table, step.count)
        if step.operation == INSERT:
            self.raised.add(step.table)

    @abstractmethod
    def run_proved(self, table_schema: Any, step: Replay) -> tuple[int, int]:
        """Run a large statement under the settings that it had on the origin. Returns its count and checksum."""

    def store(self, step: Fragment) -> None:
        self.applier.fragments.store(step, self.applier.log_time)

    def _note_virtual_write(self, step: VirtualWrite) -> None:
        """Record that a virtual table has changed, so that transactions that read it are certified correctly."""
        self.written.setdefault(step.table, set())
        self._fold(step.table, 0)

    def checksum(self, step: Checksum) -> None:
        self.versions.establish(step.table, Remainder(step.since, step.sum))

    def upkeep(self, step: UpkeepStatement) -> None:
        self.applier.upkeep.append(step)

    def assign_keys(self, table_schema: Any, count: int) -> int:
        """Return the first of the table's next `count` keys, which becomes part of the result."""
        first = self.first_free_key(table_schema)
        if first is None:
            raise Refused(ApplyStatus.CONFLICT, f"table {table_schema.name} has no auto-increment counter")
        if first + count > _LAST_KEY + 1:
            raise Refused(ApplyStatus.INTEGRITY, f"table {table_schema.name} has fewer than {count} keys left")
        self.apply_result = ApplyResult(ApplyStatus.APPLIED, "", first)
        return first

    # Auto-increment counters, which only SQLite has

    def first_free_key(self, table_schema: Any) -> int | None:
        """Return the next auto-increment key, or None if the table has no counter."""
        return None

    def counters(self) -> dict[str, int]:
        """Return the counters that would be lost if a schema statement rebuilt their tables."""
        return {}

    def counter(self, table: str) -> int:
        """Return the last key that the table's counter gave out, or 0."""
        return 0

    def set_counter(self, table: str, value: int | None) -> None:  # noqa: B027
        """Set the table's counter. None removes it."""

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
        """Update the versions of the rows that the entry has written or locked."""
        for name in self.set_back:  # this restarts the leader's sequence
            self.versions.set_table(name, self.versions.table(name)._replace(schema_changed=self.index))
        terms = {allocated.table: allocated.term for allocated in self.write_set.allocated}
        for name in sorted(self.raised):
            found, term = self.versions.table(name), terms.get(name, 0)
            if found.key_term != term:
                self.versions.set_table(
                    name, found._replace(key_term=term, other_keys=max(found.changed, found.schema_changed))
                )
        for name, difference in self.differences.items():
            many = name in self.many or len(self.written[name]) > MAX_VERSIONED_ROWS
            self.versions.fold(name, self.index, difference, all_rows=many)
        if not self.written and all(isinstance(step, _Unseen) for step in self.write_set.steps):
            return
        self._record_rows()

    def _record_rows(self) -> None:
        rows = self.values.ids
        for name, keys in self.written.items():
            if len(keys) <= MAX_VERSIONED_ROWS or name not in self.differences:
                rows.setdefault(name, set()).update(ids_of(keys))
        for name in self.write_set.locked_tables:
            self.versions.fold(name, self.index, 0, all_rows=True)
        for number, *key in self.write_set.locked_rows:
            name = self.write_set.tables[number][0]
            self.versions.fold(name, self.index, 0, all_rows=False)
            rows.setdefault(name, set()).update(ids_of([tuple(key)]))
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
                if not rows.keeps_sum(table_schema):
                    continue
                if name in counters and table_schema.autoincrement and self.counter(name) < counters[name]:
                    self.set_counter(name, counters[name])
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
