"""The life cycle of a transaction on SQLite: BEGIN, taking the host's write lock, and committing through the log.

A deferred transaction begins as a reader. Its first write takes the locks, and proceeds only if what it has read is
unchanged. BEGIN IMMEDIATE and EXCLUSIVE take them at once. An application's transaction is never committed locally: on
commit it is rolled back, and its changes are proposed as an entry together with what it has read.

Every use of the connection holds its `lock`, including when the watchdog thread pauses a transaction.

Rules: certification, reads before writes, host's write lock, cluster's write lock.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from operator import length_hint
from typing import Any, Final, TypeVar

from django.db.utils import IntegrityError

from raftlog.apply.transactions import fragments
from raftlog.apply.transactions.certify import ApplyResult, ApplyStatus, Refused, check_unchanged_since
from raftlog.apply.transactions.step_builder import StepBuilder
from raftlog.apply.transactions.table_schema import TableSchema, quoted
from raftlog.apply.transactions.write_set import (
    FOREIGN_KEYS_OFF,
    FORMAT,
    HAS_REPLAYS,
    HAS_STATEMENTS,
    SOLE_WRITER,
    Addition,
    WriteSet,
)
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.capture.keys import TransactionKeys
from raftlog.backends.sqlite3.capture.read_set import Reads, ReadSet
from raftlog.backends.sqlite3.capture.savepoints import Savepoints
from raftlog.backends.sqlite3.capture.triggers import Capture
from raftlog.backends.sqlite3.connection import Connection
from raftlog.backends.sqlite3.database_state import DatabaseState
from raftlog.backends.sqlite3.db_config import guard_shadows, has_open_transaction
from raftlog.backends.sqlite3.file import DatabaseFile
from raftlog.backends.sqlite3.locks.cluster_lock import TransactionWriteLock
from raftlog.backends.sqlite3.locks.connection_lock import ConnectionLock
from raftlog.backends.sqlite3.locks.pause import Pausing
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
from raftlog.backends.sqlite3.schema import modules
from raftlog.backends.sqlite3.schema.altering import Altering
from raftlog.backends.sqlite3.sql.additions import Additions
from raftlog.backends.sqlite3.sql.authorizer import Authorizer
from raftlog.backends.sqlite3.sql.read_tables import ReadTables
from raftlog.backends.sqlite3.sql.statements import StatementInfo
from raftlog.backends.transaction import BaseTransaction, State
from raftlog.client import effects, freshness
from raftlog.client.node_log import NodeLog
from raftlog.client.rejections import retry_error
from raftlog.client.retry import retry
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.waits import count_conflict
from raftlog.client.write_lock import locked, lost
from raftlog.conf import load_settings
from raftlog.exceptions import WriteLockHeld
from raftlog.exceptions.database import (
    DatabaseLocked,
    NotReplicable,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
    WriteLockLost,
)
from raftlog.raft.server.lease_page import Lease
from raftlog.raft.server.table_marks import EVERYTHING
from raftlog.sql.statements import StatementKind

# Seconds that an optimistic transaction waits for the host's write lock, before it queues for the cluster's.
OPTIMISTIC_WAIT: Final = 0.5
MAX_ATTEMPTS: Final = 50  # for a single statement in autocommit mode

Result = TypeVar("Result")


def has_large_values(parameters: Any) -> bool:
    """Return whether a statement's parameters take more than one fragment."""
    return isinstance(parameters, (list, tuple)) and sum(map(length_hint, parameters)) > fragments.FRAGMENT_BYTES


class Transaction(BaseTransaction):
    """The state, locks and captured changes of one connection's transaction."""

    applier: TransactionApplier

    def __init__(
        self,
        connection: Connection,
        write_lock: WriteLock,
        log: TransactionLog,
        file: DatabaseFile,
        max_bytes: int,
    ) -> None:
        super().__init__(log, max_bytes=max_bytes)
        self.cluster = TransactionWriteLock(log, self.lock_timeout)
        # The applied index that the entry is based on. It is set at the first write and after a pause. Until then it
        # has the previous transaction's value.
        self.base = 0
        self.connection = connection
        self.file = file
        self.write_lock = write_lock
        self.pausing = Pausing(self)
        self.lock = ConnectionLock(self.pausing.raise_if_interrupted)
        self.authorizer = Authorizer(self.lock, connection.callbacks)
        self.capture = Capture(connection)
        self.additions = Additions(self.capture)
        self.applier = TransactionApplier(connection)
        # For raftlog's own statements, inside internal().
        self.cursor = connection.cursor(sqlite3.Cursor)
        self.cursor.row_factory = None
        self.read_set = ReadSet(self.capture.schema, self.cursor, self.authorizer)
        self.altering = Altering(self.cursor, self.applier, self.capture)
        self.database = DatabaseState(self.cursor, self.authorizer)
        self._read_tables = ReadTables(self.cursor)
        self.savepoints = Savepoints(self.execute_internally)
        self.keys = TransactionKeys(self.applier)
        # The tables whose rows were written or dropped since a schema editor was opened, or None if none is open.
        self.unchecked: set[str] | None = None
        # Whether the transaction began with BEGIN IMMEDIATE or EXCLUSIVE.
        self._locked_at_once = False
        # Whether it has also had the cluster's write lock since then. Its entry is rejected if any row has changed, and
        # it is never paused or moved to a later state, so nothing needs to know what it has read.
        self._is_sole_writer = False
        # Whether PRAGMA defer_foreign_keys is set for this transaction or the next. Each ROLLBACK resets SQLite's.
        self._defers_foreign_keys = False
        # Whether an entry has been proposed since _run_alone() began.
        self._has_proposed = False
        # Whether this is the node's own connection. DatabaseWrapper sets it.
        self.belongs_to_node = False
        # Whether the application may have set a PRAGMA, a function or the like since DatabaseWrapper.connect().
        self.has_own_settings = True
        sqlite3.Connection.set_authorizer(connection, self.authorizer)
        guard_shadows(connection)

    # raftlog's own statements

    def internal(self) -> Authorizer:
        return self.authorizer

    def execute_internally(self, sql: str) -> None:
        with self.internal():
            self.cursor.execute(sql)

    def has_lost_its_file(self) -> bool:
        """Return whether the connection is idle and must be reopened on a replaced file (rule: installed snapshots)."""
        return self.state is State.IDLE and not (self.manual or self.file.is_same())

    # Begin

    def begin(self, *, locks_at_once: bool) -> None:
        """Begin an application's transaction. Raises like start_writing(), in which case there is none."""
        self.state, self._locked_at_once = State.BEGUN, locks_at_once
        self.starts_work = True
        if (work := effects.current()) is not None:
            work.transactions += 1
        try:
            if locks_at_once:
                self._wait(self.cluster.take)
                self._is_sole_writer = (held := self.cluster.held) is not None and not held.claim.is_schema_lock
                self.read_set.is_recording = not self._is_sole_writer
                self.start_writing()
            elif work is not None and work.retries_under_lock:
                # Another conflict would waste the retry. SQLite itself would not wait yet.
                with suppress(DatabaseLocked):
                    self._wait(self.cluster.take)
        except BaseException:
            self._abandon()
            raise

    def _is_fresh_anyway(self) -> bool:
        if (held := self.cluster.held) is not None:
            return held.is_fresh and not held.loss
        return False

    def _wait_for_confirmation(self) -> None:
        self.lock.outside(freshness.wait, self.log)

    def marks_of_query(self, info: StatementInfo, lease: Lease) -> int:
        """See freshness.ReadTables. A function of the application or of an extension may read any table."""
        connection = self.connection
        calls_code = connection.has_extensions or not connection.function_names.isdisjoint(info.names)
        if calls_code or info.kind is not StatementKind.READ:
            return EVERYTHING
        with self.internal():
            return self._read_tables.marks(info.names)

    def open_snapshot(self) -> None:
        """Begin a read transaction in SQLite, unless one is already open."""
        if self.state is not State.BEGUN:
            return
        self.wait_until_fresh()
        self.file.check()
        self.execute_internally("BEGIN")
        if self._defers_foreign_keys:
            self.execute_internally("PRAGMA defer_foreign_keys = ON")
        self.state = State.OPEN
        self.savepoints.recreate()

    def before_statement(self, info: StatementInfo | None = None, *, is_commit: bool = False) -> None:
        """Raise WriteLockLost if the lock has been lost, and resume the transaction if it is paused."""
        self.pausing.before_statement()
        if self.cluster.held is not None:
            try:
                self.lock.outside(self.cluster.check)
            except WriteLockLost as loss:
                if self.state is not State.IDLE:
                    self.die(loss)
                raise
        if self.state is State.PAUSED:
            if self.pausing.is_slow and not is_commit:
                self._wait(self.cluster.take)
            self.pausing.resume()
        if self.pausing.has_resumed and info is not None:
            self.pausing.check_same_result(info)

    def after_pragma(self) -> None:
        with self.internal():
            [(self._defers_foreign_keys,)] = self.cursor.execute("PRAGMA defer_foreign_keys").fetchall()

    def after_query_alone(self) -> None:
        """A query in autocommit mode is a transaction, at whose end SQLite resets PRAGMA defer_foreign_keys."""
        self._defers_foreign_keys = False

    def automatic_keys(self, table: str, count: int) -> list[int] | None:
        """Return primary keys for rows that the ORM is about to insert, or None to let SQLite assign them.

        Concurrent optimistic transactions would all get the same key from SQLite, so theirs come from the leader. So do
        those of a retry under the write lock, because SQLite's next key may already be allocated to someone else.
        """
        work = effects.current()
        if work is None or not work.can_retry or self.in_autocommit or self._locked_at_once:
            return None
        if self.cluster.is_exempt or self.log.is_inline or self.cluster.has_schema_lock:
            return None
        with self.lock:
            self.before_statement()
            self.raise_if_dead()
            with self.internal():
                request = self.keys.request(table, count) if self.database.tables_exist() else None
            if request is None:
                return None
            gives_way = self.state is State.WRITING and self.pausing.is_cheap()
            if gives_way:  # or the host's other writers and its node would wait for the leader too
                self.pausing.pause()
            keys = self.lock.outside(self.keys.allocate, self.log, *request)
            if gives_way:
                self.pausing.resume()
            return keys

    # The write locks

    def lock_timeout(self) -> float:
        """Return the seconds to wait for another holder of the write lock."""
        return self.database.pragma("busy_timeout") / 1000

    def _wait(self, function: Callable[..., Result], *arguments: Any, **keywords: Any) -> Result:
        """Call a function that waits for a lock."""
        self.lock_timeout()  # cache the PRAGMA now, because a thread inside lock.outside() must not use SQLite
        return self.lock.outside(function, *arguments, **keywords)

    def start_writing(self, attempt: int = 0) -> None:
        """Take the write locks for the first write, and check that what the transaction has read is unchanged.

        `attempt` is as for TransactionWriteLock.before_write(). Raises TransactionConflict, which aborts the
        transaction, or DatabaseLocked or TransactionNotProposed, which do not.
        """
        if self.state is State.IDLE:  # without autocommit, a write begins a transaction
            self.state = State.BEGUN
            self.starts_work = True
        self.read_ahead()
        self.file.check()
        self._wait(self.cluster.before_write, attempt=attempt)
        if self.cluster.held or not attempt:  # see _run_alone() for single statements
            self._wait_before_writing()
        self._take_hosts_write_lock()
        self.start_capturing()
        self.pausing.watch()

    def _wait_before_writing(self) -> None:
        """A write that changes nothing has no entry to certify, so a holder of the lock does not rely on a lease."""
        if self.cluster.held is not None and not self._is_fresh_anyway():
            self._take_read_index()
        elif self.state is State.BEGUN:
            self.wait_until_fresh(writes=True)

    def _take_read_index(self) -> None:
        """Wait until this host has every earlier commit, whatever the clocks do. Raises TransactionNotProposed."""
        try:
            self.lock.outside(self.log.read_index)
        except ReadNotConfirmed as error:
            raise TransactionNotProposed(f"nothing was done: {error}") from error

    def start_capturing(self) -> None:
        """Begin SQLite's own write transaction. The caller has taken the host's write lock."""
        self.renew_snapshot("BEGIN IMMEDIATE")
        self.capture.sink.clear(enabled=True)
        self.state = State.WRITING

    def renew_snapshot(self, begin: str) -> None:
        """Continue on the latest state, or abort if what was read has changed. Call read_ahead() first."""
        try:
            self._begin_again(begin)
        except TransactionConflict as conflict:
            effects.note_conflict()
            self.die(conflict)
            raise
        except BaseException:
            self._abandon()
            raise

    def _take_hosts_write_lock(self) -> None:
        timeout = self.lock_timeout()
        if not self.cluster.is_requested:
            if self._wait(self.write_lock.take, min(timeout, OPTIMISTIC_WAIT)):
                return
            self._wait(self.cluster.take)
            self._wait_before_writing()
        timeout = max(timeout, self.log.timeout)  # the node may be applying entries
        if not self._wait(self.write_lock.take, timeout, ahead=True):
            raise locked("another connection on this host is writing", timeout)

    def give_up_hosts_write_lock(self) -> None:
        self._roll_back_locally()
        self.write_lock.release()

    def read_ahead(self) -> None:
        """Fetch the rest of every open result, because an unfinished statement pins an old snapshot."""
        with self.lock:
            for cursor in self.connection.given_cursors():
                cursor.read_ahead()

    def _begin_again(self, begin: str) -> None:
        with self.internal():
            has_read = self.state is State.OPEN and bool(self.read_set)
            seen, cluster_id = 0, ""
            if has_read and self.database.tables_exist():
                seen, cluster_id = self.applier.applied_index, self.database.cluster_id()
            if has_open_transaction(self.connection):
                self.cursor.execute("ROLLBACK")
            if not self.database.tables_exist():
                self.applier.make_tables()
            self.capture.renew()
            self.cursor.execute(begin)
            if self._defers_foreign_keys:
                self.cursor.execute("PRAGMA defer_foreign_keys = ON")
            self.applier.versions.forget()
            if self.state is not State.PAUSED:
                self.savepoints.recreate()
            self.base = self.applier.applied_index
            if has_read and (self.base < seen or cluster_id not in ("", self.database.cluster_id())):
                raise retry_error("another snapshot of the database was installed in the meantime")
            try:
                if has_read and self.base != seen:
                    self.check_since(seen, ())
                self.keys.check()
            except Refused as refused:  # SQLite's own words for a snapshot that is out of date
                raise retry_error(f"database is locked: {refused}, before its first write") from None

    def check_since(self, base: int, changed: Iterable[tuple[TableSchema, Any, Any]]) -> None:
        """Raise Refused if an entry after `base` changed something that the transaction read or wrote."""
        reads = self.read_set.resolve()
        rows, tables = list(reads.rows), set(self.additions.tables)
        for table_schema, old, _ in changed:
            tables.add(table_schema.name)
            if old is not None:
                rows.append((table_schema.name, table_schema.key_of(old)))
        try:
            check_unchanged_since(self.applier.versions, base, sorted(reads.tables), rows, tables)
        except Refused as refused:
            count_conflict(refused.apply_result.tables)
            raise

    def _refused(self, apply_result: ApplyResult) -> Exception:
        error = super()._refused(apply_result)
        is_conflict = apply_result.kind not in (ApplyStatus.INTEGRITY, ApplyStatus.REFUSED)
        return lost(apply_result.reason) if is_conflict and self.cluster.rules_out_conflicts else error

    # Statements in autocommit mode

    def alone(self, run: Callable[[], None], parameters: Any = ()) -> None:
        """Run a statement in a transaction of its own, and retry it if it conflicts."""
        is_large = has_large_values(parameters)  # it is costly to repeat, so its first attempt already takes the lock
        with effects.own_retries():
            retry(lambda attempt: self._run_alone(run, attempt + is_large), self._may_try_again)

    def _may_try_again(self, attempt: int, conflict: TransactionConflict) -> bool:
        return attempt < MAX_ATTEMPTS

    def _run_alone(self, run: Callable[[], None], attempt: int) -> None:
        """Begin, run and commit. From the second attempt on, the statement takes a lock.

        A statement that fails or changes nothing proposes no entry, so nothing certifies that it saw current rows. If
        it ran without the cluster's write lock, it is therefore repeated under that lock.
        """
        self.state, self._has_proposed = State.BEGUN, False
        is_optimistic = False
        try:
            self.start_writing(attempt)
            is_optimistic = not self.cluster.is_requested
            run()
            self.commit(is_alone=True)
        except BaseException as error:
            self.rollback()
            if not is_optimistic or self._has_proposed or not isinstance(error, (sqlite3.Error, IntegrityError)):
                raise
        if is_optimistic and not self._has_proposed:
            self._run_alone(run, attempt + 1)

    # Schema changes

    def replay_in_entry(self, run: Callable[[], None]) -> None:
        """Run a statement that is replicated as SQL, which requires an exclusive lock (rule: schema entries)."""
        if not self.in_autocommit:
            self.write_under_lock(partial(self.cluster.take, is_schema_lock=True))
            run()
        elif self.cluster.is_requested:  # for example, by a schema editor
            self.alone(run)
        else:
            self.cluster.lock_schema()
            try:
                self.alone(run)
            finally:
                self.cluster.unlock_schema()

    def write_under_lock(self, take: Callable[[], None]) -> None:
        """Start or continue writing under the cluster's write lock, which `take` takes. Raises like start_writing()."""
        if self.state is State.WRITING and not self.cluster.is_requested:
            self.pausing.pause()
        if self.state is not State.WRITING:
            self._wait(take)
            (self.pausing.resume if self.state is State.PAUSED else self.start_writing)()

    def take_write_lock(self) -> None:
        """Take the cluster's write lock now if the transaction has written without it. Raises like start_writing()."""
        with self.lock:
            if self.state in (State.WRITING, State.PAUSED):
                self.write_under_lock(self.cluster.take)
            self.raise_if_dead()

    def lock_schema(self) -> None:
        """The cluster's write lock is granted through the log, so never wait for it with the host's write lock held."""
        with self.lock:
            if self.state in (State.IDLE, State.BEGUN):
                self.cluster.lock_schema()

    def unlock_schema(self) -> None:
        self.cluster.unlock_schema()

    # Savepoints

    def savepoint(self, kind: StatementKind, name: str) -> None:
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
        if kind is StatementKind.ROLLBACK_TO and self.state is State.WRITING:
            self._rollback_to(change_count)

    def _rollback_to(self, change_count: int) -> None:
        sink = self.capture.sink
        # The log has ordered a command, so its reads are not certified either.
        if not (self._is_sole_writer or self.cluster.is_exempt):
            self.read_set.undone(sink.changes.between(change_count, len(sink.changes)), sink.table_schemas)
            undone = sink.changes.between(change_count, len(sink.changes))  # no host will check their row counts
            self.read_set.add_tables({change.table for change in undone if isinstance(change, Addition)})
        sink.cut(change_count)
        with self.internal():
            self.capture.sync()

    # Commit and rollback

    def commit(self, *, is_alone: bool = False) -> None:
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
                if has_open_transaction(self.connection):
                    self.execute_internally("COMMIT /* raftlog */")
                self._reset()
            else:
                self.read_ahead()
                self._check_foreign_keys()
                self._commit_changes(is_alone=is_alone)

    def _check_foreign_keys(self) -> None:
        with self.internal():
            try:
                if has_open_transaction(self.connection) and self.database.pragma("foreign_keys"):
                    self.capture.check_foreign_keys()
            except IntegrityError:
                self.read_set.add_all_tables()  # the transaction has learned that a row is missing, and may continue
                raise
            except BaseException:
                self._abandon()
                raise

    def commit_locally(self) -> None:
        """Commit a writing transaction to this host's database. Only the ApplyingInterceptor may do that."""
        self.execute_internally("COMMIT /* raftlog */")
        self.capture.committed()
        self._abandon()

    def _commit_changes(self, *, is_alone: bool) -> None:
        """Commit through the log if anything changed. Raises an error unless the entry is applied."""
        try:
            write_set = self._collect()
            if write_set is None and not (is_alone or self.cluster.is_requested or freshness.allowed_staleness()):
                self._certify_locally()
            if write_set is not None and write_set.is_schema:
                self._dry_run(write_set)
            self._roll_back_locally()
            if write_set is not None and (apply_result := self._send(write_set)).kind is not ApplyStatus.APPLIED:
                raise self._refused(apply_result)
        finally:
            self._abandon()

    def _certify_locally(self) -> None:
        """Raise TransactionConflict if an optimistic transaction whose writes changed nothing saw outdated rows.

        Its snapshot may rest on a lease. With a wrong clock, an UPDATE that restores a row's earlier value would
        otherwise be acknowledged and lost (rule: read leases).
        """
        self.pausing.pause()
        self._take_read_index()
        self.pausing.resume()

    def _collect(self) -> WriteSet | None:
        """Return the write set, or None if nothing changed."""
        self.file.check()
        if not has_open_transaction(self.connection):
            raise NotReplicable("the transaction was ended by a cursor that is not Django's; use rollback()")
        with self.internal():
            sink = self.capture.sink
            builder = StepBuilder(sink.table_schemas)
            builder.add_all(sink.changes)
            if not builder.changes_anything:
                return None
            enforced = self.database.pragma("foreign_keys")
            flags = 0 if enforced else FOREIGN_KEYS_OFF
            if self._is_sole_writer:
                write_set = self._write_set(builder, Reads(), flags | SOLE_WRITER)
            else:
                allocated, counted = self.keys.origins(builder)
                self.read_set.add_tables(counted)
                reads = self.read_set.resolve()
                write_set = self._write_set(builder, reads, flags)
                write_set.allocated = allocated
            self.growth = self._bytes_beyond_file() if write_set.flags & (HAS_STATEMENTS | HAS_REPLAYS) else 0
        return write_set

    def _write_set(self, builder: StepBuilder, reads: Reads, flags: int) -> WriteSet:
        def named(rows: Mapping[tuple[str, tuple[Any, ...]], Any]) -> list[list[Any]]:
            return [[builder.table_of(table_schema), *key] for (_, key), table_schema in rows.items()]

        rows = named(reads.rows)
        flags |= builder.flags
        tables = sorted(reads.tables | builder.read_tables)
        return WriteSet(FORMAT, self.base, flags, builder.tables, builder.all_steps(), tables, rows)

    def _bytes_beyond_file(self) -> int:
        """Return by how much the file would grow if the open transaction were committed and checkpointed."""
        size = self.database.pragma("page_count") * self.database.pragma("page_size")
        return size - os.path.getsize(self.file.path) if self.file.path else 0

    def _require_space(self, log: int, database: int) -> None:
        if not self.log.is_inline:
            self.write_lock.release()
            self.lock.outside(self.log.require_space, log, database)

    def _dry_run(self, write_set: WriteSet) -> None:
        """Apply a schema entry as every host will, then roll it back. Raises the error that the log would cause."""
        if self.authorizer.modules and isinstance(self.log, NodeLog):
            modules.require(load_settings(), self.authorizer.modules)
        with self.capture.sink.muting(), self.internal():
            unread, kept = self.altering.classify()
            self._roll_back_locally()
            apply_result = self.altering.dry_run(write_set, unread, kept, applies_inline=self.log.is_inline)
        if apply_result.kind is not ApplyStatus.APPLIED:
            raise self._refused(apply_result)

    def apply_result_of(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """If the leader refuses the entry because another transaction has the write lock, queue for it and resend."""
        while True:
            try:
                return super().apply_result_of(write_set, body)
            except WriteLockHeld as refusal:
                holder = str(refusal)
            self._wait(self.cluster.take_to_commit, holder)

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        self._has_proposed = True
        if not self.log.is_inline:
            self.write_lock.release()
            held = self.cluster.held
            return self.lock.outside(self.log.commit, write_set, body, self.applier, held)
        with self.internal(), self.capture.sink.muting():
            if write_set.is_schema:
                self.capture.drop()
                self.capture.rolled_back()
            return self.log.commit(write_set, body, self.applier, None)

    def rollback(self) -> None:
        with self.lock:
            super().rollback()

    def _roll_back_locally(self) -> None:
        """Roll back the changes in this host's database. A write set that was collected is unaffected."""
        with self.internal():
            self.pausing.end_watch()
            if has_open_transaction(self.connection):
                self.cursor.execute("ROLLBACK")
            self.capture.sink.clear()
            self.capture.rolled_back()

    def _abandon(self) -> None:
        try:
            if self.state is State.WRITING or has_open_transaction(self.connection):
                self._roll_back_locally()
        finally:
            self.write_lock.release()
            self._reset()

    def _reset(self) -> None:
        self.state = State.IDLE
        self._death = None
        self._upkeep.clear()
        self.savepoints.open.clear()
        self.authorizer.modules.clear()
        self.capture.sink.clear()
        self.altering.clear()
        self.keys.tables.clear()
        self.pausing.reset()
        self._locked_at_once = self._is_sole_writer = self._defers_foreign_keys = False
        self.additions.tables.clear()
        self.read_set = ReadSet(self.capture.schema, self.cursor, self.authorizer)
        self.cluster.release()

    def prepare_for_reuse(self) -> None:
        """Prepare the connection for reuse by any thread after Django has closed it (see idle_pool.py)."""
        with self.lock:
            self._abandon()
            self.connection.reset()

    def close(self) -> None:
        """Close the files of an idle connection. This avoids the log, which may no longer exist after a test."""
        self.write_lock.close()
        self.connection.close_files()
