"""Just enough of gRPC over HTTP/2 (RFC 9113) to call one method with small messages.

On two cores, grpcio uses so much CPU time that it halves etcd's rate, so the figure would be that of the client.
"""

import itertools
import socket
import struct
from collections.abc import Iterable
from typing import Final

from benchmarks.load import TIMEOUT
from benchmarks.systems.json_http import Refused

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_HEADER_BYTES: Final = 9
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM = _ACK = 1
_END_HEADERS: Final = 4


def _frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return len(body).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + body


class GrpcClient:
    """One connection, for one thread. It ignores the server's flow control, so less than 64 kB may be outstanding."""

    def __init__(self, address: str, method: str) -> None:
        host, port = address.split(":")
        self._socket = socket.create_connection((host, int(port)), TIMEOUT)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        window = _frame(_WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        self._socket.sendall(_PREFACE + _frame(_SETTINGS, 0, 0, b"") + window)
        fields = {":method": "POST", ":scheme": "http", ":path": method, "content-type": "application/grpc"}
        self._headers = b"".join(
            bytes([0, len(name)]) + name.encode() + bytes([len(value)]) + value.encode()
            for name, value in fields.items()
        )
        self._streams = itertools.count(1, 2)
        self._buffer = b""
        self._answered: set[int] = set()  # the streams that have had a response, but have not ended

    def send(self, messages: Iterable[bytes]) -> None:
        """Start a call for each encoded message."""
        frames = []
        for message, stream in zip(messages, self._streams, strict=False):
            frames.append(_frame(_HEADERS, _END_HEADERS, stream, self._headers))
            frames.append(_frame(_DATA, _END_STREAM, stream, struct.pack(">BI", 0, len(message)) + message))
        self._socket.sendall(b"".join(frames))

    def receive(self) -> int:
        """Wait until a call has ended, and return how many have. Raises Refused if one has failed."""
        ended = 0
        while not ended:
            if not (data := self._socket.recv(1 << 16)):
                raise Refused("the server has closed the connection")
            self._buffer += data
            while len(self._buffer) >= (end := _HEADER_BYTES + int.from_bytes(self._buffer[:3], "big")):
                kind, flags, stream = struct.unpack_from(">BBI", self._buffer, 3)
                ended += self._handle(kind, flags, stream, self._buffer[_HEADER_BYTES:end])
                self._buffer = self._buffer[end:]
        return ended

    def _handle(self, kind: int, flags: int, stream: int, body: bytes) -> bool:
        """Return whether the frame ends a call. One that has failed ends without a response."""
        is_end = kind == _HEADERS and bool(flags & _END_STREAM)
        if kind in (_RST_STREAM, _GOAWAY) or (is_end and stream not in self._answered):
            raise Refused(f"a call has failed: {body!r}")
        if is_end:
            self._answered.remove(stream)
        elif kind == _DATA:
            self._answered.add(stream)
        elif kind in (_SETTINGS, _PING) and not flags & _ACK:
            self._socket.sendall(_frame(kind, _ACK, 0, body if kind == _PING else b""))
        return is_end

    def close(self) -> None:
        self._socket.close()
