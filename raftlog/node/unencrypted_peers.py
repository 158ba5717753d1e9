"""The node component that reports the peers whose raftlog is too old to encrypt (rule: encrypted traffic)."""

from typing import Any

from raftlog.raft.server.component import Component
from raftlog.raft.server.server import RaftServer
from raftlog.raft.transport.handshake import RemoteHello


class UnencryptedPeers(Component):
    """Thread-safe."""

    def __init__(self, service: RaftServer) -> None:
        super().__init__(service.state.raft.node_id, service.died)
        self._service = service
        self._unencrypted: set[str] = set()  # according to this node's latest connection to each peer

    def status(self) -> dict[str, Any]:
        # A peer that is down may come back with newer code.
        peers = self._service.peers.copy()
        connected = {node_id for node_id, peer in peers.items() if peer.connected}
        return {"unencrypted_peers": sorted(connected & self._unencrypted)}

    def hear(self, remote: RemoteHello) -> None:
        """Call this when a connection to a peer is open, before the peer counts as connected."""
        if remote.is_encrypted:
            self.forget(remote.node_id)
        else:
            self._unencrypted.add(remote.node_id)

    def forget(self, node_id: str) -> None:
        self._unencrypted.discard(node_id)
