"""Passes what a public client sends to the application, keeping only a little of the input in memory.

By themselves, Twisted parses a whole form in memory, and Daphne puts the whole body or every WebSocket message into an
unbounded queue. Like daphne.py, import this module only in a process that serves.
"""

import io
from tempfile import SpooledTemporaryFile
from typing import Any, Final

from daphne.http_protocol import WebRequest

from raftlog.raft.transport.autobahn_internals import discard_input, is_inside_message
from raftlog.raft.transport.consumers import Receive
from raftlog.raft.transport.daphne_internals import count_queued_events
from raftlog.raft.transport.public_connections import READ_BYTES, PublicConnection

MAX_HEADERS: Final = 100  # as in gunicorn
CHUNK_BYTES: Final = 64 * 1024  # of the body, in each ASGI event
MESSAGE_OVERHEAD: Final = 512  # bytes of memory for the objects of a queued WebSocket message
TOO_LARGE: Final = b"HTTP/1.1 413 Content Too Large\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"


class SpooledRequest(WebRequest):  # type: ignore[misc]
    """An HTTP request whose body waits in a temporary file. To Twisted and Daphne, the request appears to have none."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.channel.maxHeaders = MAX_HEADERS
        self.connection: PublicConnection = self.channel.transport.public_connection
        self.body_bytes = 0
        self._body = SpooledTemporaryFile(READ_BYTES)  # noqa: SIM115
        self._is_refused = False

    async def receive(self, from_daphne: Receive) -> Any:
        """Return the next ASGI event. Daphne's own are an empty body, and later the disconnect."""
        if not self._body.closed and self._body.tell() < self.body_bytes:
            chunk = self._body.read(CHUNK_BYTES)
            return {"type": "http.request", "body": chunk, "more_body": self._body.tell() < self.body_bytes}
        event = await from_daphne()
        if event["type"] == "http.request" and self.body_bytes:
            return await from_daphne()
        return event

    def _discard_body(self) -> None:
        self._body.close()
        self.connection.public.uploads.release(self.connection)

    # Twisted calls these

    def parseCookies(self) -> None:
        """Do nothing, because the application parses the cookies itself."""

    def gotLength(self, length: int | None) -> None:
        self.content = io.BytesIO()
        public = self.connection.public
        if length is not None and length > public.uploads.limit:
            self._is_refused = True
            public.record_large_upload(self.connection, f"the request's body has {length} bytes")
            self.requestHeaders.removeHeader(b"expect")
            self.channel.write(TOO_LARGE)
            self.channel.loseConnection()

    def handleContentChunk(self, data: bytes) -> None:
        self._is_refused |= not self.connection.is_limited  # it has been dropped
        if not self._is_refused:
            self._body.write(data)
            self.body_bytes += len(data)
            self.connection.public.uploads.add(self.connection, len(data))

    def process(self) -> Any:
        self.args: dict[bytes, Any] = {}  # Twisted's parsed copy of the query string
        if self._is_refused:
            return None
        self._body.seek(0)
        return super().process()

    def finish(self) -> None:
        self._discard_body()
        super().finish()

    def connectionLost(self, reason: Any) -> None:
        self._discard_body()
        super().connectionLost(reason)


class WebSocketInput:
    """Counts what one WebSocket has sent and its application has not handled, towards MAX_BUFFERED_BYTES.

    This class counts the bytes of the socket, and so also covers unfinished messages, and pings whose answers are not
    read.
    """

    def __init__(self, protocol: Any) -> None:
        self.connection: PublicConnection = protocol.transport.public_connection
        self.connection.on_read, self.connection.on_end = self._count, self._on_end
        self._protocol = protocol
        self._queued = 0  # the messages for which MESSAGE_OVERHEAD has been counted
        self._handling = 0  # the size of the message that the application has received last

    async def receive(self, from_daphne: Receive) -> Any:
        """Return the next ASGI event. The event's message counts until the application asks for another."""
        handled, self._handling = self._handling, 0
        self._count(-handled)
        event = await from_daphne()
        self._handling = len(event.get("bytes") or event.get("text") or "")
        return event

    def _count(self, size: int) -> None:
        if not self.connection.is_limited:
            return
        protocol, buffers = self._protocol, self.connection.public.buffers
        before, self._queued = self._queued, count_queued_events(protocol)
        if self._queued or self._handling or is_inside_message(protocol) or not self.connection.can_write.is_set():
            buffers.add(self.connection, size + (self._queued - before) * MESSAGE_OVERHEAD)
        else:
            buffers.release(self.connection)

    def _on_end(self) -> None:
        """Discard the buffered input of a connection that has ended.

        Timers and reference cycles keep the protocol for a while, and would keep an unfinished message too.
        """
        discard_input(self._protocol)
