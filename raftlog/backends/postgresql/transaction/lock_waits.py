"""Limits how long a call waits for the locks of other transactions (rule: blocked calls).

PostgreSQL's `lock_timeout` cannot do that: it belongs to the function, PL/pgSQL can catch its error unnoticed, and the
error does not name the blocker. A second connection therefore observes a slow statement, and cancels it.
"""

import logging
from collections.abc import Callable
from typing import Any, Final, NamedTuple

import psycopg

from raftlog.apply.port import Blocked, GroupPort
from raftlog.backends.postgresql.apply.unblocker import parameters_of
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.connecting.watched_connection import WatchedConnection
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.sql.files import load_sql
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.commands")

# The longest wait for a lock whose holder stays the same, in seconds and as a share of `deadlock_timeout`.
MAX_WAIT: Final = 0.9
MAX_WAIT_IN_QUEUE: Final = 2.0  # seconds for each further holder, once the lock's queue has advanced
MAX_TOTAL_WAIT: Final = 4.0  # seconds for all locks of one attempt at a call
LONG_TRANSACTION: Final = 5.0  # seconds after which a blocker is unlikely to end within MAX_WAIT
OBSERVER_TIMEOUT: Final = 2  # seconds in which the server must answer the second connection
RECONNECT_AFTER: Final = 0.5  # seconds
_SQL: Final = load_sql(__name__)


class LockWait(NamedTuple):
    """A statement's wait for one lock. Times are in seconds."""

    deadlock_timeout: float
    is_deadlock: bool
    blocker_pid: int  # 0 for a prepared transaction
    blocker_name: str
    blocker_age: float  # of its transaction, or 0 if this role may not see it

    def describe_blocker(self) -> str:
        """Describe the transaction that holds the lock, for a message.

        The blocker's statement is left out, because its text includes the parameters (rule: secrets).
        """
        if not self.blocker_pid:
            return "a prepared transaction"
        return f"database process {self.blocker_pid}" + (self.blocker_name and f" ({self.blocker_name})")


class LockWaitLimit:
    """The limit of one attempt at a call. See GroupPort.limiting_lock_waits()."""

    def __init__(self, port: GroupPort, session: Session, wait_until: float, read_timeout: Callable[[], float]) -> None:
        self._port = port
        self._session = session
        self._wait_until = wait_until
        self._read_timeout = read_timeout  # returns the present `lock_timeout`, in seconds
        self._has_own_timeout = False
        self._has_cancelled = False  # the current statement
        self._reconnect_at = 0.0
        # The process that the current statement waits for, and until when it may.
        self._holder: int | None = None
        self._holder_deadline = 0.0

    def execute(self, execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        """Run a statement as Django's execute wrapper. Raises Blocked if this limit has cancelled the statement."""
        may_set_timeout = "lock_timeout" in str(sql).lower()
        self._has_own_timeout |= may_set_timeout
        self._has_cancelled, self._holder = False, None
        try:
            result = execute(sql, *arguments)
        except Exception:
            if self._has_cancelled:
                raise Blocked from None
            raise
        if may_set_timeout:  # waiting for a timeout that cannot be reached would only delay the other calls
            self._has_own_timeout = 0 < self._read_timeout() < MAX_TOTAL_WAIT
        return result

    def check(self, elapsed: float) -> None:
        """Cancel the running statement if it may wait no longer. `elapsed` is the seconds since the previous check.

        The statement's own thread calls this, so the cancellation cannot reach a later statement.
        """
        if clock.monotonic() < self._reconnect_at:
            return
        try:
            self._check(elapsed)
        except psycopg.Error as error:  # the call's time limit still ends the wait
            if self._session.connection.observer is None:
                self._reconnect_at = clock.monotonic() + RECONNECT_AFTER
                reason = str(error).strip()
                text = "cannot check whether a command waits for a lock: %s. Allow the worker a second connection"
                logger.warning(text, reason, extra=log_fields("database_unusable", reason=reason))
            self._session.connection.close_observer()

    def _check(self, elapsed: float) -> None:
        observer, arguments = self._observer(), {"pid": self._session.pid}
        if not observer.execute(_SQL["is_waiting"], arguments).rowcount:
            return
        self._port.waited += elapsed
        self._port.on_lock_wait(elapsed)
        row = observer.execute(_SQL["lock_wait"], arguments).fetchone()
        if row is not None and not self._may_continue(wait := LockWait(*row)):
            self._port.blocker = wait.describe_blocker()
            self._has_cancelled = True
            observer.execute("SELECT pg_cancel_backend(%(pid)s)", arguments)

    def _may_continue(self, wait: LockWait) -> bool:
        if self._port.blocker or wait.is_deadlock:
            return False
        if clock.monotonic() >= self._wait_until or self._port.waited >= MAX_TOTAL_WAIT:
            return False
        if self._has_own_timeout:
            return True
        if wait.blocker_pid != self._holder:
            self._holder_deadline = clock.monotonic() + self._time_for_new_holder(wait)
            self._holder = wait.blocker_pid
        return clock.monotonic() < self._holder_deadline

    def _time_for_new_holder(self, wait: LockWait) -> float:
        """Return the seconds that a statement may wait for a holder of the lock that it has not waited for yet.

        A cancelled statement loses its place in the lock's queue, so it waits longer in a queue that advances.
        """
        if self._holder is not None:
            return MAX_WAIT_IN_QUEUE
        if wait.blocker_age >= LONG_TRANSACTION:
            return 0.0
        return MAX_WAIT * min(wait.deadlock_timeout, 1.0)

    def _observer(self) -> WatchedConnection:
        connection = self._session.connection
        if connection.observer is None:
            parameters = parameters_of(connection) | {"connect_timeout": OBSERVER_TIMEOUT}
            # Only the role that has logged in may see and cancel its other sessions.
            parameters["options"] = f"{parameters.get('options', '')} -c role=none -c jit=off"
            connection.observer = connect_untraced(WatchedConnection, **parameters)
        connection.observer.expire_in(OBSERVER_TIMEOUT)
        return connection.observer
