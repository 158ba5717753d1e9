"""A thread that ends local transactions that block the state machine, because log entries take priority."""

import json
import logging
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.connecting.connection_parameters import direct_parameters, has_pooler
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.sql.files import load_sql
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

CHECK_INTERVAL: Final = 0.1  # seconds
BLOCKING_TIMEOUT: Final = 3.0  # seconds for which a transaction may block
RECONNECT_AFTER: Final = 1.0  # seconds
MAX_YIELDS: Final = 3  # within YIELD_PERIOD, so that a stream of readers cannot keep an entry from being applied
YIELD_PERIOD: Final = 60.0  # seconds
_SQL: Final = load_sql(__name__)


def parameters_of(connection: psycopg.Connection[Any]) -> dict[str, Any]:
    """Return the parameters for another connection to the same database, which bypasses a pooler."""
    parameters = connection.info.get_parameters() | {"password": connection.info.password}
    if has_pooler(connection) and (direct := direct_parameters()):
        parameters.pop("hostaddr", None)
        parameters |= direct
    return parameters


class Unblocker(threading.Thread):
    """Ends the database sessions that keep blocking one connection.

    The Unblocker lives as long as that connection: see ApplyPort.cancel_blockers() and Transaction.close().

    Args:
        yields: Whether to cancel the connection's own statement if that statement is in a deadlock with a reader.
            PostgreSQL would usually fail the reader, although only the state machine can try again unnoticed.
    """

    def __init__(self, connection: psycopg.Connection[Any], *, yields: bool = False) -> None:
        super().__init__(name="raftlog-unblocker", daemon=True)
        self._pid = connection.pgconn.backend_pid
        self._parameters = parameters_of(connection)
        self._stopping = threading.Event()
        # A new object for each open transaction, or None. The object's identity tells whether the previous check saw
        # the same transaction. The connection's thread assigns this without a lock.
        self._open_transaction: object = None
        self.timeout = BLOCKING_TIMEOUT  # for the open transaction, and also assigned without a lock
        self._exempts_readers = True
        self._yields = yields
        self._yielded_at: deque[float] = deque(maxlen=MAX_YIELDS)

    def on_begin(self, timeout: float = BLOCKING_TIMEOUT) -> None:
        self._open_transaction = object()
        self.timeout = timeout

    def on_end(self) -> None:
        self._open_transaction = None

    def stop(self) -> None:
        self._stopping.set()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Run the thread for the duration of one block, without BLOCKING_TIMEOUT and without exempting readers."""
        self._exempts_readers = False
        self.start()
        self.on_begin(0.0)
        try:
            yield
        finally:
            self.stop()
            self.join()

    def run(self) -> None:
        while not self._stopping.is_set():
            try:
                with connect_untraced(psycopg.Connection, **self._parameters) as connection:
                    self._watch(connection)
            except psycopg.Error as error:  # including when this role may not terminate another role's transaction
                fields = log_fields("database_unusable", reason=str(error).strip())
                logger.warning(
                    "cannot terminate a transaction that blocks the log, retrying: %s. "
                    "If permission is denied, run `GRANT pg_signal_backend TO` the node's role. A superuser's "
                    "transaction must be terminated manually",
                    str(error).strip(),
                    extra=fields,
                )
                self._stopping.wait(RECONNECT_AFTER)

    def _watch(self, connection: psycopg.Connection[Any]) -> None:
        """Check for blockers until stop(). A transaction is checked only once it has been open for a whole interval."""
        last_seen = self._open_transaction
        blocking_since: dict[int, float] = {}  # by pid
        while not self._stopping.wait(CHECK_INTERVAL):
            now = clock.monotonic()
            blockers = []
            if last_seen is not None and last_seen is self._open_transaction:
                waited = {pid: now - since for pid, since in blocking_since.items()}
                overdue = [pid for pid, seconds in waited.items() if seconds >= self.timeout]
                arguments = {"overdue": overdue, "waited": json.dumps(waited), "exempts_readers": self._exempts_readers}
                blockers = connection.execute(_SQL["terminate_blockers"], arguments | {"pid": self._pid}).fetchall()
            if blockers and self._yields:
                self._yield_to_reader(connection, now)
            blocking_since = {pid: blocking_since.get(pid, now) for pid, *_ in blockers}
            last_seen = self._open_transaction
            for pid, name, state, was_signalled in blockers:
                if was_signalled:  # its statement is not logged, because the text includes the parameters
                    logger.warning(
                        "database process %d (%s, %s) blocked the log and was cancelled. Shorten its transaction if "
                        "this happens often",
                        pid,
                        name or "no name",
                        state,
                        extra=log_fields("apply_held_up", about=f"process {pid}", reason=state),
                    )

    def _yield_to_reader(self, connection: psycopg.Connection[Any], now: float) -> None:
        if len(self._yielded_at) == MAX_YIELDS and now < self._yielded_at[0] + YIELD_PERIOD:
            return
        if connection.execute(_SQL["cancel_if_deadlocked_with_reader"], {"pid": self._pid}).fetchone():
            self._yielded_at.append(now)
