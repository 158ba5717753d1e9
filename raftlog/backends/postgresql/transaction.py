"""The life cycle of a transaction on PostgreSQL, from BEGIN to the log (rules: statement locks, certification).

Transactions run concurrently, at the isolation level that the application chooses. Their statements wait for each
other's locks on all hosts (statement_locks.py). An application's connection never commits a row itself.

As usual in Django, only one thread uses the connection at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NoReturn

import psycopg
from msgspec.structs import replace
from psycopg import OperationalError, errors
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from raftlog.backends.postgresql import known
from raftlog.backends.postgresql.altering import Altering
from raftlog.backends.postgresql.apply import TransactionApplier
from raftlog.backends.postgresql.capture import ROWS, START, Capture, Mark
from raftlog.backends.postgresql.context import Context
from raftlog.backends.postgresql.gathering import Gatherer, RunAgain
from raftlog.backends.postgresql.locking import SCHEMA_LOCK, Locks
from raftlog.backends.postgresql.migrating import Migration
from raftlog.backends.postgresql.notifications import send_listening
from raftlog.backends.postgresql.notify_trace import NotifyTrace
from raftlog.backends.postgresql.read_set import ReadSet
from raftlog.backends.postgresql.sequences import Sequences
from raftlog.backends.postgresql.setup import ADVISORY_KEY
from raftlog.backends.postgresql.statement_locks import StatementLocks
from raftlog.backends.postgresql.temporary import TemporaryTables
from raftlog.backends.postgresql.unblocker import Unblocker
from raftlog.backends.transaction import MAX_ATTEMPTS, BaseTransaction, State
from raftlog.client import effects
from raftlog.client.exceptions import LocksLost, TransactionConflict, UniqueConflict, WriteLockLost
from raftlog.client.retry import pause
from raftlog.client.transaction_log import TransactionLog
from raftlog.state_machine.transactions.certify import DANGLING, ApplyResult
from raftlog.state_machine.transactions.versions import decode_recent
from raftlog.state_machine.transactions.write_set import WriteSet, encode_write_set

_BEGIN: Final = (
    f"BEGIN {{}} READ WRITE; SELECT {START}, current_setting('transaction_isolation'), pg_backend_pid(), versions, "
    "tableoid FROM "
)
ATTEMPTS: Final = 10  # to read the row of raftlog_appliedindex
_BEGIN_APPLYING: Final = f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; SELECT {START}"
_RETRY: Final = "nothing was changed. Retry the transaction"


class Transaction(BaseTransaction):
    """The state of the transaction on one PostgreSQL connection."""

    altering: Altering
    applier: TransactionApplier

    def __init__(
        self,
        connection: psycopg.Connection[Any],
        log: TransactionLog,
        *,
        max_bytes: int,
        schema: str,
        database: str,
    ) -> None:
        super().__init__(log, max_bytes=max_bytes, snapshot_isolation=True)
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
        self.locks = Locks(log.lock_owner(), self._cursor)
        self.statement_locks = StatementLocks(self, self._cursor)
        self.notify_trace = NotifyTrace(self, self._cursor)
        # The isolation level that a BEGIN or SET TRANSACTION has chosen, and whether the open transaction has a
        # snapshot. `snapshot_isolation` is false only at SERIALIZABLE.
        self.chosen_isolation = ""
        self.has_snapshot = False
        self.opening: list[str] | None = None  # its statements, until one of them needs a snapshot (opening.py)
        self.gatherer = Gatherer(self)
        self._database = database  # its name for known.py
        # Whether a statement has violated a constraint since the transaction began or last rolled back to a savepoint.
        self._has_collided = False
        self.context = Context()
        # Words that may be names of settings that the project has changed in this session. The set only grows.
        self._setting_names: set[str] = set()
        self.temporary = TemporaryTables(self._cursor, self._setting_names)
        self._is_proposed = False  # until commit() returns. An error then no longer means that nothing was changed
        self._attempt = 0  # the attempt number in _run_alone(), otherwise 0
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

    def begin(self, *, writes: bool = False) -> None:
        if self.applies:
            if self.unblocker is not None:
                self.unblocker.begun()
            self.execute_internally(_BEGIN_APPLYING)
        else:
            self.freshness.begin_work()
            self.wait_until_fresh(writes=writes)
            isolation, self.locks.owner.backend_pid, *state = self._begin_at(self._isolation())
            self.has_snapshot, self.snapshot_isolation = not isolation.startswith("read "), isolation != "serializable"
            self.base, self.opening = self._see(*state), []
            if self.locks.changes_schema:
                self._begin_migration()
        self.applier.begun()
        self.state = State.OPEN

    def _isolation(self) -> str:
        """As in psycopg, the connection's level does not count in autocommit mode. "" stands for the session's."""
        level = self.connection.isolation_level if self.manual else None
        if self.locks.changes_schema:
            return self.chosen_isolation or "READ COMMITTED"
        return self.chosen_isolation or (level.name.replace("_", " ") if level else "")

    def _begin_at(self, isolation: str) -> Any:
        """Send BEGIN. Returns the level, the server's pid, and the arguments for _see()."""
        begin = _BEGIN.format(isolation and f"ISOLATION LEVEL {isolation}")
        for _ in range(ATTEMPTS):
            try:
                rows = self.execute_internally(f"{begin}{self._own}raftlog_appliedindex")
            except (errors.UndefinedTable, errors.InvalidSchemaName):
                rows = [(None, None)]
            if rows and rows[0][-2] is not None:
                return rows[0][-4:]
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

    def position(self, before: str = "", after: str = "") -> tuple[int, Mark]:
        """Return the last entry that the next statement sees, and how far capture has got.

        `before` and `after` are statements without rows that share the round trip.
        """
        sql = f"{before}; {ROWS}, versions, tableoid FROM {self._own}raftlog_appliedindex; {after}"
        cursor = self._cursor.execute(sql.encode())
        if before:
            cursor.nextset()
        ((rows, chunk, versions, table),) = cursor.fetchall()
        if self.migration is not None or self.capture.has_statements:
            return decode_recent(versions).applied, Mark(rows, chunk)
        return self._see(versions, table), Mark(rows, chunk)

    def catch_up(self) -> bool:
        """Wait until this host has applied all commits. Returns whether the next statement can see them."""
        self.log.confirm_reads(0.0)
        return not (self.has_snapshot or self.log.holds_write_lock)

    def undone(self) -> None:
        """The transaction has been rolled back to a savepoint."""
        self.read_set.rolled_back_to_savepoint()
        if self.capture.has_statements:
            self.schema.forget()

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
            self._is_proposed = False
            if self.state is not State.IDLE:
                self._reset()

    def _commit_open(self) -> None:
        if self.connection.pgconn.transaction_status == TransactionStatus.INERROR:
            self._abandon()  # as PostgreSQL does: COMMIT of a failed transaction rolls it back
        elif self.applies:
            self.execute_internally("COMMIT")
        else:
            self.check_locks()
            settings = self.context.settings()
            if self.temporary.before_commit(lambda: self.capture.has_changes):
                self._reset()
                return
            self._commit_changes()
            self._send_again(settings)
            self.temporary.restore()

    def _send_again(self, statements: Iterable[tuple[str, Any]]) -> None:
        for sql, parameters in statements:
            psycopg.ClientCursor(self.connection).execute(sql, parameters)

    def _send(self, write_set: WriteSet) -> ApplyResult:
        owner, lasting = self.locks.owner, self.locks.lasting()
        write_set.locking = owner.locking(self.gatherer.needs, write_set.base, lasting)
        self._is_proposed = True
        apply_result = send_listening(self._cursor, self.context.settings(), partial(super()._send, write_set))
        owner.ended(lasting)
        return apply_result

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        if (sent := write_set.locking) is not None:
            locking = self.locks.owner.locking(sent.needs, sent.base, sent.keeps)
            if locking.number != sent.number:  # after _queue_to_commit(). The old entry would not end its locks
                write_set = replace(write_set, locking=locking)
                body = encode_write_set(write_set)
        if not self.log.holds_write_lock:
            return self.log.commit(write_set, body, self.applier, None)
        # A connection that applies its own entries must be the only one that does so.
        self.execute_internally(f"SELECT pg_advisory_lock({ADVISORY_KEY})")
        try:
            return self.log.commit(write_set, body, self.applier, None)
        finally:
            self.execute_internally(f"SELECT pg_advisory_unlock({ADVISORY_KEY})")

    def _queue_to_commit(self, holder: str) -> None:
        if self.gatherer.defers_locks:
            raise RunAgain(holder)
        self.check_locks()
        if missing := self.locks.missing(self.gatherer.needs):
            self.locks.wait(missing)  # if a parent row is then gone, applying the entry finds that out
        else:  # a new leader has not heard of its locks yet
            pause(MAX_ATTEMPTS)

    def _refused(self, apply_result: ApplyResult) -> Exception:
        error = super()._refused(apply_result)
        # Applications tell these errors apart by the SQLSTATE of their cause.
        if apply_result.reason.startswith(DANGLING):
            error.__cause__ = errors.ForeignKeyViolation(apply_result.reason)
        elif isinstance(error, TransactionConflict):
            cause = errors.UniqueViolation if isinstance(error, UniqueConflict) else errors.SerializationFailure
            error.__cause__ = cause(apply_result.reason)
        return error

    def _gather(self) -> WriteSet | None:
        write_set = self.gatherer.write_set()
        self.temporary.save()
        return write_set

    def _run_alone(self, run: Callable[[], None], attempt: int) -> None:
        self._attempt, self.gatherer.defers_locks = attempt, attempt == 1
        try:
            with self.request():
                if attempt > 1 and self.gatherer.needs:
                    self.locks.wait(self.gatherer.needs)
                run()
            self.commit()
        finally:
            self.rollback()
            self._attempt, self.gatherer.defers_locks = 0, False

    def _may_try_again(self, attempt: int) -> bool:
        if attempt > 1:
            pause(attempt)
        return not self.connection.closed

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
        self._death = self.migration = self.opening = None
        self._upkeep.clear()
        self._has_collided = False
        self.context = Context()
        self.chosen_isolation = ""
        self.gatherer.replayed.clear()
        if self.capture.has_statements:
            self.schema.forget()
        self.capture.clear()
        self.sequences.ended()
        self.altering.clear()
        self.read_set = ReadSet(self.schema, self._cursor)
        with self.internal():
            self.locks.end_transaction()

    def restart_capture(self) -> None:
        self.execute_internally(f"SELECT {START}")
        self.capture.clear()

    def close(self) -> None:
        """Call this once the connection is closed."""
        self.statement_locks.mirror.close()
        self.locks.owner.forget()
        if self.unblocker is not None:
            self.unblocker.stop()
            # After a fork without hooks, Python 3.13 mistakes a thread that was never joined for one of the child's.
            self.unblocker.join(1.0)

    # Locks

    def check_locks(self) -> None:
        """Call this inside request(), before the application relies on its locks."""
        if self.locks.owner.held:
            try:
                self.locks.owner.check()
            except LocksLost:
                if self.locks.owner.has_hung_up():
                    self.execute_internally("SELECT")  # raises the server's own error
                raise

    def lock_tables(self, names: Iterable[str]) -> None:
        """Keep others from writing to these tables until the transaction ends, and see all their earlier writes."""
        if self.migration is not None:
            self.migration.lock(names)
        elif not self.applies:
            self.locks.lock_tables(names)

    def lock_schema(self) -> None:
        if not (self.applies or self.log.holds_write_lock):
            with self.request():
                self.locks.lock_schema()
            self.locks.has_editor = True

    def unlock_schema(self) -> None:
        self.locks.has_editor = False
        if self.state is not State.OPEN:
            self.locks.release([SCHEMA_LOCK])
            self.locks.owner.spares_process = False

    @contextmanager
    def changing_schema(self) -> Iterator[None]:
        if self.locks.has_editor:
            yield
            return
        self.lock_schema()
        try:
            yield
        finally:
            self.unlock_schema()

    def _begin_schema_change(self) -> None:
        if self.applies or self.log.holds_write_lock or self.migration is not None:
            return
        self.raise_if_dead()
        self.locks.lock_schema()
        if self.state is State.OPEN:
            self.base = self.position()[0]
            self._begin_migration()

    def _begin_migration(self) -> None:
        self.schema.forget()  # what it loads does not belong in the shared cache
        with self.internal():
            self.migration = Migration(self.applier, self.locks, self.base, has_snapshot=self.has_snapshot)

    # Errors

    @contextmanager
    def request(self) -> Iterator[None]:
        """Wrap a request from the application, and convert errors caused by another transaction into conflicts.

        This also covers raftlog's own statements. Like internal(), it is reentrant and bypasses the interceptor.
        """
        with self.internal():
            try:
                yield
            except LocksLost as loss:
                self._lose_locks(loss)
            except psycopg.Error as error:
                self.applier.on_error(error)
                if self.applies:
                    raise
                if (self.state is not State.IDLE or self.manual or self._attempt) and (
                    conflict := self._conflict_of(error)
                ):
                    self.die(conflict)
                    raise conflict from error
                if self.connection.closed:
                    self.locks.owner.forget()
                elif (
                    self.internal_depth == 1 and self.state is State.OPEN and error.diag.sqlstate and not self._attempt
                ):
                    self.locks.abort()
                raise

    def _conflict_of(self, error: psycopg.Error) -> TransactionConflict | None:
        if self._is_proposed:
            return None
        if error.sqlstate == "40001":
            return TransactionConflict(f"{error.diag.message_primary}; {_RETRY}")
        if error.sqlstate == "57P01" or (error.sqlstate == "57014" and self.statement_locks.was_cancelled()):
            return TransactionConflict(f"it was cancelled because it blocked a log entry; {_RETRY}")
        if self.connection.broken and self.state is State.OPEN and not error.sqlstate:  # the 57P01 can get lost
            return TransactionConflict(f"its session has ended, perhaps because it blocked a log entry; {_RETRY}")
        return None

    def _lose_locks(self, loss: LocksLost) -> NoReturn:
        """An advisory lock guards things outside the database, so its holder fails as it would after a failover."""
        if self.locks.advisory:
            self.connection.close()
            raise OperationalError(f"the connection was closed, because it lost its advisory locks: {loss}") from loss
        self.locks.owner.forget()
        death = WriteLockLost(f"the transaction lost its locks: {loss}; {_RETRY}")
        if self.state is not State.IDLE:
            self.die(death)
        raise death from loss

    def die(self, death: Exception) -> None:
        super().die(death)
        effects.note_conflict()

    def after_rollback_to_savepoint(self) -> None:
        """Abort if a statement collided with a unique value that this snapshot may not be able to see."""
        self.undone()
        if self._has_collided and self.has_snapshot and not self.applies:
            self._has_collided = False
            ((newest,),) = self.execute_internally("SELECT last_value FROM raftlog.newest")
            if newest > self.base:
                self.die(UniqueConflict(f"a concurrent transaction took the same key or unique value; {_RETRY}"))

    def collided(self) -> None:
        self._has_collided = True
