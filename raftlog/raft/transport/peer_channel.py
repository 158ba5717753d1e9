"""The outgoing connection to one peer (PeerChannel in server/ports.py).

Errors suggest no remedy, because raft/server/peer.py reconnects automatically.
"""

import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from raftlog.exceptions.transport import FrameRefused, TransportError
from raftlog.raft.server.ports import PeerMessage
from raftlog.raft.transport.connection import ClientTls, Connection
from raftlog.raft.transport.frames import PEER_CODEC, check_ends
from raftlog.raft.transport.framing import PING_AFTER, SILENCE_TIMEOUT
from raftlog.raft.transport.handshake import PEER, ClientHandshake, Identity, RemoteHello

CONNECT_TIMEOUT: Final = 2.0  # seconds, for connecting and the handshake together
SILENT_AFTER: Final = PING_AFTER + 1.5  # seconds without an answer, after which the status reports the connection


@dataclass(eq=False)
class WebSocketPeerChannel:
    """A PeerChannel over WebSocket. The callbacks run on the thread that calls connect() and receive()."""

    peer_id: str
    # Called by each connect(), because addresses can change. The function may raise TransportError.
    address: Callable[[], str]
    identity: Identity
    client_tls: ClientTls = ssl.create_default_context
    connect_timeout: float = CONNECT_TIMEOUT
    silence_timeout: float = SILENCE_TIMEOUT
    # Called once the peer is authenticated. The peer may still refuse this node.
    on_proved: Callable[[RemoteHello], None] = lambda remote: None
    # Called with the peer's description of itself, before anything is sent to the peer.
    on_hello: Callable[[RemoteHello], None] = lambda remote: None
    # Called with the close code, reason and peer when this side refuses a frame.
    on_refused: Callable[[int, str, str], None] = lambda code, reason, peer: None
    # Called once the connection has ended.
    on_lost: Callable[[], None] = lambda: None
    # The newest connection, even if it was closed or its handshake failed. Changes: connect().
    _connection: Connection[PeerMessage] | None = field(default=None, init=False)
    # Whether the last connection that was established has fallen silent. Changes: connect(), receive().
    is_silent: bool = field(default=False, init=False)

    def connect(self) -> None:
        """Connect and authenticate. Raises OSError or TransportError, including HandshakeRefused."""
        address = self.address()
        handshake = ClientHandshake(
            self.identity, PEER, PEER_CODEC, recipient=self.peer_id, found_at=address, on_proved=self.on_proved
        )
        try:
            self._connection = Connection(address, handshake, self.client_tls, self.silence_timeout)
        except ValueError as error:
            raise TransportError(f"address of {self.peer_id}: {error}") from error
        self.on_hello(self._connection.open(self.connect_timeout))
        self.is_silent = False

    def receive(self) -> Sequence[PeerMessage]:
        connection = self._newest()
        try:
            messages = connection.receive()
            check_ends(messages, self.peer_id, self.identity.node_id)
        except (OSError, TransportError) as error:
            if isinstance(error, FrameRefused):
                self.on_refused(error.code, str(error), self.peer_id)
            connection.release()
            self.on_lost()
            raise
        self.is_silent = connection.silence >= SILENT_AFTER
        return messages

    def send(self, messages: Sequence[PeerMessage], urgent: Callable[[], Sequence[PeerMessage]] = tuple) -> None:
        self._newest().send(messages, urgent)

    def start_sending(
        self, messages: Sequence[PeerMessage], urgent: Callable[[], Sequence[PeerMessage]] = tuple
    ) -> Callable[[], None] | None:
        return self._newest().start_sending(messages, urgent)

    def _newest(self) -> Connection[PeerMessage]:
        if self._connection is None:
            raise TransportError(f"not connected to {self.peer_id}")
        return self._connection

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
