"""A thread that cancels local transactions that block the state machine: entries of the log go first."""

from __future__ import annotations

import logging
import threading
from typing import Any, Final

import psycopg

from raftlog.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

# Seconds for which apply waits at least for the locks of a local transaction. At most it waits twice as long.
PATIENCE: Final = 0.1
RECONNECT_AFTER: Final = 1.0  # seconds
# The first time, a running statement is cancelled. The next time, or where a transaction waits for its client, the
# connection is ended.
_UNBLOCK: Final = """
SELECT a.pid, coalesce(a.application_name, ''), a.state, left(a.query, 200),
    CASE WHEN a.state = 'active' AND NOT a.pid = ANY(%s) THEN pg_cancel_backend(a.pid)
         ELSE pg_terminate_backend(a.pid) END
FROM pg_stat_activity a WHERE a.pid = ANY(pg_blocking_pids(%s))
    -- This role may not see the type of another role's process.
    AND coalesce(a.backend_type, 'client backend') = 'client backend'"""


class Unblocker(threading.Thread):
    """Cancels transactions that block one connection for longer than PATIENCE. Their applications meet a conflict.

    It lives as long as that connection: see ApplyPort.cancel_blockers() and Transaction.close().
    """

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        super().__init__(name="raftlog-unblocker", daemon=True)
        self._pid = connection.info.backend_pid
        self._parameters: dict[str, Any] = connection.info.get_parameters() | {"password": connection.info.password}
        self._stopping = threading.Event()
        # A new object for each open transaction; None: none is open. The connection's thread assigns it, with no lock.
        self._open: object = None

    def begun(self) -> None:
        self._open = object()

    def ended(self) -> None:
        self._open = None

    def stop(self) -> None:
        self._stopping.set()

    def run(self) -> None:
        while not self._stopping.is_set():
            try:
                with psycopg.Connection.connect(**self._parameters, autocommit=True) as connection:
                    self._watch(connection)
            except psycopg.Error as error:  # also where this role may not end a transaction of another one
                fields = log_fields("database_unusable", reason=str(error).strip())
                logger.warning(
                    "cannot end what holds up the log, trying again: %s. "
                    "If permission is denied, run `GRANT pg_signal_backend TO` the node's role. A superuser's "
                    "transaction must be ended by hand",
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
                        "process %d of the database (%s, %s) held up the log, and was cancelled. Run it again; "
                        "if this happens often, make it shorter: %s",
                        pid,
                        name or "no name",
                        state,
                        query,
                        extra=log_fields("apply_held_up", about=f"process {pid}", reason=state),
                    )
            else:
                blockers = []  # in the next transaction, each blocker is first cancelled again
            seen = self._open
