"""The node component that raises the cluster's feature version once every member supports that version.

Rule: feature version. Each node states its supported version when accepting a connection. That statement holds only
while the connection lasts, because a node that is down may come back with older code.
"""

import logging
from collections.abc import Callable
from typing import Any, Final

from raftlog.apply import features
from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.server.component import Component
from raftlog.raft.server.server import RaftServer
from raftlog.raft.transport.handshake import RemoteHello
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.node")

INTERVAL: Final = 0.2  # seconds between checks, for as long as the cluster's version is lower than this node's


class Features(Component):
    """Raises the cluster's feature version while this node leads. The monitor protects `_appended`."""

    def __init__(self, service: RaftServer, machine: DatabaseStateMachine) -> None:
        super().__init__(service.state.raft.node_id, service.died)
        self._service = service
        self._machine = machine
        self._hellos: dict[str, RemoteHello] = {}  # the latest from each peer that this node has connected to
        self._appended = (0, 0)  # the term and version of the last entry that this node has appended
        if machine.feature_version < features.SUPPORTED:
            self.add_thread("features", self._main)

    def status(self) -> dict[str, Any]:
        return {"feature_version": self._machine.feature_version, "supported_feature_version": features.SUPPORTED}

    def hear(self, remote: RemoteHello) -> None:
        """Record a peer's handshake, which says what feature version it supports.

        Call this when the connection is open, before the peer counts as connected. Thread-safe.
        """
        self._hellos[remote.node_id] = remote

    def on_event(self) -> None:
        """Wake the thread, so that a new leader checks the members' feature versions at once.

        The first calls of a new cluster then already get the newest behaviour.
        """
        self.wake()

    def forget(self, node_id: str) -> None:
        self._hellos.pop(node_id, None)

    def _main(self, set_status: Callable[[str], None]) -> None:
        set_status("waiting for all members to support a higher feature version")
        state = self._service.state
        while self._machine.feature_version < features.SUPPORTED and not self.stopping.is_set():
            if state.raft.leadership is not None and (version := state.call_locked(self._raise)):
                fields = log_fields("feature_version_raised", node=self._node_id, about=str(version))
                logger.info("%s: raising the feature version to %d", self._node_id, version, extra=fields)
            self.wait_for_work(INTERVAL)
        set_status("waiting for the node to stop")
        self.stopping.wait()

    def _raise(self, raft: Raft, now: float) -> int:
        """Append an entry that raises the feature version, if this node leads and the members support a higher one.

        Return the entry's version, or 0 if nothing was appended. Monitor: held.
        """
        if raft.leadership is None or raft.leadership.transfer_to or raft.ineligible:
            return 0
        if raft.configuration_index > raft.commit_index:  # a member that is being removed may yet remain
            return 0
        awaited = [each for each in raft.configuration.all_servers if not raft.is_silent_learner(each, now)]
        version = min(self._supported_by(node_id, raft) for node_id in awaited)
        if version <= self._machine.feature_version or (raft.current_term, version) <= self._appended:
            return 0
        self._appended = raft.current_term, version
        raft.append_own([features.encode(version)])
        return version

    def _supported_by(self, node_id: str, raft: Raft) -> int:
        """Return the highest version that both this node and a member are known to support, or 0."""
        if node_id == raft.node_id:
            return features.SUPPORTED
        peer, hello = self._service.peers.get(node_id), self._hellos.get(node_id)
        if peer is None or not peer.connected or hello is None:
            return 0
        is_member = hello.incarnation == raft.configuration.all_servers[node_id].incarnation
        return min(hello.feature_version, features.SUPPORTED) if is_member else 0
