"""Messages over a blocking socket that carries WebSocket frames (RFC 6455, section 5).

connection.py opens such a socket, and accepted.py takes over one that Daphne has accepted. This file reads and writes
the frames itself, because the package websockets takes four times as long for each. A thread takes the two locks in
this order:

- `_receive_lock`: the thread that reads the socket holds it.
- `_send_lock`: a thread holds it while it sends a frame, which may block.

An error ends the connection, and the side that opened it connects again. So a lost or stuck connection needs no action
of a person. close_codes.py has the remedies for refusals.
"""

from __future__ import annotations

import os
import select
import socket
import struct
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, Generic, TypeVar

import websockets.frames

from raftlog.exceptions import FrameRefused, HandshakeRefused, TransportError
from raftlog.transport.close_codes import BAD_FRAME, FRAME_TOO_LARGE, NORMAL, close_reason, with_hint
from raftlog.transport.frames import MAX_FRAME_BYTES
from raftlog.transport.handshake import Session
from raftlog.transport.streams import RECEIVE_BYTES, SLICE, SLICE_ENDED, TlsWire

SEND_TIMEOUT: Final = 5.0  # seconds without the socket taking a byte
# A frame that is somewhat too large is read to its end, so that its sender hears why. Above this its head is refused.
MAX_WHOLE_BYTES: Final = 2 * MAX_FRAME_BYTES

# The first byte of a frame is its opcode, with FIN unless more fragments follow.
CONTINUATION, TEXT, BINARY, CLOSE, PING, PONG, FIN = 0x0, 0x1, 0x2, 0x8, 0x9, 0xA, 0x80
# The second byte says whether the frame has a mask. It also has the length, or says that so many bits of it follow.
MASKED, LENGTH_16, LENGTH_64 = 0x80, 126, 127

CLOSED_HERE: Final = "closed by this side"
NOT_OPEN: Final = "the connection is not open"
NO_TEXT: Final = "a text frame came in, but raftlog's frames are binary"

# A C function, if websockets has one for this platform.
apply_mask: Final[Callable[[bytes, bytes], bytes]] = vars(websockets.frames)["apply_mask"]

T = TypeVar("T")


def _masks() -> Iterator[tuple[bytes]]:
    while True:
        yield from struct.iter_unpack("4s", os.urandom(4096))  # one system call draws many


class FramedSocket(Generic[T]):
    """Any thread may send or call close(). One thread receives. A blocked socket call returns every SLICE seconds."""

    def __init__(
        self, sock: socket.socket | None, session: Session[T] | None, send_timeout: float, *, is_client: bool
    ) -> None:
        self._send_timeout = send_timeout
        self._is_client = is_client  # a client masks its frames, a server does not
        self._receive_lock = threading.Lock()
        self._send_lock = threading.Lock()
        # Only the thread that opens the connection changes these three.
        self._socket = sock
        self._tls: TlsWire | None = None  # None: the bytes go over the socket as they are
        self._session = session  # None: the handshake is not over
        self._closed = False  # set by close() or abandon(), and never unset
        # Send lock: held, for the next two. The upgrade sets this; a close frame or a failed write unsets it.
        self._may_send = session is not None
        self._masks = _masks()
        # The newest ping or pong that is due. The receiving thread adds it, and a thread that sends takes it along.
        self._interceptor: deque[tuple[bytes, int]] = deque(maxlen=1)
        # Receive lock: held, for all that follow.
        self._unread = b""  # the beginning of a frame
        self._fragments: bytearray | None = None  # the beginning of a message in several frames
        self._silent_for = 0.0  # seconds that reads have waited since the last byte
        self._messages: list[T] = []  # for the next receive()
        # receive() raises it after those, and reads no more. It is set once, so a sender may read it without the lock.
        self._failure: Exception | None = None

    # Sending

    def send(self, messages: Sequence[T], urgent: Callable[[], Sequence[T]] = tuple) -> None:
        """See PeerChannel.send(). Raises TransportError or OSError: the connection has ended."""
        if rest := self.start_sending(messages, urgent):
            rest()

    def start_sending(
        self, messages: Sequence[T], urgent: Callable[[], Sequence[T]] = tuple
    ) -> Callable[[], None] | None:
        """See PeerChannel.start_sending(). The returned function holds the send lock until it was called."""
        if self._session is None:
            raise TransportError(NOT_OPEN)
        self._send_lock.acquire()
        rest = None
        try:
            frames = self._session.writer.frames(messages, urgent)
            for frame in frames:
                if unsent := self._write(self._framed(frame), socket.MSG_DONTWAIT):
                    rest = partial(self._send_rest, unsent, frames)
                    break
        finally:
            if rest is None:
                self._send_lock.release()
        return rest

    def _send_rest(self, unsent: bytes, frames: Iterator[bytes]) -> None:
        """start_sending() has left the send lock held."""
        try:
            self._write(unsent)
            for frame in frames:
                self._write(self._framed(frame))
        finally:
            self._send_lock.release()

    def _send_binary(self, data: bytes) -> None:
        with self._send_lock:
            self._write(self._framed(data))

    def _send_control(self, data: bytes, opcode: int) -> None:
        """Send a ping or a pong. If another thread sends, the next frame takes it along."""
        self._interceptor.append((data, opcode))
        if self._send_lock.acquire(blocking=False):
            try:
                if self._interceptor and self._may_send:
                    self._write(self._framed(*self._interceptor.pop()))
            finally:
                self._send_lock.release()

    def _framed(self, data: bytes, opcode: int = BINARY) -> bytes:
        """The bytes for the socket. Send lock: held."""
        if not self._may_send:
            raise TransportError(str(self._failure or NOT_OPEN))
        interceptor = self._framed(*self._interceptor.pop()) if self._interceptor and opcode == BINARY else b""
        size, masked = len(data), MASKED if self._is_client else 0
        if size < LENGTH_16:
            head = struct.pack(">BB", FIN | opcode, masked | size)
        elif size < 1 << 16:
            head = struct.pack(">BBH", FIN | opcode, masked | LENGTH_16, size)
        else:
            head = struct.pack(">BBQ", FIN | opcode, masked | LENGTH_64, size)
        if masked:
            (mask,) = next(self._masks)
            head, data = head + mask, apply_mask(data, mask)
        try:
            return interceptor + (head + data if self._tls is None else self._tls.wrap(head + data))
        except OSError:
            self._shut_down()  # TLS has failed, and receive() must raise too
            raise

    def _write(self, data: bytes, flags: int = 0) -> bytes:
        """Write all of `data`. With MSG_DONTWAIT, return what the socket does not take now. Send lock: held."""
        assert self._socket is not None
        waited = 0.0  # seconds since the socket took a byte
        try:
            while data:
                try:
                    data, waited = data[self._socket.send(data, flags) :], 0.0
                except SLICE_ENDED:
                    if flags:
                        break
                    waited += SLICE
                    if waited >= self._send_timeout:
                        raise TransportError(f"the other side took nothing for {waited:g} s") from None
        except (OSError, TransportError):
            self._may_send = False  # a part of a frame may have left
            self._shut_down()  # so that receive() raises too
            raise
        return data

    # Receiving

    def receive(self) -> list[T]:
        """The next messages, or none after SLICE seconds. Raises TransportError or OSError when the connection ends."""
        with self._receive_lock:
            if not self._messages and self._failure is None:
                self._read()
            if not self._messages and self._failure is not None:
                raise self._failure
            messages, self._messages = self._messages, []
            return messages

    def read_ahead(self) -> Sequence[T]:
        """The messages that have come in while the receiving thread is busy. Any thread; waits for no message.

        The next receive() returns them too, or raises the error that was found here.
        """
        if not self._receive_lock.acquire(blocking=False):
            return ()  # the thread is receiving, so nothing lies unread
        try:
            while self._failure is None and not self._closed and self._is_ready(select.POLLIN):
                self._read()
            return () if self._closed else self._messages[:]  # else an old heartbeat would count forever
        finally:
            self._receive_lock.release()

    def _read(self) -> None:
        """Read once, into `_messages` or `_failure`. Receive lock: held, here and in the methods that this calls."""
        assert self._socket is not None
        try:
            try:
                data = self._socket.recv(RECEIVE_BYTES)
            except SLICE_ENDED:
                self._silent_for += SLICE
                self._on_silence()
                return
            except OSError as error:
                raise TransportError(CLOSED_HERE if self._closed else f"the connection was lost ({error})") from error
            if not data:
                raise TransportError(CLOSED_HERE if self._closed else "the connection was lost")
            self._silent_for = 0.0
            self._unread = self._split(self._unread + (data if self._tls is None else self._tls.unwrap(data)))
        except (OSError, TransportError) as error:
            self._failure = error
            if isinstance(error, FrameRefused):
                self._say_why(error.code, str(error))

    def _split(self, data: bytes) -> bytes:
        """Take each whole frame in `data`, and return the rest. Raises if the connection ends."""
        start, stop = 0, len(data)
        while start + 2 <= stop:
            first, size, at = data[start], data[start + 1] & ~MASKED, start + 2
            if size >= LENGTH_16:  # a length that is cut off gives a smaller number, and `at` is behind `stop`
                at += 2 if size == LENGTH_16 else 8
                size = int.from_bytes(data[start + 2 : at], "big")
            if (data[start + 1] >= MASKED) is self._is_client:
                raise FrameRefused("a client must mask its frames, and a server must not", BAD_FRAME)
            if size > MAX_WHOLE_BYTES:
                raise FrameRefused(f"frame is {size} bytes, the limit is {MAX_FRAME_BYTES}", FRAME_TOO_LARGE)
            end = at + size if self._is_client else at + 4 + size
            if end > stop:
                break
            payload = data[at:end] if self._is_client else apply_mask(data[at + 4 : end], data[at : at + 4])
            whole = payload if first == FIN | BINARY and self._fragments is None else self._unusual(first, payload)
            if whole is not None:
                if self._session is None:
                    self._on_handshake(whole)
                else:
                    self._messages += self._session.reader.messages(whole)
            start = end
        return data[start:]

    def _unusual(self, first: int, payload: bytes) -> bytes | None:
        """Take a control frame, or a fragment, which a proxy may make. Returns the message that this completes."""
        if first == BINARY and self._fragments is None:
            self._fragments = bytearray(payload)
        elif first & ~FIN == CONTINUATION and self._fragments is not None:
            self._fragments += payload
            if len(self._fragments) > MAX_WHOLE_BYTES:
                raise FrameRefused(f"fragments are over the limit of {MAX_FRAME_BYTES} bytes", FRAME_TOO_LARGE)
            if first & FIN:
                whole, self._fragments = bytes(self._fragments), None
                return whole
        elif first not in (FIN | PING, FIN | PONG, FIN | CLOSE) or len(payload) >= LENGTH_16:
            text = f"a WebSocket frame of {len(payload)} bytes must not begin with {first:#x} here"
            raise FrameRefused(NO_TEXT if first & ~FIN == TEXT else text, BAD_FRAME)
        elif first == FIN | PING:
            self._send_control(payload, PONG)
        elif first == FIN | CLOSE:
            self._say_why(NORMAL, "")
            code = int.from_bytes(payload[:2], "big")
            reason = close_reason(code, payload[2:].decode(errors="replace"))
            if 4400 <= code < 4500:
                raise HandshakeRefused(code, with_hint(code, reason))
            raise TransportError(f"closed by the other side: {reason} (close code {code})")
        return None

    def _on_handshake(self, data: bytes) -> None:
        """Called with each message until there is a session."""
        raise NotImplementedError

    def _on_silence(self) -> None:
        """Called after SLICE seconds without a byte. May raise TransportError."""

    # Closing

    def close(self, code: int = NORMAL, reason: str = "") -> None:
        """Have a blocked open(), send() or receive() raise. Any thread, any number of times.

        The receiving thread then calls release().
        """
        if self._closed:
            return
        self._closed = True
        self._say_why(code, reason)
        self._shut_down()

    def _shut_down(self, how: int = socket.SHUT_RDWR) -> None:
        if self._socket is not None:
            with suppress(OSError):  # not connected, or closed already
                self._socket.shutdown(how)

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
        if not self._send_lock.acquire(blocking=False):
            return
        try:
            with suppress(OSError, TransportError):  # the connection then ends without a reason
                if self._may_send and self._is_ready(select.POLLOUT, wait):
                    self._write(self._framed(code.to_bytes(2, "big") + close_reason(code, reason).encode(), CLOSE))
        finally:
            self._may_send = False
            self._send_lock.release()

    def _is_ready(self, event: int, wait: float = 0.0) -> bool:
        """Whether `event` (select.POLLIN, POLLOUT) comes within `wait` seconds."""
        assert self._socket is not None
        poll = select.poll()
        try:
            poll.register(self._socket, event)
        except ValueError:  # another thread has just closed it
            return False
        return bool(poll.poll(1000 * wait))
