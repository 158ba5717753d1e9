"""Builds an index for CREATE INDEX CONCURRENTLY, outside the state machine thread (rule: concurrent indexes).

The migration repeats its request until every node has finished. If the requests stop and no entry has adopted the
index, the node drops it. That also cleans up after a crash, or after a snapshot that contained such an index.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from typing import Any, Final

import msgspec
import psycopg
from psycopg.pq import ExecStatus

from raftlog.backends.postgresql.capture.settings import set_all
from raftlog.backends.postgresql.schema.concurrent_index import BUILDING, REQUEST, Build, drop_unfinished
from raftlog.backends.postgresql.snapshot.connection import connected
from raftlog.conf import Settings
from raftlog.exceptions import RaftlogError
from raftlog.raft.server.component import AskPeer, Component, request
from raftlog.raft.server.server import RaftServer
from raftlog.utils import clock

ABANDONED_AFTER: Final = 60.0  # seconds without a request
CATCH_UP_WITHIN: Final = 60.0  # seconds
PEER_TIMEOUT: Final = 3.0  # seconds
POLL: Final = 0.05  # seconds


class IndexBuilder(Component):
    """Builds one index at a time, because schema changes exclude each other. A new request replaces an older one."""

    def __init__(self, settings: Settings, service: RaftServer, ask: AskPeer) -> None:
        super().__init__(settings.node_id, service.died)
        self._alias = settings.database
        self._state = service.state
        self._ask = ask
        self._lock = threading.Lock()  # protects the fields below
        self._build: Build | None = None
        self._answer = ""
        self._asked_at = clock.monotonic()
        self.add_thread("indexes", self._main)

    @request(REQUEST)
    def _requested(self, arguments: dict[str, Any]) -> dict[str, str]:
        """Start the "build" unless that has been done. Return the answer of this node, or those from "everywhere"."""
        build = msgspec.convert(arguments["build"], Build)
        with self._lock:
            if build != self._build:
                self._build = build
                self._answer = BUILDING
                self.wake()
            self._asked_at = clock.monotonic()
            answers = {self._node_id: self._answer}
        if not arguments.get("everywhere"):
            return answers
        for peer in list(self._state.peers):
            try:
                answers |= self._ask(peer, REQUEST, {"build": build}, PEER_TIMEOUT)
            except (RaftlogError, OSError) as error:
                answers[peer] = str(error)
        return answers

    def _main(self, set_status: Callable[[str], None]) -> None:
        while True:
            set_status("waiting for an index to build")
            if not self.wait_for_work(ABANDONED_AFTER):
                return
            with self._lock:
                build = self._build if self._answer == BUILDING else None
            if build is not None:
                set_status("building an index")
                answer = self._run(build)
                with self._lock:
                    if build == self._build:
                        self._answer = answer
            elif self._is_abandoned():
                # If the table is in use, the lock times out and the next iteration tries again.
                with contextlib.suppress(psycopg.Error), connected(self._alias) as connection:
                    connection.execute("SET lock_timeout = 100")  # all other users of the table wait behind it
                    drop_unfinished(connection)

    def _is_abandoned(self) -> bool:
        return clock.monotonic() - self._asked_at >= ABANDONED_AFTER

    def _is_still_wanted(self, build: Build) -> bool:
        """Pause, and return whether the index is still wanted."""
        return not self.stopping.wait(POLL) and build == self._build and not self._is_abandoned()

    def _run(self, build: Build) -> str:
        """Return "" if the index is valid, and otherwise the reason."""
        deadline = clock.monotonic() + CATCH_UP_WITHIN
        while self._state.raft.last_applied < build.after:
            if not self._is_still_wanted(build) or clock.monotonic() > deadline:
                return f"it has not applied entry {build.after} yet"
        try:
            with connected(self._alias) as connection:
                set_all(connection.cursor(), build.settings, lasting=True)
                raw = connection.pgconn
                raw.send_query(build.sql.encode())
                while raw.flush() or raw.is_busy():
                    if not self._is_still_wanted(build):
                        connection.cancel()
                        connection.close()
                        return "the build was cancelled"
                    raw.consume_input()
                failures = [each for each in iter(raw.get_result, None) if each.status != ExecStatus.COMMAND_OK]
                return failures[0].error_message.decode(errors="replace").strip() if failures else ""
        except psycopg.Error as error:
            return str(error).strip()
