"""The life cycle of a transaction on PostgreSQL, from BEGIN to the log (rules: reads before writes, certification).

Transactions run concurrently, at PostgreSQL's REPEATABLE READ level. The first statement reads the index of the last
applied entry, in the same snapshot as all later statements. Only a migration does not (migrating.py). An application's
connection never commits a row itself.

As usual in Django, only one thread uses the connection at a time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import psycopg
from psycopg import OperationalError, errors
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from raftlog.backends.postgresql import known
from raftlog.backends.postgresql.altering import Altering
from raftlog.backends.postgresql.apply import TransactionApplier
from raftlog.backends.postgresql.capture import ROWS, START, Capture
from raftlog.backends.postgresql.context import Context
from raftlog.backends.postgresql.locking import TableLocks, tables_to_apply
from raftlog.backends.postgresql.migrating import Migration
from raftlog.backends.postgresql.notifications import send_listening
from raftlog.backends.postgresql.read_set import ADVISORY, LOCKS, Lock, ReadSet
from raftlog.backends.postgresql.sequences import Sequences
from raftlog.backends.postgresql.setup import ADVISORY_KEY
from raftlog.backends.postgresql.statements import ADVISORY_REFUSAL, describe
from raftlog.backends.postgresql.unblocker import Unblocker
from raftlog.backends.transaction import BaseTransaction, Reads, State
from raftlog.client import effects
from raftlog.client.exceptions import NotReplicable, TransactionConflict, UniqueConflict
from raftlog.client.transaction_log import TransactionLog
from raftlog.runtime.ports import SCHEMA_CHANGES
from raftlog.state_machine.transactions.certify import ApplyResult, Refused, check_unchanged_since
from raftlog.state_machine.transactions.step_builder import StepBuilder
from raftlog.state_machine.transactions.versions import decode_recent
from raftlog.state_machine.transactions.write_set import WriteSet

_BEGIN: Final = f"BEGIN ISOLATION LEVEL {{}} READ WRITE; SELECT {START}, versions, tableoid FROM "
ATTEMPTS: Final = 10  # to read the row of raftlog_appliedindex
_BEGIN_APPLYING: Final = f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; SELECT {START}"
_CHECK_DEFERRED: Final = "SET CONSTRAINTS ALL IMMEDIATE"
# The session's limits in milliseconds, and whether another process is waiting for this one.
_WHILE_WAITING: Final = """
SELECT min(setting::int) FILTER (WHERE setting <> '0'),
    EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid)))
FROM pg_settings WHERE name IN ('lock_timeout', 'statement_timeout')"""
_RETRY: Final = "nothing was changed. Retry the transaction"


def _conflict_of(error: psycopg.Error) -> TransactionConflict | None:
    """Convert an error into a conflict if another transaction caused it."""
    if error.sqlstate in ("40001", "40P01"):
        return TransactionConflict(f"it conflicted with another transaction ({error.diag.message_primary}); {_RETRY}")
    if error.sqlstate == "57P01" or (error.sqlstate == "57014" and "timeout" not in str(error)):
        return TransactionConflict(f"it was cancelled because it blocked a log entry; {_RETRY}")
    return None


class Transaction(BaseTransaction):
    """The state of the transaction on one PostgreSQL connection."""

    altering: Altering
    applier: TransactionApplier
    cluster: TableLocks
    lock_yields = True

    def __init__(
        self,
        connection: psycopg.Connection[Any],
        log: TransactionLog,
        *,
        max_bytes: int,
        snapshot_isolation: bool,
        schema: str,
        database: str,
    ) -> None:
        super().__init__(log, max_bytes=max_bytes, snapshot_isolation=snapshot_isolation)
        self.cluster = TableLocks(log, self._while_waiting)
        self.migration: Migration | None = None  # while the open transaction may change the schema
        self.connection = connection
        self._cursor: psycopg.Cursor[Any] = psycopg.Cursor(connection, row_factory=tuple_row)
        # The number of open internal() blocks. While any is open, statements bypass the interceptor.
        self.internal_depth = 0
        self.applier = TransactionApplier(self._cursor, schema)
        self.altering = Altering(self.applier)
        self._own = self.applier.versions.own  # the prefix for the names of raftlog's tables
        self.schema = self.applier.schema
        self.capture = Capture(self._cursor, self.schema)
        self.read_set = ReadSet(self.schema, self._cursor)
        self.sequences = Sequences(self, self._cursor, database)
        self._database = database  # its name for known.py
        # Whether a statement has violated a constraint since the transaction began or last rolled back to a savepoint.
        self._has_collided = False
        self.context = Context()
        self._attempt = 0  # the attempt number in StatementInterceptor._run_alone(), otherwise 0
        self.named_cursors = 0  # how many were opened in this transaction; a rollback would close them
        # Only the state machine's connection has one. ApplyPort.cancel_blockers() sets it.
        self.unblocker: Unblocker | None = None

    # raftlog's own statements

    @contextmanager
    def internal(self) -> Iterator[None]:
        """Bypass the interceptor, for raftlog's own statements and for those that it has already handled."""
        self.internal_depth += 1
        try:
            yield
        finally:
            self.internal_depth -= 1

    def execute_internally(self, sql: str) -> Any:
        """Return the rows of the last statement in `sql`, or None if it has no result."""
        with self.internal():
            cursor = self._cursor.execute(sql.encode())
            while cursor.nextset():
                pass
            return cursor.fetchall() if cursor.description else None

    # Begin

    def ensure_open(self, *, writes: bool = False) -> None:
        if self.state is not State.OPEN:
            self.begin(writes=writes)

    def begin(self, *, writes: bool = False, read: Iterable[str] = ()) -> None:
        """`read` has the tables that the transaction has read before a restart."""
        if self.applies:
            if self.unblocker is not None:
                self.unblocker.begun()
            self.execute_internally(_BEGIN_APPLYING)
        else:
            migrates = self.cluster.changes_schema
            if (self.manual or self.state is State.BEGUN) and not migrates:
                self.cluster.at_begin()
            self.freshness.begin_work()
            self.wait_until_fresh(writes=writes)
            self.base = self._see(*self._begin_at("READ COMMITTED" if migrates else "REPEATABLE READ"))
            if migrates:
                self.schema.forget()  # without a snapshot, what it loads may not belong in the shared cache
                with self.internal():
                    self.migration = Migration(self.applier, self.cluster, self.base, has_snapshot=False, read=read)
        self.applier.begun()
        self.state = State.OPEN

    def _begin_at(self, isolation: str) -> Any:
        """Send BEGIN, and return the versions in raftlog_appliedindex and the OID of that table."""
        for _ in range(ATTEMPTS):
            try:
                rows = self.execute_internally(f"{_BEGIN.format(isolation)}{self._own}raftlog_appliedindex")
            except (errors.UndefinedTable, errors.InvalidSchemaName):
                rows = [(None, None)]
            if rows and rows[0][-2] is not None:
                return rows[0][-2:]
            # The query waited while a snapshot was installed, so it cannot see the row in the new table.
            self.execute_internally("ROLLBACK")
            if rows:
                with self.internal():
                    self.applier.make_tables()
        raise OperationalError(
            "the row in raftlog_appliedindex is missing; restore the database from a peer or a backup"
        )

    def _see(self, versions: bytes, table: int) -> int:
        """Switch to the process's cache for the state with these versions (known.py), and return the applied index.

        `table` is the OID of raftlog_appliedindex. Installing a snapshot changes it, along with all other OIDs
        (rule: installed snapshots).
        """
        database = known.find(self.log, self._database, table) or known.note(self.log, self._database, table)
        recent = decode_recent(versions)
        self.schema.share(recent.last_schema, database.catalogs.after(recent.last_schema))
        return recent.applied

    def look(self) -> bool:
        """Outside a snapshot, load the latest base and table schemas. Returns False if raftlog's tables are missing."""
        if self.state is State.OPEN:
            return True
        sql = f"SELECT versions, tableoid FROM {self._own}raftlog_appliedindex"
        try:
            row = self._cursor.execute(sql.encode()).fetchone()
        except errors.UndefinedTable:
            return False
        if row is None or row[0] is None:
            return False
        self.base = self._see(*row)
        return True

    def lock_timeout(self) -> float:
        return self.log.timeout

    # Commit and rollback

    def commit(self) -> None:
        """End the transaction, through the log if it changed anything. Raises an error unless the entry is applied."""
        self.check_end(has_changes=self.capture.has_changes)
        try:
            with self.committing(), self.request():
                if self.state is State.DEAD:
                    self._end_dead()
                elif self.state is State.OPEN:
                    self._commit_open()
                else:
                    self._reset()
        finally:
            if self.state is not State.IDLE:
                self._reset()

    def _commit_open(self) -> None:
        if self.connection.pgconn.transaction_status == TransactionStatus.INERROR:
            self._abandon()  # as PostgreSQL does: COMMIT of a failed transaction rolls it back
        elif self.applies:
            self.execute_internally("COMMIT")
        else:
            settings = self.context.settings()
            self._commit_changes()
            self._send_again(settings)

    def _make_entry(self) -> WriteSet | None:
        try:
            return super()._make_entry()
        except psycopg.Error as error:
            raise _conflict_of(error) or error from error

    def _send_again(self, statements: Iterable[tuple[str, Any]]) -> None:
        for sql, parameters in statements:
            psycopg.ClientCursor(self.connection).execute(sql, parameters)

    def _send(self, write_set: WriteSet) -> ApplyResult:
        return send_listening(self._cursor, self.context.settings(), partial(super()._send, write_set))

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        if not self.log.holds_write_lock:
            self.cluster.needs = write_set.uses or ()
            return self.log.commit(write_set, body, self.applier, self.cluster.held)
        # A connection that applies its own entries must be the only one that does so.
        self.execute_internally(f"SELECT pg_advisory_lock({ADVISORY_KEY})")
        try:
            return self.log.commit(write_set, body, self.applier, self.cluster.held)
        finally:
            self.execute_internally(f"SELECT pg_advisory_unlock({ADVISORY_KEY})")

    def _gather(self) -> WriteSet | None:
        self.sequences.before_commit()
        if not self.capture.has_changes:
            return None
        if self.migration is not None:  # its entry does not check foreign keys, so their tables must be locked too
            self.migration.run(_CHECK_DEFERRED, describe(""), partial(self.execute_internally, _CHECK_DEFERRED))
            self.migration.lock(self.altering.redefined())  # renaming a table also alters those that refer to it
        cursor = self._cursor.execute(f"{LOCKS}; {_CHECK_DEFERRED}; {ROWS}".encode())
        locks = [Lock(*row) for row in cursor.fetchall()]
        if any(lock.kind == ADVISORY for lock in locks):
            raise NotReplicable(f"a function or trigger took {ADVISORY_REFUSAL}")
        cursor.nextset()
        cursor.nextset()
        changes, table_schemas = self.capture.parse(*cursor.fetchall()[0])
        builder = StepBuilder(table_schemas)
        builder.add_all(changes)
        if not builder.changes_anything:
            return None
        has_only_rows = self.migration is None and not builder.flags
        reads = self.read_set.settle(locks, targets_only=self.snapshot_isolation, has_only_rows=has_only_rows)
        return self.write_set(builder, reads)

    def write_set(self, builder: StepBuilder, reads: Reads, flags: int = 0) -> WriteSet:
        write_set = super().write_set(builder, reads, flags)
        if self.migration is not None:
            write_set.uses, write_set.bases = [], self.migration.bases
        else:
            write_set.uses = sorted(tables_to_apply(write_set, self.schema) - self.cluster.tables)
        return write_set

    def _roll_back_locally(self) -> None:
        # A failed begin() leaves a failed transaction in PostgreSQL even though the state is not OPEN.
        if self.state is State.OPEN or self.connection.pgconn.transaction_status == TransactionStatus.INERROR:
            self.execute_internally("ROLLBACK")
            self.state = State.BEGUN

    def _abandon(self) -> None:
        if self.applies:  # an earlier entry of the transaction may have changed the schema
            self.schema.forget()
        try:
            if not self.connection.closed:
                self._roll_back_locally()
        finally:
            self._reset()

    def _reset(self) -> None:
        if self.unblocker is not None:
            self.unblocker.ended()
        self.state = State.IDLE
        self._death = self.migration = None
        self._upkeep.clear()
        self._has_collided = False
        self.context = Context()
        self.named_cursors = 0
        if self.capture.has_statements:
            self.schema.forget()
        self.capture.clear()
        self.sequences.ended()
        self.altering.clear()
        self.read_set = ReadSet(self.schema, self._cursor)
        self.cluster.release()

    def restart_capture(self) -> None:
        self.execute_internally(f"SELECT {START}")
        self.capture.clear()

    def close(self) -> None:
        if self.unblocker is not None:
            self.unblocker.stop()
            # After a fork without hooks, Python 3.13 mistakes a thread that was never joined for one of the child's.
            self.unblocker.join(1.0)

    # The cluster's locks

    def lock_tables(self, names: Iterable[str]) -> None:
        """Keep others from writing to these tables until the transaction ends, and see all their earlier writes."""
        if self.applies:
            return
        with self.internal():
            if self.migration is not None:
                self.migration.lock(names)
                return
            # The transaction gives up the write lock, which has protected its earlier writes.
            locks = map(Lock._make, self.execute_internally(LOCKS) if self.capture.has_changes else ())
            written = [self.schema.name(lock.schema, lock.table) for lock in locks if lock.mode == "RowExclusiveLock"]
            self.cluster.lock_tables([*names, *written])
        self.renew_snapshot()

    def _begin_schema_change(self) -> None:
        if self.applies or self.log.holds_write_lock or self.migration is not None:
            return
        self.raise_if_dead()
        self.cluster.lock_tables([SCHEMA_CHANGES])
        self.renew_snapshot()
        if self.state is State.OPEN and self.migration is None:
            self.migration = Migration(self.applier, self.cluster, self.base, has_snapshot=True)

    def _while_waiting(self, reason: str, seconds: float) -> None:
        """Stop waiting for a table at the session's own time limit, or if its holder may be waiting for this one."""
        ((limit, blocks_others),) = self.execute_internally(_WHILE_WAITING)
        if limit is not None and seconds * 1000 >= limit:
            raise errors.LockNotAvailable(f"canceling statement due to lock timeout: {reason}")
        # A transaction that has locked tables has more to lose, and a migration loses only if it blocks somebody.
        if not self.cluster.tables:
            is_deadlock = blocks_others
        else:
            is_deadlock = seconds >= self.log.timeout and (blocks_others or self.migration is None)
        if is_deadlock:
            self.die(TransactionConflict(f"it may have deadlocked with another transaction ({reason}); {_RETRY}"))
            self.raise_if_dead()

    def renew_snapshot(self) -> None:
        """Restart on the latest state, after taking one of the cluster's locks, unless anything was written.

        Raises TransactionConflict if anything that the transaction has read has changed. Rule: reads before writes.
        """
        if self.state is not State.OPEN or self.capture.has_changes or self.migration is not None:
            return
        ((newest,),) = self.execute_internally("SELECT last_value FROM raftlog.newest")
        if (newest <= self.base and not self.cluster.changes_schema) or self.named_cursors or self.context.is_opaque:
            return
        base = self.base
        locks = [lock for lock in map(Lock._make, self.execute_internally(LOCKS)) if lock.kind != ADVISORY]
        reads = self.read_set.settle(locks, targets_only=False)
        self.execute_internally("ROLLBACK")
        self.begin(read={*reads.tables, *(name for name, _ in reads.rows)})
        self._send_again(self.context.statements())
        try:
            with self.internal():
                check_unchanged_since(self.applier.versions, base, sorted(reads.tables), list(reads.rows), ())
        except Refused as refused:
            self.die(TransactionConflict(f"{refused}, before its first write; {_RETRY}"))
            self.raise_if_dead()
        self.read_set.keep(reads)

    # Errors

    @contextmanager
    def request(self) -> Iterator[None]:
        """Wrap a request from the application, and convert errors caused by another transaction into conflicts.

        This also covers raftlog's own statements. Like internal(), it is reentrant and bypasses the interceptor.
        """
        try:
            with self.internal():
                yield
        except psycopg.Error as error:
            self.applier.on_error(error)
            is_open = self.state is not State.IDLE or self.manual or self._attempt
            conflict = _conflict_of(error) if is_open and not self.applies else None
            if conflict is None:
                raise
            self.die(conflict)
            raise conflict from error

    def die(self, death: Exception) -> None:
        super().die(death)
        effects.note_conflict()

    def after_rollback_to_savepoint(self) -> None:
        """Abort if a statement collided with a unique value that this snapshot may not be able to see."""
        self.read_set.rolled_back_to_savepoint()
        if self.capture.has_statements:
            self.schema.forget()
        if self._has_collided and not self.applies and (self.migration is None or self.migration.has_snapshot):
            self._has_collided = False
            ((newest,),) = self.execute_internally("SELECT last_value FROM raftlog.newest")
            if newest > self.base:
                self.die(UniqueConflict(f"a concurrent transaction took the same key or unique value; {_RETRY}"))

    def collided(self) -> None:
        self._has_collided = True
