"""StatementInterceptor decides what happens to each statement of one connection: read, capture, replay or refuse.

Rules: order of changes, key blocks, schema entries, host's write lock.

Errors about BEGIN, COMMIT and savepoints have SQLite's own words, as on Django's backend.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from django.db.utils import OperationalError

from raftlog.backends.sqlite3.connection import GuardedCursor
from raftlog.backends.sqlite3.fast_insert import FastInsert
from raftlog.backends.sqlite3.keys import TransactionKeys
from raftlog.backends.sqlite3.statement_pragmas import read_pragmas
from raftlog.backends.sqlite3.statements import StatementInfo, describe, savepoint_name
from raftlog.backends.sqlite3.transaction import Transaction
from raftlog.backends.sqlite3.virtual_tables import travelling
from raftlog.backends.statements import Kind
from raftlog.backends.transaction import State
from raftlog.client.exceptions import NotReplicable
from raftlog.state_machine.sqlite.schema import FILL_OTHERWISE
from raftlog.state_machine.sqlite.virtual_tables import read_virtual_tables
from raftlog.state_machine.transactions.table_schema import UnsupportedTable, quoted
from raftlog.state_machine.transactions.write_set import SequenceSet, Statement

MAX_STATEMENTS: Final = 4096  # whose descriptions are kept
MAX_REDONE: Final = 64  # changes that a transaction makes again to get the cluster's write lock


class StatementInterceptor(Transaction):
    """Every statement of one raw connection passes through here. Each public method takes the connection's lock."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self.keys: TransactionKeys = TransactionKeys(self)
        self.fast_insert = FastInsert(self, self.keys)
        # Statements go into the entry as such, as the copy of a table does. Changes: DatabaseWrapper.replaying().
        self.replays_next = False
        self._statements: dict[str, StatementInfo] = {}  # by text; only the connection's thread uses it
        # How many captured changes stay if the running statement fails. Changes: _captured(), _one_by_one().
        self._undone_to = 0

    # Statements

    def execute(self, cursor: GuardedCursor, sql: str, parameters: Any) -> None:
        info = self._statements.get(sql) or self._describe(sql)
        kind = info.kind
        cursor.clear()
        with self.lock:
            if self._deadline is not None:
                self._deadline.expire_if_passed()
            if kind is Kind.WRITE and (keys := self.fast_insert.add(sql, parameters)):
                cursor.inserted(keys)
                return
            if self.held and kind not in (Kind.COMMIT, Kind.ROLLBACK):
                self.run_held()
            if kind is Kind.OTHER:  # perhaps a PRAGMA
                sql = self._before_pragma(sql, info)
            if self.replays_next or kind is Kind.SCHEMA:
                self._schema(cursor, sql, parameters, info)
            elif kind is Kind.READ or kind is Kind.OTHER:
                self._read(cursor, sql, parameters, info)
            elif kind is Kind.WRITE:
                self._write(cursor, sql, [parameters], info, is_many=False)
            elif kind is Kind.EXPLAIN:
                self.raise_if_dead()
                with self.internal():
                    cursor.run(sql, parameters)
                    cursor.read_ahead()
            elif kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK):
                self._begin_or_end(kind)
            else:
                self._savepoint(kind, savepoint_name(sql))

    def _before_pragma(self, sql: str, info: StatementInfo) -> str:
        """Prepare the connection for a PRAGMA, and return the statement to run."""
        self._enforced = None
        self.has_own_settings = True
        # A SELECT lets SQLite notice a schema that the node has changed. A PRAGMA does not.
        self.execute_internally("SELECT 1 FROM main.sqlite_master LIMIT 0")
        if info.sets_temp_store:
            # A change of temp_store silently drops the TEMP triggers, and later writes would not be captured.
            if self.state is not State.IDLE:
                return ""  # the open transaction needs its triggers, and the setting only affects speed
            with self.internal():
                self.capture.drop_all()
        return sql

    def executemany(self, cursor: GuardedCursor, sql: str, rows: list[Any]) -> None:
        info = self._statements.get(sql) or self._describe(sql)
        cursor.clear()
        with self.lock:
            self.run_held()
            if info.kind is Kind.WRITE:
                self._write(cursor, sql, rows, info, is_many=True)
            else:
                self.authorizer.preparing = info
                sqlite3.Cursor.executemany(cursor, sql, rows)

    def _describe(self, sql: str) -> StatementInfo:
        try:
            info = describe(sql)
        except ValueError as error:
            raise NotReplicable(str(error)) from None
        if len(self._statements) >= MAX_STATEMENTS:
            self._statements.clear()
        self._statements[sql] = info
        return info

    def _read(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        """Run a statement that should write nothing. Some do: SpatiaLite's functions change the schema."""
        if self.applies:
            with self.internal():
                cursor.run(sql, parameters)
            return
        if self.state is not State.IDLE:
            self.raise_if_dead()
            # A PRAGMA too: inside a transaction `foreign_keys = OFF` must do nothing, as Django expects.
            self.open_snapshot()
        authorizer = self.authorizer
        authorizer.preparing = info
        failure = self._failure_of(cursor, sql, parameters)
        if authorizer.refusal and self._learn_virtual_tables():
            # A module that opens a derived table prepares to write, too. The authorizer did not know this table.
            failure = self._failure_of(cursor, sql, parameters)
        if authorizer.refusal and info.kind is Kind.READ:
            self._schema(cursor, sql, parameters, info)
        elif failure is not None:
            self._fail(failure, info)
        if self.state is not State.IDLE and info.kind is Kind.READ:
            self.read_set.add(info, parameters)

    def _failure_of(self, cursor: GuardedCursor, sql: str, parameters: Any) -> sqlite3.Error | None:
        self.authorizer.refusal = ""
        try:
            cursor.run(sql, parameters)
        except sqlite3.Error as error:
            return error
        return None

    def _learn_virtual_tables(self) -> bool:
        """Read the derived tables anew for the authorizer. Returns whether they have changed."""
        known = self.authorizer.virtual_tables
        with self.internal():
            self.authorizer.virtual_tables = read_virtual_tables(lambda query: self._cursor.execute(query).fetchall())
        return self.authorizer.virtual_tables != known

    def _write(self, cursor: GuardedCursor, sql: str, runs: list[Any], info: StatementInfo, *, is_many: bool) -> None:
        """Run the statement once for each item of `runs`, which are its parameters. `is_many`: by executemany()."""
        self.raise_if_dead()
        run = partial(self._captured, cursor, sql, runs, info, is_many)
        if self.in_autocommit:
            self.alone(run, sql)
            return
        can_conflict = not info.adds_rows_only or self._draws_keys(info)
        if self.state is not State.WRITING:
            self._start_writing(can_conflict=can_conflict)
        elif can_conflict and self._wants_cluster_write_lock():
            self.pause(self.cluster.take)
        run()

    def _wants_cluster_write_lock(self) -> bool:
        """The transaction has added rows, and now it changes others. Nobody would run it again after a conflict."""
        if self.applies or self.cluster.is_settled or len(self.capture.sink.changes) > MAX_REDONE:
            return False
        return self.can_pause() and self.cluster.is_wanted(can_conflict=True)

    def _draws_keys(self, info: StatementInfo) -> bool:
        """Whether an INSERT may take keys from a table's own counter. Another host may take the same ones."""
        if self.applies or self.cluster.is_settled:
            return False
        if info.inserts_into is None:
            return True
        table, columns = info.inserts_into
        with self.internal():
            if self.capture.schema.has_triggers() or self.capture.schema.virtual_tables.named(table):
                return True
        key = self.counted_column(table)
        return bool(key) and key.lower() not in columns

    def _run_alone(self, run: Callable[[], None], attempt: int) -> None:
        self.state = State.BEGUN
        try:
            self._start_writing(attempt=attempt)
            run()
            self.commit()
        except BaseException:
            self.rollback()
            raise

    def _captured(self, cursor: GuardedCursor, sql: str, runs: list[Any], info: StatementInfo, is_many: bool) -> None:
        """Run a writing statement. Changes that SQLite undoes are no longer captured.

        SQLite asks the authorizer when it prepares a statement. Where the authorizer finds tables without triggers, it
        refuses. Then the triggers are made, and the statement runs again.
        """
        authorizer = self.authorizer
        if info.replaces:
            with self.internal():
                self.capture.see_replaced()
        self._undone_to = len(self.capture.sink.changes)
        while True:
            authorizer.preparing, authorizer.may_write = info, True
            authorizer.captured, authorizer.virtual_tables = self.capture.installed, self.capture.schema.virtual_tables
            authorizer.refusal = ""
            authorizer.missing = set()
            try:
                self._run_write(cursor, sql, self._one_by_one(info, sql, runs), info, is_many)
                break
            except sqlite3.Error as error:
                self.capture.sink.cut(self._undone_to)
                if not authorizer.missing:
                    self._fail(error, info)
            finally:
                authorizer.may_write = False
            self._install(authorizer.missing)
        if not self.applies:
            for parameters in runs:
                self.read_set.add(info, parameters)

    def _install(self, tables: set[str]) -> None:
        with self.internal():
            for table in sorted(tables):
                try:
                    self.capture.install(table)
                except UnsupportedTable as error:
                    raise NotReplicable(str(error)) from None

    def _run_write(self, cursor: GuardedCursor, sql: str, runs: Iterator[Any], info: StatementInfo, many: bool) -> None:
        before = self._sequences() if info.sets_sequence else {}
        if many:
            sqlite3.Cursor.executemany(cursor, sql, runs)
        else:
            for parameters in runs:
                cursor.run(sql, parameters)
        if cursor.description is not None:  # RETURNING: its rows would go with the rollback
            cursor.read_ahead()
        after = self._sequences() if info.sets_sequence else {}
        for table in sorted(before.keys() | after.keys()):
            if before.get(table) != after.get(table):
                self.capture.sink.changes.append(SequenceSet(table, after.get(table)))

    def _one_by_one(self, info: StatementInfo, sql: str, runs: list[Any]) -> Iterator[Any]:
        """Yield the parameters of each run. A run that has written to a derived table becomes a step of the entry."""
        virtual_tables = self.capture.schema.virtual_tables
        for parameters in runs:
            # SQLite undoes only the run that failed. The runs before it stay captured.
            self._undone_to = len(self.capture.sink.changes)
            steps = []
            if virtual_tables.named(info.target):
                with self.internal():
                    steps.append(travelling(self._cursor, virtual_tables, info, sql, parameters))
            yield parameters
            self.capture.sink.changes += steps

    def _sequences(self) -> dict[str, int]:
        with self.internal():
            return dict(self._cursor.execute("SELECT name, seq FROM main.sqlite_sequence").fetchall())

    def _schema(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        """DDL, and the copies of a schema editor, go into the entry as statements (rule: schema entries)."""
        self.raise_if_dead()
        if self.applies and self.state is State.IDLE:
            self.check_end(has_changes=True)
            self._read(cursor, sql, parameters, info)  # the state machine's own preparations
        else:
            self.replay_in_entry(partial(self._replay, cursor, sql, parameters, info), sql)

    def _begin_schema_change(self) -> None:
        if self.state is not State.WRITING:
            super()._begin_schema_change()
            self._start_writing()

    def _replay(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        authorizer = self.authorizer
        if self.applies:  # it ends with the command's savepoint, or with the transaction
            self._savepoint(Kind.SAVEPOINT, "raftlog_statement")
        with self.internal():
            settings = read_pragmas(self._cursor)
            self.altering.note_definitions()
            self.capture.drop()
        authorizer.preparing, authorizer.may_write, authorizer.is_replayed = info, True, True
        authorizer.refusal = ""
        self.capture.sink.enabled, self.capture.sink.muted = False, True
        try:
            cursor.run(sql, parameters)
        except sqlite3.Error as error:
            self._fail(error, info)
        finally:
            authorizer.may_write = authorizer.is_replayed = False
            cursor.read_ahead()
            self.capture.sink.muted = False
            self.capture.sink.enabled = self.state is State.WRITING
        if info.makes_trigger and (refused := self.capture.schema.virtual_tables.refused):
            reason = f"{min(refused.values())}, so other hosts cannot follow it. {FILL_OTHERWISE}"
            if self.applies:  # the transaction holds other entries, too
                self._savepoint(Kind.ROLLBACK_TO, "raftlog_statement")
            else:
                self.die(NotReplicable(reason))
            raise NotReplicable(reason)
        self.altering.after_statement(info.writes)
        self.capture.sink.changes.append(Statement(sql, list(parameters), settings))

    @contextmanager
    def reading_to_write(self) -> Iterator[None]:
        """Inside, the transaction reads rows that it will write: a select_for_update() query.

        It takes the cluster's write lock first, and its reads are certified at every isolation level.
        """
        with self.lock:
            if self.state is State.BEGUN and not self.applies:
                self.cluster.before_write(attempt=0, can_conflict=True)
            read_set = self.read_set
            read_set.locks = True
        try:
            yield
        finally:
            read_set.locks = False

    def lock_schema(self) -> None:
        """The cluster's write lock comes through the log, so do not wait for it with this host's write lock."""
        with self.lock:
            self.changes_schema = True
            self.end_deadline()
            if self.state in (State.IDLE, State.BEGUN):
                super().lock_schema()

    def unlock_schema(self) -> None:
        with self.lock:
            self.changes_schema = False
            super().unlock_schema()

    # Transaction control

    def _begin_or_end(self, kind: Kind) -> None:
        if kind is not Kind.BEGIN:
            if self.state is State.IDLE:
                raise sqlite3.OperationalError(f"cannot {kind.value} - no transaction is active")
            self.check_end()
            (self.commit if kind is Kind.COMMIT else self.rollback)()
        elif self.state is not State.IDLE:
            raise sqlite3.OperationalError("cannot start a transaction within a transaction")
        elif self.applies:
            self._start_writing()
        else:
            self.cluster.at_begin()
            self.state = State.BEGUN

    def _savepoint(self, kind: Kind, name: str) -> None:
        """SAVEPOINT, RELEASE or ROLLBACK TO. SQLite hears of savepoints only once it has a transaction."""
        self.raise_if_dead()
        places = [place for place, (known, _) in enumerate(self._savepoints) if known == name]
        if kind is not Kind.SAVEPOINT and not places:
            raise sqlite3.OperationalError(f"no such savepoint: {name}")
        if self.in_autocommit:
            raise NotReplicable("a savepoint outside of a transaction would commit on this host alone; use atomic()")
        if self.state in (State.IDLE, State.BEGUN):
            self.state = State.BEGUN
        else:
            self.execute_internally(f"{kind.value.upper()} {quoted(name)}")
        if kind is Kind.SAVEPOINT:
            self._savepoints.append((name, len(self.capture.sink.changes)))
        elif kind is Kind.RELEASE:
            del self._savepoints[places[-1] :]
        else:
            self._rollback_to(places[-1])

    def _rollback_to(self, place: int) -> None:
        _, length = self._savepoints[place]
        del self._savepoints[place + 1 :]
        if self.state is State.WRITING:
            if not self.applies:
                self.read_set.undone(self.capture.sink.changes[length:], self.capture.sink.table_schemas)
            self.capture.sink.cut(length)
            with self.internal():
                self.capture.sync()

    # Failures

    def _fail(self, error: sqlite3.Error, info: StatementInfo) -> None:
        """Raise the right error for a failed statement."""
        self._raise_if_expired(error)
        if self.state is State.WRITING and not self.connection.in_transaction:
            # SQLite rolls back by itself after an interrupt, a full disk, an I/O error.
            self.die(OperationalError(f"the transaction was rolled back by SQLite: {error}. Run it again"))
            raise error
        cause, self.capture.sink.error = self.capture.sink.error, None
        if cause is not None:
            raise cause from None
        if self.authorizer.refusal:
            raise NotReplicable(self.authorizer.refusal) from None
        if isinstance(error, sqlite3.IntegrityError) and self.state is not State.IDLE:
            self.read_set.failed(info)
            self.keys.collided()
        raise error
