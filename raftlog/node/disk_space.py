"""The node component that keeps one large transaction from filling the disks (rule: disk space).

Every host stores the same data, so their disks fill up together. A caller therefore asks before proposing anything
large.
"""

import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from pathlib import Path
from typing import Final

from django.db import connections

from raftlog.conf import Settings
from raftlog.exceptions.storage import SnapshotError
from raftlog.operations.ask import PEER_TIMEOUT
from raftlog.raft.log.segmented_log import SegmentedLog
from raftlog.raft.server.component import Component
from raftlog.raft.server.node_request import (
    NodeRequest,
    Reply,
    SendToPeer,
)
from raftlog.raft.server.ports import RequiredSpace
from raftlog.raft.server.server import RaftServer
from raftlog.raft.transport.client_requests import CheckSpace
from raftlog.snapshots.space import require_space

COPIES_IN_DATABASE: Final = 3  # of a large transaction while it is applied: its fragments, its rows and the WAL


class CheckOwnSpace(NodeRequest[str], frozen=True, tag="check_own_space"):
    """Like CheckSpace, for the answering host alone."""

    space: RequiredSpace


class DiskSpace(Component):
    """Tells callers whether this host and a majority have room for a transaction."""

    def __init__(self, settings: Settings, service: RaftServer, log: SegmentedLog, send: SendToPeer) -> None:
        super().__init__(settings.node_id, service.died)
        self._settings = settings
        self._service = service
        self._log = log
        self._send = send
        self._lock = threading.Lock()  # guards `_askers`
        # One thread for each peer, so that a peer that does not answer delays no question to another.
        self._askers: dict[str, ThreadPoolExecutor] = defaultdict(partial(ThreadPoolExecutor, 1, "raftlog-space"))
        service.space_check = self.check

    def ask_to_stop(self) -> None:
        with self._lock:
            super().ask_to_stop()
            for asker in self._askers.values():
                asker.shutdown(wait=False)

    @CheckSpace.handler
    def _answer_client(self, request: CheckSpace) -> str:
        return self.check(request.space)

    @CheckOwnSpace.deferred_handler
    def _answer_peer(self, client: object, request: CheckOwnSpace, reply: Reply[str]) -> None:
        """Answer a peer's question about this host's disk space.

        The handler runs outside the thread pool for requests, because all of the pool's threads may be waiting for that
        peer.
        """
        reply(self._check_here(request.space))

    def check(self, space: RequiredSpace) -> str:
        """Return why this host or a majority of the voters lacks the space, or "".

        See ports.Proposer.check_space(). A peer that does not answer counts neither for nor against.
        """
        if reason := self._check_here(space):
            return reason
        voters, peers = set(self._service.state.raft.configuration.voters), self._service.peers
        lacking = len(voters) // 2 + 1 - (self._node_id in voters)
        with self._lock:
            asked = [
                self._askers[peer].submit(self._send, peer, CheckOwnSpace(space), PEER_TIMEOUT)
                for peer in voters
                if peer in peers and peers[peer].connected and not self.stopping.is_set()
            ]
        try:
            for answer in as_completed(asked):
                if answer.exception() is None:
                    reason, lacking = reason or answer.result(), lacking - (not answer.result())
                    if lacking <= 0:
                        return ""
            return reason
        finally:
            for answer in asked:
                answer.cancel()

    def _check_here(self, space: RequiredSpace) -> str:
        data_dir, database = self._settings.data_dir, connections[self._settings.database]
        host = f"host {self._node_id}"
        needs = [(data_dir, min(space.log, self._settings.compact_log_bytes))]
        if space.database and database.vendor == "sqlite":  # PostgreSQL does not report its server's free space
            # A host that is behind has yet to write the rows of transactions that passed this check earlier.
            unapplied = self._log.bytes_after(self._service.state.raft.last_applied)
            if unapplied:
                host += f", which has yet to apply up to {unapplied:,} bytes of its log,"
            growth = space.database + COPIES_IN_DATABASE * unapplied
            needs.append((Path(database.settings_dict["NAME"]).resolve(), growth))
        try:
            require_space(host, needs)
        except (SnapshotError, OSError) as error:
            return str(error)
        return ""
