"""One outgoing, authenticated connection: how a FramedSocket is opened."""

from __future__ import annotations

import logging
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import TypeAlias, TypeVar

from websockets.client import ClientProtocol
from websockets.protocol import State
from websockets.uri import parse_uri

from raftlog.exceptions import HandshakeRefused, TransportError
from raftlog.runtime import clock
from raftlog.transport.close_codes import TIMEOUT
from raftlog.transport.framed_socket import SEND_TIMEOUT, FramedSocket
from raftlog.transport.frames import MAX_FRAME_BYTES
from raftlog.transport.handshake import ClientHandshake, RemoteHello
from raftlog.transport.streams import RECEIVE_BYTES, SLICE_ENDED, Target, TlsWire, block_by_slices, connect_socket

# The protocol would log each header at debug level. Its failures come out as exceptions.
protocol_logger = logging.getLogger("raftlog.transport.websockets")
protocol_logger.setLevel(logging.CRITICAL)

T = TypeVar("T")
ClientTls: TypeAlias = Callable[[], ssl.SSLContext]


class Connection(FramedSocket[T]):
    """One thread calls open(), once. After that: send() and receive(). Any thread may call close(), at any time."""

    def __init__(
        self, address: str, handshake: ClientHandshake[T], client_tls: ClientTls, send_timeout: float = SEND_TIMEOUT
    ) -> None:
        """`client_tls` is called for a wss address only. Raises ValueError if `address` cannot be parsed."""
        super().__init__(None, None, send_timeout, is_client=True)
        self._target = Target.parse(address)
        self._url = self._target.url(handshake.path)
        self._handshake = handshake
        self._client_tls = client_tls

    def open(self, timeout: float) -> RemoteHello:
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
            block_by_slices(self._socket)
            self._upgrade(self._socket, deadline, timeout)
            self._send_binary(self._handshake.hello())
            while self._session is None:
                self._check(deadline, timeout)
                with self._receive_lock:
                    self._read()
                if self._session is None and self._failure is not None:
                    raise self._failure
            return self._session.remote
        except BaseException as error:
            if isinstance(error, HandshakeRefused):
                self._say_why(error.code, error.reason)
            self.release()
            raise

    def _connect(self, deadline: float) -> socket.socket:
        """Each address gets its share of the time that is left, so that a silent one does not hide the others."""
        error: OSError | None = None
        addresses = self._target.sockets()
        for tried, (family, address) in enumerate(addresses):
            sock = self._socket = socket.socket(family, socket.SOCK_STREAM)  # close() and release() find it there
            if self._closed:
                raise TransportError("closed while connecting")
            now = clock.monotonic()
            try:
                connect_socket(sock, address, now + (deadline - now) / (len(addresses) - tried))
                return sock
            except OSError as failure:
                sock.close()
                error = failure
        raise error or TransportError(f"{self._url} has no address. Check the name of the host, and its entry in DNS")

    def _upgrade(self, sock: socket.socket, deadline: float, timeout: float) -> None:
        """The package websockets does the HTTP. No frame follows the response, because a node waits for the hello."""
        protocol = ClientProtocol(parse_uri(self._url), max_size=MAX_FRAME_BYTES, logger=protocol_logger)
        protocol.send_request(protocol.connect())
        request = b"".join(protocol.data_to_send())
        sock.sendall(request if self._tls is None else self._tls.wrap(request))
        while protocol.state is State.CONNECTING and protocol.handshake_exc is None:
            self._check(deadline, timeout)
            with suppress(*SLICE_ENDED):
                if data := sock.recv(RECEIVE_BYTES):
                    protocol.receive_data(data if self._tls is None else self._tls.unwrap(data))
                else:
                    protocol.receive_eof()
        if protocol.handshake_exc is not None:
            raise TransportError(
                f"{self._url} took no WebSocket, so it may be no node of raftlog: {protocol.handshake_exc}. "
                "Check the port, and ws:// or wss://, in the address"
            )
        with self._send_lock:
            self._may_send = True

    def _on_handshake(self, data: bytes) -> None:
        for answer in self._handshake.receive(data):
            self._send_binary(answer)
        self._session = self._handshake.session

    def _check(self, deadline: float, timeout: float) -> None:
        if clock.monotonic() >= deadline:
            remedy = "Check whether that node hangs, or its host is overloaded"
            raise HandshakeRefused(
                TIMEOUT, f"no answer within the time limit of {timeout:g} s from {self._url}. {remedy}"
            )
