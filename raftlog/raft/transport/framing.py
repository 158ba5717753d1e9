"""Delimit frames in a byte stream: with the `websockets` library over TCP, and by their length on a Unix socket.

A framing does no I/O. One thread may decode while another encodes. Bytes must be sent in the order of their encoding.
"""

from __future__ import annotations

import logging
import struct
import threading
from typing import Final

from websockets.client import ClientProtocol
from websockets.exceptions import PayloadTooBig
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from raftlog.exceptions.transport import FrameRefused, HandshakeRefused, TransportError
from raftlog.raft.transport.close_codes import BAD_FRAME, FRAME_TOO_LARGE, close_reason, with_hint
from raftlog.raft.transport.frames import MAX_FRAME_BYTES
from raftlog.raft.transport.streams import TlsWire

NO_TEXT: Final = "received a text frame, but raftlog's frames are binary"
NOT_OPEN: Final = "the connection is not open"

# The library would log every header and frame at DEBUG level. The library's failures surface as exceptions.
protocol_logger = logging.getLogger("raftlog.transport.websockets")
protocol_logger.setLevel(logging.CRITICAL)

_HEADER: Final = struct.Struct(">HI")  # close code, length


def _closed_by_remote(code: int, detail: str) -> TransportError:
    reason = close_reason(code, detail)
    if 4400 <= code < 4500:
        return HandshakeRefused(code, with_hint(code, reason))
    return TransportError(f"closed by the other side: {reason} (close code {code})")


class LengthPrefix:
    """Each frame follows a close code and the frame's length.

    If the code is not 0, the data is the reason for closing.
    """

    # Set by decode(): what ends the connection, after the frames that decode() returned.
    error: TransportError | None = None
    # Whether the protocol itself has something to send, which encode() returns.
    has_output = False

    def __init__(self) -> None:
        self._buffer = bytearray()

    def encode(self, *frames: bytes) -> bytes:
        return b"".join([_HEADER.pack(0, len(frame)) + frame for frame in frames])

    def encode_close(self, code: int, reason: str) -> bytes:
        return _HEADER.pack(code, len(reason.encode())) + reason.encode()

    def decode(self, data: bytes) -> list[bytes]:
        """Return the frames that `data` completes."""
        buffer, frames = self._buffer, []
        buffer += data
        while len(buffer) >= _HEADER.size and self.error is None:
            code, size = _HEADER.unpack_from(buffer)
            end = _HEADER.size + size
            if size > MAX_FRAME_BYTES:
                self.error = FrameRefused(f"frame is {size} bytes, the limit is {MAX_FRAME_BYTES}", FRAME_TOO_LARGE)
            elif len(buffer) < end:
                break
            elif code:
                self.error = _closed_by_remote(code, buffer[_HEADER.size : end].decode(errors="replace"))
            else:
                frames.append(bytes(buffer[_HEADER.size : end]))
                del buffer[:end]
        return frames


class WebSocketClient:
    """The same interface for the client side of a WebSocket. The first encode() returns the HTTP upgrade request.

    The library's threaded client is not used because it cannot send without blocking, and hands every
    message from its own thread to the reader.
    """

    error: TransportError | None = None
    has_output = False

    def __init__(self, url: str, tls: TlsWire | None) -> None:
        self._tls = tls
        self._lock = threading.Lock()  # protects `_protocol`
        self._protocol = ClientProtocol(parse_uri(url), max_size=MAX_FRAME_BYTES, logger=protocol_logger)
        self._protocol.send_request(self._protocol.connect())
        self._fragments: list[bytes] = []  # a proxy may fragment a message

    @property
    def is_connecting(self) -> bool:
        return self._protocol.state is State.CONNECTING

    def encode(self, *frames: bytes) -> bytes:
        with self._lock:
            if frames and self._protocol.state is not State.OPEN:
                raise TransportError(str(self.error or NOT_OPEN))
            for frame in frames:
                self._protocol.send_binary(frame)
            self.has_output = False
            data = b"".join(self._protocol.data_to_send())
        return self._tls.wrap(data) if self._tls and data else data

    def encode_close(self, code: int, reason: str) -> bytes:
        with self._lock:
            if self._protocol.state is State.OPEN:
                self._protocol.send_close(code, reason)
        return self.encode()

    def decode(self, data: bytes) -> list[bytes]:
        protocol = self._protocol
        frames: list[bytes] = []
        with self._lock:
            protocol.receive_data(self._tls.unwrap(data) if self._tls else data)
            for event in protocol.events_received():
                if not isinstance(event, Frame):
                    continue
                if event.opcode is Opcode.TEXT:
                    self.error = FrameRefused(NO_TEXT, BAD_FRAME)
                    return frames
                if event.opcode is Opcode.PING:
                    self.has_output = True
                elif event.opcode in (Opcode.BINARY, Opcode.CONT):
                    self._fragments.append(bytes(event.data))
                    if event.fin:
                        frames.append(b"".join(self._fragments))
                        self._fragments.clear()
            if protocol.handshake_exc is not None:
                self.error = TransportError(str(protocol.handshake_exc))
            elif protocol.close_rcvd is not None:
                self.error = _closed_by_remote(protocol.close_rcvd.code, protocol.close_rcvd.reason)
            elif (failure := protocol.parser_exc) is not None:
                code = FRAME_TOO_LARGE if isinstance(failure, PayloadTooBig) else BAD_FRAME
                self.error = FrameRefused(str(failure), code)
        return frames
