"""Limits how much of the site a node serves at once, because the site shares its process (rule: public port).

Django starts a thread for each request, and keeps part of each body in memory. Too many busy threads would also delay
the node's heartbeats, because they all share one interpreter.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final

from raftlog.raft.transport.close_codes import OVERLOADED
from raftlog.raft.transport.consumers import (
    BODY_BYTES_EXTENSION,
    IN_USE_EXTENSION,
    IS_OPEN_EXTENSION,
    ASGIApplication,
    Receive,
    Send,
)
from raftlog.raft.transport.descriptors import affordable_connections
from raftlog.raft.transport.refusals import Refusals

# Requests that are preparing their responses. Further ones wait.
MAX_STARTING: Final = 8
MIN_STARTING: Final = 2
# Seconds after which a request no longer counts among those, because it is probably waiting for something.
SLOW_REQUEST: Final = 0.5
# If the event loop is late by this many seconds, the process is busy, and more threads would only delay heartbeats.
MAX_LAG: Final = 0.05
# The bodies of running requests, each counted up to the size at which Django by default moves it to a file.
MAX_BODIES_BYTES: Final = 6 * 1024 * 1024
BODY_IN_MEMORY_BYTES: Final = 2_621_440


class SiteLimits:
    """An ASGI application that passes up to `max_connections` requests and WebSockets on, and refuses the others."""

    def __init__(self, application: ASGIApplication, max_connections: int, refusals: Refusals) -> None:
        self._application = application
        self._max_connections = affordable_connections(max_connections)
        self._refusals = refusals
        self._connections = 0
        self._starting = 0
        self._next_to_start = asyncio.Lock()  # requests start in the order in which they wait for this
        self._has_started = asyncio.Event()  # set whenever `_starting` falls
        self._bodies_bytes = 0
        self._has_ended = asyncio.Event()  # set whenever `_bodies_bytes` falls

    async def __call__(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        if self._connections >= self._max_connections:
            await self._refuse(scope, send)
            return
        extensions = scope["extensions"]
        self._connections += 1
        try:
            with extensions[IN_USE_EXTENSION]():
                async with self._room_for_body(extensions.get(BODY_BYTES_EXTENSION, 0)):
                    await self._run(scope, receive, send)
        finally:
            self._connections -= 1

    @asynccontextmanager
    async def _room_for_body(self, size: int) -> AsyncIterator[None]:
        size = min(size, BODY_IN_MEMORY_BYTES)
        while self._bodies_bytes + size > MAX_BODIES_BYTES:
            self._has_ended.clear()
            await self._has_ended.wait()
        self._bodies_bytes += size
        try:
            yield
        finally:
            self._bodies_bytes -= size
            if size:
                self._has_ended.set()

    async def _wait_to_start(self, is_open: Callable[[], bool]) -> bool:
        """Wait until the request may start, and return False if its client has left meanwhile.

        While the event loop is late, fewer requests start at once.
        """
        async with self._next_to_start:
            if self._starting >= MIN_STARTING and is_open():
                limit = MIN_STARTING if await _is_loop_late() else MAX_STARTING
                while self._starting >= limit:
                    self._has_started.clear()
                    await self._has_started.wait()
            if not is_open():
                return False
            self._starting += 1
            return True

    async def _run(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        if not await self._wait_to_start(scope["extensions"][IS_OPEN_EXTENSION]):
            return
        is_starting = True
        timer: asyncio.TimerHandle

        def end_start() -> None:
            nonlocal is_starting
            if is_starting:
                is_starting = False
                timer.cancel()
                self._starting -= 1
                self._has_started.set()

        async def send_response(event: Any) -> None:
            end_start()
            await send(event)

        def check_if_waiting() -> None:
            nonlocal timer
            if loop.time() - timer.when() < MAX_LAG:
                end_start()
            else:
                timer = loop.call_later(SLOW_REQUEST, check_if_waiting)

        loop = asyncio.get_running_loop()
        timer = loop.call_later(SLOW_REQUEST, check_if_waiting)
        try:
            await self._application(scope, receive, send_response)
        finally:
            end_start()

    async def _refuse(self, scope: dict[str, Any], send: Send) -> None:
        self._refusals.record(
            OVERLOADED,
            f"the site has {self._connections} open requests and WebSockets, which is the limit",
            "{}:{}".format(*(scope.get("client") or "??")),
            remedy="Raise RAFTLOG['MAX_SITE_CONNECTIONS'] and `ulimit -n`, or serve the site as `raft deploy` does",
        )
        if scope["type"] == "websocket":
            await send({"type": "websocket.close"})
            return
        headers = [(b"retry-after", b"1"), (b"cache-control", b"no-store"), (b"content-type", b"text/plain")]
        await send({"type": "http.response.start", "status": 503, "headers": headers})
        await send(
            {"type": "http.response.body", "body": b"This host is busy. Nothing was changed. Please try again.\n"}
        )


async def _is_loop_late() -> bool:
    """Return whether one iteration of the event loop takes longer than MAX_LAG."""
    loop = asyncio.get_running_loop()
    began_at = loop.time()
    await asyncio.sleep(0)
    return loop.time() - began_at > MAX_LAG
