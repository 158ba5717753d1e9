"""Run Daphne inside this process.

Import this module late, and only in a process that serves: importing Daphne installs Twisted's asyncio reactor for the
whole process, and a reactor can only run once.
"""

from __future__ import annotations

import asyncio
import logging
import os
import resource
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from daphne.server import Server
from OpenSSL import SSL
from twisted.internet import defer, error, interfaces, reactor, ssl
from twisted.protocols.tls import TLSMemoryBIOFactory
from zope.interface import implementer

from raftlog.exceptions import AddressInUse, TransportError
from raftlog.log_fields import log_fields
from raftlog.transport.certificates import HOW_TO_MAKE, TlsFiles
from raftlog.transport.consumers import DROP_EXTENSION, ASGIApplication

logger = logging.getLogger("raftlog.transport")

# Larger than MAX_FRAME_BYTES, so that a slightly oversized frame reaches the consumer, which reports raftlog's limit.
MAX_WEBSOCKET_BYTES: Final = 1024 * 1024
CLOSE_TIMEOUT: Final = 10  # seconds for a slow reader to learn why its connection was closed
RESERVED_DESCRIPTORS: Final = 128  # for the log, the database and local clients

the_reactor: Any = reactor  # Twisted's annotations do not describe the installed reactor


class DaphneServer(Server):  # type: ignore[misc]
    """Daphne's server, extended with client certificates, backpressure and close reasons.

    Call run() once, in the main thread. It raises AddressInUse, TransportError or OSError if it cannot listen.

    Args:
        application: The ASGI application to serve.
        host, port: Where to listen. Port 0 picks a free port.
        tls: Serve wss and https instead of ws and http.
        on_listening: Called in the main thread with [(host, port)] once connections are accepted.
        background: A coroutine function to run on the event loop from then on. It must not raise.
    """

    def __init__(
        self,
        application: ASGIApplication,
        host: str,
        port: int,
        *,
        tls: TlsFiles | None = None,
        on_listening: Callable[[list[tuple[str, int]]], None] = lambda addresses: None,
        background: Callable[[], Coroutine[Any, Any, None]] | None = None,
    ) -> None:
        super().__init__(
            application,
            endpoints=["this class listens by itself"],
            signal_handlers=False,
            websocket_timeout=-1,  # by default, Daphne closes even a busy WebSocket after a day
            ready_callable=self._listen,
            server_name="raftlog",
        )
        self.endpoints: list[str] = []
        self._address = host, port
        self._tls = tls
        self._on_listening = on_listening
        self._background = background
        self._task: asyncio.Task[None] | None = None  # keeps `background` from being garbage collected
        self._is_stopping = False  # only the event loop's thread uses it

    def stop(self) -> None:
        """Make run() return, even if it has not started yet. Idempotent and thread-safe."""
        self.abort_start = True
        the_reactor.callFromThread(self._stop_reactor)

    def _stop_reactor(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            super().stop()

    def _listen(self) -> None:
        """Called by Daphne once its factories exist, before the reactor runs."""
        self.ws_factory.setProtocolOptions(
            # Answer an oversized frame with close code 1009 and a reason instead of dropping the connection.
            failByDrop=False,
            closeHandshakeTimeout=CLOSE_TIMEOUT,
            # Daphne only accepts these two as arguments from version 4.2.
            maxMessagePayloadSize=MAX_WEBSOCKET_BYTES,
            maxFramePayloadSize=MAX_WEBSOCKET_BYTES,
        )
        factory = self.http_factory
        if self._tls is not None:
            factory = TLSMemoryBIOFactory(_tls_options(self._tls), False, factory)
        host, port = self._address
        try:
            listening = the_reactor.listenTCP(port, _reserve_descriptors(factory), interface=host).getHost()
        except error.CannotListenError as failure:
            raise AddressInUse(
                f"cannot listen on {host}:{port}: {failure.socketError}. Stop the program that uses it, or set BIND"
            ) from failure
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
        if scope["type"] == "websocket":
            scope["extensions"] = {DROP_EXTENSION: partial(protocol.dropConnection, abort=True)}
        return super().create_application(protocol, scope)

    async def handle_reply(self, protocol: Any, message: dict[str, Any]) -> None:
        kind = message["type"]
        if kind == "websocket.close" and message.get("reason") and protocol.state == protocol.STATE_OPEN:
            protocol.sendClose(code=message["code"], reason=message["reason"])
            return
        if kind == "websocket.send" and protocol.state in (protocol.STATE_CLOSING, protocol.STATE_CLOSED):
            return  # Daphne would raise, although the application has not been told of the disconnect yet
        await super().handle_reply(protocol, message)
        if kind == "websocket.accept" and protocol.state == protocol.STATE_OPEN:
            protocol.raftlog_gate = Gate()
            protocol.raftlog_gate.set()
            # The HTTP channel was the producer until the upgrade.
            protocol.transport.unregisterProducer()
            protocol.transport.registerProducer(protocol.raftlog_gate, True)
        elif kind == "websocket.send" and protocol.state == protocol.STATE_OPEN:
            await protocol.raftlog_gate.wait()

    def kill_all_applications(self) -> Any:
        """Cancel the running applications. Daphne's own method fails if one has ended before its connection."""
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


def _reserve_descriptors(factory: Any) -> Any:
    """Make `factory` refuse connections that would use one of the last RESERVED_DESCRIPTORS file descriptors.

    Otherwise, anyone who can reach the port could keep the log from opening a file, which stops the node.
    """
    build = factory.buildProtocol

    def build_protocol(address: Any) -> Any:
        lowest_free = os.open(os.devnull, os.O_RDONLY)
        os.close(lowest_free)
        has_room = lowest_free < resource.getrlimit(resource.RLIMIT_NOFILE)[0] - RESERVED_DESCRIPTORS
        return build(address) if has_room else None  # None: Twisted closes the connection

    factory.buildProtocol = build_protocol
    return factory


def _tls_options(files: TlsFiles) -> Any:
    """Build a context factory, because Twisted's `ssl:` endpoint strings cannot require client certificates."""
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
    """Set while a connection's socket accepts more data. A consumer's send() waits for it."""

    pauseProducing = asyncio.Event.clear
    resumeProducing = asyncio.Event.set
    stopProducing = asyncio.Event.set  # the connection is gone
