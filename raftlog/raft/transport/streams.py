"""Addresses, sockets and TLS for outgoing connections.

One thread reads a connection while another writes to it. An SSLSocket does not allow that, so TLS runs on two memory
buffers instead of the socket.
"""

import socket
import ssl
import struct
import threading
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

from raftlog.exceptions.transport import TlsFailed
from raftlog.utils import clock

RECEIVE_BYTES: Final = 64 * 1024
# A blocked socket call returns after this many seconds, so that its thread can check deadlines.
SLICE: Final = 0.5
SLICE_ENDED: Final = (BlockingIOError, TimeoutError)
_DESCRIPTOR: Final = struct.Struct("i")


@dataclass(frozen=True)
class Target:
    """A parsed address: "ws://host:port", "wss://host:port", "unix:/path" or a path."""

    scheme: str  # ws, wss or unix
    host: str = ""
    port: int = 0
    path: str = ""

    @classmethod
    def parse(cls, address: str) -> Target:
        """Parse an address in one of the forms that Target accepts. Raises ValueError for any other."""
        if address.startswith(("unix:", "/")):
            return cls("unix", path=address.removeprefix("unix:"))
        parts = urlsplit(address)
        port = parts.port
        if parts.scheme not in ("ws", "wss") or not parts.hostname or parts.path not in ("", "/"):
            raise ValueError(f"address {address!r} is neither ws://host:port, wss://host:port nor unix:/path")
        parts.hostname.encode("idna")  # raises for an empty or long label here, instead of in getaddrinfo()
        return cls(parts.scheme, parts.hostname, port or (443 if parts.scheme == "wss" else 80))

    def url(self, path: str) -> str:
        if self.scheme == "unix":
            return f"unix:{self.path}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.scheme}://{host}:{self.port}{path}"

    def sockets(self) -> list[tuple[int, object]]:
        """Return (family, address) pairs in the order to try them. Raises OSError if the name does not resolve."""
        if self.scheme == "unix":
            return [(socket.AF_UNIX, self.path)]
        try:
            found = socket.getaddrinfo(self.host, self.port, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            raise socket.gaierror(error.errno, f"the name {self.host} does not resolve ({error.strerror})") from None
        return [(family, address) for family, _, _, _, address in found]


class TlsWire:
    """A TLS session between two memory buffers. After the handshake, `_lock` protects all three."""

    def __init__(self, context: ssl.SSLContext, server_hostname: str) -> None:
        self._lock = threading.Lock()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_hostname)

    def handshake(self, sock: socket.socket, deadline: float) -> None:
        """Perform the TLS handshake. Raises TransportError, or OSError including ssl.SSLError and TimeoutError."""
        while True:
            done = False
            with suppress(ssl.SSLWantReadError):
                self._tls.do_handshake()
                done = True
            if out := self._outgoing.read():
                sock.settimeout(_left(deadline))
                sock.sendall(out)
            if done:
                return
            sock.settimeout(_left(deadline))
            data = sock.recv(RECEIVE_BYTES)
            if not data:
                raise TlsFailed("the connection was closed during the TLS handshake. Check that the node serves wss://")
            self._incoming.write(data)

    def wrap(self, data: bytes) -> bytes:
        """Encrypt `data`. The result includes any records that TLS itself has to send."""
        with self._lock:
            self._tls.write(data)
            return self._outgoing.read()

    def unwrap(self, data: bytes) -> bytes:
        """Decrypt bytes from the socket. Return b"" until a record is complete."""
        parts = []
        # The other side may have shut TLS down. Frames detect truncation by themselves.
        with self._lock, suppress(ssl.SSLWantReadError, ssl.SSLZeroReturnError, ssl.SSLEOFError):
            self._incoming.write(data)
            while part := self._tls.read(RECEIVE_BYTES):
                parts.append(part)
        return b"".join(parts)


def _left(deadline: float) -> float:
    left = deadline - clock.monotonic()
    if left <= 0:
        raise TimeoutError("timed out")
    return left


def connect_socket(sock: socket.socket, address: object, deadline: float) -> None:
    """Connect `sock` before the deadline. Raises OSError, TransportError."""
    sock.settimeout(_left(deadline))
    if sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.connect(address)  # type: ignore[arg-type]


def receive_with_descriptors(sock: socket.socket) -> tuple[bytes, list[int]]:
    """Read from a Unix socket once. The caller must close the file descriptors that came with the bytes."""
    space, flags = socket.CMSG_SPACE(_DESCRIPTOR.size), getattr(socket, "MSG_CMSG_CLOEXEC", 0)
    data, ancillary, _, _ = sock.recvmsg(RECEIVE_BYTES, space, flags)
    return data, [descriptor for _, _, packed in ancillary for (descriptor,) in _DESCRIPTOR.iter_unpack(packed)]


def block_by_slices(sock: socket.socket) -> None:
    """Make the kernel interrupt a blocked call after SLICE seconds, with one of the SLICE_ENDED exceptions.

    Python's own timeout needs two system calls, one to wait and one for the I/O, and gives up the GIL for each.
    """
    if clock.has_green_threads():  # gevent waits in its event loop, which ignores the kernel's limits
        sock.settimeout(SLICE)
        return
    sock.setblocking(True)
    timeval = struct.pack("@ll", int(SLICE), int(SLICE % 1 * 1e6))
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, timeval)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, timeval)
