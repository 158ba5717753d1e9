"""Authenticated messages over a blocking socket: any outgoing connection, and the node's end of a local one.

Every error ends the connection, and the side that opened it reconnects. close_codes.py has the remedies for refusals.
"""

import socket
import struct
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from raftlog.exceptions.transport import FrameRefused, HandshakeRefused, TransportError
from raftlog.raft.transport.close_codes import NORMAL, TIMEOUT, close_reason
from raftlog.raft.transport.framing import NOT_OPEN, Framing, LengthPrefix
from raftlog.raft.transport.handshake import ClientHandshake, RemoteHello, ServerHandshake, Session
from raftlog.raft.transport.streams import RECEIVE_BYTES, SLICE, SLICE_ENDED
from raftlog.utils import clock

SEND_TIMEOUT: Final = 5.0  # seconds for which a Unix socket may accept no data
CLOSED_HERE: Final = "closed by this side"


class MessageSocket[T]:
    """A socket that carries authenticated messages.

    Any thread may send or close, and one thread receives. A blocked socket call returns every SLICE seconds.
    """

    def __init__(self, sock: socket.socket | None, send_timeout: float) -> None:
        self._send_timeout = send_timeout
        self._send_lock = threading.Lock()  # held while frames are encoded and written, which may block
        self._unsent = b""  # the rest of a ping or pong, which precedes the next write. The send lock protects it
        # Only the thread that opens the connection changes these three.
        self._socket = sock
        self._framing: Framing = LengthPrefix()
        self._session: Session[T] | None = None  # set after the handshake
        self._closed = False
        self._is_connected = sock is not None  # whether a close frame can be sent
        self.descriptor_to_pass = -1  # on a Unix socket: a file descriptor that goes with the next bytes, or -1

    def authenticate(
        self, handshake: ClientHandshake[T] | ServerHandshake[T], deadline: float, timeout_message: str
    ) -> RemoteHello:
        """Complete the handshake. Raises TransportError or OSError."""
        while handshake.session is None:
            for frame in self._read_before(deadline, timeout_message):
                self._send_frames(*handshake.receive(frame))
        self._session = handshake.session
        return self._session.remote

    # Sending

    def send(self, messages: Sequence[T], urgent: Callable[[], Sequence[T]] = tuple) -> None:
        """See PeerChannel.send(). Raises TransportError or OSError if the connection has ended."""
        if rest := self.start_sending(messages, urgent):
            rest()

    def start_sending(
        self, messages: Sequence[T], urgent: Callable[[], Sequence[T]] = tuple
    ) -> Callable[[], None] | None:
        """See PeerChannel.start_sending(). The send lock stays held until the returned function has been called."""
        if self._session is None:
            raise TransportError(NOT_OPEN)
        self._send_lock.acquire()
        rest = None
        try:
            frames = self._session.writer.frames(messages, urgent)
            for frame in frames:
                if unsent := self._write(self._framing.encode(frame), socket.MSG_DONTWAIT):
                    rest = partial(self._send_rest, unsent, frames)
                    break
        except OSError, TransportError:
            self.shut_down()  # so that receive() raises too
            raise
        finally:
            if rest is None:
                self._send_lock.release()
        return rest

    def _send_rest(self, unsent: bytes, frames: Iterator[bytes]) -> None:
        try:
            self._write(unsent)
            for frame in frames:
                self._write(self._framing.encode(frame))
        except OSError, TransportError:
            self.shut_down()  # part of a frame may have been sent
            raise
        finally:
            self._send_lock.release()

    def _send_frames(self, *frames: bytes) -> None:
        with self._send_lock:
            self._write(self._framing.encode(*frames))

    def _write(self, data: bytes, flags: int = 0) -> bytes:
        """Write all of `data`. With MSG_DONTWAIT, return the part that would block. The send lock must be held."""
        assert self._socket is not None
        data, self._unsent = self._unsent + data, b""
        waited = 0.0  # seconds since the socket last accepted data
        while data:
            try:
                data, waited = data[self._send_bytes(self._socket, data, flags) :], 0.0
            except SLICE_ENDED:
                if flags:
                    break
                waited += SLICE
                if waited >= self._send_timeout:
                    raise TransportError(f"the other side has not read anything for {waited:g} s") from None
        return data

    def _send_bytes(self, sock: socket.socket, data: bytes, flags: int) -> int:
        if self.descriptor_to_pass < 0:
            return sock.send(data, flags)
        rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", self.descriptor_to_pass)
        sent = sock.sendmsg([data], [rights], flags)
        self.descriptor_to_pass = -1
        return sent

    # Receiving

    def receive(self) -> list[T]:
        """Return the next messages, or none after SLICE seconds. Raises TransportError or OSError at the end."""
        if self._session is None:
            raise TransportError(NOT_OPEN)
        try:
            return [message for frame in self._read() for message in self._session.reader.messages(frame)]
        except FrameRefused as error:
            self.close(error.code, str(error))
            raise

    @property
    def silence(self) -> float:
        """The seconds for which receive() has waited since the other host last answered."""
        return self._framing.silence

    def _read_before(self, deadline: float, timeout_message: str) -> list[bytes]:
        if clock.monotonic() >= deadline:
            raise HandshakeRefused(TIMEOUT, timeout_message)
        return self._read()

    def _read(self) -> list[bytes]:
        """Read from the socket once, and return the frames that are now complete."""
        assert self._socket is not None
        framing = self._framing
        if framing.error is not None:
            raise framing.error
        # Send a ping or a pong without blocking, because only this thread can notice a silent connection. If another
        # thread is sending, it goes out with that thread's next frame.
        if (framing.has_output or self._unsent) and self._send_lock.acquire(blocking=False):
            try:
                self._unsent = self._write(framing.encode(), socket.MSG_DONTWAIT)
            finally:
                self._send_lock.release()
        try:
            data = self._receive_bytes(self._socket)
        except SLICE_ENDED:
            framing.note_silence(SLICE)  # a clock would also count the time in which this process was busy or paused
            return []
        except OSError as error:
            raise TransportError(CLOSED_HERE if self._closed else f"the connection was lost ({error})") from error
        if not data:
            raise TransportError(CLOSED_HERE if self._closed else "the connection was lost")
        return framing.decode(data)

    def _receive_bytes(self, sock: socket.socket) -> bytes:
        return sock.recv(RECEIVE_BYTES)

    # Closing

    def close(self, code: int = NORMAL, reason: str = "") -> None:
        """Make a blocked call raise, after which the receiving thread calls release(). Idempotent and thread-safe.

        The other side is told the reason if that is possible without blocking.
        """
        if self._closed:
            return
        self._closed = True
        if self._is_connected and self._send_lock.acquire(blocking=False):
            try:
                with suppress(OSError):
                    self._write(self._framing.encode_close(code, close_reason(code, reason)), socket.MSG_DONTWAIT)
                self.shut_down()  # before another thread can send after the close frame
            finally:
                self._send_lock.release()
        else:
            self.shut_down()

    def shut_down(self) -> None:
        if self._socket is not None:
            with suppress(OSError):  # not connected, or already closed
                self._socket.shutdown(socket.SHUT_RDWR)

    def release(self) -> None:
        """Close the socket once no thread receives from it. Waits for a send() in progress."""
        self.close()
        with self._send_lock:
            if self._socket is not None:
                self._socket.close()

    def abandon(self) -> None:
        """Close a forked child's copy of the socket, without ending the parent's connection."""
        self._closed = True
        if self._socket is not None:
            self._socket.close()
