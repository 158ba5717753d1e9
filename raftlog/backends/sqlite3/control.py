"""Control decides what happens to each statement of one connection: read, capture, replay or refuse.

Rules: order of changes, key blocks, schema entries, host's write lock.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from django.db.utils import OperationalError

from raftlog.backends.sqlite3.connection import GuardedCursor
from raftlog.backends.sqlite3.derive import travelling
from raftlog.backends.sqlite3.keys import TransactionKeys
from raftlog.backends.sqlite3.statements import StatementInfo, describe, savepoint_name
from raftlog.backends.sqlite3.transaction import Transaction
from raftlog.backends.sqlite3.untried import UntriedRows
from raftlog.backends.statements import Kind
from raftlog.backends.transaction import State
from raftlog.client.exceptions import NotReplicable
from raftlog.state_machine.derived import read_derived
from raftlog.state_machine.shapes import FILL_OTHERWISE, UnsupportedTable, quoted
from raftlog.state_machine.sqlite_settings import read_pragmas
from raftlog.state_machine.write_set import Derive, SequenceSet, Statement

MAX_STATEMENTS: Final = 4096  # whose descriptions are kept
MAX_REDONE: Final = 64  # changes that a transaction makes again to get the cluster's write lock

_execute = sqlite3.Cursor.execute
_executemany = sqlite3.Cursor.executemany


class Control(Transaction):
    """Every statement of one raw connection passes through here."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self.keys: TransactionKeys = TransactionKeys(self)
        self.untried_rows = UntriedRows(self)
        # A schema editor is copying a table: the next statement is replayed. Changes: DatabaseWrapper.replaying().
        self.replays_next = False
        self._statements: dict[str, StatementInfo] = {}
        self._handlers: dict[Kind, Callable[[GuardedCursor, str, Any, StatementInfo], None]] = {
            Kind.READ: self._read,
            Kind.OTHER: self._read,
            Kind.WRITE: self._write,
            Kind.SCHEMA: self._schema,
            Kind.BEGIN: self._begin,
            Kind.COMMIT: self._end,
            Kind.ROLLBACK: self._end,
            Kind.SAVEPOINT: self._savepoint,
            Kind.RELEASE: self._release,
            Kind.ROLLBACK_TO: self._rollback_to,
            Kind.EXPLAIN: self._explain,
        }

    # Statements

    def execute(self, cursor: GuardedCursor, sql: str, parameters: Any) -> None:
        info = self._statements.get(sql) or self._describe(sql)
        cursor._rows = cursor._loss = None
        with self.lock:
            if self._deadline is not None:
                self._deadline.expire_if_passed()
            if info.kind not in (Kind.COMMIT, Kind.ROLLBACK):
                self.run_held()
            if info.kind is Kind.OTHER:  # perhaps a PRAGMA
                self._enforced = None
                self.has_own_settings = True
                self._see_schema()
            if self.replays_next:
                self._schema(cursor, sql, parameters, info)
                return
            if info.kind is Kind.READ and self.state is State.IDLE and not self.applies:
                self._run_read(cursor, sql, parameters, info)
                self._pending.add(cursor)
                return
            self._handlers[info.kind](cursor, sql, parameters, info)

    def executemany(self, cursor: GuardedCursor, sql: str, rows: Iterable[Any]) -> None:
        info = self._statements.get(sql) or self._describe(sql)
        cursor._rows = cursor._loss = None
        rows = list(rows)
        with self.lock:
            self.run_held()
            if info.kind is not Kind.WRITE:
                self.authorizer.preparing = info
                _executemany(cursor, sql, rows)
                return
            call = partial(_executemany, cursor, sql)
            self._write_with(cursor, info, lambda: call(self._one_by_one(info, sql, rows)), sql, rows)

    def _one_by_one(self, info: StatementInfo, sql: str, rows: list[Any]) -> Iterator[Any]:
        # SQLite undoes only the row that failed. The rows before it stay captured.
        for row in rows:
            self._undone_to = len(self.capture.sink.changes)
            steps = self._derive_steps(info, sql, row)
            yield row
            self.capture.sink.changes += steps

    def _execute_write(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        steps = self._derive_steps(info, sql, parameters)
        _execute(cursor, sql, parameters)
        self.capture.sink.changes += steps

    def _derive_steps(self, info: StatementInfo, sql: str, parameters: Any) -> list[Derive]:
        """The statement as a step of the entry, if it writes to a derived table. Raises NotReplicable."""
        derived = self.capture.schema.derived
        if not derived.named(info.target):
            return []
        with self.internal():
            return [travelling(self._cursor, derived, info, sql, parameters)]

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
        if self.applies:
            with self.internal():
                _execute(cursor, sql, parameters)
            return
        self.raise_if_dead()
        # A PRAGMA too: inside a transaction `foreign_keys = OFF` must do nothing, as Django expects.
        self.open_snapshot()
        try:
            self._run_read(cursor, sql, parameters, info)
        except sqlite3.Error as error:
            self._fail(error, info)
        self._pending.add(cursor)
        if self.state is not State.IDLE and info.kind is Kind.READ:
            self.observed.add(info, parameters)

    def _run_read(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        """Run a statement that should write nothing. Some do: SpatiaLite's functions change the schema."""
        authorizer = self.authorizer
        authorizer.preparing, authorizer.refusal = info, ""
        failure = self._failure_of(cursor, sql, parameters)
        if authorizer.refusal and self._learn_derived():
            # A module that opens a derived table prepares to write, too. Here the table was new.
            failure = self._failure_of(cursor, sql, parameters)
        if authorizer.refusal and info.kind is Kind.READ:
            self._schema(cursor, sql, parameters, info)
        elif failure is not None:
            raise failure

    def _failure_of(self, cursor: GuardedCursor, sql: str, parameters: Any) -> sqlite3.Error | None:
        self.authorizer.refusal = ""
        try:
            _execute(cursor, sql, parameters)
        except sqlite3.Error as error:
            return error
        return None

    def _learn_derived(self) -> bool:
        """Whether the authorizer knew other derived tables than there are."""
        known = self.authorizer.derived
        with self.internal():
            self.authorizer.derived = read_derived(lambda query: self._cursor.execute(query).fetchall())
        return self.authorizer.derived != known

    def _see_schema(self) -> None:
        """Let SQLite notice a schema that the node has changed. A SELECT does that, and a PRAGMA does not."""
        with self.internal():
            self._cursor.execute("SELECT 1 FROM main.sqlite_master LIMIT 0").fetchall()

    def _explain(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        self.raise_if_dead()
        with self.internal():
            _execute(cursor, sql, parameters)
            cursor.read_ahead()

    def _write(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        call: Callable[[], Any] = partial(self._execute_write, cursor, sql, parameters, info)
        if info.sets_sequence:
            call = partial(self._with_sequence, call)
        self._write_with(cursor, info, call, sql, [parameters])

    def _write_with(
        self, cursor: GuardedCursor, info: StatementInfo, call: Callable[[], Any], sql: str, runs: Sequence[Any]
    ) -> None:
        """`call` runs the statement once for each item of `runs`, which are its parameters."""
        self.raise_if_dead()
        if self.in_autocommit:
            self.alone(partial(self._run_write, cursor, info, call, runs), sql)
            return
        is_exposed = not info.adds_rows_only or self._draws_keys(info)
        if self.state is not State.WRITING:
            self._start_writing(is_exposed=is_exposed)
        elif is_exposed and self._wants_cluster_write_lock():
            self.pause(self.cluster.take)
        self._run_write(cursor, info, call, runs)

    def _wants_cluster_write_lock(self) -> bool:
        """The transaction has added rows, and now it changes others. Nobody would run it again after a conflict."""
        if self.applies or self.cluster.is_settled or len(self.capture.sink.changes) > MAX_REDONE:
            return False
        return self.can_pause() and self.cluster.is_wanted(is_exposed=True)

    def _draws_keys(self, info: StatementInfo) -> bool:
        """Whether an INSERT may take keys from a table's own counter. Another host may take the same ones."""
        if self.applies or self.cluster.is_settled:
            return False
        if info.inserts_into is None:
            return True
        table, columns = info.inserts_into
        with self.internal():
            if self.capture.schema.has_triggers() or self.capture.schema.derived.named(table):
                return True
            try:
                key = self.capture.schema.table(table).autoincrement
            except (KeyError, UnsupportedTable):  # the statement itself will say what is wrong
                return False
        return bool(key) and key.lower() not in columns

    def _run_write(
        self, cursor: GuardedCursor, info: StatementInfo, call: Callable[[], Any], runs: Sequence[Any]
    ) -> None:
        self._captured(cursor, info, call)
        if not self.applies:
            for parameters in runs:
                self.observed.add(info, parameters)

    def _run_alone(self, run: Callable[[], None], attempt: int) -> None:
        self.state = State.BEGUN
        try:
            self._start_writing(attempt=attempt)
            run()
        except BaseException:
            self.rollback()
            raise
        self.commit()

    def _captured(self, cursor: GuardedCursor, info: StatementInfo, call: Callable[[], Any]) -> None:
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
            authorizer.captured, authorizer.derived = self.capture.installed, self.capture.schema.derived
            authorizer.refusal = ""
            authorizer.missing = set()
            cursor._rows = None  # of an earlier run that met a conflict
            try:
                call()
                if cursor.description is not None:  # RETURNING: its rows would go with the rollback
                    cursor.read_ahead()
                return
            except sqlite3.Error as error:
                self.capture.sink.cut(self._undone_to)
                if not authorizer.missing:
                    self._fail(error, info)
            finally:
                authorizer.may_write = False
            self._install(authorizer.missing)

    def _install(self, tables: set[str]) -> None:
        with self.internal():
            for table in sorted(tables):
                try:
                    self.capture.install(table)
                except UnsupportedTable as error:
                    raise NotReplicable(str(error)) from None

    def _with_sequence(self, call: Callable[[], Any]) -> None:
        before = self._sequences()
        call()
        after = self._sequences()
        for table in sorted(before.keys() | after.keys()):
            if before.get(table) != after.get(table):
                self.capture.sink.changes.append(SequenceSet(table, after.get(table)))

    def _sequences(self) -> dict[str, int]:
        with self.internal():
            return dict(self._cursor.execute("SELECT name, seq FROM main.sqlite_sequence").fetchall())

    def _schema(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        """DDL, and the copies of a schema editor, go into the entry as statements (rule: schema entries)."""
        self.raise_if_dead()
        if self.applies and self.state is State.IDLE:
            self._read(cursor, sql, parameters, info)  # the state machine's own preparations
        else:
            self.replay_in_entry(partial(self._replay, cursor, sql, parameters, info), sql)

    def _begin_schema_change(self) -> None:
        if self.state is not State.WRITING:
            super()._begin_schema_change()
            self._start_writing()

    def _replay(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        authorizer = self.authorizer
        with self.internal():
            settings = read_pragmas(self._cursor)
            self.altering.note_definitions()
            self.capture.drop()
        authorizer.preparing, authorizer.may_write, authorizer.is_replayed = info, True, True
        authorizer.refusal = ""
        self.capture.sink.enabled, self.capture.sink.muted = False, True
        try:
            _execute(cursor, sql, parameters)
        except sqlite3.Error as error:
            self._fail(error, info)
        finally:
            authorizer.may_write = authorizer.is_replayed = False
            cursor.read_ahead()
            self.capture.sink.muted = False
            self.capture.sink.enabled = self.state is State.WRITING
        self._check_triggers(info)
        self.altering.after_statement(info.writes)
        self.capture.sink.changes.append(Statement(sql, list(parameters), settings))

    def _check_triggers(self, info: StatementInfo) -> None:
        """Raises NotReplicable for a new trigger that other hosts cannot follow."""
        if info.makes_trigger and (refused := self.capture.schema.derived.refused):
            self.die(NotReplicable(f"{min(refused.values())}, so other hosts cannot follow it. {FILL_OTHERWISE}"))
            self.raise_if_dead()

    @contextmanager
    def reading_to_write(self) -> Iterator[None]:
        """Inside, the transaction reads rows that it will write: a select_for_update() query.

        It takes the cluster's write lock first, and its reads are certified at every isolation level.
        """
        with self.lock:
            if self.state is State.BEGUN and not self.applies:
                self.cluster.before_write(attempt=0, is_exposed=True)
            observed = self.observed
            observed.locks = True
        try:
            yield
        finally:
            observed.locks = False

    def fence(self) -> None:
        """The cluster's write lock comes through the log, so do not wait for it with this host's write lock."""
        with self.lock:
            self.changes_schema = True
            self.end_deadline()
            if self.state in (State.IDLE, State.BEGUN):
                super().fence()

    def unfence(self) -> None:
        with self.lock:
            self.changes_schema = False
            super().unfence()

    # Transaction control

    def _begin(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        if self.state is not State.IDLE:
            raise sqlite3.OperationalError("cannot start a transaction within a transaction")
        if not self.applies:
            self.cluster.at_begin()
        self.state = State.BEGUN
        if self.applies:
            self._start_writing()

    def _end(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        if self.state is State.IDLE:
            raise sqlite3.OperationalError(f"cannot {info.kind.value} - no transaction is active")
        if info.kind is Kind.COMMIT:
            self.commit()
        else:
            self.rollback()

    def _savepoint(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        self.raise_if_dead()
        if self.state is State.IDLE:
            if not self.manual:
                raise NotReplicable(
                    "a savepoint outside of a transaction would commit on this host alone; use atomic()"
                )
            self.state = State.BEGUN
        name = savepoint_name(sql)
        if self.state is not State.BEGUN:
            self.execute_internally(f"SAVEPOINT {quoted(name)}")
        self._savepoints.append((name, len(self.capture.sink.changes)))

    def _release(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        self.raise_if_dead()
        position, name, _ = self._find_savepoint(sql)
        if self.state is not State.BEGUN:
            self.execute_internally(f"RELEASE {quoted(name)}")
        del self._savepoints[position:]

    def _rollback_to(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        self.raise_if_dead()
        position, name, length = self._find_savepoint(sql)
        if self.state is not State.BEGUN:
            self.execute_internally(f"ROLLBACK TO {quoted(name)}")
        del self._savepoints[position + 1 :]
        if self.state is State.WRITING:
            if not self.applies:
                self.observed.undone(self.capture.sink.changes[length:], self.capture.sink.shapes)
            self.capture.sink.cut(length)
            with self.internal():
                self.capture.sync()

    def _find_savepoint(self, sql: str) -> tuple[int, str, int]:
        name = savepoint_name(sql)
        for position, (known, length) in reversed(list(enumerate(self._savepoints))):
            if known == name:
                return position, name, length
        raise sqlite3.OperationalError(f"no such savepoint: {name}")

    # Failures

    def _fail(self, error: sqlite3.Error, info: StatementInfo) -> None:
        """Raise the right error for a failed statement."""
        if error.sqlite_errorname == "SQLITE_INTERRUPT":
            self._interrupted(error)
        if self.state is State.WRITING and not self.connection.in_transaction:
            # SQLite rolls back by itself after an interrupt, a full disk, an I/O error.
            self.die(OperationalError(f"the transaction was rolled back by SQLite: {error}"))
            raise error
        cause, self.capture.sink.error = self.capture.sink.error, None
        if cause is not None:
            raise cause from None
        if self.authorizer.refusal:
            raise NotReplicable(self.authorizer.refusal) from None
        if isinstance(error, sqlite3.IntegrityError):
            self.observed.failed(info)
            self.keys.collided()
        raise error
