"""A thread that cancels local transactions that block the state machine, because log entries take priority."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.pooling import direct_parameters, has_pooler
from raftlog.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

# Apply waits at least this many seconds for a local transaction's locks, and at most twice as long.
PATIENCE: Final = 0.1
RECONNECT_AFTER: Final = 1.0  # seconds
# A running statement is cancelled first. If it still blocks the next time, or if the transaction is idle, its
# connection is terminated.
_UNBLOCK: Final = """
SELECT a.pid, coalesce(a.application_name, ''), a.state, left(a.query, 200),
    CASE WHEN a.state = 'active' AND NOT a.pid = ANY(%s) THEN pg_cancel_backend(a.pid)
         ELSE pg_terminate_backend(a.pid) END
FROM pg_stat_activity a WHERE a.pid = ANY(pg_blocking_pids(%s))
    -- This role may not see the type of another role's process.
    AND coalesce(a.backend_type, 'client backend') = 'client backend'"""


def parameters_of(connection: psycopg.Connection[Any]) -> dict[str, Any]:
    """Return the parameters for another connection to the same database, which bypasses a pooler."""
    parameters = connection.info.get_parameters() | {"password": connection.info.password}
    if has_pooler(connection) and (direct := direct_parameters()):
        parameters.pop("hostaddr", None)
        parameters |= direct
    return parameters


class Unblocker(threading.Thread):
    """Cancels transactions that block one connection for longer than PATIENCE. The application sees a conflict.

    It lives as long as that connection: see ApplyPort.cancel_blockers() and Transaction.close().
    """

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        super().__init__(name="raftlog-unblocker", daemon=True)
        self._pid = connection.info.backend_pid
        self._parameters = parameters_of(connection)
        self._stopping = threading.Event()
        # A new object for each open transaction; None: none is open. The connection's thread assigns it, with no lock.
        self._open: object = None

    def begun(self) -> None:
        self._open = object()

    def ended(self) -> None:
        self._open = None

    def stop(self) -> None:
        self._stopping.set()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Run the thread for the duration of one block."""
        self.start()
        self.begun()
        try:
            yield
        finally:
            self.stop()
            self.join()

    def run(self) -> None:
        while not self._stopping.is_set():
            try:
                with psycopg.Connection.connect(**self._parameters, autocommit=True) as connection:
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
        seen, blockers = self._open, list[Any]()
        while not self._stopping.wait(PATIENCE):
            if seen is not None and seen is self._open:
                blockers = connection.execute(_UNBLOCK, ([pid for pid, *_ in blockers], self._pid)).fetchall()
                for pid, name, state, query, _ in blockers:
                    logger.warning(
                        "database process %d (%s, %s) blocked the log and was cancelled. Retry the transaction, "
                        "and shorten it if this happens often: %s",
                        pid,
                        name or "no name",
                        state,
                        query,
                        extra=log_fields("apply_held_up", about=f"process {pid}", reason=state),
                    )
            else:
                blockers = []  # in the next transaction, each blocker is first cancelled again
            seen = self._open
