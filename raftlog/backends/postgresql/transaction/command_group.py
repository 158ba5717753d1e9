"""A command worker's transaction on PostgreSQL, where other transactions run beside it."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from raftlog.apply.port import Blocked, GroupPort
from raftlog.apply.transactions.write_set import CallGroup, EndOfCall
from raftlog.backends.postgresql.capture import deferred
from raftlog.backends.postgresql.gate import gate
from raftlog.backends.postgresql.transaction import stored_code
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.backends.postgresql.transaction.lock_waits import LockWaitLimit

# With more than 64 savepoints in a transaction, every database session on the server has to look them up on disk. This
# leaves room for the savepoints of the last call, and for raftlog's own.
MAX_SAVEPOINTS: Final = 32

# Without this, the server would finish the statement of a worker that was stopped, and keep its locks until
# then.
_WATCH_CLIENT: Final = "SET LOCAL client_connection_check_interval = 250"
_LOCK_TIMEOUT: Final = "SELECT extract(epoch FROM current_setting('lock_timeout')::interval)::float"
_BLOCKS_OTHERS: Final = (
    "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))"
)


class PostgreSQLGroup(GroupPort):
    """The GroupPort for PostgreSQL. GroupPort documents the methods, and `wrapper` is the DatabaseWrapper."""

    def __init__(self, wrapper: Any, term: int) -> None:
        self._wrapper = wrapper
        self._transaction: Transaction = wrapper.local_transaction
        with self._request():
            self._transaction.ensure_open(writes=True, modes=f"READ WRITE; {_WATCH_CLIENT}; {gate.locking_group(term)}")
        self._current = self._transaction.current

    @contextmanager
    def _request(self) -> Iterator[None]:
        with self._wrapper.wrap_database_errors, self._transaction.request():
            yield

    @contextmanager
    def limiting_lock_waits(self, wait_until: float) -> Iterator[None]:
        session = self._current.session
        limit = LockWaitLimit(self, session, wait_until, self._lock_timeout)
        session.connection.check_locks = limit.check
        try:
            with self._wrapper.execute_wrapper(limit.execute):
                yield
        finally:
            session.connection.check_locks = None

    def _lock_timeout(self) -> float:
        with self._request():
            return float(self._current.session.fetch_value(_LOCK_TIMEOUT))

    def end_call(self, position: int) -> None:
        current = self._current
        self.raise_if_aborted()
        with self._request():
            if stored_code.may_have_deferred_triggers(current):
                stored_code.fire_deferred_triggers(current)
            note = current.session.capture.statement_to_note(EndOfCall(position))
            current.session.run(f"{deferred.FIRE}; {deferred.DEFER}; {note}")
        if self.blocker:  # the function has caught the error, or has got its lock at the last moment
            raise Blocked

    def raise_if_aborted(self) -> None:
        self._transaction.raise_if_dead()

    def can_continue(self) -> bool:
        current = self._current
        effects = current.effects
        if self._wrapper.savepoint_state >= MAX_SAVEPOINTS or self.has_changed_session():
            return False
        if effects.has_local_settings or effects.has_advisory_lock or effects.ran_code or effects.prevents_prepare:
            return False
        # PostgreSQL sends equal notifications only once in each transaction.
        if current.altering is not None or current.session.capture.has_notifications:
            return False
        with self._request():  # end_call() leaves such a constraint in another mode than a new transaction has
            return not current.session.schema.has_initially_immediate()

    def blocks_others(self) -> bool:
        with self._request():
            return bool(self._current.session.fetch_value(_BLOCKS_OTHERS))

    def has_changed_session(self) -> bool:
        effects = self._current.effects
        return bool(
            effects.may_change_settings or effects.may_pin or effects.in_session or self._current.pending.listens
        )

    def attach(self, group: CallGroup) -> None:
        self._current.group = group
