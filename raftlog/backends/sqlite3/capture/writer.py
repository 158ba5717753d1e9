"""Runs the statements that write, inside the local transaction, and records their effects for the entry.

The row changes of INSERT, UPDATE and DELETE are captured. Schema statements and large statements are recorded as SQL,
which every host runs.

Rules: order of changes, captured or refused, schema entries, large statements, additions.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from typing import Any, Final, NoReturn

from django.db.utils import OperationalError
from msgspec.structs import replace

from raftlog.apply.transactions.table_schema import OWN_TABLES, ForeignKey, UnsupportedTable
from raftlog.apply.transactions.write_set import DELETE, INSERT, Replay, SequenceSet, Statement
from raftlog.backends.sqlite3.capture.proof import run_proved
from raftlog.backends.sqlite3.capture.triggers import ManyRows
from raftlog.backends.sqlite3.capture.virtual_tables import virtual_write
from raftlog.backends.sqlite3.connection import GuardedCursor
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.schema.table_schema import FILL_OTHERWISE
from raftlog.backends.sqlite3.sql import additions
from raftlog.backends.sqlite3.sql.replayable import as_replay
from raftlog.backends.sqlite3.sql.statement_pragmas import read_pragmas
from raftlog.backends.sqlite3.sql.statements import StatementInfo
from raftlog.backends.sqlite3.transaction import Transaction
from raftlog.backends.transaction import State
from raftlog.exceptions.database import NotReplicable
from raftlog.sql import large_statements

_UNCAPTURED: Final = frozenset({"sqlite_sequence", *OWN_TABLES})


def _irregular(counters: list[tuple[Any, Any]]) -> set[str]:
    """Describe the rows of sqlite_sequence that SQLite itself would not have written."""
    names = Counter(name for name, _ in counters)
    return {repr(row) for row in counters if type(row[0]) is not str or type(row[1]) is not int or names[row[0]] > 1}


class Writer:
    """Runs writing statements for the StatementInterceptor, which holds the connection's lock."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self._undone_to = 0  # how many captured changes remain if the running statement fails
        self._counted = 0, 0  # how many changes raftlog had captured, and SQLite had counted, before that statement
        self.changed = 0  # what the last statement adds to Connection.total_changes
        self._has_kept = False  # whether the last statement has failed without undoing its changes

    def write(self, cursor: GuardedCursor, runs: list[Any], info: StatementInfo, *, is_many: bool) -> None:
        """Run the statement once for each set of parameters in `runs`. `is_many` is true for executemany()."""
        transaction = self._transaction
        transaction.raise_if_dead()
        is_alone = transaction.in_autocommit
        addition = additions.parse(info.sql, runs[0]) if not (is_many or transaction.cluster.is_requested) else None

        def run() -> None:
            start = len(transaction.capture.sink.changes)
            is_limited = info.may_be_large and not (is_many or info.sets_sequence)
            self.capture(cursor, runs, info, is_many=is_many, is_limited=is_limited)
            if not (addition and self._as_addition(addition, runs[0], info, start)):
                for parameters in runs:
                    transaction.read_set.add(info, parameters)

        if is_alone:
            self._run_alone(run, runs[0] if runs else ())
            return
        if transaction.state is not State.WRITING:
            transaction.start_writing()
        run()

    def _run_alone(self, run: Callable[[], None], parameters: Any) -> None:
        """As SQLite does, commit the changes that a failed statement has kept, and then raise its error."""
        failures: list[sqlite3.Error] = []

        def attempt() -> None:
            failures.clear()
            try:
                run()
            except sqlite3.IntegrityError as error:
                if not self._has_kept:
                    raise
                failures.append(error)

        self._transaction.alone(attempt, parameters)
        if failures:
            raise failures[0]

    def _as_addition(self, parsed: additions.Parsed, parameters: Any, info: StatementInfo, start: int) -> bool:
        """Record the statement that has just run as an addition, if possible. Under the lock that gains nothing."""
        transaction = self._transaction
        with transaction.internal():
            if transaction.cluster.is_requested or not transaction.additions.replace_rows(parsed, parameters, start):
                return False
            if transaction.additions.columns(parsed.table).indexed & {*parsed.added, *parsed.assigned}:
                transaction.read_set.defer(parsed.table, info, parameters)
        return True

    def capture(
        self, cursor: GuardedCursor, runs: list[Any], info: StatementInfo, *, is_many: bool, is_limited: bool
    ) -> None:
        """Run a writing statement, and discard any captured changes that SQLite undoes.

        The authorizer refuses a statement that writes to tables without capture triggers. The triggers are then
        installed and the statement is retried. If it `is_limited` and changes many rows, it is recorded as SQL instead.
        """
        transaction, sql = self._transaction, info.sql
        authorizer = transaction.authorizer
        transaction.read_set.before_change(transaction.read_ahead)
        if info.replaces:
            with transaction.internal():
                transaction.capture.see_replaced()
        sink = transaction.capture.sink
        self._undone_to, self._has_kept = len(sink.changes), False
        while True:
            self._counted = len(sink.changes), transaction.connection.changes_in_sqlite
            sink.rows_left = large_statements.LARGE_ROWS if is_limited else -1
            authorizer.preparing, authorizer.may_write = info, True
            authorizer.captured, authorizer.virtual_tables = (
                transaction.capture.installed,
                transaction.capture.schema.virtual_tables,
            )
            authorizer.refusal = ""
            authorizer.missing = set()
            try:
                self._run_write(cursor, sql, self._one_by_one(info, sql, runs), info, is_many)
                break
            except sqlite3.Error as error:
                self._discard_undone(error, info)
                if not authorizer.missing and not isinstance(sink.error, ManyRows):
                    self.fail(error, info)
            finally:
                authorizer.may_write, sink.rows_left = False, -1
            if isinstance(sink.error, ManyRows):
                sink.error, is_limited = None, False
                if self._replay_large(cursor, sql, runs[0], info):
                    break
            self._install(authorizer.missing)
        if transaction.unchecked is not None:
            transaction.unchecked |= info.writes

    def _discard_undone(self, error: sqlite3.Error, info: StatementInfo) -> None:
        transaction, capture = self._transaction, self._transaction.capture
        if isinstance(error, sqlite3.IntegrityError) and has_open_transaction(transaction.connection):
            with transaction.internal():
                self._has_kept = capture.schema.has_triggers() and capture.has_kept(self._undone_to)
        capture.sink.cut(len(capture.sink.changes) if self._has_kept else self._undone_to)
        if self._has_kept:
            self._check_captured(info)

    def _replay_large(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> bool:
        """Run a statement that was stopped after many rows, and record it as SQL. False: it must be captured."""
        transaction = self._transaction
        transaction.write_under_lock(transaction.cluster.take)
        capture = transaction.capture
        table = next((name for name in info.writes if name.lower() == info.target), "")
        if transaction.altering.has_computed:  # each host has other values until the end of the entry
            return False
        try:
            with transaction.internal():
                capture.drop()
                step = as_replay(transaction.cursor, capture.schema, sql, parameters, table)
                if step is None:
                    return False
                if keys := self._keys_at_risk(step):  # their check needs each row anyway
                    step = replace(step, selection=None)
                proof = run_proved(transaction.cursor, capture.schema, step, keys)
                cursor.replayed(proof.rows)
                self.changed = proof.rows
        except sqlite3.Error as error:
            self.fail(error, info)
        capture.sink.suspects |= proof.dangling
        capture.sink.changes.append(replace(step, count=proof.rows, checksum=proof.checksum))
        return True

    def _keys_at_risk(self, step: Replay) -> list[ForeignKey]:
        """Return the foreign keys that the statement may violate. SQLite would check those only on COMMIT."""
        schema = self._transaction.capture.schema
        if not self._transaction.database.pragma("foreign_keys"):
            return []
        if step.operation == DELETE:
            return schema.referring_to(step.table)
        table_schema = schema.table(step.table)
        written = {table_schema.columns[position] for position in step.columns}
        return [key for key in table_schema.foreign_keys if step.operation == INSERT or written & {*key.columns}]

    def _install(self, tables: set[str]) -> None:
        transaction = self._transaction
        with transaction.internal():
            for table in sorted(tables):
                try:
                    transaction.capture.install(table)
                except UnsupportedTable as error:
                    raise NotReplicable(str(error)) from None

    def _run_write(self, cursor: GuardedCursor, sql: str, runs: Iterator[Any], info: StatementInfo, many: bool) -> None:
        if self._has_no_triggers(info):  # or a plain sqlite3.Cursor could find it prepared, and bypass the authorizer
            sql += "\n/* raftlog */"
        with self._recording_counters() if info.sets_sequence else nullcontext():
            if many:
                cursor.run_many(sql, runs)
            else:
                for parameters in runs:
                    cursor.run(sql, parameters)
            if cursor.description is not None:  # the rows of RETURNING would be lost in the rollback
                cursor.read_ahead()
            self._check_captured(info)

    def _has_no_triggers(self, info: StatementInfo) -> bool:
        return info.target in _UNCAPTURED or bool(self._transaction.capture.schema.virtual_tables.named(info.target))

    @contextmanager
    def _recording_counters(self) -> Iterator[None]:
        """Wrap a statement that may change sqlite_sequence, on which SQLite allows no triggers."""
        transaction = self._transaction
        before, start = self._counters(), len(transaction.capture.sink.changes)
        transaction.execute_internally("SAVEPOINT raftlog_counters")
        try:
            yield
            after = self._counters()
            if irregular := _irregular(after) - _irregular(before):
                transaction.execute_internally("ROLLBACK TO raftlog_counters")
                transaction.capture.sink.cut(start)
                raise NotReplicable(
                    f"sqlite_sequence cannot have the row {min(irregular)}, because all hosts allocate keys from it; "
                    "keep at most one row for each table, with its name and an integer"
                )
        finally:
            if has_open_transaction(transaction.connection):
                transaction.execute_internally("RELEASE raftlog_counters")
        old, new = ({name: value for name, value in rows if type(name) is str} for rows in (before, after))
        for table in sorted(old.keys() | new.keys()):
            if old.get(table) != new.get(table) or (table in old) != (table in new):
                transaction.capture.sink.changes.append(SequenceSet(table, new.get(table)))

    def _check_captured(self, info: StatementInfo) -> None:
        """Abort the transaction if SQLite has counted more changed rows than were captured, whatever the cause."""
        transaction = self._transaction
        captured = len(transaction.capture.sink.changes) - self._counted[0]
        changed = self.changed = transaction.connection.changes_in_sqlite - self._counted[1]
        if captured >= changed or self._has_no_triggers(info):
            return
        with transaction.internal():
            # A virtual table writes to its shadow tables during any statement, so only the statement's own rows count.
            if transaction.capture.schema.virtual_tables.modules:
                [(changed,)] = transaction.cursor.execute("SELECT changes()").fetchall()
        if captured < changed:
            transaction.has_own_settings = True  # so that the connection is not reused
            transaction.die(
                NotReplicable(
                    f"a statement on {info.target} changed {changed} rows, but raftlog captured {captured}, so the "
                    "transaction was rolled back. Close the connection, and look for code that replaces its "
                    "authorizer, functions or temporary triggers"
                )
            )
            transaction.raise_if_dead()

    def _one_by_one(self, info: StatementInfo, sql: str, runs: list[Any]) -> Iterator[Any]:
        """Yield each set of parameters. An execution that writes to a virtual table becomes a step of the entry."""
        transaction = self._transaction
        virtual_tables = transaction.capture.schema.virtual_tables
        for parameters in runs:
            # SQLite undoes only the run that failed. The runs before it stay captured.
            self._undone_to = len(transaction.capture.sink.changes)
            steps = []
            if virtual_tables.named(info.target):
                with transaction.internal():
                    steps.append(virtual_write(transaction.cursor, virtual_tables, info, sql, parameters))
            yield parameters
            for step in steps:
                transaction.capture.sink.changes.append(step)

    def _counters(self) -> list[tuple[Any, Any]]:
        run = self._transaction.cursor.execute
        with self._transaction.internal():
            exists = run("SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_sequence'").fetchall()
            return list(run("SELECT name, seq FROM main.sqlite_sequence")) if exists else []

    def replay(
        self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo, undo: Callable[[Exception], None]
    ) -> None:
        """Run a statement and record it as SQL. If its effects cannot be replicated, `undo` is given the error."""
        transaction = self._transaction
        authorizer = transaction.authorizer
        with transaction.internal():
            settings = read_pragmas(transaction.cursor)
            transaction.capture.drop()
            transaction.altering.before_statement()
        authorizer.preparing, authorizer.may_write, authorizer.is_replayed = info, True, True
        authorizer.refusal = ""
        transaction.capture.sink.enabled, transaction.capture.sink.muted = False, True
        try:
            cursor.run(sql, parameters)
        except sqlite3.Error as error:
            self.fail(error, info)
        finally:
            authorizer.may_write = authorizer.is_replayed = False
            cursor.read_ahead()
            transaction.capture.sink.muted = False
            transaction.capture.sink.enabled = transaction.state is State.WRITING
        if info.makes_trigger and (refused := transaction.capture.schema.virtual_tables.refused):
            reason = f"{min(refused.values())}, so it cannot be replicated. {FILL_OTHERWISE}"
            undo(NotReplicable(reason))
            raise NotReplicable(reason)
        with transaction.internal():
            transaction.capture.schema.forget()
            filled = transaction.altering.after_statement(sql, parameters, info)
        if transaction.unchecked is not None:
            transaction.unchecked |= filled
        transaction.capture.sink.statements.append(len(transaction.capture.sink.changes))
        transaction.capture.sink.changes.append(Statement(sql, list(parameters), settings))

    def fail(self, error: sqlite3.Error, info: StatementInfo) -> NoReturn:
        """Raise the appropriate error for a failed statement."""
        transaction = self._transaction
        transaction.pausing.raise_if_interrupted(error)
        if transaction.state is State.WRITING and not has_open_transaction(transaction.connection):
            # SQLite rolls back automatically after an interrupt, a full disk or an I/O error.
            transaction.die(OperationalError(f"the transaction was rolled back by SQLite: {error}. Retry it"))
            raise error
        cause, transaction.capture.sink.error = transaction.capture.sink.error, None
        if cause is not None:
            raise cause from None
        if transaction.authorizer.refusal:
            raise NotReplicable(transaction.authorizer.refusal) from None
        if isinstance(error, sqlite3.IntegrityError) and transaction.state is not State.IDLE:
            # The statement has conflicted with an existing row, which amounts to reading that row.
            transaction.read_set.add_tables(info.reads | info.writes)
        raise error
