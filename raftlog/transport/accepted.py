"""An inbound connection that has a thread of its own. Daphne has accepted it, and a consumer has authenticated it.

The connection's thread reads a request, carries it out and answers it. The event loop would need three hand-overs
between threads for that (`python -m benchmarks.profile` shows what one costs). An error ends the connection, and
the other side connects again. close_codes.py has the remedies.
"""

from __future__ import annotations

import logging
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, TypeVar

from raftlog.exceptions import FrameRefused, TransportError
from raftlog.log_fields import log_fields
from raftlog.runtime import clock
from raftlog.runtime.deferred import at_the_end
from raftlog.transport.close_codes import INTERNAL_ERROR
from raftlog.transport.framed_socket import PING, FramedSocket
from raftlog.transport.frames import MAX_FRAME_BYTES
from raftlog.transport.handshake import Session
from raftlog.transport.streams import SLICE, block_by_slices

# The ASGI extension by which a consumer asks for its connection's socket: scope["extensions"] has a Lend.
SOCKET_EXTENSION: Final = "raftlog.socket"

PING_AFTER: Final = 20.0  # seconds without a byte
LOST_AFTER: Final = 50.0  # seconds without a byte, although a ping was sent
LINGER: Final = 1.0  # seconds in which the other side may read why it was refused

T = TypeVar("T")

logger = logging.getLogger("raftlog.transport")


class Lent(NamedTuple):
    """A socket that the server no longer reads or writes. `release` ends the connection. Any thread may call it."""

    socket: socket.socket
    release: Callable[[], None]


# Called on the event loop's thread. Raises FrameRefused if the other side did not wait for the end of the handshake.
Lend = Callable[[], Lent]


class AcceptedConnection(FramedSocket[T]):
    """Any thread may call put(), refuse(), read_ahead() and close(). Its own thread calls incoming() and end().

    Args:
        limit: the most messages that may wait because the other side does not read them.
        on_sent: called with the messages that were sent, by one thread at a time.
        on_overflow: called when there would be more than `limit` messages. It must refuse the connection.
    """

    def __init__(
        self,
        lent: Lent,
        session: Session[T],
        limit: int,
        on_sent: Callable[[Sequence[T]], None],
        on_overflow: Callable[[], None],
    ) -> None:
        super().__init__(lent.socket, session, LOST_AFTER, is_client=False)
        self._name = session.remote.node_id
        block_by_slices(lent.socket)
        self._lent = lent
        self._limit = limit
        self._on_sent = on_sent
        self._on_overflow = on_overflow
        # Protects the three below. No thread holds it during I/O.
        self._lock = threading.Lock()
        self._waiting: list[T] = []  # not sent yet, in order; at most `limit`
        # True while a thread sends, and for good after a failure. That thread also sends what others put meanwhile.
        self._sending = False
        # Close code and reason, once the connection was refused. Changes once.
        self._refusal: tuple[int, str] | None = None

    def incoming(self, last_answers: Sequence[bytes]) -> Iterator[Sequence[T]]:
        """End the handshake with `last_answers`. Then yield the messages that come in, until the connection ends.

        Raises FrameRefused.
        """
        try:
            for answer in last_answers:
                self._send_binary(answer)
            while self._refusal is None:
                if messages := self.receive():
                    yield messages
        except FrameRefused:
            raise
        except (OSError, TransportError) as error:
            logger.debug("the connection of %s has ended: %s", self._name, error)

    def put(self, message: T) -> None:
        """Send `message`, or leave it to the thread that sends just now. Does not wait for the other side to read.

        All messages that are put during one afterwards.run() share a frame.
        """
        with self._lock:
            if self._refusal is not None or self._closed:
                return
            overflows = len(self._waiting) >= self._limit
            if not overflows:
                self._waiting.append(message)
                if self._sending:
                    return
                self._sending = True
        if overflows:
            self._on_overflow()
        else:
            at_the_end(self._send_waiting)

    def _send_waiting(self, rest: Callable[[], None] | None = None, messages: Sequence[T] = ()) -> None:
        """Runs on the thread that has set `_sending`. If that would block, a new thread goes on with `rest`."""
        may_block = rest is not None
        try:
            while True:
                if rest is not None:
                    rest()
                if messages:
                    self._on_sent(messages)
                with self._lock:
                    messages, self._waiting = self._waiting, []
                    if not messages:
                        self._sending = False
                        break
                rest = self.start_sending(messages)
                if rest is not None and not may_block:
                    # The other side reads more slowly than it is answered, which is rare.
                    try:
                        threading.Thread(target=self._send_waiting, args=(rest, messages), daemon=True).start()
                        return
                    except RuntimeError as error:
                        text = "cannot send to %s: %s. Raise this process's limit of threads (`ulimit -u`)"
                        logger.warning(text, self._name, error, extra=log_fields("send_failed", peer=self._name))
                        self._shut_down()  # so rest() fails at once, and gives the send lock back
        except (OSError, TransportError):
            self._shut_down()  # the thread that receives notices, and ends the connection
        except Exception:  # a message that cannot be encoded, for example: the other side must not wait forever
            logger.exception(
                "cannot send to %s. This is a bug in raftlog: report it with the traceback",
                self._name,
                extra=log_fields("send_failed"),
            )
            with self._lock:
                self._refusal = self._refusal or (INTERNAL_ERROR, "")
        if self._refusal is not None:
            self._say_refusal(self._refusal, LINGER if may_block else 0.0)

    def _on_silence(self) -> None:
        """Ping a silent host, and give it up after a while. A host that has lost its power closes no connection."""
        if self._silent_for > LOST_AFTER:
            raise TransportError(f"nothing was heard for {self._silent_for:.0f} s")
        if PING_AFTER < self._silent_for <= PING_AFTER + SLICE:  # once in each silence
            self._send_control(b"", PING)

    def refuse(self, code: int, reason: str) -> None:
        """End the connection with a close code and a reason. Its own thread notices soon. Any thread."""
        with self._lock:
            self._refusal = self._refusal or (code, reason)
            self._waiting.clear()
            if self._sending:
                return  # the thread that sends also sends the close frame
        self._say_refusal(self._refusal)

    def _say_refusal(self, refusal: tuple[int, str], wait: float = 0.0) -> None:
        self._say_why(*refusal, wait)
        self._shut_down(socket.SHUT_WR)

    def end(self) -> None:
        """Close the socket and give it back. The connection's own thread calls this last."""
        if self._refusal is not None:
            self._linger()
        self.release()
        self._lent.release()

    def _linger(self) -> None:
        """Discard what comes in for a moment. So the other side can read the close frame before the socket ends."""
        deadline = clock.monotonic() + LINGER
        while clock.monotonic() < deadline:
            try:
                if not self._lent.socket.recv(MAX_FRAME_BYTES):
                    return
            except BlockingIOError:
                continue
            except OSError:
                return  # the connection has ended
