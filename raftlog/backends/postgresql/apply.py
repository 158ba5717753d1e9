"""Applies transaction entries to PostgreSQL: each is certified at its index, and then its rows are written.

Entries are applied with session_replication_role set to `replica`, so the connection's role must be allowed to set that
parameter. No triggers fire, because the effects of the project's triggers were captured on the origin. That includes
PostgreSQL's foreign key triggers, so foreign keys are checked explicitly for each entry, as on SQLite.

This runs in the connection's thread, without a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import psycopg
from psycopg import errors

from raftlog.backends.postgresql import notifications, rewriting, sequence_marks
from raftlog.backends.postgresql.pipeline import CHANGES_A_ROW, Pipeline
from raftlog.backends.postgresql.proof import run_proved
from raftlog.backends.postgresql.references import References, violated_constraint
from raftlog.backends.postgresql.row_text import record
from raftlog.backends.postgresql.rows import TableRows
from raftlog.backends.postgresql.settings import set_all
from raftlog.backends.postgresql.setup import CANONICAL, make_tables
from raftlog.backends.postgresql.table_schema import Schema, Table
from raftlog.backends.postgresql.versions import Versions
from raftlog.state_machine.failures import describe_refusal, is_refusal
from raftlog.state_machine.transactions.applier import BaseApplier
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus, Refused
from raftlog.state_machine.transactions.entry import TransactionEntry
from raftlog.state_machine.transactions.fingerprint import row_number, sum_of
from raftlog.state_machine.transactions.table_schema import TableSchema, quoted
from raftlog.state_machine.transactions.write_set import (
    DELETE,
    Captured,
    Deletes,
    Notifications,
    Replay,
    Reserve,
    SearchPath,
    SequenceState,
    Statement,
    Updates,
    WriteSet,
    row_hash,
)

# During a schema statement, the project's triggers fire as they did on the origin, and nothing is captured.
_AS_WHEN_IT_RAN: Final = "SET LOCAL session_replication_role = origin; SELECT set_config('raftlog.rows', '-', true)"
_ENTER: Final = "SET LOCAL role = none; SET LOCAL session_replication_role = replica; " + "; ".join(
    f"SET LOCAL {name} = '{value}'" for name, value in CANONICAL.items() if name != "search_path"
)
# The session's settings between batches that are sent as one message. Setting session_replication_role for each would
# discard all query plans. A plan that is kept must also suit its table after that has grown.
_PIPELINED: Final = CANONICAL | {
    "role": "none",
    "session_replication_role": "replica",
    "raftlog.rows": "+",
    "enable_seqscan": "off",
    "jit": "off",
    # A statement that is rolled back may not wake a waiter (Locks.keep_statement()). The batch then runs again.
    "lock_timeout": "200ms",
}
_SWAP_SETTINGS: Final = """
SELECT name, coalesce(current_setting(name, true), ''), set_config(name, value, false)
FROM unnest(%s::text[], %s::text[]) AS given (name, value)"""
_DUPLICATE: Final = 'duplicate key value violates unique constraint "{}"'
_SET_PATH: Final = """
SELECT set_config('search_path', array_to_string(ARRAY(SELECT quote_ident(unnest(%s::text[]))), ','), true)"""


class TransactionApplier(BaseApplier):
    """The BaseApplier for PostgreSQL."""

    cursor: Pipeline
    schema: Schema
    versions: Versions

    def __init__(self, cursor: psycopg.Cursor, project_schema: str) -> None:
        cursor = Pipeline(cursor.connection)
        schema = Schema(cursor, project_schema)
        super().__init__(cursor, schema, TableRows(cursor, schema), Versions(cursor, project_schema), binary=True)
        self.entry_class = _Entry
        # Whether the settings for applying entries are in effect, or None if that is uncertain.
        self.is_entered: bool | None = False
        # The search path while is_entered, or None if it is unknown.
        self.path: str | None = None
        # Called with each error before it becomes a result. ApplyPort.cancel_blockers() sets it.
        self.on_error: Callable[[psycopg.Error], None] = lambda error: None
        self.notified: set[tuple[str, str]] = set()  # the channels and payloads of this transaction
        # The settings that pipelined() has replaced in the session, until end_pipelining().
        self._replaced: dict[str, str] = {}

    def make_tables(self) -> None:
        """Create raftlog's own tables, with fingerprints of any existing rows. Call this outside a transaction."""
        make_tables(self.cursor, lambda: self.create_tables(self._scan))
        self.schema.forget()

    def _scan(self) -> dict[str, bytes]:
        self.begun()
        self.enter()
        return {name: sum_of(self.rows.images(self.schema.table(name))) for name in self.schema.table_names()}

    # Called by the owner of the transaction

    @contextmanager
    def pipelined(self) -> Iterator[None]:
        """Open a transaction that defers its statements. Call end_pipelining() before any other kind of transaction.

        The settings, prepared statements and versions are kept from one such transaction to the next.
        """
        if self.cursor.is_full:
            self.end_pipelining()
        if not self._replaced:
            self.versions.forget()
            self._replaced = self._swap_settings(_PIPELINED | {"search_path": quoted(self.schema.project_schema)})
        self.is_entered, self.path = True, self.schema.default_path
        self.notified.clear()
        try:
            with self.cursor.transaction():
                yield
        except BaseException:
            with suppress(psycopg.OperationalError):  # the connection is lost
                self.end_pipelining()
            raise

    def end_pipelining(self) -> None:
        if self._replaced:
            self.begun()
            self.cursor.deallocate()
            self._swap_settings(dict(reversed(self._replaced.items())))
            self._replaced = {}

    def _swap_settings(self, settings: Mapping[str, str]) -> dict[str, str]:
        rows = self.cursor.execute(_SWAP_SETTINGS, (list(settings), list(settings.values()))).fetchall()
        return {name: before for name, before, _ in rows}

    def begun(self) -> None:
        self.notified.clear()
        self.versions.forget()
        self.is_entered = False

    def enter(self) -> None:
        """Switch to the settings for applying entries, until leave() is called."""
        if not self.is_entered:
            self.cursor.execute(f"{_ENTER}; SET LOCAL search_path = {quoted(self.schema.project_schema)}".encode())
            self.is_entered, self.path = True, self.schema.default_path

    def use_path(self, schemas: str) -> None:
        """Use the origin's search path, because indexes and constraints may call functions by name."""
        if schemas != self.path:
            self.cursor.defer(_SET_PATH, (schemas,))
            self.path = schemas

    def leave(self, settings: Mapping[str, str]) -> None:
        """Restore the connection's own settings, under which commands run."""
        names, values = ["session_replication_role", *settings], ["origin", *settings.values()]
        self.cursor.execute("SELECT set_config(name, value, true) FROM unnest(%s::text[], %s::text[]) AS given "
                            "(name, value)", (names, values))  # fmt: skip
        self.is_entered = False

    def prepare(self) -> None:
        self.enter()
        self.use_path(self.schema.default_path)
        self.schema.refresh_to(self.versions.positions().last_schema)

    def undo(self) -> None:
        self.cursor.execute("ROLLBACK TO raftlog_entry")
        self.path = None
        self.schema.forget()

    def apply_result_of(self, error: psycopg.Error) -> ApplyResult:
        self.on_error(error)
        # The server's message is localized, but an apply result must be identical on every node.
        diagnostics = error.diag
        if isinstance(error, (errors.UniqueViolation, errors.ExclusionViolation)):
            return ApplyResult(ApplyStatus.UNIQUE_CONFLICT, _DUPLICATE.format(diagnostics.constraint_name))
        if isinstance(error, psycopg.IntegrityError):
            violated = diagnostics.constraint_name or f"NOT NULL of column {diagnostics.column_name}"
            return ApplyResult(ApplyStatus.INTEGRITY, f"table {diagnostics.table_name}: {violated} is violated")
        if is_refusal(error):
            return ApplyResult(ApplyStatus.REFUSED, describe_refusal(error))
        raise error

    @contextmanager
    def transaction_for(self, write_set: WriteSet) -> Iterator[None]:
        self.cursor.execute("BEGIN READ WRITE; SELECT set_config('raftlog.rows', '+', true)")
        self.begun()
        try:
            yield
            self.cursor.execute("COMMIT")
        except BaseException:
            if not self.connection.closed:
                self.cursor.execute("ROLLBACK")
            raise


class _Entry(TransactionEntry):
    """One entry that is being applied to a PostgreSQL database."""

    applier: TransactionApplier
    schema: Schema
    versions: Versions
    cursor: Pipeline
    references: References
    reference_check = References

    def run(self) -> ApplyResult:
        # PostgreSQL checked a schema entry's foreign keys on the origin, and nothing has changed since its base.
        self.checks_references = self.checks_references and not self.is_schema
        apply_result = super().run()
        if self.is_schema:  # otherwise a deferred constraint would not fail until the commit
            self.cursor.execute("SET CONSTRAINTS ALL IMMEDIATE")
        return apply_result

    def switch_triggers(self, *, on: bool) -> None:
        """No triggers fire while session_replication_role is `replica`. statement() changes that temporarily."""

    # Steps

    def insert_rows(self, table_schema: Table, rows: list[list[Any]]) -> None:
        literals = [table_schema.literal(image) for image in rows]
        if len(rows) == 1:
            self.cursor.defer(table_schema.insert_one, literals)
        else:
            self.cursor.defer(table_schema.insert(), [literals])
        if table_schema.generated_keys and not table_schema.foreign_keys and self.checks_references:
            for image in rows:  # the caller only knows of the foreign keys on stored columns
                self.references.written(table_schema, image)

    def update(self, step: Updates) -> None:
        name, table_schema = self.table_schema(step.table)
        width, changed = len(table_schema.key), step.columns
        keys = self.written.setdefault(name, set())
        refers = table_schema.generated_keys or not set(changed).isdisjoint(self._positions_in_references(table_schema))
        predicted = self._predicted(table_schema, step) if changed else []
        keeps_unique = table_schema.unique.isdisjoint(changed)
        if predicted or (keeps_unique and len({tuple(row[:width]) for row in step.rows}) == len(step.rows)):
            batches = [step.rows]
        else:  # row by row, in the order that succeeded on the origin
            batches = [[row] for row in step.rows]
        difference = 0
        for rows in batches:
            self.references.read_written()
            before = predicted or self._old_images(table_schema, rows)
            keys.update(tuple(row[:width]) for row in rows)
            if not changed:
                continue
            after = [list(image) for image in before]
            for row, old, new in zip(rows, before, after, strict=True):
                for position, value in zip(changed, row[width + 1 :], strict=True):
                    new[position] = value
                keys.add(table_schema.key_of(new))
                difference += row_number(new) - row_number(old)
                self.changes.update(table_schema, old, new, changed)
                if refers and self.checks_references:
                    self.references.removed(table_schema, old, changed)
                    self.references.written(table_schema, new, changed, old)
            if predicted:
                sql = table_schema.update_if_unchanged(changed)
                for row, old, new in zip(rows, before, after, strict=True):
                    self.cursor.defer(sql, [table_schema.literal(new), *row[:width], record(old)], CHANGES_A_ROW)
            else:
                self._write(table_schema, changed, rows, after)
            self.values.add(table_schema, [*before, *after])
        if changed:
            self._fold(name, difference)

    def _write(
        self, table_schema: Table, changed: Sequence[int], rows: list[list[Any]], after: list[list[Any]]
    ) -> None:
        literals = [table_schema.literal(new) for new in after]
        parameters: list[Any]
        if table_schema.hidden_key:
            sql, parameters = table_schema.update_one(changed), [table_schema.key_literal(rows[0])]
        elif set(table_schema.key).isdisjoint(changed):
            sql, parameters = table_schema.update_from_rows(changed), []
        else:
            sql, parameters = table_schema.update_key(changed), table_schema.key_arrays(rows)
        if self.cursor.execute(sql.encode(), [literals, *parameters]).rowcount != len(rows):
            raise Refused(ApplyStatus.CONFLICT, f"a row of table {table_schema.name} no longer exists")

    def delete(self, step: Deletes) -> None:
        name, table_schema = self.table_schema(step.table)
        if before := self._predicted(table_schema, step):
            self._note_removed(table_schema, before)
            for row, old in zip(step.rows, before, strict=True):
                self.cursor.defer(table_schema.delete_if_unchanged, [*row[:-1], record(old)], CHANGES_A_ROW)
        else:
            for rows in [[row] for row in step.rows] if table_schema.hidden_key else [step.rows]:
                before += (found := self._old_images(table_schema, rows))
                self._note_removed(table_schema, found)
                parameters = (
                    [table_schema.key_literal(rows[0])] if table_schema.hidden_key else table_schema.key_arrays(rows)
                )
                self.cursor.defer(table_schema.delete_by_key(), parameters)
        written = [tuple(row[: len(table_schema.key)]) for row in step.rows]
        self.written.setdefault(name, set()).update(written)
        self.changes.add(DELETE, table_schema, written)
        self.values.add(table_schema, before)
        self._fold(name, -sum(map(row_number, before)))

    def _note_removed(self, table_schema: Table, images: list[tuple[Any, ...]]) -> None:
        if self.checks_references and table_schema.referring:
            for old in images:
                self.references.removed(table_schema, old)

    def _predicted(self, table_schema: Table, step: Updates | Deletes) -> list[tuple[Any, ...]]:
        """Return what _old_images() should find, or [] if the rows must be read (rule: predicted results)."""
        must_read = table_schema.hidden_key or table_schema.generated_keys or len(step.old) != len(step.rows)
        if must_read or not self.cursor.defers:
            return []
        hashes = (row[len(table_schema.key)] for row in step.rows)
        is_seen = all(not seen or seen == row_hash(old) for seen, old in zip(hashes, step.old, strict=True))
        return list(step.old) if is_seen else []

    def _old_images(self, table_schema: Table, rows: list[list[Any]]) -> list[tuple[Any, ...]]:
        """Return the current images in the order of `rows`. Raises Refused if one is missing or has changed."""
        width = len(table_schema.key)
        if table_schema.hidden_key:
            found = self.cursor.execute(
                table_schema.select_by_key().encode(), [table_schema.key_literal(rows[0])]
            ).fetchall()
            images = {1: tuple(rows[0][:width])} if found else {}
        else:
            found = self.cursor.execute(table_schema.select_by_key().encode(), table_schema.key_arrays(rows)).fetchall()
            images = {number: table_schema.image(literal) for number, literal in found}
        old = []
        for number, row in enumerate(rows, 1):
            image = images.get(number)
            if image is None:
                reason = f"row {row[:width]!r} of table {table_schema.name} no longer exists"
                raise Refused(
                    ApplyStatus.CONFLICT, reason, (table_schema.name, tuple(row[:width])) if row[width] else None
                )
            if self.compares_old and row[width] and row_hash(image) != row[width]:
                reason = f"row {row[:width]!r} of table {table_schema.name} differs from what the transaction saw"
                raise Refused(ApplyStatus.CONFLICT, reason, (table_schema.name, tuple(row[:width])))
            old.append(image)
        return old

    def statement(self, step: Statement) -> None:
        self.cursor.execute(_AS_WHEN_IT_RAN)
        set_all(self.cursor, step.settings)
        self.applier.is_entered = None  # the settings for entries are off now, but undo() would restore them
        self.cursor.execute(step.sql.encode())
        self.cursor.execute(_ENTER.encode())
        # Keep the statement's search path, because rows of the tables that it altered may be rewritten.
        self.applier.is_entered, self.applier.path = True, None
        self.cursor.execute("SELECT raftlog.install(), set_config('raftlog.rows', '+', true)")
        self.cursor.execute(sequence_marks.FORGET_DROPPED)
        rewriting.rewrite_definitions(self.cursor)
        self.schema.forget()
        self.references.forget()

    def run_proved(self, table_schema: Table, step: Replay) -> tuple[int, int]:
        set_all(self.cursor, step.settings)
        self.applier.is_entered = None
        proof = run_proved(self.cursor, table_schema, step)
        self.cursor.execute(_ENTER.encode())
        self.applier.is_entered, self.applier.path = True, None
        return proof

    def search_path(self, step: SearchPath) -> None:
        self.applier.use_path(step.schemas)

    def notify(self, step: Notifications) -> None:
        self.cursor.defer(notifications.SEND, [list(column) for column in zip(*step.sent, strict=True)])
        self.applier.notified.update(step.sent)

    def captured(self, changes: Iterable[Captured], table_schemas: Mapping[int, TableSchema]) -> bool:
        def send(change: Captured) -> Captured:
            if isinstance(change, Notifications):
                self.notify(change)
            return change

        return super().captured(map(send, changes), table_schemas)

    def sequence_state(self, step: SequenceState) -> None:
        sequence_marks.apply_state(self.cursor, step)

    def reserve(self, step: Reserve) -> None:
        reserved = sequence_marks.reserve(self.cursor, step, self.index, self.versions.positions().last_schema)
        self.apply_result = ApplyResult(ApplyStatus.APPLIED, reserved=reserved)

    # Versions, against which later entries are certified

    def record(self) -> None:
        for name, keys in self.written.items() if self.is_certified else ():  # PostgreSQL has checked a command's rows
            try:
                table_schema = self.schema.table(name)
            except KeyError:  # this entry has dropped the table
                continue
            if table_schema.has_deferrable:
                written = None if table_schema.hidden_key or name in self.many else sorted(keys)
                if violated := violated_constraint(self.cursor, table_schema, written):
                    raise Refused(ApplyStatus.UNIQUE_CONFLICT, _DUPLICATE.format(violated))
        super().record()
