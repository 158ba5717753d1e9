"""The life cycle of a transaction on SQLite: BEGIN, taking the write locks, and committing through the log.

    IDLE --BEGIN--> BEGUN --first read--> OPEN --first write--> WRITING --COMMIT or ROLLBACK--> IDLE

A deferred transaction begins as a reader. The transaction's first write takes the cluster's write lock and then this
host's, and proceeds only if what the transaction has read is unchanged. BEGIN IMMEDIATE and EXCLUSIVE take both locks
at once. An application's transaction is never committed locally: on commit the transaction is rolled back, and its
changes are proposed as an entry.

A transaction that raftlog would retry skips the cluster's write lock. Only such an *optimistic* one is ever PAUSED.

Every use of the connection holds its `lock`, including when the watchdog thread pauses or aborts a
transaction.

Rules: certification, reads before writes, host's write lock, cluster's write lock.
"""

import sqlite3
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from django.db.utils import IntegrityError

from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, Refused
from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.write_set import HAS_REPLAYS, HAS_STATEMENTS, CallGroup, WriteSet
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.capture.savepoints import Savepoints
from raftlog.backends.sqlite3.capture.triggers import Capture
from raftlog.backends.sqlite3.connection.authorizer import Authorizer
from raftlog.backends.sqlite3.connection.database_state import DatabaseState
from raftlog.backends.sqlite3.connection.file import DatabaseFile
from raftlog.backends.sqlite3.connection.raw import Connection
from raftlog.backends.sqlite3.locks.cluster_lock import TransactionWriteLock
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
from raftlog.backends.sqlite3.optimistic.dependencies import Dependencies
from raftlog.backends.sqlite3.optimistic.hold_watch import HoldWatch
from raftlog.backends.sqlite3.optimistic.pause import Pausing
from raftlog.backends.sqlite3.schema.modules import require_modules
from raftlog.backends.sqlite3.sql.statements import StatementInfo
from raftlog.backends.sqlite3.transaction.altering import AlteredTables, Classification
from raftlog.backends.sqlite3.transaction.rejection import would_recur
from raftlog.backends.sqlite3.transaction.sqlite_transaction import SQLiteTransaction
from raftlog.backends.transaction import BaseTransaction, State
from raftlog.client import effects, freshness
from raftlog.client.node_log import NodeLog
from raftlog.client.rejections import always_rejected, retry_error
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.write_lock import locked, lost
from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.database import (
    DatabaseLocked,
    NotReplicable,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
    WriteLockLost,
)
from raftlog.exceptions.proposals import WriteLockHeld
from raftlog.operations.ask import fetch_status
from raftlog.operations.status.report import NodeStatus
from raftlog.sql.statements import StatementKind

# Seconds that an optimistic transaction waits for the host's write lock, before queueing for the cluster's.
OPTIMISTIC_WAIT: Final = 0.5


class Transaction(BaseTransaction):
    """The state, locks and captured changes of one connection's transaction."""

    applier: TransactionApplier
    cluster_lock_class = TransactionWriteLock

    def __init__(
        self, connection: Connection, write_lock: WriteLock, log: TransactionLog, file: DatabaseFile, max_bytes: int
    ) -> None:
        super().__init__(log, max_bytes=max_bytes)
        self.connection = connection
        self.file = file
        self.authorizer = connection.authorizer
        self.cursor = connection.cursor(sqlite3.Cursor)  # for raftlog's own statements, inside internal()
        self.cursor.row_factory = None
        self.database = DatabaseState(self.cursor, self.authorizer)

        self.lock = connection.lock
        self.write_lock = write_lock  # the host's
        self.cluster_lock = self.cluster_lock_class(log, self.lock_timeout)

        self.capture = Capture(connection)
        self.applier = TransactionApplier(connection)
        self.altered_tables = AlteredTables(self.cursor, self.applier, self.capture)
        self.savepoints = Savepoints(self.execute_internally)
        self.dependencies = Dependencies(self.cursor, self.authorizer, self.capture, self.applier)
        self.sqlite = SQLiteTransaction(
            self.cursor, self.authorizer, self.database, self.capture, self.applier, self.savepoints, self.dependencies
        )

        self.hold_watch = HoldWatch(connection, self.cluster_lock, pause=self.pause, abort=self._abort_if_open)
        self.pausing = Pausing(
            connection, self.cursor, self.capture, self.savepoints, self.dependencies, self.hold_watch
        )
        self.lock.on_error = self.hold_watch.raise_if_interrupted

        # Whether the transaction began with BEGIN IMMEDIATE or EXCLUSIVE.
        self.is_immediate = False
        # Whether the transaction has held the cluster's write lock since such a BEGIN. The transaction then records no
        # read set, because its entry is rejected if any row at all has changed, and is never paused or moved to a later
        # state.
        self._is_sole_writer = False
        # Set whenever an entry is proposed. autocommit.py clears this before each attempt.
        self.has_proposed = False
        # The tables whose rows were written or dropped since a schema editor was opened, or None if none is open.
        self.tables_to_check: set[str] | None = None
        # The calls that a command worker has run in the transaction, once the worker is about to commit.
        self.group: CallGroup | None = None
        # Whether this is a command worker's connection. The worker's entries are rejected unless their leader still
        # leads, and no result is reported without an entry. So even a deposed leader's grant needs no confirmation.
        self.runs_commands = False
        # Whether this is the connection of the node or its worker. DatabaseWrapper and SQLiteGroup set this.
        self.belongs_to_node = False
        # Returns whether a TestCase has begun the open transaction. DatabaseWrapper sets this.
        self.is_of_test_case: Callable[[], bool] = lambda: False
        # Whether a statement may have changed rows without capturing them (rule: test cases).
        self.has_exempt_rows = False

    # raftlog's own statements

    def internal(self) -> Authorizer:
        return self.authorizer

    def execute_internally(self, sql: str) -> None:
        with self.internal():
            self.cursor.execute(sql)

    # Beginning and reading

    def begin(self, *, is_immediate: bool) -> None:
        """Begin an application's transaction. Raises like start_writing(), and then leaves no transaction open."""
        if not self.belongs_to_node:
            self._delay_shutdown()
        self.state = State.BEGUN
        self.is_immediate = is_immediate
        self.starts_work = True
        if (work := effects.current()) is not None:
            work.transactions += 1
        try:
            if is_immediate:
                self._wait_for_lock(self.cluster_lock.take)
                held = self.cluster_lock.held
                self._is_sole_writer = held is not None and not held.claim.is_schema_lock
                self.dependencies.read_set.is_recording = not self._is_sole_writer
                self.start_writing()
            elif work is not None and work.retries_under_lock:
                # A retry locks before reading, so that it cannot conflict again. SQLite never reports "database is
                # locked" at a deferred BEGIN, so after a timeout here, the first write waits for the lock again.
                with suppress(DatabaseLocked):
                    self._wait_for_lock(self.cluster_lock.take)
        except BaseException:
            self._abandon()
            raise

    def open_snapshot(self) -> None:
        """Begin a read transaction in SQLite, unless one is already open."""
        if self.state is not State.BEGUN:
            return
        self.wait_until_fresh()
        self.file.check()
        self.sqlite.begin_reading()
        self.state = State.OPEN
        self.savepoints.recreate()

    def _is_fresh_by_lock(self) -> bool:
        held = self.cluster_lock.held
        return held is not None and (held.is_fresh or self.runs_commands) and not held.loss

    def _wait_for_confirmation(self) -> None:
        self.lock.outside_sqlite(freshness.wait, self.log)

    def read_ahead(self) -> None:
        """Fetch the rest of every open result, because an unfinished statement pins an old snapshot."""
        with self.lock:
            for cursor in self.connection.application_cursors():
                cursor.read_ahead()

    def before_statement(self, info: StatementInfo | None = None, *, is_commit: bool = False) -> None:
        """Raise WriteLockLost if the lock has been lost, and resume the transaction if it is paused."""
        self.hold_watch.before_statement()
        if self.cluster_lock.held is not None:
            try:
                self.lock.outside_sqlite(self.cluster_lock.check)
            except WriteLockLost as loss:
                self._abort_if_open(loss)
                raise
        if self.state is State.PAUSED:
            # Without the lock, the transaction would only be paused again.
            if self.hold_watch.is_slow and not is_commit:
                self._wait_for_lock(self.cluster_lock.take)
            self.resume()
        if self.pausing.has_resumed and info is not None and info.asks_about_last_statement:
            # SQLite would describe the last statement of the redo instead of the application's.
            self._raise_conflict(retry_error("it called changes() or last_insert_rowid() after it had been paused"))

    # Writing

    def start_writing(self, statement_attempt: int = 0) -> None:
        """Take the write locks for the first write, and check that what the transaction has read is unchanged.

        `statement_attempt` is as for TransactionWriteLock.before_write(). Raises TransactionConflict, which aborts the
        transaction, or DatabaseLocked or TransactionNotProposed, which do not.
        """
        if self.state is State.IDLE:  # after set_autocommit(False), a write begins a transaction
            self.state = State.BEGUN
            self.starts_work = True
        self.read_ahead()
        self.file.check()
        self._wait_for_lock(self.cluster_lock.before_write, statement_attempt)
        # An optimistic statement in autocommit mode need not wait until this host is up to date. If the statement has
        # seen old rows, either its entry conflicts or there is no entry, and autocommit.py repeats the statement in
        # both cases.
        is_single_statement = statement_attempt > 0
        if self.cluster_lock.held or not is_single_statement:
            self._wait_before_writing()
        self._take_hosts_write_lock()
        self.start_capturing()
        self._watch_hosts_write_lock()

    def _wait_before_writing(self) -> None:
        """Wait until this host is up to date.

        A holder of the cluster's write lock takes a read index instead of relying on a read lease. With a wrong clock,
        a lease can allow a stale read. If the transaction then changed nothing, there would be no entry, so
        certification could not detect the stale read.
        """
        if self.cluster_lock.held is not None and not self._is_fresh_by_lock():
            self._take_read_index()
        elif self.state is State.BEGUN:
            self.wait_until_fresh(writes=True)

    def _take_read_index(self) -> None:
        """Wait until this host has every earlier commit, whatever the clocks do. Raises TransactionNotProposed."""
        try:
            self.lock.outside_sqlite(self.log.read_index)
        except ReadNotConfirmed as error:
            raise TransactionNotProposed(f"nothing was done: {error}") from error

    def _take_hosts_write_lock(self) -> None:
        """Take the host's write lock. Raises DatabaseLocked after a timeout.

        An optimistic transaction waits only briefly, and then takes the cluster's write lock before trying again.
        """
        timeout = self.lock_timeout()
        if self.cluster_lock.is_optimistic:
            if self._wait_for_lock(self.write_lock.take, min(timeout, OPTIMISTIC_WAIT)):
                return
            self._wait_for_lock(self.cluster_lock.take)
            self._wait_before_writing()
        timeout = max(timeout, self.log.timeout)  # the node may be applying entries
        if not self._wait_for_lock(self.write_lock.take, timeout, skip_queue=True):
            raise locked("another connection on this host is writing", timeout)

    def _watch_hosts_write_lock(self) -> None:
        self.hold_watch.start(self.write_lock)

    def start_capturing(self) -> None:
        """Begin SQLite's own write transaction. The caller has read ahead, and has taken the host's write lock."""
        has_read = self.state is State.OPEN and bool(self.dependencies.read_set)
        try:
            self.sqlite.begin_writing(has_read=has_read, is_redo=self.state is State.PAUSED)
        except TransactionConflict as conflict:
            effects.note_conflict()
            self.die(conflict)
            raise
        except BaseException:
            self._abandon()
            raise
        self.capture.sink.clear(enabled=True)
        self.state = State.WRITING

    def prepare_for_test_case(self) -> bool:
        """Return whether the next write may skip the capture of its rows, which only a test database allows."""
        return False

    def write_under_lock(self, *, is_schema_lock: bool = False) -> None:
        """Start or continue writing under the cluster's write lock. Raises like start_writing()."""
        if self.state is State.WRITING:
            if not self.cluster_lock.is_optimistic:
                return
            # The cluster's lock is granted only once this host has applied the log, which needs the host's lock.
            self.pause()
        self._wait_for_lock(self.cluster_lock.take, is_schema_lock=is_schema_lock)
        if self.state is State.PAUSED:
            self.resume()
        else:
            self.start_writing()

    def lock_schema(self) -> None:
        """Take the schema lock for a schema editor.

        In an open transaction, the first statement takes the lock instead.
        """
        with self.lock:
            if self.state in (State.IDLE, State.BEGUN):
                self.cluster_lock.lock_schema()

    def unlock_schema(self) -> None:
        self.cluster_lock.unlock_schema()

    def lock_timeout(self) -> float:
        """Return the seconds to wait for another holder of the write lock."""
        return self.database.pragma("busy_timeout") / 1000

    def _wait_for_lock[Result](self, function: Callable[..., Result], *arguments: Any, **keywords: Any) -> Result:
        """Call a function that waits for a lock."""
        self.lock_timeout()  # cache the PRAGMA now, because `function` may need the value but must not use SQLite
        return self.lock.outside_sqlite(function, *arguments, **keywords)

    def savepoint(self, kind: StatementKind, name: str) -> None:
        """Run SAVEPOINT, RELEASE or ROLLBACK TO. SQLite is only told once its own transaction is open."""
        self.raise_if_dead()
        self.savepoints.check(kind, name)
        if self.in_autocommit:
            raise NotReplicable("a savepoint outside a transaction would commit on this host only; use atomic()")
        if self.state in (State.IDLE, State.BEGUN):
            self.state = State.BEGUN
        else:
            if self.state is State.WRITING and kind is not StatementKind.RELEASE:
                # Once a transaction has created a capture trigger, SQLite aborts open results at a ROLLBACK TO. One
                # that is older than the savepoint must be fetched before it can see changes that are then undone.
                self.read_ahead()
            self.execute_internally(f"{kind.value.upper()} {quoted(name)}")
        change_count = self.savepoints.record(kind, name, len(self.capture.sink.changes))
        if kind is StatementKind.ROLLBACK_TO and self.state is State.WRITING:
            self._rollback_to(change_count)

    def _rollback_to(self, change_count: int) -> None:
        # The application may have learned something from the undone changes, so they count as reads. A sole writer
        # needs no read set, and neither does the connection that applies the log.
        if not (self._is_sole_writer or self.cluster_lock.is_exempt):
            self.dependencies.record_undone(change_count)
        self.capture.sink.truncate(change_count)
        with self.internal():
            self.capture.rolled_back_to_savepoint()

    # Committing

    def commit(self, *, is_single_statement: bool = False) -> None:
        """End the transaction, through the log if it changed anything. Raises an error unless the entry is applied.

        As in SQLite, the transaction stays open if its rows violate a deferred foreign key.
        """
        with self.lock, self.committing():
            try:
                if self.state is not State.IDLE:
                    self.before_statement(is_commit=True)
            except BaseException:
                self._abandon()
                raise
            if self.state is State.DEAD:
                self._end_dead()
            elif self.state is not State.WRITING:
                if self.sqlite.is_open:
                    self.sqlite.commit()
                self._reset()
            else:
                self.read_ahead()
                self._check_foreign_keys()
                self._commit_changes(is_single_statement=is_single_statement)

    def _check_foreign_keys(self) -> None:
        try:
            self.sqlite.check_foreign_keys()
        except IntegrityError:
            raise  # the application may repair the rows and commit again
        except BaseException:
            self._abandon()
            raise

    def _commit_changes(self, *, is_single_statement: bool) -> None:
        """Commit through the log if anything changed. Raises an error unless the entry is applied."""
        try:
            self.file.check()
            write_set = self.sqlite.build_write_set(self.group, is_sole_writer=self._is_sole_writer)
            if write_set is None:
                if self.cluster_lock.is_optimistic and not is_single_statement:
                    self._certify_locally()
                self._roll_back_locally()
                return
            has_sql = write_set.flags & (HAS_STATEMENTS | HAS_REPLAYS)
            self.growth = self.sqlite.bytes_beyond_file(self.file.path) if has_sql else 0
            if write_set.is_schema:
                self._check_schema_entry(write_set)
            self._roll_back_locally()
            apply_result = self._send(write_set)
            if apply_result.kind is not ApplyStatus.APPLIED:
                self._raise_if_always_rejected(write_set, apply_result)
                raise self._refused(apply_result)
        finally:
            self._abandon()

    def _raise_if_always_rejected(self, write_set: WriteSet, apply_result: ApplyResult) -> None:
        with self.internal():
            if would_recur(self.applier, write_set, apply_result):
                raise always_rejected(apply_result)

    def _check_schema_entry(self, write_set: WriteSet) -> None:
        """Describe the altered tables in the entry, and raise the error that applying the entry would cause."""
        if self.authorizer.modules and isinstance(self.log, NodeLog):
            require_modules(current_settings(), self.authorizer.modules)
        with self.capture.sink.muting(), self.internal():
            tables = self.altered_tables.classify()
            self._roll_back_locally()
            write_set.altered = tables.describe()
            write_set.column_names += tables.column_names
            apply_result = self._dry_run(write_set, tables)
        if apply_result.kind is not ApplyStatus.APPLIED:
            raise self._refused(apply_result)

    def _dry_run(self, write_set: WriteSet, tables: Classification) -> ApplyResult:
        return self.altered_tables.dry_run(write_set, tables)

    def _require_space(self, log: int, database: int) -> None:
        self.write_lock.release()
        self.lock.outside_sqlite(self.log.require_space, log, database)

    def apply_result_of(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """Propose an entry and return its result.

        If the leader refuses the entry because another transaction has the write lock, queue for the lock and send the
        entry again.
        """
        while True:
            try:
                return super().apply_result_of(write_set, body)
            except WriteLockHeld as refusal:
                holder = str(refusal)
            self._wait_for_lock(self.cluster_lock.take_to_commit, holder)

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        self.has_proposed = True
        self.write_lock.release()  # the node needs the lock to apply the entry
        return self.lock.outside_sqlite(self.log.commit, write_set, body, self.applier, self.cluster_lock.held)

    def _refused(self, apply_result: ApplyResult) -> Exception:
        """Report a conflict as WriteLockLost if the cluster's write lock should have prevented the conflict."""
        error = super()._refused(apply_result)
        is_conflict = apply_result.kind not in (ApplyStatus.INTEGRITY, ApplyStatus.REFUSED)
        return lost(apply_result.reason) if is_conflict and self.cluster_lock.rules_out_conflicts else error

    def commit_locally(self) -> None:
        """Commit a writing transaction to this host's database. Only apply and a TestCase may do that."""
        self.sqlite.commit()
        self.capture.committed()
        self._abandon()

    # Rolling back

    def rollback(self) -> None:
        with self.lock:
            super().rollback()

    def _roll_back_locally(self) -> None:
        with self.internal():
            self.hold_watch.stop()
            self.sqlite.rollback()

    def _abort_if_open(self, error: Exception) -> None:
        if self.state is not State.IDLE:
            self.die(error)

    def _raise_conflict(self, conflict: TransactionConflict) -> None:
        effects.note_conflict()
        self.die(conflict)
        self.raise_if_dead()

    def _abandon(self) -> None:
        try:
            if self.state is State.WRITING or self.sqlite.is_open:
                self._roll_back_locally()
        finally:
            self.write_lock.release()
            self._reset()

    def _reset(self) -> None:
        self.state = State.IDLE
        self._fatal_error = None
        self._upkeep.clear()
        self.savepoints.open.clear()
        self.authorizer.modules.clear()
        self.capture.sink.clear()
        self.altered_tables.clear()
        self.dependencies.clear()
        self.pausing.clear()
        self.is_immediate = False
        self._is_sole_writer = False
        self.has_exempt_rows = False
        self.group = None
        self.sqlite.defers_foreign_keys = False
        self.cluster_lock.release()
        self._allow_shutdown()

    # Only for optimistic transactions (optimistic/pause.py)

    def pause(self) -> None:
        """Roll back and release the host's write lock, but keep the changes for resume()."""
        self.pausing.save_changes()
        self._roll_back_locally()
        self.write_lock.release()
        self.state = State.PAUSED

    def resume(self) -> None:
        """Redo the changes. Raises like start_writing(), also if a row that was written has changed meanwhile."""
        old_base = self.sqlite.base
        self.start_writing()
        try:
            self.pausing.redo_changes(old_base, self.sqlite.base)
        except TransactionConflict as conflict:
            self._raise_conflict(conflict)
        except Refused as refused:
            self._raise_conflict(retry_error(f"{refused}, while the transaction was paused"))
        except BaseException as error:
            self.die(retry_error(f"{error}, while the transaction was paused"))
            raise

    def _certify_locally(self) -> None:
        """Raise TransactionConflict if a transaction whose writes changed nothing saw outdated rows.

        Such a transaction has no entry to certify. The transaction's snapshot may lack a row's latest value, because
        the site allows stale reads or because a wrong clock has prolonged a lease. An UPDATE back to the earlier value
        would then change nothing here, and be acknowledged but lost (rule: read leases).
        """
        self.pause()
        self._take_read_index()
        self.resume()

    # The connection

    def has_lost_its_file(self) -> bool:
        """Return whether the connection is idle and must be reopened on a replaced file (rule: installed snapshots)."""
        return self.in_autocommit and not self.file.is_same()

    def fetch_cluster_status(self) -> NodeStatus | None:
        """Return the status of this host's node, or None if the node does not respond."""
        try:
            return self.lock.outside_sqlite(fetch_status, current_settings())
        except RaftlogError, OSError:
            return None

    def is_reusable(self) -> bool:
        """Return whether the raw connection can serve another thread after Django has closed it (idle_pool.py)."""
        return not (self.connection.has_own_settings or self.belongs_to_node)

    def prepare_for_reuse(self) -> None:
        with self.lock:
            self._abandon()
            self.connection.reset()

    def close(self) -> None:
        """Close the files of an idle connection. This avoids the log, which may no longer exist after a test."""
        self.write_lock.close()
        self.connection.close_files()
