"""Messages over a blocking socket that speaks WebSocket: websockets' protocol without its I/O.

connection.py opens such a socket, and accepted.py takes over one that Daphne has accepted. Any thread may send, one at
a time. One thread receives. There are three locks, and a thread takes them in this order:

- `_receive_lock`: the thread that reads the socket holds it.
- `_send_lock`: a thread holds it while it sends a frame, which may block.
- `_state_lock` protects the state of the protocol and of TLS. No thread holds it during I/O.
"""

from __future__ import annotations

import logging
import select
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, Generic, TypeVar

from websockets.exceptions import WebSocketException
from websockets.frames import Frame, Opcode
from websockets.protocol import Protocol, Side, State

from raftlog.exceptions import FrameRefused, HandshakeRefused, TransportError
from raftlog.runtime import clock
from raftlog.transport.binary_frames import binary_frame, next_frame
from raftlog.transport.close_codes import BAD_FRAME, close_reason, with_hint
from raftlog.transport.frames import MAX_FRAME_BYTES
from raftlog.transport.handshake import RemoteHello, Session
from raftlog.transport.streams import RECEIVE_BYTES, SLICE, TlsWire

SEND_TIMEOUT: Final = 5.0  # seconds without the socket taking a byte

# raftlog itself refuses a frame that is somewhat too large. WebSocket refuses one above this size (1009).
MAX_WHOLE_BYTES: Final = 2 * MAX_FRAME_BYTES

CLOSED_HERE: Final = "closed by this side"
NO_TEXT: Final = "a text frame came in, but raftlog's frames are binary"

# The protocol would log each frame at debug level. Its failures come out as exceptions.
protocol_logger = logging.getLogger("raftlog.transport.websockets")
protocol_logger.setLevel(logging.CRITICAL)

T = TypeVar("T")


class FramedSocket(Generic[T]):
    """Call send() and receive() once there is a session. Any thread may call close(), at any time.

    A blocked socket call returns every SLICE seconds (streams.py), so that its thread can look at deadlines.
    """

    def __init__(self, protocol: Protocol, send_timeout: float = SEND_TIMEOUT) -> None:
        self._protocol = protocol
        self._send_timeout = send_timeout
        self._receive_lock = threading.Lock()
        self._send_lock = threading.Lock()
        self._state_lock = threading.Lock()
        self._tls: TlsWire | None = None  # None: the bytes go over the socket as they are
        self._socket: socket.socket | None = None  # None: open() has not begun
        self._closed = False  # set by close() or abandon(), and never unset
        # Complete WebSocket messages, the parts of one that is not, and the beginning of a frame. Receive lock: held.
        self._binary: list[bytes] = []
        self._fragments: list[bytes] = []
        self._unread = b""
        self._silent_for = 0.0  # seconds that reads have waited since the last byte. Receive lock: held
        # Messages that read_ahead() has found, and the error that ended it. They are for the next receive().
        self._ahead: list[T] = []
        self._failure: Exception | None = None
        self._session: Session[T] | None = None  # None: the handshake is not over

    @property
    def remote(self) -> RemoteHello:
        assert self._session is not None
        return self._session.remote

    # Sending

    def send(self, messages: Sequence[T], urgent: Callable[[], Sequence[T]] = tuple) -> None:
        """See PeerChannel.send(). Raises TransportError or OSError: the connection has ended."""
        with self._send_lock:
            for frame in self._open_session().writer.frames(messages, urgent):
                self._write(self._framed(frame))

    def start_sending(
        self, messages: Sequence[T], urgent: Callable[[], Sequence[T]] = tuple
    ) -> Callable[[], None] | None:
        """See PeerChannel.start_sending(). The returned function holds the send lock until it was called."""
        self._send_lock.acquire()
        rest = None
        try:
            frames = self._open_session().writer.frames(messages, urgent)
            for frame in frames:
                if unsent := self._write_at_once(self._framed(frame)):
                    rest = partial(self._send_rest, unsent, frames)
                    return rest
        finally:
            if rest is None:
                self._send_lock.release()
        return None

    def _send_rest(self, unsent: memoryview, frames: Iterator[bytearray]) -> None:
        """start_sending() has left the send lock held."""
        try:
            self._write(unsent)
            for frame in frames:
                self._write(self._framed(frame))
        finally:
            self._send_lock.release()

    def _open_session(self) -> Session[T]:
        if self._session is None:
            raise TransportError("the connection is not open")
        return self._session

    def _send_binary(self, data: bytes) -> None:
        with self._send_lock:
            self._write(self._framed(data))

    def _framed(self, data: bytes | bytearray) -> bytes:
        """The bytes for the socket. Send lock: held."""
        with self._state_lock:
            if self._protocol.state is not State.OPEN:
                raise TransportError(self._why_closed())
            return self._take(binary_frame(data, is_masked=self._protocol.side is Side.CLIENT))

    def _flush(self) -> None:
        """Send the protocol's own frames, such as pongs. Send lock: held."""
        with self._state_lock:
            out = self._take()
        if out:
            self._write(out)

    def _take(self, frame: bytes = b"") -> bytes:
        """The bytes for the socket: the protocol's own frames, if any wait, then `frame`. State lock: held."""
        if self._protocol.writes:
            frame = b"".join([*self._protocol.data_to_send(), frame])
        return frame if self._tls is None else self._tls.wrap(frame)

    def _write_at_once(self, data: bytes) -> memoryview:
        """Returns the bytes that the socket does not take now. Send lock: held."""
        assert self._socket is not None
        try:
            sent = self._socket.send(data, socket.MSG_DONTWAIT)
        except BlockingIOError:
            sent = 0
        return memoryview(data)[sent:]

    def _write(self, data: bytes | memoryview) -> None:
        """Send lock: held."""
        sock = self._socket
        assert sock is not None
        view = memoryview(data)
        waiting_since = clock.monotonic()
        while view:
            try:
                sent = sock.send(view)
            except (TimeoutError, BlockingIOError):
                if clock.monotonic() - waiting_since >= self._send_timeout:
                    raise TransportError(f"the other side took nothing for {self._send_timeout:g} s") from None
                continue
            view = view[sent:]
            if view:
                waiting_since = clock.monotonic()

    # Receiving

    def receive(self) -> list[T]:
        """The next messages, or none after SLICE seconds. Raises TransportError or OSError when the connection ends."""
        with self._receive_lock:
            if self._ahead:
                messages, self._ahead = self._ahead, []
                return messages
            if self._failure is not None:
                raise self._failure
            if not self._binary:
                self._read_socket()
            return self._messages()

    def read_ahead(self) -> Sequence[T]:
        """The messages that have come in while the receiving thread is busy. Any thread; does not wait.

        The next receive() returns them too, or raises the error that was found here.
        """
        sock = self._socket
        if sock is None or not self._receive_lock.acquire(blocking=False):
            return ()  # the thread is receiving, so nothing lies unread
        try:
            while self._failure is None and not self._closed and is_ready(sock, select.POLLIN):
                self._read_socket()
                self._ahead += self._messages()
        except (OSError, TransportError) as error:
            self._failure = error
        finally:
            self._receive_lock.release()
        return self._ahead

    def _messages(self) -> list[T]:
        """The messages in the complete frames."""
        session = self._open_session()
        messages: list[T] = []
        frames, self._binary = self._binary, []
        try:
            for frame in frames:
                messages.extend(session.reader.messages(frame))
        except FrameRefused as error:
            self._say_why(error.code, str(error))
            raise
        return messages

    def _read_socket(self) -> None:
        """Read once. Complete frames go to `_binary`. Raises if the connection has ended."""
        sock = self._socket
        assert sock is not None
        try:
            data = sock.recv(RECEIVE_BYTES)
        except (TimeoutError, BlockingIOError):
            self._silent_for += SLICE
            self._on_silence()
            return
        except OSError as error:
            raise TransportError(f"{self._why_closed()} ({error})" if not self._closed else CLOSED_HERE) from error
        self._silent_for = 0.0
        if not data:
            with self._state_lock:
                self._protocol.receive_eof()
        elif self._tls is not None:
            with self._state_lock:
                data = self._tls.unwrap(data)
        if data and self._session is not None:
            self._split(data)
        else:
            self._feed(data)

    def _split(self, data: bytes) -> None:
        """Put each message that is one whole frame into `_binary`. Leave all other frames to the protocol."""
        if self._unread:
            data = self._unread + data
        at, is_masked = 0, self._protocol.side is Side.SERVER
        while at < len(data):
            message, end = next_frame(data, at, is_masked=is_masked, max_bytes=MAX_WHOLE_BYTES)
            if end == at:
                break
            if message is not None:
                self._binary.append(message)
            else:
                self._feed(data[at:end])
            at = end
        self._unread = data[at:]

    def _feed(self, data: bytes) -> None:
        """Give bytes to the protocol. Raises if the connection has ended."""
        with self._state_lock:
            if data:
                self._protocol.receive_data(data)
            events = self._protocol.events_received()
            ended = self._protocol.state in (State.CLOSING, State.CLOSED) or self._protocol.parser_exc is not None
        for event in events:
            if isinstance(event, Frame):  # else it is the response to the upgrade
                self._collect(event)
        self._answer()
        if ended and not self._binary:
            raise self._ended()

    def _on_silence(self) -> None:
        """Called after SLICE seconds without a byte. May raise TransportError."""

    def _collect(self, frame: Frame) -> None:
        """The protocol itself answers a ping or a close. Raises FrameRefused."""
        if frame.opcode is Opcode.TEXT:
            raise FrameRefused(NO_TEXT, BAD_FRAME)
        if frame.opcode in (Opcode.BINARY, Opcode.CONT):
            self._fragments.append(bytes(frame.data))
            if frame.fin:
                self._binary.append(b"".join(self._fragments))
                self._fragments = []

    def _answer(self) -> None:
        """Send pongs, close frames and TLS's own bytes. If another thread sends, the next send takes them along."""
        if self._send_lock.acquire(blocking=False):
            try:
                self._flush()
            except OSError:
                pass  # the next read fails too
            finally:
                self._send_lock.release()

    def _ended(self) -> TransportError:
        close = self._protocol.close_rcvd
        if close is not None and 4400 <= close.code < 4500:
            reason = close.reason or close_reason(close.code, "")
            return HandshakeRefused(close.code, with_hint(close.code, reason))
        return TransportError(self._why_closed())

    def _why_closed(self) -> str:
        close = self._protocol.close_rcvd
        if close is not None:
            return f"closed by the other side: {close.reason or close_reason(close.code, '')} (close code {close.code})"
        if self._closed:
            return CLOSED_HERE
        error = self._protocol.parser_exc
        return f"the connection was lost ({error})" if error else "the connection was lost"

    # Closing

    def close(self, code: int = 1000, reason: str = "") -> None:
        """Have a blocked open(), send() or receive() raise. Any thread, any number of times.

        The receiving thread then calls release().
        """
        if self._closed:
            return
        self._closed = True
        self._say_why(code, reason)
        self._shut_down()

    def _shut_down(self, how: int = socket.SHUT_RDWR) -> None:
        sock = self._socket
        if sock is not None:
            try:
                sock.shutdown(how)
            except OSError:
                pass  # not connected, or closed already

    def release(self) -> None:
        """Close the socket, once no thread receives any more. Blocks until a running send() has ended."""
        self.close()
        with self._send_lock:
            if self._socket is not None:
                self._socket.close()

    def abandon(self) -> None:
        """In the child of a fork: close this process's copy of the socket. The parent's connection goes on."""
        self._closed = True
        if self._socket is not None:
            self._socket.close()

    def _say_why(self, code: int, reason: str, wait: float = 0.0) -> None:
        """Send a close frame, if the socket takes it within `wait` seconds."""
        sock = self._socket
        if sock is None or sock.fileno() < 0 or not self._send_lock.acquire(blocking=False):
            return
        try:
            with self._state_lock:
                if self._protocol.state is not State.OPEN:
                    return
                self._protocol.send_close(code, close_reason(code, reason) if code != 1000 else "")
            if is_ready(sock, select.POLLOUT, wait):
                self._flush()
        except (OSError, WebSocketException):
            pass  # the connection ends without a reason
        finally:
            self._send_lock.release()


def is_ready(sock: socket.socket, event: int, wait: float = 0.0) -> bool:
    """Whether `event` (select.POLLIN, POLLOUT) comes within `wait` seconds. Raises OSError if the socket is closed."""
    poll = select.poll()
    try:
        poll.register(sock, event)
    except ValueError as error:  # another thread has just closed it
        raise OSError("the socket is closed") from error
    return bool(poll.poll(1000 * wait))
