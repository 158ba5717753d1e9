"""Begins and ends the transactions of one connection, and notices when the primary is lost (rules: primary, commit).

A transaction runs on the primary's server, under that server's locks. current.py has what is known about the
transaction, and commit.py commits the transaction through the log.

As usual in Django, only one thread uses the connection at a time.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any, Final

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.apply.transactions.results import ApplyResult
from raftlog.apply.transactions.write_set import WriteSet
from raftlog.backends.postgresql.apply.applier import BEGIN_APPLY, TransactionApplier
from raftlog.backends.postgresql.apply.unblocker import Unblocker
from raftlog.backends.postgresql.gate import gate
from raftlog.backends.postgresql.primary.node_death import NodeWatch
from raftlog.backends.postgresql.sessions import failover
from raftlog.backends.postgresql.sessions.router import STATE_LOST, Begun
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.transaction.commit import Commit, SendWithEnding, explain_failure
from raftlog.backends.postgresql.transaction.current import CurrentTransaction
from raftlog.backends.postgresql.transaction.replication import replication_for
from raftlog.backends.postgresql.transaction.write_set import FinalState
from raftlog.backends.transaction import BaseTransaction, State
from raftlog.client import effects
from raftlog.client.in_command import refuse_end_of_transaction
from raftlog.client.rejections import retry_error
from raftlog.client.retry import retry
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.waits import Wait, WaitEvent, count_conflict, reporter
from raftlog.exceptions.database import (
    NotReplicable,
    PrimaryLost,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
)
from raftlog.utils import clock

ATTEMPTS: Final = 5  # the most times that a statement in autocommit mode runs, if the primary keeps changing


class Transaction(BaseTransaction):
    """The transactions of one connection, one after the other.

    `parameters` are the ones with which it has connected.
    """

    def __init__(self, connection: Any, log: TransactionLog, parameters: dict[str, Any], *, max_bytes: int) -> None:
        super().__init__(log, max_bytes=max_bytes)
        self.connection = connection  # a connection.Connection, whose module imports this one
        self.replication = replication_for(log)
        self.router = self.replication.router_class(connection, log, parameters)
        self.local = self.router.local
        # The number of open internal() blocks. While any is open, statements bypass the interceptor.
        self.internal_depth = 0
        # Whether the connection applies the log, so that its transactions begin and commit on this host's server only.
        # Changes: ApplyPort.
        self.applies_log = False
        # Ends the transactions that block this connection. Only the node has one.
        self.unblocker: Unblocker | None = None
        # Whether the latest commit has succeeded although the connection was closed meanwhile.
        self.is_loss_unreported = False
        self._has_schema_editor = False
        self._parameters = parameters
        self._clear()

    def _clear(self) -> None:
        self.current = CurrentTransaction(self.router)
        self._commit: Commit | None = None  # once the commit has begun
        self._began_at = 0.0  # by the monotonic clock
        self._activity: Wait | None = None  # lets processes that wait for the transaction's locks name their holder
        self._node_watch: NodeWatch | None = None
        self._fatal_error = None
        self._allow_shutdown()
        self.state = State.IDLE  # last, so that everything is cleared again if an exception interrupts this

    @property
    def session(self) -> Session:
        """The database session of the open transaction, or else the local one."""
        return self.current.session

    @cached_property
    def applier(self) -> TransactionApplier:
        return TransactionApplier(self.local.cursor, self.local.schema.project_schema)

    def backend_pid(self) -> int:
        """Return what pg_backend_pid() would, which requires a session on the primary."""
        if self.applies_log:
            return int(self.connection.pgconn.backend_pid)
        if self.internal_depth:  # another thread asks while a statement runs
            return int(self.router.running.connection.pgconn.backend_pid)
        self.router.is_pid_known = True
        if self.state is State.IDLE and not self.connection.closed:
            self.replication.reach_primary(self._begin_and_roll_back)
        return int(self.router.last.connection.pgconn.backend_pid)

    def _begin_and_roll_back(self) -> None:
        with self.request():
            self.ensure_open()
            self.rollback()

    # raftlog's own statements

    @contextmanager
    def internal(self) -> Iterator[None]:
        """Bypass the interceptor, for raftlog's own statements and for the ones that it has already handled."""
        self.internal_depth += 1
        try:
            yield
        finally:
            self.internal_depth -= 1

    def execute_internally(self, sql: str) -> list[Any] | None:
        """Return the rows of the last query in `sql`, or None if there is none."""
        with self.internal():
            results = self.session.run(sql)
        return results[-1] if results else None

    # Errors

    @contextmanager
    def request(self) -> Iterator[None]:
        """Wrap a request from the application, and convert the errors after which it may retry into conflicts."""
        self.internal_depth += 1
        try:
            yield
        except (psycopg.Error, PrimaryLost, ReadNotConfirmed) as error:
            self._on_error(error)
            raise
        finally:
            self.internal_depth -= 1

    def _on_error(self, error: Exception) -> None:
        """Handle an error in a request. Raises another exception if the application should see that instead."""
        if self.applies_log:
            self.applier.on_error(error)  # type: ignore[arg-type]
        elif isinstance(error, errors.SerializationFailure):
            effects.note_conflict()
            count_conflict()
            raise retry_error(str(error.diag.message_primary)) from error
        elif self.state is not State.OPEN:
            if isinstance(error, psycopg.Error) and self.connection.broken and failover.is_down(self._parameters):
                effects.note_server_down(error)
        elif _reports_lost_primary(error) or self.session.connection.closed:
            self._die_with_session(error)

    def _die_with_session(self, error: Exception) -> None:
        """Fail the open transaction, because its database session is lost or is no longer on the primary."""
        fatal_error = error
        if isinstance(error, psycopg.Error) and (_reports_lost_primary(error) or self._is_failover(error)):
            reason = f"the transaction has ended with its primary: {str(error).strip()}"
            fatal_error = PrimaryLost(f"{reason}. Nothing was changed; retry")
        had_lock = self.session.has_lock  # the transaction may have released the lock, which a rollback does not undo
        self.die(fatal_error)

        if isinstance(fatal_error, PrimaryLost):
            if had_lock:
                self.router.give_up_state()
            fatal_error = self._error_after_failover(fatal_error)
            self._fatal_error = fatal_error
        effects.note_error(fatal_error)
        if isinstance(fatal_error, psycopg.Error):  # with a single server, this error would have ended the connection
            self.connection.close()
        if fatal_error is not error:
            raise fatal_error from error

    def _error_after_failover(self, conflict: PrimaryLost) -> Exception:
        """Return the conflict, or an error that is not retried if the session's state is lost (rule: sessions)."""
        with suppress(psycopg.OperationalError, ReadNotConfirmed):
            self.router.check_pin()
        if not self.router.has_lost_state:
            # If the failover has closed the connection, let ensure_connection() replace the connection, so that the
            # retry can run.
            self.router.is_failed_over = self.connection.closed
            return conflict
        error = psycopg.OperationalError(STATE_LOST)
        effects.note_server_down(error)
        return error

    def _is_failover(self, error: psycopg.Error) -> bool:
        # The transaction has committed, so it must not be retried.
        if self._commit is not None and self._commit.is_applied:
            return False
        if self._node_watch is not None and self._node_watch.has_terminated:
            return True
        age = clock.monotonic() - self._began_at
        epoch = self.current.begun.epoch
        return failover.is_failover(error, self._parameters, self.session.address, epoch, age, self._may_have_moved)

    def _may_have_moved(self) -> bool:
        try:
            return self.router.has_moved()
        except ReadNotConfirmed, psycopg.OperationalError:
            return True

    # Begin

    def ensure_open(self, *, writes: bool = False, modes: str = "") -> None:
        """Begin a transaction on the server unless one is open. `modes` follow the BEGIN."""
        if self.state is State.OPEN:
            return
        if self.applies_log:
            self._begin_applying()
            return
        with self._opening():
            with Wait(WaitEvent.PRIMARY):
                begun = self._begin(f"{self._connection_modes()} {modes}", writes=writes)
            self._note_open(begun)
        begun.session.use_schema_version(begun.schema_version)

    def open_or_confirm(self, *, writes: bool) -> None:
        """Begin a transaction, or check that the open one would see every earlier commit.

        Call this before each statement.
        """
        if self.state is not State.OPEN:
            self.ensure_open(writes=writes)
            return
        if self.session.has_lock:  # a new primary may have granted the advisory lock to another session
            self.router.confirm_lock(self.current.begun)
        self.router.await_fresh()

    def open_for_single_write(self) -> bool:
        """Mark a transaction as open without sending its BEGIN, and return whether that was possible.

        The write then sends the BEGIN in its own message (rule: single writes).
        """
        with self._opening():
            with Wait(WaitEvent.PRIMARY), _noting_failure(writes=True):
                begun = self.router.reuse_for_single_write()
            if begun is not None:
                self._note_open(begun)
        return begun is not None

    @contextmanager
    def _opening(self) -> Iterator[None]:
        """Make a stopping node wait for the transaction that the block begins, and undo that if none is opened."""
        self._delay_shutdown()
        try:
            yield
        finally:
            if self.state is not State.OPEN:
                self._allow_shutdown()

    def _connection_modes(self) -> str:
        """Return the modes that psycopg would add to a BEGIN, which psycopg sends only outside autocommit mode."""
        modes = []
        if self._has_schema_editor:  # the entry must describe all rows of an altered table (schema/altering.py)
            modes.append("ISOLATION LEVEL READ COMMITTED")
        elif self.manual and self.connection.isolation_level:
            modes.append(f"ISOLATION LEVEL {self.connection.isolation_level.name.replace('_', ' ')}")
        if self.manual and self.connection.read_only is not None:
            modes.append("READ ONLY" if self.connection.read_only else "READ WRITE")
        return " ".join(modes)

    def _begin(self, modes: str, *, writes: bool) -> Begun:
        try:
            with _noting_failure(writes=writes):
                return self.router.begin(modes)
        except errors.InvalidSchemaName, errors.UndefinedFunction, errors.UndefinedTable:
            # Beginning a transaction uses raftlog's tables and functions. The node normally creates them, but a test
            # database has no node, so its first transaction does.
            self.router.roll_back()
            self.applier.make_tables()
            return self.router.begin(modes)

    def _note_open(self, begun: Begun) -> None:
        self.current.begin(begun)
        self._began_at = clock.monotonic()
        self._node_watch = NodeWatch(self.log, begun.session, self._parameters)
        self._activity = reporter.add(Wait(None, str(begun.session.pid)))
        self._activity.check = self._node_watch.check
        self.state = State.OPEN

    def _begin_applying(self) -> None:
        if self.unblocker is not None:
            self.unblocker.on_begin()
        self.execute_internally(BEGIN_APPLY)
        self.applier.on_begin()
        self.state = State.OPEN

    def lock_schema(self) -> None:
        """Note that a schema editor is open. No lock is taken, because PostgreSQL's own locks order the migrations."""
        self._has_schema_editor = True

    def unlock_schema(self) -> None:
        self._has_schema_editor = False

    # Autocommit mode

    def set_manual(self, manual: bool) -> None:
        """Leave or enter autocommit mode. Entering autocommit mode commits the open transaction, as psycopg2 did."""
        if self.manual and not manual and self.state is not State.IDLE:
            self.commit()
        self.manual = manual

    def run_and_commit(self, run: Callable[[], None]) -> None:
        """Run a statement in a transaction of its own.

        If the primary changes meanwhile, run the statement on the new one.
        """

        def attempt(number: int) -> None:
            try:
                with self.request():
                    run()
                self.commit()
            finally:
                self.rollback()

        with effects.own_retries():
            retry(attempt, self._may_try_again)

    def _may_try_again(self, attempt: int, conflict: TransactionConflict) -> bool:
        return isinstance(conflict, PrimaryLost) and attempt < ATTEMPTS and not self.connection.closed

    # Commit

    def prepare_with(self, send: SendWithEnding, checks: Sequence[str]) -> FinalState:
        """Prepare a transaction of a single write in the same message as that write.

        `send` sends the write, followed by `checks` and the statements that prepare the transaction.
        """
        self.current.effects.may_write = True
        self.current.effects.has_write_statement = True
        return self._start_commit().prepare_with(send, checks)

    def commit(self) -> None:
        """End the transaction, through the log if it changed anything.

        Raises an error unless the transaction has committed.
        """
        refuse_end_of_transaction()
        try:
            with self.committing(), self.request():
                if self.state is State.DEAD:
                    self._end_dead()
                elif self.state is State.OPEN and self._has_work_to_commit():
                    self._commit_open()
        except psycopg.Error as error:
            if reason := explain_failure(error, self.current):
                raise NotReplicable(reason) from error
            raise
        finally:
            self._abandon()
        # If the session's state was lost during a successful commit, the application has seen no error. Django must not
        # replace the connection silently, so that the next statement fails instead of running without that state.
        self.is_loss_unreported = self.router.has_lost_state

    def _has_work_to_commit(self) -> bool:
        commit = self._commit
        if commit is not None and commit.prepared_state is not None:
            return True
        # An OPEN transaction has a gid, or is idle on the server, only if an exception has interrupted the
        # transaction's end.
        if commit is not None and commit.gid:
            return False
        return self.session.status not in (TransactionStatus.INERROR, TransactionStatus.IDLE)

    def _start_commit(self) -> Commit:
        if self._commit is None:
            self._commit = self.replication.commit_class(self.current, self)
        return self._commit

    def _commit_open(self) -> None:
        commit = self._start_commit()
        if self.applies_log:
            commit.commit_without_entry()
        else:
            commit.run()

    def send_write_set(self, write_set: WriteSet) -> ApplyResult:
        return self._send(write_set)

    def conflict_error(self, apply_result: ApplyResult) -> Exception:
        return self._refused(apply_result)

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        if self._commit is None:  # upkeep, outside a transaction
            return self.log.commit(write_set, body)
        return self._commit.send_entry(write_set, body)

    # The end

    def _abandon(self) -> None:
        session = self.session
        try:
            if self.state is State.OPEN:
                with self.internal():
                    self._end_on_server(session)
        except BaseException:
            # Close the session if the transaction is still open, because the next statement would continue that
            # transaction.
            if session.status is not TransactionStatus.IDLE:
                session.connection.pgconn.finish()
            raise
        finally:
            if self.applies_log:
                self.applier.schema.forget()
            if self.unblocker is not None:
                self.unblocker.on_end()
            if self.current.altering is not None:
                session.schema_changed()
                self.local.schema_changed()
            if self._activity is not None:
                reporter.current.pop(self._activity.id, None)
            session.capture.clear()
            self._upkeep.clear()
            self._clear()

    def _end_on_server(self, session: Session) -> None:
        commit = self._commit
        if commit is not None:
            commit.release_locks()
        if session.status is TransactionStatus.ACTIVE:  # the outcome is unknown, and is left to the server
            session.connection.pgconn.finish()

        # If the session is lost and the transaction has no entry, whatever the transaction did to the session was
        # rolled back.
        may_have_committed = commit is not None and (commit.is_proposed or commit.is_applied)
        has_effects = may_have_committed or not session.connection.closed
        if has_effects:
            self.current.assume_session_state()
        self.router.roll_back()
        if has_effects and not session.connection.closed:
            self.current.check_session_state()
            self.router.release()
        if commit is not None and commit.is_applied and self.connection.closed:
            # The transaction has committed although its connection was lost. Treat that as a failover, so that
            # ensure_connection() replaces the connection unless the connection had state (rule: sessions).
            self.router.is_failed_over = True

    def close(self) -> None:
        """Release the sessions, the applier and the unblocker. Call this once the connection is closed."""
        self._allow_shutdown()
        self.router.close()
        if "applier" in vars(self):  # the cached property has been used
            self.applier.close()
        if self.unblocker is not None:
            self.unblocker.stop()
            # After a fork without hooks, Python mistakes a thread that was never joined for one of the child's.
            self.unblocker.join(1.0)


def _reports_lost_primary(error: Exception) -> bool:
    return isinstance(error, PrimaryLost) or getattr(error, "sqlstate", "") == gate.BEHIND


@contextmanager
def _noting_failure(*, writes: bool) -> Iterator[None]:
    """Wrap the beginning of a transaction, and record a ReadNotConfirmed as the failure of the current work.

    If the statement `writes`, raise TransactionNotProposed instead, which tells the application that nothing was done.
    """
    try:
        yield
    except ReadNotConfirmed as error:
        failure = TransactionNotProposed(f"nothing was done: {error}") if writes else error
        effects.note_failure(failure)
        raise failure from error.__cause__
