"""Tracks the requests that a node's site is serving, so that "step by step" does not hold them until they time out."""

from collections.abc import Awaitable, Callable
from typing import Any

from raftlog.utils import clock

# Seconds after which a request for a page is taken to wait for a held message. The bank's own wait is shorter.
SLOW_READ = 4.0

type Application = Callable[[dict[str, Any], Any, Any], Awaitable[None]]


class OpenRequests:
    """An ASGI middleware. Any thread may call is_waiting()."""

    def __init__(self, application: Application) -> None:
        self._application = application
        self._waiting_from: dict[int, float] = {}

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        if scope["type"] == "http":
            self._waiting_from[id(scope)] = clock.monotonic() + (0 if scope["method"] == "POST" else SLOW_READ)
        try:
            await self._application(scope, receive, send)
        finally:
            self._waiting_from.pop(id(scope), None)

    def is_waiting(self) -> bool:
        """Return whether a request needs the messages between the nodes to be delivered."""
        now = clock.monotonic()
        return any(since <= now for since in self._waiting_from.copy().values())
