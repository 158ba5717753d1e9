"""The inbound side: Channels consumers that take bytes and send bytes, and the ASGI application that holds them.

A consumer authenticates its connection on the event loop. From then on, a thread of the connection's own serves it
(accepted.py).

The consumers override `__call__`, because the generic dispatch of Channels costs 0.15 to 0.2 ms a message. A consumer
that receives wrong bytes ends the connection with a close code and a reason, counts that and logs it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from typing import Any, ClassVar, Final

import msgspec
from channels.consumer import AsyncConsumer

from raftlog.consensus.entries import KEY
from raftlog.exceptions import FrameRefused, HandshakeRefused, Overloaded, RaftlogError
from raftlog.log_fields import log_fields
from raftlog.runtime import clock
from raftlog.runtime.ports import Outcome, PeerMessage, Proposal, not_proposed
from raftlog.runtime.server import RaftServer
from raftlog.runtime.threads import SetStatus
from raftlog.transport.accepted import SOCKET_EXTENSION, AcceptedConnection, Lend
from raftlog.transport.client_messages import CLIENT_CODEC, Answer, ClientMessage, Outcomes, Propose, Request
from raftlog.transport.close_codes import (
    BAD_FRAME,
    BROWSER_ORIGIN,
    GOING_AWAY,
    OVERLOADED,
    REPLACED,
    TIMEOUT,
    UNKNOWN_NODE,
    close_reason,
)
from raftlog.transport.framed_socket import NO_TEXT
from raftlog.transport.frames import MAX_MESSAGE_BYTES, PEER_CODEC, Codec, check_ends
from raftlog.transport.handshake import (
    CLIENT,
    CLIENT_PATH,
    HANDSHAKE_TIMEOUT,
    PEER,
    PEER_PATH,
    Identity,
    RemoteHello,
    ServerHandshake,
    Session,
)
from raftlog.transport.refusals import Refusals
from raftlog.transport.unauthenticated import UnauthenticatedConnections

logger = logging.getLogger("raftlog.transport")

MAX_REPLIES: Final = 8192  # messages waiting to be sent to one peer
MAX_REQUESTS: Final = 64  # requests of one client being answered
# These are carried out beyond MAX_REQUESTS. A client does not read their answers, so it would never repeat them.
NEVER_REFUSED: Final = ("renew_write_lock", "release_write_lock")
REQUEST_THREADS: Final = 4
MAX_TIMEOUT: Final = 86_400.0  # seconds that a proposal may ask to wait

Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]
ASGIApplication = Callable[[dict[str, Any], Receive, Send], Awaitable[None]]
# A request that may block. A pool of threads runs it.
BlockingRequest = Callable[[dict[str, Any]], Any]
# A request that must not block: (connection, arguments, done). It calls `done` once with the result, from any thread.
DeferredRequest = Callable[[object, dict[str, Any], Callable[[Any], None]], None]


@dataclass
class Inbound:
    """The state that the consumers of one node share. Only the event loop's thread changes it, except `refusals`."""

    service: RaftServer
    identity: Identity
    allow_peer: Callable[[str], bool] = lambda node_id: True
    max_message_bytes: int = MAX_MESSAGE_BYTES
    # The most proposals of one client whose outcomes were not sent yet.
    max_waiting_proposals: int = 65_536
    handshake_timeout: float = HANDSHAKE_TIMEOUT
    # The requests of clients, by name.
    requests: Mapping[str, BlockingRequest] = field(default_factory=dict)
    deferred_requests: Mapping[str, DeferredRequest] = field(default_factory=dict)
    # Called off the event loop with the `connection` of deferred requests, once that has ended.
    client_gone: Callable[[object], None] = lambda client: None
    # Called off the event loop with what a peer says of itself when it connects.
    on_hello: Callable[[RemoteHello], None] = lambda remote: None
    # Awaited on the event loop before `on_hello`, with the same argument. May raise HandshakeRefused.
    admit: Callable[[RemoteHello], Awaitable[None]] | None = None
    refusals: Refusals = field(default_factory=Refusals)

    def __post_init__(self) -> None:
        # The newest connection of each peer.
        self.peers: dict[str, PeerConsumer] = {}
        self.unauthenticated = UnauthenticatedConnections(self.refusals)
        self.pool = ThreadPoolExecutor(REQUEST_THREADS, "raftlog-request")
        # One thread, so that the service hears of connects and disconnects in their order. It may wait for the monitor.
        self._events = ThreadPoolExecutor(1, "raftlog-peer-events")
        self._closed = False  # close() sets it for good

    def report(self, event: Callable[[Any], None], about: object) -> None:
        """Call `event(about)` off the event loop."""
        if not self._closed:
            self._events.submit(event, about)

    def close(self) -> None:
        """After the server has ended: end the threads, without waiting for what they do."""
        self._closed = True
        self._events.shutdown(wait=False, cancel_futures=True)
        self.pool.shutdown(wait=False, cancel_futures=True)


def raft_application(inbound: Inbound, fallback: ASGIApplication) -> ASGIApplication:
    """An ASGI application that serves raftlog's two paths, and leaves everything else to `fallback`."""
    routes: dict[str, ASGIApplication] = {
        PEER_PATH: PeerConsumer.as_asgi(inbound=inbound),
        CLIENT_PATH: ClientConsumer.as_asgi(inbound=inbound),
    }

    async def application(scope: dict[str, Any], receive: Receive, send: Send) -> None:
        route = routes.get(scope["path"]) if scope["type"] == "websocket" else None
        await (route or fallback)(scope, receive, send)

    return application


class RaftConsumer(AsyncConsumer):  # type: ignore[misc]
    """One inbound connection: the handshake, then frames."""

    role: ClassVar[str]
    codec: ClassVar[Codec[Any]]

    def __init__(self, inbound: Inbound) -> None:
        self.inbound = inbound
        # The event loop's thread sets it once, with `session` and `put`. None: the handshake is not over.
        self._connection: AcceptedConnection[Any] | None = None

    async def __call__(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        self._asgi_send = send
        self._lend: Lend = scope["extensions"][SOCKET_EXTENSION]
        client = "{}:{}".format(*scope["client"]) if scope.get("client") else "a local process"
        self._client = f"{client} on {scope['path']}"
        with self.inbound.unauthenticated.entered(self, scope, self._client):
            await self._accept(scope, receive, send)

    async def _accept(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        await receive()  # websocket.connect
        if any(name == b"origin" for name, _ in scope["headers"]):
            self.inbound.refusals.record(BROWSER_ORIGIN, f"{scope['path']} is not for browsers", self._client)
            await send({"type": "websocket.close", "code": BROWSER_ORIGIN})
            return
        await send({"type": "websocket.accept"})
        try:
            await self._talk(receive, send)
        except (FrameRefused, HandshakeRefused) as error:
            text = error.reason if isinstance(error, HandshakeRefused) else str(error)
            self.inbound.refusals.record(error.code, text, self._client, is_frame=isinstance(error, FrameRefused))
            await self._close(error.code, text)
            await _until_disconnected(receive)
        except asyncio.CancelledError:
            await self._close(GOING_AWAY, "")
            raise

    async def _talk(self, receive: Receive, send: Send) -> None:
        try:
            async with asyncio.timeout(self.inbound.handshake_timeout):
                session = await self._handshake(receive, send)
        except TimeoutError:
            text = f"the handshake took more than {self.inbound.handshake_timeout:g} s"
            raise HandshakeRefused(TIMEOUT, text) from None
        if session is None:
            return
        self.inbound.unauthenticated.leave(self)
        self.session, last_answers = session
        connection = AcceptedConnection(
            self._lend(), self.session, self.outbox_limit(), self.on_sent, self._on_overflow
        )
        self._connection = connection
        self.put = connection.put
        self.on_open()
        try:
            self.inbound.service.start_thread(
                f"service-{self.session.remote.node_id}",
                partial(self._serve, connection, last_answers),
                partial(connection.close, GOING_AWAY),
            )
            await _until_disconnected(receive)
        finally:
            self.on_end()

    def _serve(self, connection: AcceptedConnection[Any], last_answers: list[bytes], set_status: SetStatus) -> None:
        """Body of the connection's thread. An error of the node itself, such as its disk's, ends thread and node."""
        try:
            set_status("waiting for requests")
            for messages in connection.incoming(last_answers):
                set_status("serving")
                self.serve_messages(messages, clock.monotonic())
                set_status("waiting for requests")
        except FrameRefused as error:
            self.inbound.refusals.record(error.code, str(error), self._client, is_frame=True)
            connection.refuse(error.code, str(error))
        finally:
            connection.end()

    async def _handshake(self, receive: Receive, send: Send) -> tuple[Session[Any], list[bytes]] | None:
        """The session, and the last answers, which are still to be sent. None: the other side has gone away."""
        inbound = self.inbound
        handshake = ServerHandshake(
            inbound.identity,
            self.role,
            self.codec,
            allow_peer=inbound.allow_peer,
            max_message_bytes=inbound.max_message_bytes,
        )
        while True:
            event = await receive()
            if event["type"] != "websocket.receive":
                return None
            if event.get("bytes") is None:
                raise FrameRefused(NO_TEXT, BAD_FRAME)
            answers = handshake.receive(event["bytes"])
            if handshake.session is not None:
                if self.role == PEER and inbound.admit is not None:
                    await inbound.admit(handshake.session.remote)
                return handshake.session, answers
            for answer in answers:
                await send({"type": "websocket.send", "bytes": answer})

    def _on_overflow(self) -> None:
        """The thread that puts the message calls this."""
        detail = f"{self.outbox_limit()} messages wait and are not read"
        self.inbound.refusals.record(OVERLOADED, detail, self._client)
        self.close(OVERLOADED, detail)

    def close(self, code: int, detail: str) -> None:
        """End the connection after its handshake. Any thread."""
        if self._connection is not None:
            self._connection.refuse(code, detail)

    async def _close(self, code: int, detail: str) -> None:
        if self._connection is None:
            await self._asgi_send({"type": "websocket.close", "code": code, "reason": close_reason(code, detail)})
        else:
            self.close(code, detail)

    # The differences between peers and clients

    # Sends a message to the other side. Any thread.
    put: Callable[[Any], None]

    def outbox_limit(self) -> int:
        raise NotImplementedError

    def on_open(self) -> None:
        """The handshake is over. The event loop calls this, and on_end()."""

    def serve_messages(self, messages: Sequence[Any], arrived_at: float) -> None:
        """Carry the messages out. The connection's thread calls this. Raises FrameRefused."""
        raise NotImplementedError

    def on_sent(self, messages: Sequence[Any]) -> None:
        """These messages were sent. One thread at a time calls this."""

    def on_end(self) -> None:
        raise NotImplementedError


class PeerConsumer(RaftConsumer):
    """The requests of one peer, and the answers to them. A newer connection of the same peer replaces it."""

    role = PEER
    codec = PEER_CODEC
    session: Session[PeerMessage]

    def outbox_limit(self) -> int:
        return MAX_REPLIES

    def on_open(self) -> None:
        inbound, peer = self.inbound, self.session.remote.node_id
        older = inbound.peers.get(peer)
        inbound.peers[peer] = self
        if older is not None:
            older.close(REPLACED, "")
        assert self._connection is not None
        inbound.service.watch_unread(peer, self._connection.read_ahead)
        inbound.report(inbound.on_hello, self.session.remote)
        inbound.report(inbound.service.peer_connected, peer)

    def serve_messages(self, messages: Sequence[PeerMessage], arrived_at: float) -> None:
        peer = self.session.remote.node_id
        check_ends(messages, peer, self.inbound.identity.node_id)
        if not self.inbound.service.serve(peer, messages, arrived_at, self.put):
            raise FrameRefused(f"a message of {peer!r}, which is no member of this cluster", UNKNOWN_NODE)

    def on_end(self) -> None:
        inbound, peer = self.inbound, self.session.remote.node_id
        if inbound.peers.get(peer) is self:
            del inbound.peers[peer]
            inbound.report(inbound.service.peer_disconnected, peer)


class ClientConsumer(RaftConsumer):
    """The proposals and requests of one application process."""

    role = CLIENT
    codec = CLIENT_CODEC
    session: Session[ClientMessage]

    def __init__(self, inbound: Inbound) -> None:
        super().__init__(inbound)
        # Proposals and requests that came in. Changes: the thread that reads the connection.
        self._proposals = self._requests = 0
        # Those of them whose outcome or answer was sent. Changes: on_sent().
        self._proposals_ended = self._requests_ended = 0

    def outbox_limit(self) -> int:
        # Each message that waits ends a proposal or a request, and the numbers of those are limited.
        return 2 * (self.inbound.max_waiting_proposals + MAX_REQUESTS)

    def on_end(self) -> None:
        self.inbound.report(self.inbound.client_gone, self)

    def serve_messages(self, messages: Sequence[ClientMessage], arrived_at: float) -> None:
        proposals: list[Proposal] = []
        for message in messages:
            if type(message) is Propose:
                proposals += self._admitted(message)
            elif type(message) is Request:
                self._request(message)
            else:
                raise FrameRefused(f"{type(message).__name__} is not for a client to send", BAD_FRAME)
        if proposals:
            self.inbound.service.propose_here(proposals)

    def on_sent(self, messages: Sequence[ClientMessage]) -> None:
        for message in messages:
            if type(message) is Outcomes:
                self._proposals_ended += len(message.outcomes)
            else:
                self._requests_ended += 1

    def _admitted(self, message: Propose) -> list[Proposal]:
        """The proposal of this message. If too many wait already: nothing, and the client gets its outcomes at once."""
        if not 0 <= message.timeout <= MAX_TIMEOUT:
            raise FrameRefused(f"timeout is {message.timeout}, the limit is {MAX_TIMEOUT:g} s", BAD_FRAME)
        limit = self.inbound.max_waiting_proposals
        waiting = self._proposals - self._proposals_ended
        # A refused proposal counts like any other one, until its outcome is sent.
        self._proposals += len(message.payloads)
        if waiting + len(message.payloads) > limit:
            if waiting > 2 * limit:
                raise FrameRefused(f"{waiting} proposals wait and their outcomes are not read", OVERLOADED)
            text = f"{waiting} proposals of this process wait, the limit is {limit}: try again later"
            refused = [not_proposed(payload[KEY], Overloaded, text) for payload in message.payloads]
            self.put(Outcomes(message.request_id, refused))
            return []
        return [(message.payloads, message.timeout, partial(self._done, message.request_id))]

    def _done(self, request_id: int, outcomes: list[Outcome]) -> None:
        """Any thread."""
        self.put(Outcomes(request_id, outcomes))

    def _request(self, message: Request) -> None:
        inbound, request_id = self.inbound, message.request_id
        self._requests += 1
        waiting = self._requests - self._requests_ended
        done = partial(self._result, request_id)
        if waiting > 2 * MAX_REQUESTS:
            raise FrameRefused(f"{waiting} requests wait, the limit is {MAX_REQUESTS}", OVERLOADED)
        if waiting > MAX_REQUESTS and message.name not in NEVER_REFUSED:
            text = f"{MAX_REQUESTS} requests of this process wait for an answer, which is the limit: try again later"
            self.put(Answer(request_id, b"", Overloaded.__name__, text))
        elif deferred := inbound.deferred_requests.get(message.name):
            self._answer(request_id, partial(deferred, self, message.arguments, done))
        elif request := inbound.requests.get(message.name):
            inbound.pool.submit(self._answer, request_id, lambda: done(request(message.arguments)))
        else:
            text = (
                f"this node knows no request {message.name[:80]!r}: it may run an older version of raftlog; restart it"
            )
            self.put(Answer(request_id, b"", "LookupError", text))

    def _result(self, request_id: int, result: Any) -> None:
        """Any thread."""
        self.put(Answer(request_id, msgspec.msgpack.encode(result)))

    def _answer(self, request_id: int, work: Callable[[], None]) -> None:
        """Do `work`. If it raises, the client gets the exception's name and text."""
        try:
            work()
        except Exception as error:
            text = str(error)
            if not isinstance(error, RaftlogError):
                text += "; see the node's log"
                logger.exception(
                    "a request of %s failed. "
                    "Unless the error below names a cause on this host, this is a bug in raftlog: report it",
                    self._client,
                    extra=log_fields("request_failed", peer=str(self._client), reason=str(error)),
                )
            self.put(Answer(request_id, b"", type(error).__name__, text))


async def _until_disconnected(receive: Receive) -> None:
    """Discard what comes in, until the server says that the connection has ended."""
    while (await receive())["type"] != "websocket.disconnect":
        pass
