"""The life cycle of a transaction on SQLite: BEGIN, taking the host's write lock, and committing through the log.

A transaction begins as a reader. Its first write takes the locks, and proceeds only if what it has read is unchanged.

Every use of the connection holds its `lock`, including when the watchdog thread aborts a transaction.

Rules: reads before writes, host's write lock.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable
from typing import Any, Final

from raftlog.backends.sqlite3 import modules
from raftlog.backends.sqlite3.altering import Altering
from raftlog.backends.sqlite3.applier import TransactionApplier
from raftlog.backends.sqlite3.authorizer import Authorizer
from raftlog.backends.sqlite3.capture import Capture, changed_rows
from raftlog.backends.sqlite3.connection import Connection
from raftlog.backends.sqlite3.connection_lock import ConnectionLock, Deadline
from raftlog.backends.sqlite3.database_state import DatabaseState
from raftlog.backends.sqlite3.file import DatabaseFile
from raftlog.backends.sqlite3.pause import redo
from raftlog.backends.sqlite3.read_set import ReadSet
from raftlog.backends.sqlite3.savepoints import Savepoints
from raftlog.backends.sqlite3.write_lock import WriteLock, watchdog
from raftlog.backends.statements import Kind
from raftlog.backends.transaction import BaseTransaction, State
from raftlog.client import effects
from raftlog.client.exceptions import NotReplicable, TransactionConflict, WriteLockTimeout, retry_error
from raftlog.client.node_log import NodeLog
from raftlog.client.transaction_log import TransactionLog
from raftlog.conf import load_settings
from raftlog.state_machine.sqlite.config import guard_shadows
from raftlog.state_machine.transactions.certify import ApplyResult, Refused, check_unchanged_since
from raftlog.state_machine.transactions.table_schema import TableSchema, quoted
from raftlog.state_machine.transactions.write_set import FOREIGN_KEYS_OFF, Statement, StepBuilder, WriteSet

MAX_HELD: Final = 64  # rows that the insert fast path may hold back

# A table, some of its columns, and values that at most one row may have in those columns.
UniqueValues = tuple[str, tuple[str, ...], tuple[Any, ...]]


class Transaction(BaseTransaction):
    """The state, locks and captured changes of one connection's transaction. See BaseTransaction."""

    altering: Altering
    applier: TransactionApplier

    def __init__(
        self, connection: Connection, write_lock: WriteLock, log: TransactionLog, file: DatabaseFile, **options: Any
    ) -> None:
        super().__init__(log, **options)
        self.connection = connection
        self.file = file
        self.write_lock = write_lock
        self.write_lock_timeout: float | None = None  # DatabaseWrapper sets this from OPTIONS
        self.lock = ConnectionLock(self.raise_if_expired)
        self.authorizer = Authorizer(self.lock)
        self.capture = Capture(connection, self.max_bytes)
        self.applier = TransactionApplier(connection)
        self.read_set = ReadSet(self.capture.schema)
        # For raftlog's own statements, inside internal().
        self.cursor = connection.cursor(sqlite3.Cursor)
        self.cursor.row_factory = None
        self.altering = Altering(self.cursor, self.applier, self.capture)
        self.database = DatabaseState(
            self.cursor,
            self.authorizer,
            self.capture.schema,
            self.applier.versions,
            lambda each: self.log.connected(each),
        )
        self.savepoints = Savepoints(self.execute_internally)
        # The keys and unique values of captured rows that SQLite has not seen yet (rule: insert fast path).
        # FastInsert.add() adds to it, and _roll_back_locally() clears it.
        self.held: set[UniqueValues] = set()
        # The deadline of the last writing transaction, or None if it has none or its interrupt has been raised.
        self._deadline: Deadline | None = None
        # Whether a schema editor is open, in which case transactions have no deadline.
        self.changes_schema = False
        # Whether this is the node's own connection. DatabaseWrapper sets it.
        self.belongs_to_node = False
        # Whether the application may have set a PRAGMA since DatabaseWrapper.connect().
        self.has_own_settings = True
        connection.set_authorizer(self.authorizer)
        guard_shadows(connection)

    # raftlog's own statements

    def internal(self) -> Authorizer:
        return self.authorizer

    def execute_internally(self, sql: str) -> None:
        with self.internal():
            self.cursor.execute(sql)

    def has_lost_its_file(self) -> bool:
        """Return whether the connection is idle and must be reopened on a replaced file (rule: installed snapshots)."""
        return self.state is State.IDLE and not (self.applies or self.manual or self.file.is_same())

    # Begin

    def open_snapshot(self) -> None:
        """Begin a read transaction in SQLite, unless one is already open."""
        if self.state is not State.BEGUN:
            return
        self.file.check()
        self.execute_internally("BEGIN")
        self.state = State.OPEN
        self.savepoints.recreate()

    def start_writing(self, *, can_conflict: bool = True, attempt: int = 0) -> None:
        """Take the write locks for the first write, and check that what the transaction has read is unchanged.

        The arguments are those of TransactionWriteLock.before_write() (rule: cluster's write lock).
        """
        if self.state is State.IDLE:
            self.state = State.BEGUN
        self.read_ahead()
        self.file.check()
        can_conflict = can_conflict or bool(self.read_set)
        if not self.applies:
            self.lock.outside(self.cluster.before_write, attempt=attempt, can_conflict=can_conflict)
        self.lock.outside(self.write_lock.take, ahead=self.cluster.is_held)
        try:
            self._begin_with_write_lock()
        except TransactionConflict as conflict:
            effects.note_conflict()
            self.die(conflict)
            raise
        except BaseException:
            self._abandon()
            raise
        self.capture.sink.clear(enabled=True)
        self.state = State.WRITING
        self._deadline = None
        if self.write_lock_timeout is not None and not self.applies and not self.changes_schema:
            self._deadline = Deadline(self.lock, self.connection.interrupt, lambda: self.die(self._expiry()))
            watchdog.watch(self.write_lock, self.write_lock_timeout, self._deadline.passed)

    def check_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.expire_if_passed()

    def end_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.end()

    def read_ahead(self) -> None:
        """Fetch the rest of every open result, because an unfinished statement pins an old snapshot."""
        with self.lock:
            for cursor in self.connection.given_cursors():
                cursor.read_ahead()

    def _begin_with_write_lock(self) -> None:
        with self.internal():
            has_read = self.state is State.OPEN and bool(self.read_set)
            seen = self.applier.applied_index if has_read and self.database.tables_exist() else 0
            if self.connection.in_transaction:
                self.cursor.execute("ROLLBACK")
            if not self.database.tables_exist():
                self.applier.make_tables()
            self.capture.renew()
            is_another = self.capture.schema.version != self.database.noticed_version and self.database.notice_cluster()
            self.cursor.execute("BEGIN IMMEDIATE")
            self.applier.versions.forget()
            self.savepoints.recreate()
            self.base = self.applier.applied_index
            if has_read and (self.base < seen or is_another):
                raise retry_error("another snapshot of the database was installed in the meantime")
            if has_read and self.base != seen:
                self._check_since(seen, (), "before its first write")

    def _check_since(self, base: int, changed: Iterable[tuple[TableSchema, Any, Any]], when: str) -> None:
        """Raise TransactionConflict if an entry after `base` changed something that the transaction read or wrote."""
        reads = self.read_set.settle()
        rows, tables = list(reads.rows), set()
        for table_schema, old, _ in changed:
            tables.add(table_schema.name)
            if old is not None:
                rows.append((table_schema.name, table_schema.key_of(old)))
        try:
            check_unchanged_since(self.applier.versions, base, sorted(reads.tables), rows, tables)
        except Refused as refused:
            raise retry_error(f"{refused}, {when}") from None

    def _run_alone(self, run: Callable[[], None], attempt: int) -> None:
        self.state = State.BEGUN
        try:
            self.start_writing(attempt=attempt)
            run()
            self.commit()
        except BaseException:
            self.rollback()
            raise

    # Schema changes

    def _begin_schema_change(self) -> None:
        if self.state is not State.WRITING:
            super()._begin_schema_change()
            self.start_writing()

    def lock_schema(self) -> None:
        """The cluster's write lock is granted through the log, so never wait for it with the host's write lock held."""
        with self.lock:
            self.changes_schema = True
            self.end_deadline()
            if self.state in (State.IDLE, State.BEGUN):
                super().lock_schema()

    def unlock_schema(self) -> None:
        with self.lock:
            self.changes_schema = False
            super().unlock_schema()

    # Savepoints

    def savepoint(self, kind: Kind, name: str) -> None:
        """Run SAVEPOINT, RELEASE or ROLLBACK TO. SQLite is only told once it has a transaction of its own."""
        self.raise_if_dead()
        self.savepoints.check(kind, name)
        if self.in_autocommit:
            raise NotReplicable("a savepoint outside a transaction would commit on this host only; use atomic()")
        if self.state in (State.IDLE, State.BEGUN):
            self.state = State.BEGUN
        else:
            self.execute_internally(f"{kind.value.upper()} {quoted(name)}")
        change_count = self.savepoints.record(kind, name, len(self.capture.sink.changes))
        if kind is Kind.ROLLBACK_TO and self.state is State.WRITING:
            self._rollback_to(change_count)

    def _rollback_to(self, change_count: int) -> None:
        sink = self.capture.sink
        if not self.applies:
            self.read_set.undone(sink.changes[change_count:], sink.table_schemas)
        sink.cut(change_count)
        with self.internal():
            self.capture.sync()

    # Rows held by the insert fast path

    def may_hold(self, count: int) -> bool:
        """Return whether `count` more rows can be held until the commit or the next statement of another kind."""
        if self.manual or self.savepoints.open or self.state not in (State.BEGUN, State.OPEN):
            return False
        return len(self.capture.sink.changes) + count <= MAX_HELD

    def run_held(self) -> None:
        """Insert the held rows so that the next statement sees them. Like a first write, raises TransactionConflict."""
        if self.held:
            self.pause(lambda: None)

    # Pause

    def can_pause(self) -> bool:
        """Schema statements are never run twice. They hold an exclusive lock, so no other entry can intervene."""
        return not any(isinstance(change, Statement) for change in self.capture.sink.changes)

    def pause(self, work: Callable[[], object]) -> None:
        """Roll back, call `work` without the host's write lock, and redo the captured changes (see pause.py).

        Raises TransactionConflict if anything that the transaction read or wrote has changed in the meantime.
        Exceptions from `work` propagate.
        """
        sink, schema = self.capture.sink, self.capture.schema
        changes, table_schemas, version = sink.changes, dict(sink.table_schemas), schema.version
        savepoints, base = self.savepoints.open, self.base
        self.read_set.settle()
        self.read_ahead()
        self._roll_back_locally()
        self.write_lock.release()
        self.state = State.BEGUN
        try:
            work()
            self.savepoints.open = []
            self.start_writing(can_conflict=False)
            with self.internal(), sink.muting():
                if self.base != base:
                    self._check_since(base, changed_rows(changes, table_schemas), "while the write lock was released")
                if schema.version != version and version != -1:
                    raise retry_error("the schema changed while the write lock was released")
                redo(self.cursor, changes, table_schemas, savepoints, schema)
        except BaseException as error:
            if isinstance(error, TransactionConflict):
                effects.note_conflict()
            self.die(error if isinstance(error, TransactionConflict) else TransactionConflict(str(error)))
            raise
        sink.table_schemas.update(table_schemas)
        sink.changes, sink.enabled = changes, True
        self.savepoints.open = savepoints

    # Commit and rollback

    def commit(self) -> None:
        """End the transaction, through the log if it changed anything. Raises an error unless the entry is applied."""
        with self.lock:
            self.check_end(has_changes=bool(self.capture.sink.changes))
            if self.state is State.DEAD:
                self._end_dead()
            elif self.state is not State.WRITING and not self.held:
                if self.connection.in_transaction:
                    self.execute_internally("COMMIT /* raftlog */")
                self._reset()
            elif self.applies:
                self.execute_internally("COMMIT /* raftlog */")
                self.capture.committed()
                self._abandon()
            else:
                self.read_ahead()
                self._commit_changes()

    def _gather(self) -> WriteSet | None:
        self.file.check()
        with self.internal():
            sink = self.capture.sink
            builder = StepBuilder(sink.table_schemas)
            builder.add_all(sink.changes)
            if not builder.changes_anything:
                return None
            enforced = self.database.foreign_keys_enforced()
            if enforced and not self.held:
                self.capture.check_foreign_keys()
            reads = self.read_set.settle(targets_only=self.snapshot_isolation)
            return self.write_set(builder, reads, 0 if enforced else FOREIGN_KEYS_OFF)

    def _dry_run(self, write_set: WriteSet) -> None:
        if self.authorizer.modules and isinstance(self.log, NodeLog):
            modules.require(load_settings(), self.authorizer.modules)
        with self.capture.sink.muting():
            super()._dry_run(write_set)

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        if not self.log.holds_write_lock:
            self.write_lock.release()
            return self.lock.outside(self.log.commit, write_set, body, self.applier)
        with self.internal(), self.capture.sink.muting():
            if write_set.is_schema:
                self.capture.drop()
                self.capture.rolled_back()
            return self.log.commit(write_set, body, self.applier)

    def rollback(self) -> None:
        with self.lock:
            super().rollback()

    def _roll_back_locally(self) -> None:
        self.end_deadline()
        self.held = set()
        with self.internal():
            if self._deadline is not None and self._deadline.has_interrupted:
                # After an interrupt, SQLite also interrupts every new statement until all open ones have ended.
                for cursor in self.connection.given_cursors():
                    cursor.lose(self._expiry())
            if self.connection.in_transaction:
                self.cursor.execute("ROLLBACK")
            self.capture.sink.clear()
            self.capture.rolled_back()

    def _abandon(self) -> None:
        try:
            if self.state is State.WRITING or self.connection.in_transaction:
                self._roll_back_locally()
        finally:
            self.write_lock.release()
            self._reset()

    def _reset(self) -> None:
        self.state = State.IDLE
        self._death = None
        self.savepoints.open.clear()
        self.authorizer.modules.clear()
        self.capture.sink.clear()
        self.altering.clear()
        self.keys.used()
        self.read_set = ReadSet(self.capture.schema)
        self.cluster.release()

    def prepare_for_reuse(self) -> None:
        """Prepare the connection for reuse by any thread after Django has closed it (see kept.py)."""
        with self.lock:
            self._abandon()
            self.manual = False
            self.connection.reset()

    def close(self) -> None:
        """Close the files of an idle connection. This avoids the log, which may no longer exist after a test."""
        self.write_lock.close()
        self.connection.close_files()

    def raise_if_expired(self, error: BaseException) -> None:
        """Raise WriteLockTimeout if `error` is an interrupt from the watchdog."""
        is_interrupt = getattr(error, "sqlite_errorname", "") == "SQLITE_INTERRUPT"
        if not is_interrupt or self._deadline is None or not self._deadline.has_interrupted:
            return
        if self.state is not State.IDLE:
            self.die(self._expiry())
        self._deadline = None
        raise self._expiry() from error

    def _expiry(self) -> WriteLockTimeout:
        return WriteLockTimeout(
            f"the transaction held the write lock for longer than {self.write_lock_timeout} s and was rolled back; "
            "do slow work before the first write, or use smaller transactions"
        )
