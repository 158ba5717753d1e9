"""A limit for the connections over the network that have not proved yet that they belong here.

A connection beyond the limit drops the oldest. A member's handshake takes milliseconds, so idle strangers keep no
member out. Processes of this host come by the Unix socket, which strangers cannot reach.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from raftlog.transport.close_codes import OVERLOADED
from raftlog.transport.refusals import Refusals

MAX_UNAUTHENTICATED: Final = 64  # each may have sent a frame of up to 1 MiB, which waits in memory

# The ASGI extension that ends a connection at once, whether or not the other side answers.
DROP_EXTENSION: Final = "raftlog.drop"


class UnauthenticatedConnections:
    """Only the event loop's thread uses it."""

    def __init__(self, refusals: Refusals, limit: int = MAX_UNAUTHENTICATED) -> None:
        self._refusals = refusals
        self._limit = limit
        # Connection -> (the function that drops it, its client in words). The oldest comes first.
        self._unproved: dict[object, tuple[Callable[[], object], str]] = {}

    def __len__(self) -> int:
        return len(self._unproved)

    @contextlib.contextmanager
    def entered(self, key: object, scope: Mapping[str, Any], client: str) -> Iterator[None]:
        """Wrap this around a connection. `scope` is ASGI's; `client` describes the other side for the log."""
        if scope.get("client"):  # else it came by the Unix socket
            self._unproved[key] = scope["extensions"][DROP_EXTENSION], client
            if len(self._unproved) > self._limit:
                drop, oldest = self._unproved.pop(next(iter(self._unproved)))
                why = f"{self._limit} newer connections wait in their handshake, the newest from {client}"
                self._refusals.record(OVERLOADED, why, oldest, remedy="If this repeats, close the port to strangers")
                drop()
        try:
            yield
        finally:
            self.leave(key)

    def leave(self, key: object) -> None:
        """This connection has proved who it is, or has ended."""
        self._unproved.pop(key, None)
