"""One outgoing, authenticated connection: how a FramedSocket is opened."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from typing import TypeAlias, TypeVar

from websockets.client import ClientProtocol
from websockets.protocol import State
from websockets.uri import parse_uri

from raftlog.exceptions import HandshakeRefused, TransportError
from raftlog.runtime import clock
from raftlog.transport.close_codes import TIMEOUT
from raftlog.transport.framed_socket import SEND_TIMEOUT, FramedSocket, protocol_logger
from raftlog.transport.frames import MAX_FRAME_BYTES
from raftlog.transport.handshake import ClientHandshake
from raftlog.transport.streams import SLICE, Target, TlsWire, block_by_slices, connect_socket

T = TypeVar("T")
ClientTls: TypeAlias = Callable[[], ssl.SSLContext]


class Connection(FramedSocket[T]):
    """One thread calls open(), once. After that: send() and receive(). Any thread may call close(), at any time."""

    _protocol: ClientProtocol

    def __init__(
        self,
        address: str,
        path: str,
        *,
        client_tls: ClientTls = ssl.create_default_context,
        send_timeout: float = SEND_TIMEOUT,
    ) -> None:
        """`client_tls` is called for a wss address only, each time that this side connects."""
        self._target = Target.parse(address)
        self._url = self._target.url(path)
        self._client_tls = client_tls
        protocol = ClientProtocol(parse_uri(self._url), max_size=MAX_FRAME_BYTES, logger=protocol_logger)
        super().__init__(protocol, send_timeout)

    def open(self, handshake: ClientHandshake[T], timeout: float) -> None:
        """Connect, upgrade to a WebSocket and authenticate.

        Raises TransportError or OSError. Then the connection is closed.
        """
        deadline = clock.monotonic() + timeout
        try:
            self._socket = self._connect(deadline)
            if self._target.scheme == "wss":
                wire = TlsWire(self._client_tls(), self._target.host)
                wire.handshake(self._socket, deadline)
                self._tls = wire
            self._socket.settimeout(SLICE)
            self._upgrade(deadline)
            self._authenticate(handshake, deadline)
        except BaseException as error:
            if isinstance(error, HandshakeRefused):
                self._say_why(error.code, error.reason)
            self.release()
            raise

    def _connect(self, deadline: float) -> socket.socket:
        error: OSError | None = None
        for family, address in self._target.sockets():
            sock = self._socket = socket.socket(family, socket.SOCK_STREAM)  # close() and release() find it there
            if self._closed:
                raise TransportError("closed while connecting")
            try:
                connect_socket(sock, address, deadline)
                return sock
            except OSError as failure:
                sock.close()
                error = failure
        raise error or TransportError(f"{self._url} has no address")

    def _upgrade(self, deadline: float) -> None:
        protocol = self._protocol
        protocol.send_request(protocol.connect())
        with self._send_lock:
            self._flush()
        while protocol.state is State.CONNECTING and protocol.handshake_exc is None:
            self._read_before(deadline)
        if protocol.handshake_exc is not None:
            raise TransportError(
                f"{self._url} took no WebSocket, so it may be no node of raftlog: {protocol.handshake_exc}"
            )

    def _authenticate(self, handshake: ClientHandshake[T], deadline: float) -> None:
        outgoing = [handshake.hello()]
        while True:
            for data in outgoing:
                self._send_binary(data)
            if handshake.session is not None:
                break
            while not self._binary:
                self._read_before(deadline)
            outgoing = handshake.receive(self._binary.pop(0))
        assert self._socket is not None
        block_by_slices(self._socket)
        self._session = handshake.session

    def _read_before(self, deadline: float) -> None:
        if clock.monotonic() >= deadline:
            raise HandshakeRefused(TIMEOUT, "no answer within the time limit")
        self._read_socket()
