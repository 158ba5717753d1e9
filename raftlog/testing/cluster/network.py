"""An in-process network whose links can be cut, for tests with real threads.

Every message goes through the real wire codec, which rejects anything that it cannot encode. Each connection is served
by a single thread on the peer, so a connection's messages are never reordered.

A TransportError here represents a broken link, after which the node reconnects automatically.
"""

import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from queue import SimpleQueue

from raftlog.exceptions.transport import TransportError
from raftlog.raft.server.ports import ChannelFactory, PeerMessage
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import SetStatus
from raftlog.raft.transport.frames import PEER_CODEC
from raftlog.utils import clock

Requests = SimpleQueue[PeerMessage | None]


class MemoryNetwork:
    """Connects the nodes of one test. Thread-safe. Call close() at the end."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # protects all fields below
        self._nodes: dict[str, RaftServer] = {}  # the nodes that are registered and have not crashed since
        self._cut: set[frozenset[str]] = set()  # pairs of nodes that cannot reach each other
        # Each connected channel -> the peer, and the queue of requests in flight to that peer, which None terminates.
        self._connections: dict[MemoryChannel, tuple[RaftServer, Requests]] = {}

    def register(self, node_id: str, service: RaftServer) -> None:
        """Let channels connect to this node."""
        with self._lock:
            self._nodes[node_id] = service

    def channel_factory(self, node_id: str) -> ChannelFactory:
        """Return the factory for this node's channels. The factory may be called before register()."""
        return partial(MemoryChannel, self, node_id)

    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Drop all messages and refuse new connections within each of these pairs. All other links are restored."""
        with self._lock:
            self._cut = set(map(frozenset, pairs))

    def crash(self, node_id: str) -> None:
        """End all connections of the node, on both sides, until it is registered again."""
        with self._lock:
            self._nodes.pop(node_id, None)
            ended = [c for c in self._connections if node_id in (c.node_id, c.peer_id)]
        for channel in ended:
            channel.end(f"{node_id} is gone")

    def close(self) -> None:
        for node_id in list(self._nodes):
            self.crash(node_id)


class MemoryChannel:
    """An in-memory PeerChannel. The network keeps the channel's connection, under the network's lock."""

    is_silent = False

    def __init__(self, network: MemoryNetwork, node_id: str, peer_id: str) -> None:
        self.node_id = node_id
        self.peer_id = peer_id
        self._network = network
        # The responses on the latest connection, followed by the reason why that connection ended. Replaced by
        # connect().
        self._answers: SimpleQueue[PeerMessage | str] = SimpleQueue()

    def connect(self) -> None:
        network, requests, answers = self._network, Requests(), SimpleQueue[PeerMessage | str]()
        with network._lock:
            if not {self.node_id, self.peer_id} <= network._nodes.keys():
                raise TransportError(f"{self.peer_id} is not there")
            if {self.node_id, self.peer_id} in network._cut:
                raise TransportError(f"{self.peer_id} cannot be reached from {self.node_id}")
            peer = network._nodes[self.peer_id]
            network._connections[self], self._answers = (peer, requests), answers

        def reply(answer: PeerMessage) -> None:
            for carried in self._carry(answer):
                answers.put(carried)

        def serve(set_status: SetStatus) -> None:
            peer.peer_connected(self.node_id)
            while (message := requests.get()) is not None:
                if not peer.serve(self.node_id, [message], clock.monotonic(), reply):
                    self.end("refused")
            if network._nodes.get(self.peer_id) is peer:  # a node that has crashed notices nothing
                peer.peer_disconnected(self.node_id)

        peer.start_thread(f"service-{self.node_id}", serve, partial(requests.put, None))

    def _carry(self, message: PeerMessage) -> Sequence[PeerMessage]:
        """Return the message as it arrives on the other side, or nothing if the link is cut."""
        data = PEER_CODEC.encode([message])
        with self._network._lock:
            return () if {self.node_id, self.peer_id} in self._network._cut else PEER_CODEC.decode(data)

    def receive(self) -> Sequence[PeerMessage]:
        answer = self._answers.get()
        if isinstance(answer, str):
            raise TransportError(answer)
        return (answer,)

    def send(self, messages: Sequence[PeerMessage], urgent: Callable[[], Sequence[PeerMessage]] = tuple) -> None:
        with self._network._lock:
            if self not in self._network._connections:
                raise TransportError(f"not connected to {self.peer_id}")
            peer, requests = self._network._connections[self]
        for message in messages:
            for carried in self._carry(message):
                peer.arrived(carried)
                requests.put(carried)

    start_sending = send  # it never blocks

    def close(self) -> None:
        self.end("closed by this side")

    def end(self, reason: str) -> None:
        """End the connection for both sides. A second call does nothing."""
        with self._network._lock:
            if self in self._network._connections:
                _, requests = self._network._connections.pop(self)
                requests.put(None)
                self._answers.put(reason)
