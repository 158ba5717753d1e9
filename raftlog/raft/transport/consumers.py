"""The Channels consumers that receive messages from other hosts, and the ASGI application that routes to them.

A consumer's receive() runs on Daphne's event loop and never blocks. It decrypts and decodes each frame, and hands the
messages to the connection's service thread. Replies return through an Outbox and the consumer's send().

Invalid input is counted and logged, and closes the connection with a code and a reason. The other side then reconnects.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, ClassVar, Final

from channels.generic.websocket import AsyncWebsocketConsumer

from raftlog.exceptions.transport import FrameRefused, HandshakeRefused
from raftlog.raft.server.ports import PeerMessage
from raftlog.raft.server.threads import SetStatus
from raftlog.raft.transport.client_messages import ClientMessage
from raftlog.raft.transport.close_codes import (
    BAD_FRAME,
    BROWSER_ORIGIN,
    GOING_AWAY,
    INTERNAL_ERROR,
    OVERLOADED,
    REPLACED,
    TIMEOUT,
    UNKNOWN_NODE,
    close_reason,
)
from raftlog.raft.transport.frames import MAX_MESSAGE_BYTES, check_ends
from raftlog.raft.transport.framing import NO_TEXT
from raftlog.raft.transport.handshake import CLIENT, CLIENT_PATH, PEER, PEER_PATH, Session
from raftlog.raft.transport.refusals import FLOOD_REMEDY
from raftlog.raft.transport.service import ClientService, Inbound, Outbox, Refusal
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.transport")

MAX_REPLIES: Final = 8192  # queued replies per peer
# Connections in their handshake. One more drops the oldest of the address that has the most. A member's handshake takes
# milliseconds, so idle connections cannot lock it out.
MAX_UNAUTHENTICATED: Final = 64
MAX_BACKLOG_BYTES: Final = 3 * MAX_MESSAGE_BYTES  # per connection, including the message that is arriving
FRAME_OVERHEAD: Final = 1024  # bytes of backlog added per frame, for its decoded objects
LINGER: Final = 1.0  # seconds for the other side to read why its connection was closed
# ASGI extensions of daphne.py. The consumers also work without them.
DROP_EXTENSION: Final = "raftlog.drop"  # PublicConnection.drop
EXEMPT_EXTENSION: Final = "raftlog.exempt"  # PublicConnection.exempt
IN_USE_EXTENSION: Final = "raftlog.in_use"  # PublicConnection.in_use
IS_OPEN_EXTENSION: Final = "raftlog.is_open"  # PublicConnection.is_open
BODY_BYTES_EXTENSION: Final = "raftlog.body_bytes"  # the size of a request's body

Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]
ASGIApplication = Callable[[dict[str, Any], Receive, Send], Awaitable[None]]


def raft_application(inbound: Inbound, fallback: ASGIApplication) -> ASGIApplication:
    """Return an ASGI application that serves raftlog's two paths and passes everything else to `fallback`."""
    routes: dict[str, ASGIApplication] = {
        PEER_PATH: PeerConsumer.as_asgi(inbound=inbound),
        CLIENT_PATH: ClientConsumer.as_asgi(inbound=inbound),
    }

    async def application(scope: dict[str, Any], receive: Receive, send: Send) -> None:
        route = routes.get(scope["path"]) if scope["type"] == "websocket" else None
        await (route or fallback)(scope, receive, send)

    return application


class RaftConsumer(AsyncWebsocketConsumer):  # type: ignore[misc]
    """One inbound WebSocket: the handshake, then frames. Methods run on the event loop unless they say otherwise."""

    role: ClassVar[str]
    # Both are set after the handshake.
    session: Session[Any]
    outbox: Outbox

    def __init__(self, inbound: Inbound) -> None:
        super().__init__()
        self.inbound = inbound
        self._handshake = inbound.handshake(self.role)
        self._loop = asyncio.get_running_loop()
        self._tasks: list[asyncio.Task[None]] = []
        self._has_replies = asyncio.Event()
        # (messages, their arrival time, `_received` at that time). None stops the service thread.
        self._inbox: SimpleQueue[tuple[Sequence[Any], float, int] | None] = SimpleQueue()
        self._received = self._served = 0  # bytes; the service thread changes `_served`
        self._is_closing = False

    async def __call__(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        """Dispatch events without the channel layer, and without Channels' cleanup of database connections.

        That cleanup precedes every event, and runs on a thread that all of the project's synchronous consumers share.
        One slow consumer would therefore delay heartbeats.
        """
        self.scope, self.base_send = scope, send
        self.name = "{}:{} on {}".format(*(scope.get("client") or "??"), scope["path"])
        self.host = (scope.get("client") or "?")[0]
        extensions = scope.get("extensions", {})
        self.drop = extensions.get(DROP_EXTENSION, lambda: None)
        self._exempt = extensions.get(EXEMPT_EXTENSION, lambda: None)
        try:
            await self.websocket_connect(await receive())
            is_pending = self in self.inbound.unauthenticated  # so MAX_UNAUTHENTICATED applies to it
            with extensions.get(IN_USE_EXTENSION, nullcontext)() if is_pending else nullcontext():
                while (event := await receive())["type"] == "websocket.receive":
                    await self.websocket_receive(event)
        finally:
            await self.disconnect(None)

    async def connect(self) -> None:
        refusals, pending = self.inbound.refusals, self.inbound.unauthenticated
        if any(name == b"origin" for name, _ in self.scope["headers"]):
            refusals.record(BROWSER_ORIGIN, f"{self.scope['path']} is not for browsers", self.name)
            await self.close(BROWSER_ORIGIN)
            return
        pending[self] = None
        if len(pending) > MAX_UNAUTHENTICATED:
            ((host, _),) = Counter(each.host for each in pending).most_common(1)
            oldest = next(each for each in pending if each.host == host)
            del pending[oldest]
            reason = f"{MAX_UNAUTHENTICATED} newer connections are in their handshake, the newest from {self.name}"
            refusals.record(OVERLOADED, reason, oldest.name, remedy=FLOOD_REMEDY)
            oldest.drop()
        self._timeout = self._start(self._time_out())
        await self.accept()

    async def receive(self, text_data: str | None = None, bytes_data: bytes | None = None) -> None:
        """Continue the handshake, or hand the frame's messages to the service thread."""
        if self._is_closing:
            return
        try:
            if bytes_data is None:
                raise FrameRefused(NO_TEXT, BAD_FRAME)
            if self._handshake.session is None:
                await self._authenticate(bytes_data)
                return
            # Daphne cannot pause reading, so a limit takes the place of backpressure (rule: bounded messages).
            self._received += len(bytes_data) + FRAME_OVERHEAD
            backlog, limit = self._received - self._served, MAX_BACKLOG_BYTES
            if backlog > limit:
                raise FrameRefused(f"{backlog} bytes are waiting to be handled, the limit is {limit}", OVERLOADED)
            if messages := self.session.reader.messages(bytes_data):
                arrived_at = clock.monotonic()
                self.on_arrival(messages, arrived_at)
                self._inbox.put((messages, arrived_at, self._received))
        except (FrameRefused, HandshakeRefused) as error:
            self.refuse(error)

    async def disconnect(self, code: int | None) -> None:
        self.inbound.unauthenticated.pop(self, None)
        self._inbox.put(None)
        for task in self._tasks:
            task.cancel()

    async def _time_out(self) -> None:
        await asyncio.sleep(self.inbound.handshake_timeout)
        self.refuse(HandshakeRefused(TIMEOUT, f"the handshake took more than {self.inbound.handshake_timeout:g} s"))

    async def _authenticate(self, data: bytes) -> None:
        inbound = self.inbound
        answers = await asyncio.to_thread(self._handshake.receive, data)  # `allow_peer` may wait for the monitor
        session = self._handshake.session
        if session is not None and self.role == PEER and inbound.admit is not None:
            await inbound.admit(session.remote)
        for answer in answers:
            if not self._is_closing:
                await self.send(bytes_data=answer)
        if session is not None and not self._is_closing:
            self._timeout.cancel()
            self._exempt()
            inbound.unauthenticated.pop(self, None)
            self.session = session
            self.outbox = self.on_open(partial(self._call_soon, self._has_replies.set))
            self._start(self._send_replies())
            inbound.service.start_thread(
                f"service-{session.remote.node_id}", self._serve, partial(self.end, GOING_AWAY)
            )

    def _serve(self, set_status: SetStatus) -> None:
        """Run the service thread. An error of the node itself, such as a failed disk, propagates and stops the node."""
        try:
            while True:
                set_status("waiting for requests")
                items = [self._inbox.get()]
                items += [self._inbox.get() for _ in range(self._inbox.qsize())]  # so that they share a disk sync
                frames = [item for item in items if item is not None]
                if frames and not self._is_closing:
                    set_status("serving")
                    self.serve([message for messages, _, _ in frames for message in messages], frames[0][1])
                    self._served = frames[-1][2]
                if len(frames) < len(items):
                    return
        except FrameRefused as error:
            self.refuse(error)
        finally:
            self.outbox.close()
            self.end(GOING_AWAY)
            self._call_soon(self.on_end)

    async def _send_replies(self) -> None:
        try:
            while await self._has_replies.wait():
                self._has_replies.clear()
                while messages := self.outbox.take():
                    for frame in self.session.writer.frames(messages):
                        await self.send(bytes_data=frame)
        except Exception:  # for example, a message that cannot be encoded: the other side must not wait forever
            text = "cannot send to %s. This is a bug in raftlog: report it with the traceback"
            logger.exception(text, self.name, extra=log_fields("send_failed"))
            self.end(INTERNAL_ERROR)

    def refuse(self, error: Refusal) -> None:
        """Record the refusal and close the connection. Thread-safe."""
        if not self._is_closing:
            self.end(*self.inbound.record(error, self.name))

    def end(self, code: int, reason: str = "") -> None:
        """Close the connection and stop its service thread. Idempotent and thread-safe."""
        if not self._is_closing:
            self._is_closing = True
            self._inbox.put(None)
            self._call_soon(lambda: self._start(self.close(code, close_reason(code, reason))))
            self._call_soon(lambda: self._loop.call_later(LINGER, self.drop))

    def _call_soon(self, function: Callable[[], object]) -> None:
        with suppress(RuntimeError):  # the loop is closed because the process is exiting
            self._loop.call_soon_threadsafe(function)

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._tasks.append(self._loop.create_task(coroutine))
        return self._tasks[-1]

    # Hooks for subclasses

    def on_open(self, flush: Callable[[], None]) -> Outbox:
        """Set up the connection after the handshake, and return its outbox."""
        raise NotImplementedError

    def on_arrival(self, messages: Sequence[Any], arrived_at: float) -> None:
        """Examine messages before they are handed to the service thread. May raise FrameRefused."""

    def serve(self, messages: Sequence[Any], arrived_at: float) -> None:
        """Handle messages on the service thread. May raise FrameRefused."""
        raise NotImplementedError

    def on_end(self) -> None:
        """Clean up after the service thread has handled the last message."""


class PeerConsumer(RaftConsumer):
    """Receives one peer's RPCs, such as AppendEntries and RequestVote. The peer's next connection replaces it."""

    role = PEER

    def on_open(self, flush: Callable[[], None]) -> Outbox:
        inbound = self.inbound
        self.peer = self.session.remote.node_id
        if older := inbound.peers.get(self.peer):
            older.end(REPLACED)
        inbound.peers[self.peer] = self
        inbound.report(inbound.on_hello, self.session.remote)
        inbound.report(inbound.service.peer_connected, self.peer)
        return Outbox(MAX_REPLIES, flush, self.refuse)

    def on_arrival(self, messages: Sequence[PeerMessage], arrived_at: float) -> None:
        """Record when the messages arrived, before the service thread handles them.

        That thread may be waiting for the disk, and the peer must not seem silent meanwhile (rule: one disk writer).
        """
        check_ends(messages, self.peer, self.inbound.identity.node_id)
        for message in messages:
            self.inbound.service.state.arrived(message, arrived_at)

    def serve(self, messages: Sequence[PeerMessage], arrived_at: float) -> None:
        if not self.inbound.service.serve(self.peer, messages, arrived_at, self.outbox.put):
            raise FrameRefused(f"a message from {self.peer!r}, which is not a member of this cluster", UNKNOWN_NODE)

    def on_end(self) -> None:
        inbound = self.inbound
        if inbound.peers.get(self.peer) is self:
            del inbound.peers[self.peer]
            inbound.report(inbound.service.peer_disconnected, self.peer)


class ClientConsumer(RaftConsumer):
    """Receives the requests of a client on another host, such as `raft status` or a node that pulls a snapshot."""

    role = CLIENT
    outbox: ClientService

    def on_open(self, flush: Callable[[], None]) -> Outbox:
        return ClientService(self.inbound, self.name, flush, self.refuse)

    def serve(self, messages: Sequence[ClientMessage], arrived_at: float) -> None:
        self.outbox.serve(messages)
