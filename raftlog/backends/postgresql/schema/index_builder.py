"""Builds an index for CREATE INDEX CONCURRENTLY, outside the state machine thread (rule: concurrent indexes).

The migration repeats its request until every node has finished. If the requests stop and no entry has adopted the
index, the node drops it. This also cleans up after a crash, or after a snapshot that contained such an index.
"""

import contextlib
import threading
from collections.abc import Callable
from typing import Any, Final

import psycopg
from psycopg.pq import ExecStatus

from raftlog.backends.postgresql.catalog.settings import set_all
from raftlog.backends.postgresql.connecting.side import connected
from raftlog.backends.postgresql.schema.concurrent_index import (
    BUILDING,
    BUILT,
    Build,
    BuildIndex,
    drop_unfinished,
)
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    SendToPeer,
)
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock

ABANDONED_AFTER: Final = 60.0  # seconds without a request
CATCH_UP_TIMEOUT: Final = 60.0  # seconds for the node to apply the entries that precede the build
PEER_TIMEOUT: Final = 3.0  # seconds
POLL: Final = 0.05  # seconds between checks while the thread waits for the log or the server


class IndexBuilder(Component):
    """Builds one index at a time, because schema changes exclude each other. A new request replaces an older one."""

    def __init__(self, settings: Settings, service: RaftServer, send: SendToPeer) -> None:
        super().__init__(settings.node_id, service.died)
        self._alias = settings.database
        self._state = service.state
        self._send = send
        self._lock = threading.Lock()  # protects the fields below
        self._build: Build | None = None  # from the latest request
        self._status = BUILT  # of that build: BUILDING, BUILT, or the reason why the build has failed
        self._requested_at = clock.monotonic()
        self.add_thread("indexes", self._main)

    @BuildIndex.handler
    def _on_request(self, request: BuildIndex) -> dict[str, str]:
        statuses = {self._node_id: self._start_or_renew(request.build)}
        if request.everywhere:
            statuses |= self._ask_peers(request.build)
        return statuses

    def _start_or_renew(self, build: Build) -> str:
        """Note that the migration still wants this index, and return the status of its build."""
        with self._lock:
            if build != self._build:
                self._build = build
                self._status = BUILDING
                self.wake()
            self._requested_at = clock.monotonic()
            return self._status

    def _ask_peers(self, build: Build) -> dict[str, str]:
        statuses: dict[str, str] = {}
        for peer in list(self._state.peers):
            try:
                statuses |= self._send(peer, BuildIndex(build), PEER_TIMEOUT)
            except (RaftlogError, OSError) as error:
                statuses[peer] = str(error)
        return statuses

    def _main(self, set_status: Callable[[str], None]) -> None:
        while True:
            set_status("waiting for an index to build")
            if not self.wait_for_work(ABANDONED_AFTER):
                return
            with self._lock:
                build = self._build if self._status == BUILDING else None
            if build is not None:
                set_status("building an index")
                status = "its node has failed unexpectedly; see `manage.py raft status`"
                try:
                    status = self._run_build(build)
                finally:  # or the migration would wait for as long as the error recurs
                    with self._lock:
                        if build == self._build:  # otherwise a newer request has replaced this build
                            self._status = status
            elif self._is_abandoned():
                set_status("dropping abandoned indexes")
                self._drop_abandoned_indexes()

    def _is_abandoned(self) -> bool:
        return clock.monotonic() - self._requested_at >= ABANDONED_AFTER

    def _drop_abandoned_indexes(self) -> None:
        """Try to drop the indexes that no entry has adopted.

        If a table is in use, give up soon, because the table's other users wait behind the DROP. _main() retries.
        """
        with contextlib.suppress(psycopg.Error), connected(self._alias) as connection:
            connection.execute("SET lock_timeout = 100")
            drop_unfinished(connection)

    def _run_build(self, build: Build) -> str:
        """Catch up with the log, and create the index. Return BUILT, or the reason for the failure."""
        deadline = clock.monotonic() + CATCH_UP_TIMEOUT
        while self._state.raft.last_applied < build.after:
            if not self._pause_and_check(build) or clock.monotonic() > deadline:
                return f"it has not applied entry {build.after} yet"
        try:
            with connected(self._alias) as connection:
                set_all(connection.cursor(), build.settings, lasting=True)
                return self._create_index(connection, build)
        except psycopg.Error as error:
            return str(error).strip()

    def _create_index(self, connection: psycopg.Connection[Any], build: Build) -> str:
        """Run the statement through libpq's nonblocking API, so that this thread can cancel the statement."""
        pgconn = connection.pgconn
        pgconn.send_query(build.sql.encode())
        while pgconn.flush() or pgconn.is_busy():
            if not self._pause_and_check(build):
                connection.cancel()
                connection.close()
                return "the build was cancelled"
            pgconn.consume_input()

        results = list(iter(pgconn.get_result, None))
        for result in results:
            if result.status != ExecStatus.COMMAND_OK:
                return result.error_message.decode(errors="replace").strip()
        return BUILT

    def _pause_and_check(self, build: Build) -> bool:
        """Sleep for POLL seconds. Return False if the node is stopping, or the build is replaced or abandoned."""
        is_stopping = self.stopping.wait(POLL)
        return not is_stopping and build == self._build and not self._is_abandoned()
