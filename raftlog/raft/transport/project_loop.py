"""Run the project's ASGI application on an event loop of its own.

Heartbeats arrive on Daphne's event loop. If the project shared that loop, an async view or consumer that blocks, for
example by calling a synchronous library, would delay them and could cause an election.
"""

import asyncio
import threading
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any

from raftlog.raft.transport.consumers import ASGIApplication, Receive, Send


class ProjectLoop:
    """An ASGI application that forwards to `application` in the thread "raftlog-project", which runs until exit."""

    def __init__(self, application: ASGIApplication) -> None:
        self._application = application
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._run_loop, name="raftlog-project", daemon=True).start()

    def _run_loop(self) -> None:
        while True:
            with suppress(SystemExit, KeyboardInterrupt):  # these stop the loop before run() can propagate them
                self._loop.run_forever()

    async def run(self, work: Awaitable[None]) -> None:
        """Await `work` on the project's loop. Exceptions and cancellation propagate."""
        await _run_on(self._loop, work)

    async def __call__(self, scope: dict[str, Any], receive: Receive, send: Send) -> None:
        server_loop = asyncio.get_running_loop()
        has_ended = False  # from then on, the server's loop may have stopped
        # An event is fetched only when the application asks, so a client's input waits where it is limited. The fetch
        # outlives a cancelled receive(), which therefore cannot lose an event that is between the loops.
        fetch: asyncio.Future[Any] | None = None
        one_receiver = asyncio.Lock()

        async def next_event() -> Any:
            return await receive()

        async def receive_on_server_loop() -> Any:
            nonlocal fetch
            async with one_receiver:
                fetch = fetch or _run_on(server_loop, next_event())
                event = await asyncio.shield(fetch)
                fetch = None
                return event

        async def send_on_server_loop(event: Any) -> None:
            if not has_ended:
                await _run_on(server_loop, send(event))

        async def call_application() -> None:
            try:
                await self._application(scope, receive_on_server_loop, send_on_server_loop)
            finally:
                if fetch is not None:
                    fetch.cancel()

        try:
            await self.run(call_application())
        finally:
            has_ended = True


def _run_on(loop: asyncio.AbstractEventLoop, coroutine: Any) -> asyncio.Future[Any]:
    return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(coroutine, loop))
