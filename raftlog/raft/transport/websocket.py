"""The framing of an outgoing connection to another host, with the `websockets` library. See framing.py.

It also finds out whether the connection still works, with pings that the other side's event loop answers (rule: silent
connections).
"""

import logging
import threading
from collections.abc import Callable, Sequence
from typing import Final

from websockets.client import ClientProtocol
from websockets.exceptions import PayloadTooBig
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from raftlog.exceptions.transport import FrameRefused, TransportError
from raftlog.raft.transport.close_codes import BAD_FRAME, FRAME_TOO_LARGE
from raftlog.raft.transport.frames import MAX_FRAME_BYTES
from raftlog.raft.transport.framing import NO_TEXT, NOT_OPEN, PING_AFTER, SILENCE_TIMEOUT, closed_by_remote
from raftlog.raft.transport.streams import TlsWire

# The library would log every header and frame at DEBUG level. The library's failures surface as exceptions.
protocol_logger = logging.getLogger("raftlog.transport.websockets")
protocol_logger.setLevel(logging.CRITICAL)

# A ping cannot overtake the data in the buffers of a slow link. One therefore follows every so many bytes, and the
# pongs keep arriving while that data does. A lower number would allow a slower link, but make large entries dearer.
PING_BYTES: Final = 32 * 1024


class WebSocketClient:
    """The Framing for the client of a WebSocket. The first encode() returns the HTTP upgrade request.

    The library's threaded client is not used because it cannot send without blocking, and hands every
    message from its own thread to the reader.
    """

    error: TransportError | None = None
    has_output = False
    silence = 0.0

    def __init__(self, url: str, tls: TlsWire | None, silence_timeout: float = SILENCE_TIMEOUT) -> None:
        self._tls = tls
        self._silence_timeout = silence_timeout
        self._lock = threading.Lock()  # protects `_protocol` and `_bytes_until_ping`
        self._bytes_until_ping = PING_BYTES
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
                self._send_with_pings(frame)
            self.has_output = False
            data = b"".join(self._protocol.data_to_send())
        return self._tls.wrap(data) if self._tls and data else data

    def _send_with_pings(self, frame: bytes) -> None:
        """Send a frame as one message, in fragments if pings are due in between (RFC 6455, 5.4). Lock: held."""
        send: Callable[[bytes, bool], None] = self._protocol.send_binary
        start = 0
        while len(frame) - start > self._bytes_until_ping:
            end = start + self._bytes_until_ping
            send(frame[start:end], False)
            self._ping()
            send, start = self._protocol.send_continuation, end
        send(frame[start:], True)
        self._bytes_until_ping -= len(frame) - start

    def _ping(self) -> None:
        """Queue a ping, and restart the count of bytes until the next one. Lock: held."""
        self._protocol.send_ping(b"")
        self._bytes_until_ping = PING_BYTES

    def note_silence(self, seconds: float) -> None:
        with self._lock:
            if self._protocol.state is not State.OPEN:
                return  # Connection.open() has a deadline of its own
            before, self.silence = self.silence, self.silence + seconds
            if self.silence >= self._silence_timeout:
                self.error = TransportError(f"nothing has arrived for {self.silence:g} s, not even a pong")
            elif before < PING_AFTER <= self.silence:
                self._ping()
                self.has_output = True

    def _note_arrival(self, events: Sequence[object]) -> None:
        """End the silence, unless the bytes were only pings. Daphne sends those even if it receives nothing."""
        is_part_of_frame = not events
        if is_part_of_frame or not all(map(_is_ping, events)):
            self.silence = 0.0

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
            events = protocol.events_received()
            self._note_arrival(events)
            for event in events:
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
                self.error = closed_by_remote(protocol.close_rcvd.code, protocol.close_rcvd.reason)
            elif (failure := protocol.parser_exc) is not None:
                code = FRAME_TOO_LARGE if isinstance(failure, PayloadTooBig) else BAD_FRAME
                self.error = FrameRefused(str(failure), code)
        return frames


def _is_ping(event: object) -> bool:
    return isinstance(event, Frame) and event.opcode is Opcode.PING
