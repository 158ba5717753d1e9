"""Delimit frames in a byte stream: by their length on a Unix socket, and as a WebSocket over TCP (websocket.py).

A framing does no I/O. One thread may decode while another encodes. Bytes must be sent in the order of their encoding.
"""

import struct
from typing import Final, Protocol

from raftlog.exceptions.transport import FrameRefused, HandshakeRefused, TransportError
from raftlog.raft.transport.close_codes import FRAME_TOO_LARGE, close_reason, with_hint
from raftlog.raft.transport.frames import MAX_FRAME_BYTES

NO_TEXT: Final = "received a text frame, but raftlog's frames are binary"
NOT_OPEN: Final = "the connection is not open"

# A WebSocket is pinged after the first of these, and ends after the second (rule: silent connections).
PING_AFTER: Final = 1.0  # seconds in which nothing has arrived
SILENCE_TIMEOUT: Final = 6.0

_HEADER: Final = struct.Struct(">HI")  # close code, length


def closed_by_remote(code: int, detail: str) -> TransportError:
    reason = close_reason(code, detail)
    if 4400 <= code < 4500:
        return HandshakeRefused(code, with_hint(code, reason))
    return TransportError(f"closed by the other side: {reason} (close code {code})")


class Framing(Protocol):
    """What a MessageSocket needs from its framing."""

    error: TransportError | None  # what ends the connection, after the frames that decode() has returned
    has_output: bool  # whether the protocol itself has something to send, which encode() returns
    silence: float  # the seconds that note_silence() has counted since the other side last answered

    def encode(self, *frames: bytes) -> bytes: ...

    def encode_close(self, code: int, reason: str) -> bytes: ...

    def decode(self, data: bytes) -> list[bytes]:
        """Return the frames that `data` completes."""

    def note_silence(self, seconds: float) -> None:
        """Record that a read has waited for so long in vain. This may set `has_output` or `error`."""


class LengthPrefix:
    """Each frame follows a close code and the frame's length.

    If the code is not 0, the data is the reason for closing.
    """

    error: TransportError | None = None
    has_output = False
    silence = 0.0

    def __init__(self) -> None:
        self._buffer = bytearray()

    def encode(self, *frames: bytes) -> bytes:
        return b"".join([_HEADER.pack(0, len(frame)) + frame for frame in frames])

    def encode_close(self, code: int, reason: str) -> bytes:
        return _HEADER.pack(code, len(reason.encode())) + reason.encode()

    def decode(self, data: bytes) -> list[bytes]:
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
                self.error = closed_by_remote(code, buffer[_HEADER.size : end].decode(errors="replace"))
            else:
                frames.append(bytes(buffer[_HEADER.size : end]))
                del buffer[:end]
        return frames

    def note_silence(self, seconds: float) -> None:
        """Do nothing, because nothing lies between the ends of a Unix socket that could lose the connection."""
