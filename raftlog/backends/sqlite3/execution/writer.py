"""Runs the statements that write, inside the local transaction, and records their effects for the entry.

The row changes of INSERT, UPDATE and DELETE are captured. Schema statements and large statements are recorded as SQL,
which every host runs.

Rules: order of changes, captured or refused, schema entries, large statements, additions, test cases.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from typing import Final, NoReturn

from django.db.utils import OperationalError
from msgspec.structs import replace

from raftlog.apply.transactions.table_schema import OWN_TABLES, ForeignKey, UnsupportedTable
from raftlog.apply.transactions.write_set import DELETE, INSERT, Replay, Statement
from raftlog.backends.sqlite3.capture.counters import capturing_counters
from raftlog.backends.sqlite3.capture.proof import run_with_checksum
from raftlog.backends.sqlite3.capture.recursion import pinned_row_refusal
from raftlog.backends.sqlite3.capture.replayable import as_replay
from raftlog.backends.sqlite3.capture.sink import RowLimitReached
from raftlog.backends.sqlite3.capture.virtual_tables import as_stored, virtual_write
from raftlog.backends.sqlite3.connection.raw import GuardedCursor
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.execution.autocommit import run_in_autocommit
from raftlog.backends.sqlite3.schema.table_schema import FILL_OTHERWISE
from raftlog.backends.sqlite3.sql.statement_pragmas import read_pragmas
from raftlog.backends.sqlite3.sql.statements import Parameters, StatementInfo, WriteInfo
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.backends.transaction import State
from raftlog.exceptions.database import NotReplicable
from raftlog.sql import large_statements

_TABLES_WITHOUT_TRIGGERS: Final = frozenset({"sqlite_sequence", *OWN_TABLES})
_FAILED_IN_ACTION: Final = (
    "a statement on {table} failed ({error}) while it updated a row with a foreign key action. FAIL in a trigger may "
    "have kept that row, which raftlog cannot capture, so the transaction was rolled back. Use ABORT instead of FAIL"
)


class Writer:
    """Runs writing statements for the StatementInterceptor, which holds the connection's lock."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        # An *execution* runs the statement with one set of parameters. If an execution fails, SQLite undoes only that
        # execution, so this many captured changes remain.
        self._changes_before_execution = 0
        # How many changes raftlog had captured, and SQLite had counted, before the running statement.
        self._captured_before = 0
        self._counted_before = 0
        self._has_partial_changes = False  # whether the last statement has failed without undoing its changes
        self._is_exempt = False  # whether the running statement needs no capture triggers (capture/exemptions.py)
        self.changed_rows = 0  # what the last statement adds to Connection.total_changes

    def write(self, cursor: GuardedCursor, parameter_sets: list[Parameters], info: WriteInfo, *, is_many: bool) -> None:
        """Run an application's statement once for each set of parameters. `is_many` is true for executemany()."""
        transaction = self._transaction
        transaction.raise_if_dead()
        if transaction.in_autocommit:
            run = partial(self._write, cursor, parameter_sets, info, is_many=is_many)
            self._write_in_autocommit(run, parameter_sets[0] if parameter_sets else ())
            return
        if transaction.state is not State.WRITING:
            transaction.start_writing()
        self._write(cursor, parameter_sets, info, is_many=is_many)

    def _write(
        self, cursor: GuardedCursor, parameter_sets: list[Parameters], info: WriteInfo, *, is_many: bool
    ) -> None:
        """Run the statement in a writing transaction, and record what its result depends on."""
        transaction = self._transaction
        start = len(transaction.capture.sink.changes)
        may_replay = info.may_be_large and not is_many and not info.sets_sequence
        may_exempt = transaction.prepare_for_test_case() and not self._has_no_triggers(info)
        self.capture(cursor, parameter_sets, info, is_many=is_many, may_replay=may_replay, may_exempt=may_exempt)
        # An UPDATE such as `n = n + 1` can be replicated as an addition, which avoids conflicts. That helps only an
        # optimistic transaction, because there are no conflicts under the cluster's write lock.
        may_be_addition = transaction.cluster_lock.is_optimistic and not is_many
        if may_be_addition and transaction.dependencies.record_as_addition(info, parameter_sets[0], start):
            return
        for parameters in parameter_sets:
            transaction.dependencies.read_set.add(info, parameters)

    def _write_in_autocommit(self, run: Callable[[], None], parameters: Parameters) -> None:
        """Run a statement in a transaction of its own.

        If a trigger stops the statement with RAISE(FAIL), SQLite keeps the changes made so far. As on the stock
        backend, these are committed before the error is raised.
        """
        failure: sqlite3.Error | None = None

        def attempt() -> None:
            nonlocal failure
            failure = None
            try:
                run()
            except sqlite3.IntegrityError as error:
                if not self._has_partial_changes:
                    raise
                failure = error

        run_in_autocommit(self._transaction, attempt, parameters)
        if failure is not None:
            raise failure

    # Statements whose rows are captured

    def capture(
        self,
        cursor: GuardedCursor,
        parameter_sets: list[Parameters],
        info: WriteInfo,
        *,
        is_many: bool,
        may_replay: bool = False,
        may_exempt: bool = False,
    ) -> None:
        """Run a writing statement, and discard any captured changes that SQLite undoes.

        The authorizer refuses a statement that writes to tables without capture triggers. The triggers are then
        installed and the statement is retried. With `may_replay`, a statement that changes too many rows is stopped,
        and then run again and recorded as SQL. If that would be unsafe, the statement is captured again without the
        limit. With `may_exempt`, no triggers are installed unless capturing could make the statement fail.
        """
        transaction = self._transaction
        authorizer = transaction.authorizer
        capture = transaction.capture
        sink = capture.sink
        transaction.dependencies.read_set.before_change(transaction.read_ahead)
        with transaction.internal():
            needs_recursion = capture.before_write(info)
            self._is_exempt = may_exempt and capture.exemptions.may_exempt(info)
        self._changes_before_execution = len(sink.changes)
        self._has_partial_changes = False
        while True:
            self._captured_before = len(sink.changes)
            self._counted_before = transaction.connection.changes_in_sqlite
            sink.rows_left = large_statements.LARGE_ROWS if may_replay and not self._is_exempt else None
            writable = capture.exemptions.tables if self._is_exempt else capture.installed
            authorizer.allow_captured_writes(info, writable, capture.schema.virtual_tables)
            try:
                with self._recursive_triggers() if needs_recursion else nullcontext():
                    self._execute(cursor, parameter_sets, info, is_many=is_many)
                break
            except sqlite3.Error as error:
                self._discard_undone(error, info)
                if not authorizer.missing_triggers and not isinstance(sink.error, RowLimitReached):
                    self.fail(error, info)
            finally:
                authorizer.forbid_writes()
                sink.rows_left = None
            if isinstance(sink.error, RowLimitReached):
                sink.error = None
                may_replay = False
                if self._replay_large(cursor, parameter_sets[0], info):
                    break
            self._prepare_tables(authorizer.missing_triggers)
        if transaction.tables_to_check is not None:
            transaction.tables_to_check |= info.writes

    @contextmanager
    def _recursive_triggers(self) -> Iterator[None]:
        """Let the capture triggers see the rows that REPLACE deletes (rule: replace beside triggers)."""
        transaction = self._transaction
        transaction.read_ahead()  # the PRAGMA expires all statements, which can abort an unfinished query
        try:
            with transaction.internal():
                transaction.capture.set_recursion(on=True)
            yield
        finally:
            with transaction.internal():
                transaction.capture.set_recursion(on=False)

    def _execute(
        self, cursor: GuardedCursor, parameter_sets: list[Parameters], info: WriteInfo, *, is_many: bool
    ) -> None:
        transaction = self._transaction
        sql = info.sql
        transaction.has_exempt_rows |= self._is_exempt
        if self._is_exempt or self._has_no_triggers(info):
            # SQLite consults the authorizer only when preparing a statement, and prepared statements are cached by
            # their text. A plain sqlite3.Cursor could therefore run the same SQL later without being refused, and no
            # trigger would notice the write. The comment gives this statement a different text.
            sql += "\n/* raftlog */"
        executions = self._executions(info, parameter_sets)
        counters: AbstractContextManager[None] = nullcontext()
        if info.sets_sequence:
            counters = capturing_counters(transaction.cursor, transaction.authorizer, transaction.capture.sink)
        with counters:
            if is_many:
                cursor.run_many(sql, executions)
            else:
                for parameters in executions:
                    cursor.run(sql, parameters)
            if cursor.description is not None:  # the rows of RETURNING would be lost in the rollback
                cursor.read_ahead()
            self._check_captured(info)

    def _executions(self, info: WriteInfo, parameter_sets: list[Parameters]) -> Iterator[Parameters]:
        """Yield each set of parameters. An execution that writes to a virtual table becomes a step of the entry."""
        transaction = self._transaction
        virtual_tables = transaction.capture.schema.virtual_tables
        for parameters in parameter_sets:
            self._changes_before_execution = len(transaction.capture.sink.changes)
            step = None
            if virtual_tables.named(info.target):
                with transaction.internal():
                    step = virtual_write(transaction.cursor, virtual_tables, info, parameters)
            yield parameters
            if step is not None:  # the execution has succeeded
                transaction.capture.sink.changes.append(step)

    def _discard_undone(self, error: sqlite3.Error, info: WriteInfo) -> None:
        """Discard the captured changes of a failed execution, unless SQLite has kept them."""
        transaction = self._transaction
        capture = transaction.capture
        start = self._changes_before_execution
        if isinstance(error, sqlite3.IntegrityError) and has_open_transaction(transaction.connection):
            with transaction.internal():
                self._has_partial_changes = capture.schema.has_triggers() and capture.has_partial_changes(start)
        if self._has_partial_changes and self._has_failed_in_action(start):
            self._has_partial_changes = False
            transaction.die(NotReplicable(_FAILED_IN_ACTION.format(table=info.target, error=error)))
            transaction.raise_if_dead()
        capture.sink.truncate(len(capture.sink.changes) if self._has_partial_changes else start)
        if self._has_partial_changes:
            self._check_captured(info)

    def _has_failed_in_action(self, start: int) -> bool:
        """Return whether the execution may have ended between an update and its capture, in a foreign key action."""
        capture = self._transaction.capture
        tables = capture.sink.tables_with_unfinished_update(start)
        with self._transaction.internal():
            return any(action.writes_on_update for table in tables for action in capture.schema.actions_on(table))

    def _prepare_tables(self, tables: set[str]) -> None:
        """Install the triggers of tables that the authorizer has refused, or find out whether they are exempt."""
        transaction = self._transaction
        with transaction.internal():
            if self._is_exempt:
                self._is_exempt = transaction.capture.exemptions.add_tables(tables)
                return
            for table in sorted(tables):
                try:
                    transaction.capture.install(table)
                except UnsupportedTable as error:
                    raise NotReplicable(str(error)) from None

    def _has_no_triggers(self, info: WriteInfo) -> bool:
        if info.target in _TABLES_WITHOUT_TRIGGERS:
            return True
        return bool(self._transaction.capture.schema.virtual_tables.named(info.target))

    def _check_captured(self, info: WriteInfo) -> None:
        """Abort the transaction if SQLite has counted more changed rows than were captured, whatever the cause."""
        transaction = self._transaction
        captured = len(transaction.capture.sink.changes) - self._captured_before
        changed = transaction.connection.changes_in_sqlite - self._counted_before
        self.changed_rows = changed
        if captured >= changed or self._has_no_triggers(info):
            return
        if self._is_exempt and info.writes:  # without `writes`, the authorizer has been replaced
            return
        with transaction.internal():
            # A virtual table writes to its shadow tables during any statement, so only the statement's own rows count.
            if transaction.capture.schema.virtual_tables.modules:
                [(changed,)] = transaction.cursor.execute("SELECT changes()").fetchall()
        if captured < changed:
            transaction.connection.has_own_settings = True  # so that the connection is not reused
            transaction.die(
                NotReplicable(
                    f"a statement on {info.target} changed {changed} rows, but raftlog captured {captured}, so the "
                    "transaction was rolled back. Close the connection, and look for code that replaces its "
                    "authorizer, functions or temporary triggers"
                )
            )
            transaction.raise_if_dead()

    # Statements that are replicated as SQL

    def _replay_large(self, cursor: GuardedCursor, parameters: Parameters, info: WriteInfo) -> bool:
        """Run a statement that was stopped after many rows, and record it as SQL. Return False if that is unsafe."""
        transaction = self._transaction
        transaction.write_under_lock()
        capture = transaction.capture
        # If an earlier schema statement has computed values, such as timestamps, they may differ between hosts until
        # the end of the entry. This statement could then give each host different rows.
        if transaction.altered_tables.has_computed:
            return False
        try:
            with transaction.internal():
                capture.drop()
                step = as_replay(transaction.cursor, capture.schema, info.sql, parameters, info.declared_target())
                if step is None:
                    return False
                if foreign_keys := self._foreign_keys_at_risk(step):
                    # With a selection, the checksum is computed without returning the rows, which the check needs.
                    step = replace(step, selection=None)
                proof = run_with_checksum(transaction.cursor, capture.schema, step, foreign_keys)
                cursor.set_replayed_count(proof.rows)
                self.changed_rows = proof.rows
        except sqlite3.Error as error:
            self.fail(error, info)
        capture.sink.references_to_check |= proof.dangling
        capture.sink.changes.append(replace(step, count=proof.rows, checksum=proof.checksum))
        return True

    def _foreign_keys_at_risk(self, step: Replay) -> list[ForeignKey]:
        """Return the foreign keys that the statement may violate. SQLite would check those keys only on COMMIT."""
        schema = self._transaction.capture.schema
        if not self._transaction.database.pragma("foreign_keys"):
            return []
        if step.operation == DELETE:
            return schema.referring_to(step.table)
        table_schema = schema.table(step.table)
        written = {table_schema.columns[position] for position in step.columns}
        return [key for key in table_schema.foreign_keys if step.operation == INSERT or written & set(key.columns)]

    def replay(
        self,
        cursor: GuardedCursor,
        sql: str,
        parameters: Parameters,
        info: StatementInfo,
        undo: Callable[[Exception], None],
    ) -> None:
        """Run a statement and record it as SQL.

        If the statement creates a trigger that cannot be replicated, `undo` is called with the error and must roll the
        statement back.
        """
        transaction = self._transaction
        authorizer = transaction.authorizer
        capture = transaction.capture
        sink = capture.sink
        with transaction.internal():
            settings = read_pragmas(transaction.cursor)
            stored_parameters = as_stored(transaction.cursor, parameters)
            capture.drop()
            transaction.altered_tables.before_statement()
        authorizer.allow_replayed_writes(info)
        sink.enabled = False
        sink.muted = True
        try:
            cursor.run(sql, parameters)
        except sqlite3.Error as error:
            self.fail(error, info)
        finally:
            authorizer.forbid_writes()
            cursor.read_ahead()
            sink.muted = False
            sink.enabled = transaction.state is State.WRITING
        if info.makes_trigger and (refused := capture.schema.virtual_tables.refused):
            reason = f"{min(refused.values())}, so it cannot be replicated. {FILL_OTHERWISE}"
            undo(NotReplicable(reason))
            raise NotReplicable(reason)
        with transaction.internal():
            capture.schema.forget()
            tables_to_check = transaction.altered_tables.after_statement(sql, parameters, info)
        if transaction.tables_to_check is not None:
            transaction.tables_to_check |= tables_to_check
        sink.statement_positions.append(len(sink.changes))
        sink.changes.append(Statement(sql, stored_parameters, settings))

    # Errors

    def fail(self, error: sqlite3.Error, info: StatementInfo) -> NoReturn:
        """Raise the appropriate error for a failed statement."""
        transaction = self._transaction
        transaction.hold_watch.raise_if_interrupted(error)
        if transaction.state is State.WRITING and not has_open_transaction(transaction.connection):
            # SQLite rolls back automatically after an interrupt, a full disk or an I/O error.
            transaction.die(OperationalError(f"the transaction was rolled back by SQLite: {error}. Retry it"))
            raise error
        cause = transaction.capture.sink.error  # raised inside a capture trigger
        transaction.capture.sink.error = None
        if cause is not None:
            raise cause from None
        if transaction.authorizer.refusal:
            raise NotReplicable(transaction.authorizer.refusal) from None
        if isinstance(error, sqlite3.IntegrityError) and transaction.state is not State.IDLE:
            # The statement has conflicted with an existing row, which amounts to reading that row.
            transaction.dependencies.read_set.add_tables(info.reads | info.writes)
        if getattr(error, "sqlite_errorname", "") == "SQLITE_CONSTRAINT_PINNED":
            raise pinned_row_refusal(", ".join(sorted(info.writes))) from None
        raise error
