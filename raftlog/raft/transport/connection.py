"""An outgoing connection: a WebSocket to another host, or the Unix socket of this host's node."""

import os
import socket
import ssl
from collections.abc import Callable
from math import inf

from raftlog.exceptions.transport import FrameRefused, HandshakeRefused, TlsFailed, TransportError
from raftlog.raft.server.lease_page import LeasePage
from raftlog.raft.transport.client_process import open_own_threads
from raftlog.raft.transport.close_codes import TIMEOUT
from raftlog.raft.transport.framing import SILENCE_TIMEOUT
from raftlog.raft.transport.handshake import ClientHandshake, RemoteHello
from raftlog.raft.transport.message_socket import SEND_TIMEOUT, MessageSocket
from raftlog.raft.transport.streams import (
    RECEIVE_BYTES,
    Target,
    TlsWire,
    block_by_slices,
    connect_socket,
    receive_with_descriptors,
)
from raftlog.utils import clock
lazy from raftlog.raft.transport import websocket  # an application's process talks only to the node on its own host

type ClientTls = Callable[[], ssl.SSLContext]


class Connection[T](MessageSocket[T]):
    """An authenticated connection to a node, which this side opens.

    Call open() once, then send() and receive(). Any thread may call close() at any time.

    One thread must keep calling receive(), which ends a silent WebSocket, and with it a send() that is blocked.
    """

    def __init__(
        self,
        address: str,
        handshake: ClientHandshake[T],
        client_tls: ClientTls,
        silence_timeout: float = SILENCE_TIMEOUT,
    ) -> None:
        """Prepare a connection to `address`, without opening it.

        `client_tls` is only called for a wss:// address. Raises ValueError if `address` cannot be parsed.
        """
        self._target = Target.parse(address)
        # A full buffer proves nothing about a WebSocket, because a slow link frees it in large and rare steps.
        super().__init__(None, SEND_TIMEOUT if self._target.scheme == "unix" else inf)
        self._silence_timeout = silence_timeout
        self._url = self._target.url(handshake.path)
        self._handshake = handshake
        self._client_tls = client_tls
        # A node on this host passes the page with its first answer (rule: read leases).
        self.lease_page: LeasePage | None = None
        self._must_pass_threads = self._target.scheme == "unix"  # see client_process.py

    def open(self, timeout: float) -> RemoteHello:
        """Connect and authenticate. On failure, close the connection and raise TransportError or OSError."""
        deadline = clock.monotonic() + timeout
        timeout_message = (
            f"no answer within the time limit of {timeout:g} s from {self._url}. "
            "Check whether that node hangs, or its host is overloaded"
        )
        try:
            self._socket = self._connect(deadline)
            tls = None
            if self._target.scheme == "wss":
                tls = self._begin_tls()
                try:
                    tls.handshake(self._socket, deadline)
                except TimeoutError as error:  # the kernel has accepted the connection, but the process is silent
                    raise HandshakeRefused(TIMEOUT, timeout_message) from error
            block_by_slices(self._socket)
            if self._target.scheme != "unix":
                self._upgrade(tls, deadline, timeout_message)
            self._is_connected = True
            self._send_frames(self._handshake.hello())
            return self.authenticate(self._handshake, deadline, timeout_message)
        except BaseException as error:
            if self._is_connected and isinstance(error, HandshakeRefused | FrameRefused):
                self.close(error.code, str(error))
            self.release()
            raise

    def _begin_tls(self) -> TlsWire:
        try:
            return TlsWire(self._client_tls(), self._target.host)
        except OSError as error:  # an unreadable key must not look like a firewall's refusal, which has the same errno
            raise TlsFailed(f"this host's TLS files are unusable: {error}. Run `manage.py raft check-host`") from error

    def _send_bytes(self, sock: socket.socket, data: bytes, flags: int) -> int:
        if not self._must_pass_threads or self._session is None:  # only an authenticated node gets the descriptor
            return super()._send_bytes(sock, data, flags)
        descriptor = self.descriptor_to_pass = open_own_threads()
        try:
            sent = super()._send_bytes(sock, data, flags)
        finally:
            if descriptor >= 0:
                os.close(descriptor)
        self._must_pass_threads = False
        return sent

    def _receive_bytes(self, sock: socket.socket) -> bytes:
        if self.lease_page is not None or self._target.scheme != "unix":
            return sock.recv(RECEIVE_BYTES)
        data, descriptors = receive_with_descriptors(sock)
        for descriptor in descriptors:
            try:
                if self._session is not None:  # otherwise the sender has not proved that it is the node
                    self.lease_page = LeasePage(descriptor)
            finally:
                os.close(descriptor)
        return data

    def _upgrade(self, tls: TlsWire | None, deadline: float, timeout_message: str) -> None:
        self._framing = framing = websocket.WebSocketClient(self._url, tls, self._silence_timeout)
        self._send_frames()  # the HTTP request
        try:
            while framing.is_connecting:
                self._read_before(deadline, timeout_message)
        except HandshakeRefused:
            raise
        except TransportError as error:
            raise TransportError(
                f"{self._url} did not accept a WebSocket and may not be a raftlog node: {error}. "
                "Check the port and the scheme (ws:// or wss://) of the address"
            ) from error

    def _connect(self, deadline: float) -> socket.socket:
        """Return a socket that is connected to the first of the target's addresses that accepts.

        Give each address a share of the remaining time, so that an unresponsive one cannot use up all the time.
        """
        error: OSError | None = None
        addresses = self._target.sockets()
        for tried, (family, address) in enumerate(addresses):
            sock = self._socket = socket.socket(family, socket.SOCK_STREAM)  # where close() can find the socket
            if self._closed:
                raise TransportError("closed while connecting")
            now = clock.monotonic()
            try:
                connect_socket(sock, address, now + (deadline - now) / (len(addresses) - tried))
                return sock
            except OSError as failure:
                sock.close()
                error = failure
        raise error or TransportError(f"{self._url} has no address. Check the host name and its DNS record")
