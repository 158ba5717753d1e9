"""Run Daphne inside this process.

Import this module late, and only in a process that serves: importing Daphne installs Twisted's asyncio reactor for the
whole process, and a reactor can only run once.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from raftlog.raft.transport.daphne_internals import PromptServer  # isort: skip  (first: it installs the reactor)
from daphne.http_protocol import HTTPFactory
from twisted.internet import error, interfaces, reactor
from zope.interface import implementer
lazy from OpenSSL import SSL
lazy from twisted.internet import ssl
lazy from twisted.protocols.tls import TLSMemoryBIOFactory

from raftlog.exceptions.transport import AddressInUse, TransportError
from raftlog.raft.transport.certificates import HOW_TO_MAKE, TlsFiles
from raftlog.raft.transport.consumers import (
    BODY_BYTES_EXTENSION,
    DROP_EXTENSION,
    EXEMPT_EXTENSION,
    IN_USE_EXTENSION,
    IS_OPEN_EXTENSION,
    ASGIApplication,
    Receive,
    Send,
)
from raftlog.raft.transport.listener import Listener
from raftlog.raft.transport.public_connections import PublicConnection, PublicConnections
from raftlog.raft.transport.public_input import SpooledRequest, WebSocketInput
from raftlog.raft.transport.refusals import Refusals
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.transport")

# Larger than MAX_FRAME_BYTES, so that a slightly oversized frame reaches the consumer, which reports raftlog's limit.
MAX_WEBSOCKET_BYTES: Final = 1024 * 1024
CLOSE_TIMEOUT: Final = 10  # seconds for a slow reader to learn why its connection was closed
WRITE_TIMEOUT: Final = 60  # seconds for which a client may read nothing of its response
BACKLOG: Final = 1024  # connections that wait in the kernel to be accepted
_INPUT: Final = "raftlog.input"  # the key under which create_application() passes the connection's input to _serve()

the_reactor: Any = reactor  # Twisted's annotations do not describe the installed reactor


class DaphneServer(PromptServer):
    """Daphne's server, extended with client certificates, backpressure, close reasons and limits for the public.

    Call run() once, in the main thread. Run() raises AddressInUse, TransportError or OSError if it cannot listen.

    Args:
        application: The ASGI application to serve.
        host, port: Where to listen. Port 0 picks a free port.
        tls: Serve wss and https instead of ws and http.
        refusals: Where to record the connections that exceed a limit.
        max_site_body_bytes: The limit for the bodies of all requests together.
        on_listening: Called in the main thread with [(host, port)] once connections are accepted.
        background: A coroutine function to run on the event loop from then on. The function must not raise.
    """

    def __init__(
        self,
        application: ASGIApplication,
        host: str,
        port: int,
        *,
        tls: TlsFiles | None = None,
        refusals: Refusals | None = None,
        max_site_body_bytes: int = 1024 * 1024,
        on_listening: Callable[[list[tuple[str, int]]], None] = lambda addresses: None,
        background: Callable[[], Coroutine[Any, Any, None]] | None = None,
    ) -> None:
        super().__init__(
            partial(_serve, application),
            endpoints=["this class listens by itself"],
            signal_handlers=False,
            websocket_timeout=-1,  # by default, Daphne closes even a busy WebSocket after a day
            websocket_max_message_size=MAX_WEBSOCKET_BYTES,
            websocket_max_frame_size=MAX_WEBSOCKET_BYTES,
            ready_callable=self._listen,
            server_name="raftlog",
        )
        self.endpoints: list[str] = []
        self._address = host, port
        self._tls = tls
        self._refusals = refusals or Refusals()
        self._max_site_body_bytes = max_site_body_bytes
        self._on_listening = on_listening
        self._background = background
        self._task: asyncio.Task[None] | None = None  # keeps `background` from being garbage collected
        self._is_stopping = False  # only the event loop's thread uses this

    def stop(self) -> None:
        """Make run() return, even if it has not started yet. Idempotent and thread-safe."""
        self.abort_start = True
        the_reactor.callFromThread(self._stop_reactor)

    def _stop_reactor(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            super().stop()

    def _listen(self) -> None:
        """Open the listening socket. Daphne calls this once its factories exist, before the reactor runs."""
        self.ws_factory.setProtocolOptions(
            # Answer an oversized frame with close code 1009 and a reason instead of dropping the connection.
            failByDrop=False,
            closeHandshakeTimeout=CLOSE_TIMEOUT,
        )
        factory: Any = _HttpFactory(self)
        if self._tls is not None:
            factory = _with_tls(factory, self._tls)
        factory = PublicConnections(factory, self._refusals, self._max_site_body_bytes)
        host, port = self._address
        try:
            listener = the_reactor.listenTCP(port, factory, BACKLOG, interface=host)
        except error.CannotListenError as failure:
            raise AddressInUse(
                f"cannot listen on {host}:{port}: {failure.socketError}. Stop the program that uses it, or set BIND"
            ) from failure
        Listener(listener, factory)
        listening = listener.getHost()
        the_reactor.callWhenRunning(self._started, listening.host, listening.port)

    def _started(self, host: str, port: int) -> None:
        where = f"{host}:{port}"
        logger.info("listening on %s", where, extra=log_fields("listening", about=where))
        self._on_listening([(host, port)])
        if self._background is not None:
            # Twisted calls this function before the event loop runs.
            the_reactor.callLater(0, self._start_background, self._background)

    def _start_background(self, background: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._task = asyncio.get_running_loop().create_task(background())

    # Daphne calls these for each connection

    def create_application(self, protocol: Any, scope: dict[str, Any]) -> Any:
        source = scope[_INPUT] = WebSocketInput(protocol) if scope["type"] == "websocket" else protocol
        scope["extensions"] = {
            DROP_EXTENSION: source.connection.drop,
            EXEMPT_EXTENSION: source.connection.exempt,
            IN_USE_EXTENSION: source.connection.in_use,
            IS_OPEN_EXTENSION: source.connection.is_open,
            BODY_BYTES_EXTENSION: protocol.body_bytes if scope["type"] == "http" else 0,
        }
        return super().create_application(protocol, scope)

    async def handle_reply(self, protocol: Any, message: dict[str, Any]) -> None:
        kind = message["type"]
        if kind == "websocket.close" and message.get("reason") and protocol.state == protocol.STATE_OPEN:
            protocol.sendClose(code=message["code"], reason=message["reason"])
            return
        if kind == "websocket.send" and protocol.state in (protocol.STATE_CLOSING, protocol.STATE_CLOSED):
            return  # Daphne would raise, although the application has not been told of the disconnect yet
        if kind == "http.response.body" and not protocol.connection.can_write.is_set():
            await _wait_for_reader(protocol.connection)
        await super().handle_reply(protocol, message)
        if kind == "websocket.accept" and protocol.state == protocol.STATE_OPEN:
            protocol.raftlog_gate = Gate()
            protocol.raftlog_gate.set()
            # The HTTP channel was the producer until the upgrade.
            protocol.transport.unregisterProducer()
            protocol.transport.registerProducer(protocol.raftlog_gate, True)
        elif kind == "websocket.send" and protocol.state == protocol.STATE_OPEN:
            await protocol.raftlog_gate.wait()


class _HttpFactory(HTTPFactory):  # type: ignore[misc]
    def buildProtocol(self, addr: Any) -> Any:
        protocol = super().buildProtocol(addr)
        protocol.requestFactory = SpooledRequest
        return protocol

    def acceptableProtocols(self) -> list[bytes]:
        """Offer only HTTP/1.1, because the limits assume that a connection has one request at a time."""
        return [b"http/1.1"]


async def _serve(application: ASGIApplication, scope: dict[str, Any], receive: Receive, send: Send) -> None:
    source: SpooledRequest | WebSocketInput = scope.pop(_INPUT)
    await application(scope, partial(source.receive, receive), send)


async def _wait_for_reader(connection: PublicConnection) -> None:
    """Wait until the socket accepts more data, and drop the connection if that takes WRITE_TIMEOUT.

    Without this, Twisted would keep all of a response in memory that its client does not read.
    """
    try:
        async with asyncio.timeout(WRITE_TIMEOUT):
            await connection.can_write.wait()
    except TimeoutError:
        connection.drop()


def _with_tls(factory: Any, files: TlsFiles) -> Any:
    """Wrap a factory, because Twisted's `ssl:` endpoint strings cannot require client certificates."""
    options: Any = ssl.CertificateOptions()
    context = options.getContext()
    try:
        context.use_certificate_chain_file(files.certificate)
        context.use_privatekey_file(files.key)
        if files.ca:
            context.load_verify_locations(files.ca)
            context.set_verify(SSL.VERIFY_PEER | SSL.VERIFY_FAIL_IF_NO_PEER_CERT)
    except SSL.Error as failure:
        names = ", ".join(filter(None, files))
        raise TransportError(f"these files cannot be used for TLS: {names}: {failure}. {HOW_TO_MAKE}") from failure
    return TLSMemoryBIOFactory(options, False, factory)


@implementer(interfaces.IPushProducer)
class Gate(asyncio.Event):
    """Set while a connection's socket accepts more data. A consumer's send() waits for this gate."""

    pauseProducing = asyncio.Event.clear
    resumeProducing = asyncio.Event.set
    stopProducing = asyncio.Event.set  # the connection is gone
