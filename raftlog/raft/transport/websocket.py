"""The framing of an outgoing connection to another host, with the `websockets` library. See framing.py."""

import logging
import threading

from websockets.client import ClientProtocol
from websockets.exceptions import PayloadTooBig
from websockets.frames import Frame, Opcode
from websockets.protocol import State
from websockets.uri import parse_uri

from raftlog.exceptions.transport import FrameRefused, TransportError
from raftlog.raft.transport.close_codes import BAD_FRAME, FRAME_TOO_LARGE
from raftlog.raft.transport.frames import MAX_FRAME_BYTES
from raftlog.raft.transport.framing import NO_TEXT, NOT_OPEN, closed_by_remote
from raftlog.raft.transport.streams import TlsWire

# The library would log every header and frame at DEBUG level. The library's failures surface as exceptions.
protocol_logger = logging.getLogger("raftlog.transport.websockets")
protocol_logger.setLevel(logging.CRITICAL)


class WebSocketClient:
    """The Framing for the client of a WebSocket. The first encode() returns the HTTP upgrade request.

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
                self.error = closed_by_remote(protocol.close_rcvd.code, protocol.close_rcvd.reason)
            elif (failure := protocol.parser_exc) is not None:
                code = FRAME_TOO_LARGE if isinstance(failure, PayloadTooBig) else BAD_FRAME
                self.error = FrameRefused(str(failure), code)
        return frames
