"""A network inside one process, for tests with real threads. It can cut links.

Every message goes through the codec of the real wire, which refuses a message that it cannot encode. Each node has a
dispatcher thread, by which messages arrive. Each connection has a thread that serves it. Messages of one connection
never overtake each other.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from queue import SimpleQueue

from raftlog.exceptions import TransportError
from raftlog.runtime import clock
from raftlog.runtime.ports import ChannelFactory, PeerMessage
from raftlog.runtime.server import RaftServer
from raftlog.runtime.threads import NowDoing
from raftlog.transport.frames import PEER_CODEC


class MemoryNetwork:
    """Connects the nodes of one test. Thread-safe. Call close() at the end."""

    def __init__(self) -> None:
        self._lock = threading.Lock()  # protects all fields below
        self._nodes: dict[str, _Node] = {}
        self._cut: set[frozenset[str]] = set()  # pairs of nodes that do not reach each other
        self._channels: set[MemoryChannel] = set()  # those that are connected

    def register(self, node_id: str, service: RaftServer) -> None:
        """Let channels connect to this node."""
        node = _Node(node_id, service)
        with self._lock:
            self._nodes[node_id] = node
        node.thread.start()

    def channel_factory(self, node_id: str) -> ChannelFactory:
        """The factory that the node makes its channels with. register() may come later."""

        return partial(MemoryChannel, self, node_id)

    def cut(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Lose all messages within each of these pairs, and refuse their new connections. All other links work."""
        with self._lock:
            self._cut = set(map(frozenset, pairs))

    def crash(self, node_id: str) -> None:
        """End all connections of the node, on both sides, until it is registered again."""
        with self._lock:
            node = self._nodes.pop(node_id, None)
            ended = [c for c in self._channels if node_id in (c.node_id, c.peer_id)]
        for channel in ended:
            channel.end(f"{node_id} is gone")
        if node is not None:
            node.stop()

    def close(self) -> None:
        for node_id in list(self._nodes):
            self.crash(node_id)

    # For the channels

    def _open(self, channel: MemoryChannel) -> _Node:
        source, target = channel.node_id, channel.peer_id
        with self._lock:
            node = self._nodes.get(target)
            if node is None or source not in self._nodes:
                raise TransportError(f"{target} is not there")
            if {source, target} in self._cut:
                raise TransportError(f"{target} cannot be reached from {source}")
            self._channels.add(channel)
        node.actions.put(lambda: node.service.peer_connected(source))
        return node

    def _forget(self, channel: MemoryChannel) -> None:
        with self._lock:
            self._channels.discard(channel)
            node = self._nodes.get(channel.peer_id)
        if node is not None:
            node.actions.put(lambda: node.service.peer_disconnected(channel.node_id))

    def _deliver(
        self, connection: _Connection, source: str, target: str, message: PeerMessage, to: Callable[[PeerMessage], None]
    ) -> None:
        """Hand the message to the dispatcher of `target`, which calls `to` with it. Or lose the message."""
        data = PEER_CODEC.encode([message])
        with self._lock:
            node = self._nodes.get(target)
            if node is None or {source, target} in self._cut:
                return

        def arrive() -> None:
            if connection.is_open:
                to(*PEER_CODEC.decode(data))

        node.actions.put(arrive)


class _Connection:
    """The peer's side of one connection. Messages on the way are lost when the connection ends."""

    def __init__(self, service: RaftServer) -> None:
        self.service = service
        self.is_open = True  # until MemoryChannel.end()
        self.requests: SimpleQueue[PeerMessage | None] = SimpleQueue()  # None: there are no more

    def arrived(self, message: PeerMessage) -> None:
        self.service.arrived(message)
        self.requests.put(message)


class MemoryChannel:
    """See ports.PeerChannel."""

    def __init__(self, network: MemoryNetwork, node_id: str, peer_id: str) -> None:
        self.node_id = node_id
        self.peer_id = peer_id
        self._network = network
        # Protects the field below.
        self._lock = threading.Lock()
        self._connection: _Connection | None = None  # None: not connected
        # The answers on the newest connection, and at last the reason for its end.
        self._answers: SimpleQueue[PeerMessage | str] = SimpleQueue()

    def connect(self) -> None:
        node = self._network._open(self)
        connection, self._answers = _Connection(node.service), SimpleQueue()
        with self._lock:
            self._connection = connection
        reply = partial(self._network._deliver, connection, self.peer_id, self.node_id, to=self._answers.put)
        main = partial(self._serve, connection, reply)
        node.service.start_thread(f"service-{self.node_id}", main, partial(connection.requests.put, None))

    def _serve(self, connection: _Connection, reply: Callable[[PeerMessage], None], now_doing: NowDoing) -> None:
        """Body of the connection's thread on the peer."""
        while (message := connection.requests.get()) is not None:
            if not connection.service.serve(self.node_id, [message], clock.monotonic(), reply):
                self.end("refused")

    def receive(self) -> Sequence[PeerMessage]:
        answer = self._answers.get()
        if isinstance(answer, str):
            raise TransportError(answer)
        return (answer,)

    def send(self, messages: Sequence[PeerMessage], urgent: Callable[[], Sequence[PeerMessage]] = tuple) -> None:
        connection = self._connection
        if connection is None:
            raise TransportError(f"not connected to {self.peer_id}")

        for message in messages:
            self._network._deliver(connection, self.node_id, self.peer_id, message, connection.arrived)

    start_sending = send  # it never blocks

    def close(self) -> None:
        self.end("closed by this side")

    def end(self, reason: str) -> None:
        """End the connection for both sides. A second call does nothing."""
        with self._lock:
            connection, self._connection = self._connection, None
        if connection is None:
            return
        connection.is_open = False
        connection.requests.put(None)
        self._answers.put(reason)
        self._network._forget(self)


class _Node:
    """The dispatcher of one node. Its thread runs the actions in their order. None ends it."""

    def __init__(self, node_id: str, service: RaftServer) -> None:
        self.service = service
        self.actions: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self.thread = threading.Thread(target=self._main, name=f"raftlog-memory-{node_id}", daemon=True)

    def stop(self) -> None:
        self.actions.put(None)
        if self.thread is not threading.current_thread():
            self.thread.join(5.0)

    def _main(self) -> None:
        while (action := self.actions.get()) is not None:
            action()
