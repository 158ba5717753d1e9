"""Daphne inside this process: it serves an ASGI application until stop().

Import this module late, and only where a process serves. Importing Daphne installs Twisted's asyncio reactor for the
whole process, and a reactor runs only once.
"""

from __future__ import annotations

import asyncio
import logging
import os
import resource
import socket
import stat
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from daphne.server import Server
from daphne.ws_protocol import WebSocketProtocol
from OpenSSL import SSL
from twisted.internet import defer, error, interfaces, reactor, ssl, tcp
from twisted.internet.protocol import Factory
from twisted.protocols.portforward import Proxy
from twisted.protocols.tls import TLSMemoryBIOFactory
from zope.interface import implementer

from raftlog.exceptions import AddressInUse, FrameRefused, TransportError
from raftlog.log_fields import log_fields
from raftlog.transport.accepted import SOCKET_EXTENSION, Lent
from raftlog.transport.certificates import HOW_TO_MAKE, TlsFiles
from raftlog.transport.close_codes import BAD_FRAME
from raftlog.transport.unauthenticated import DROP_EXTENSION

if TYPE_CHECKING:
    from raftlog.transport.consumers import ASGIApplication

logger = logging.getLogger("raftlog.transport")

# More than MAX_FRAME_BYTES: a consumer refuses a frame that is somewhat too large, and says why in raftlog's words.
MAX_WEBSOCKET_BYTES: Final = 1024 * 1024
PING_INTERVAL: Final = 20  # seconds
PING_TIMEOUT: Final = 30  # seconds
CLOSE_TIMEOUT: Final = 10  # seconds in which a slow reader may read why its connection is closed
RESERVED_DESCRIPTORS: Final = 128  # for the log, the database, and processes of this host

the_reactor: Any = reactor  # Twisted's own type is wider than the reactor that runs


class DaphneServer(Server):  # type: ignore[misc]
    """Daphne's server, with its own way to listen, backpressure, reasons for a close, and sockets to lend.

    Call run() once, in the main thread.

    Args:
        application: what to serve.
        host, port: where to listen. Port 0 takes a free one.
        unix_socket: path of a Unix socket to serve too, for this user only. A file that a dead process has left there
            is replaced. "": no Unix socket.
        tls: serve wss and https instead of ws and http on host and port.
        on_listening: called in the main thread with [(host, port)] once everything is served.
        background: a coroutine function that runs on the event loop from then on. It must not raise.
    """

    def __init__(
        self,
        application: ASGIApplication,
        host: str,
        port: int,
        *,
        unix_socket: str = "",
        tls: TlsFiles | None = None,
        on_listening: Callable[[list[tuple[str, int]]], None] = lambda addresses: None,
        background: Callable[[], Coroutine[Any, Any, None]] | None = None,
    ) -> None:
        super().__init__(
            application,
            endpoints=["this class listens by itself"],
            signal_handlers=False,
            websocket_timeout=-1,
            ready_callable=self._listen,
            ping_interval=PING_INTERVAL,
            ping_timeout=PING_TIMEOUT,
            server_name="raftlog",
        )
        self.endpoints: list[str] = []
        self._address = host, port
        self._unix_socket = unix_socket
        self._tls = tls
        self._on_listening = on_listening
        self._background = background
        self._task: asyncio.Task[None] | None = None  # runs `background`, and is kept so that it is not collected
        self._is_stopping = False  # only the event loop's thread uses it

    def stop(self) -> None:
        """End run(), or keep it from serving if it has not begun. Any thread, any number of times."""
        self.abort_start = True
        the_reactor.callFromThread(self._stop_reactor)

    def _stop_reactor(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            super().stop()

    def _listen(self) -> None:
        """Daphne calls this once its factories exist, before the reactor runs.

        Raises AddressInUse, TransportError or OSError, and so does run().
        """
        self.ws_factory.protocol = LendingProtocol
        self.ws_factory.setProtocolOptions(
            # A frame beyond Daphne's limit gets a close code (1009) and a reason, instead of a dropped connection.
            failByDrop=False,
            closeHandshakeTimeout=CLOSE_TIMEOUT,
            # Daphne takes these two as arguments only since 4.2.
            maxMessagePayloadSize=MAX_WEBSOCKET_BYTES,
            maxFramePayloadSize=MAX_WEBSOCKET_BYTES,
        )
        factory = public = self.http_factory
        if self._tls is not None:
            public = TLSMemoryBIOFactory(_tls_options(self._tls), False, factory)
        host, port = self._address
        try:
            listening = the_reactor.listenTCP(port, _leaving_descriptors(public), interface=host).getHost()
            if self._unix_socket:
                self._listen_on_unix_socket()
        except error.CannotListenError as failure:
            raise AddressInUse(
                f"cannot listen on {host}:{port}: {failure.socketError}. Stop the program that uses it, or set BIND"
            ) from failure
        the_reactor.callWhenRunning(self._has_begun, listening.host, listening.port)

    def _listen_on_unix_socket(self) -> None:
        remove_stale_socket(self._unix_socket)
        # Only this user may connect, from the moment that the socket exists.
        previous = os.umask(0o177)
        try:
            the_reactor.listenUNIX(self._unix_socket, self.http_factory, mode=0o600)
        finally:
            os.umask(previous)

    def _has_begun(self, host: str, port: int) -> None:
        where = f"{host}:{port}, {self._unix_socket}".removesuffix(", ")
        logger.info("listening on %s", where, extra=log_fields("listening", about=where))
        self._on_listening([(host, port)])
        if self._background is not None:
            # Twisted calls this function before the event loop runs.
            the_reactor.callLater(0, self._start_background, self._background)

    def _start_background(self, background: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._task = asyncio.get_running_loop().create_task(background())

    # Daphne calls these for each connection

    def create_application(self, protocol: Any, scope: dict[str, Any]) -> Any:
        if scope["type"] == "websocket":
            scope["extensions"] = {SOCKET_EXTENSION: protocol.lend, DROP_EXTENSION: protocol.drop}
        return super().create_application(protocol, scope)

    async def handle_reply(self, protocol: Any, message: dict[str, Any]) -> None:
        kind = message["type"]
        if kind == "websocket.close" and message.get("reason") and protocol.state == protocol.STATE_OPEN:
            protocol.sendClose(code=message["code"], reason=message["reason"])
            return
        await super().handle_reply(protocol, message)
        if kind == "websocket.accept":
            protocol.raftlog_gate = Gate()
            protocol.raftlog_gate.set()
            # The HTTP channel was the producer until the upgrade.
            protocol.transport.unregisterProducer()
            protocol.transport.registerProducer(protocol.raftlog_gate, True)
        elif kind == "websocket.send":
            await protocol.raftlog_gate.wait()

    def kill_all_applications(self) -> Any:
        """Cancel the running applications. Daphne's own method fails where one ended before its connection."""
        running = [
            application
            for details in self.connections.values()
            if (application := details.get("application_instance")) is not None and not application.done()
        ]
        for application in running:
            application.cancel()
        ended = defer.Deferred.fromFuture(asyncio.gather(*running, return_exceptions=True))
        ended.addErrback(lambda failure: None)
        return ended


def _leaving_descriptors(factory: Any) -> Any:
    """Have `factory` refuse a connection that would need one of the last RESERVED_DESCRIPTORS of this process.

    Without those the log could open no file, and the node would end. Strangers could bring that about.
    """
    build = factory.buildProtocol

    def build_protocol(address: Any) -> Any:
        lowest_free = os.open(os.devnull, os.O_RDONLY)
        os.close(lowest_free)
        has_room = lowest_free < resource.getrlimit(resource.RLIMIT_NOFILE)[0] - RESERVED_DESCRIPTORS
        return build(address) if has_room else None  # None: Twisted closes the connection

    factory.buildProtocol = build_protocol
    return factory


def remove_stale_socket(path: str) -> None:
    """Remove the socket file of a process that is gone.

    Raises TransportError if another process listens on it, or the file is no socket.
    """
    try:
        mode = os.stat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise TransportError(f"{path} exists and is no socket; remove it or name another path")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(path)
        except ConnectionRefusedError:
            os.unlink(path)
            return
    raise TransportError(f"another process listens on {path}: stop it first")


def _tls_options(files: TlsFiles) -> Any:
    """Twisted's context factory. Its `ssl:` endpoint strings cannot ask clients for certificates."""
    options = ssl.CertificateOptions()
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
    return options


@implementer(interfaces.IPushProducer)
class Gate(asyncio.Event):
    """Set while the socket of a connection takes more bytes. A consumer's send() waits for it."""

    pauseProducing = asyncio.Event.clear
    resumeProducing = asyncio.Event.set
    stopProducing = asyncio.Event.set  # the connection is gone


class LendingProtocol(WebSocketProtocol):  # type: ignore[misc]
    """One inbound connection, which can lend its socket to a thread. Only the event loop's thread calls it."""

    # True once the socket was lent: the thread that has it looks after timeouts and the close.
    is_lent = False
    # Under TLS: the event loop's end of the socket that was lent. None: no TLS, or nothing is lent yet.
    relay: Any = None

    def lend(self) -> Lent:
        """Give the socket away for good (accepted.Lend)."""
        if self.data or self.current_frame is not None or not self.application_queue.empty():
            raise FrameRefused("bytes came in before the handshake was over", BAD_FRAME)
        loop = asyncio.get_running_loop()
        transport: Any = self.transport

        def release() -> None:
            with suppress(RuntimeError):  # the loop was closed: the process is ending
                loop.call_soon_threadsafe(transport.loseConnection)

        self.is_lent = True
        if not is_plain(transport):
            return Lent(self._relayed(), release)
        transport.stopReading()
        return Lent(transport.socket.dup(), release)

    def _relayed(self) -> socket.socket:
        """A socket that carries what TLS decrypts, and takes what it is to encrypt."""
        ours, theirs = socket.socketpair()
        with ours:
            ours.setblocking(False)
            relay: Any = Proxy()  # passes on what the connection's thread sends, until one of the two sides ends
            relay.setPeer(self)
            the_reactor.adoptStreamConnection(ours.fileno(), socket.AF_UNIX, Factory.forProtocol(lambda: relay))
        self.relay = relay
        # Each side stops reading while the other one takes nothing. The gate was the producer until now.
        transport: Any = self.transport
        transport.unregisterProducer()
        transport.registerProducer(relay.transport, True)
        relay.transport.registerProducer(transport, True)
        return theirs

    def drop(self) -> None:
        """End the connection without a close frame, and without waiting for one."""
        self.dropConnection(abort=True)

    def check_timeouts(self) -> None:
        if not self.is_lent:
            super().check_timeouts()

    def dataReceived(self, data: bytes) -> None:
        if self.relay is not None:
            self.relay.transport.write(data)
        else:
            super().dataReceived(data)

    def connectionLost(self, reason: Any) -> None:
        if self.relay is not None:
            self.relay.transport.loseConnection()
        super().connectionLost(reason)

    def sendData(self, data: bytes, sync: bool = False, chopsize: int | None = None) -> None:
        if not self.is_lent:  # else it may be a close frame, when the process ends
            super().sendData(data, sync, chopsize)


def is_plain(transport: Any) -> bool:
    """Whether the other side reads the same bytes that are written to the transport's socket: there is no TLS.

    TLS wraps the socket's transport and passes on every attribute that it lacks itself, so this asks for the class.
    """
    return isinstance(transport, tcp.Connection) and not transport.TLS
