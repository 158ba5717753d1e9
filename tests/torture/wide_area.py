"""A network of proxies between nodes that are far apart: each direction of each pair has a delay, a rate and losses.

TCP hides loss, so a lost segment costs only time. The connection waits for two round trips, until the segment is sent
again. Congestion windows are not modelled, so a real link may be slower. Delays are exact to about a millisecond.
"""

import asyncio
import contextlib
import random
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from demo_site.room.proxy import CHUNK_BYTES, Pair, ProxyNetwork

SEGMENT_BYTES: Final = 1460
MAX_ON_THE_WAY: Final = 16 << 20  # the sender waits while so many bytes are on their way
RESEND_ROUND_TRIPS: Final = 2


@dataclass(frozen=True, slots=True)
class Link:
    """A link in one direction. `rate` is in bytes a second (0: no limit), and `loss` is the share of lost segments."""

    delay: float
    jitter: float = 0.0
    rate: float = 0.0
    loss: float = 0.0

    def loses(self, size: int, rng: random.Random) -> bool:
        """Whether one of the segments of `size` bytes gets lost."""
        segments = -(-size // SEGMENT_BYTES)
        return self.loss > 0 and rng.random() < 1 - (1 - self.loss) ** segments


class Schedule:
    """Computes the arrival of each piece of data on a link. No piece overtakes an earlier one. Not thread-safe."""

    def __init__(self, link: Link, rng: random.Random) -> None:
        self._link = link
        self._rng = rng
        self._sent_until = 0.0  # the time at which the line is free again
        self._arrived_until = 0.0

    def arrival(self, size: int, now: float) -> float:
        """When `size` bytes arrive that are handed over at `now`. Both are seconds of one clock."""
        link = self._link
        self._sent_until = max(now, self._sent_until) + (size / link.rate if link.rate else 0.0)
        arrival = self._sent_until + link.delay + link.jitter * self._rng.random()
        if link.loses(size, self._rng):
            arrival += RESEND_ROUND_TRIPS * 2 * link.delay
        self._arrived_until = max(self._arrived_until, arrival)
        return self._arrived_until


class WideAreaNetwork(ProxyNetwork):
    """A network with a link for each ordered pair of nodes. `ports` has two for each node. The event loop has a thread.

    A connection costs two round trips before its first message (TCP's, and the upgrade to a WebSocket).
    """

    def __init__(
        self, node_ids: Sequence[str], ports: Sequence[int], links: Mapping[Pair, Link], seed: int = 0
    ) -> None:
        self._links = dict(links)
        self._rng = random.Random(seed)
        super().__init__(node_ids, ports)

    async def _pump(self, pair: Pair, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, data: bytes) -> None:
        # Clients that are not nodes, such as management commands, get no delay.
        direction = _Direction(self._links.get(pair, Link(0.0)), self._rng)
        if data:  # the first data is the hello of a new connection
            await asyncio.sleep(4 * direction.link.delay)
        deliver = asyncio.ensure_future(self._deliver(pair, direction, writer))
        try:
            with contextlib.suppress(OSError):
                while data or (data := await reader.read(CHUNK_BYTES)):
                    direction.put(data, self._loop.time())
                    data = b""
                    await direction.until_there_is_room()
            direction.put(b"", self._loop.time())
            await deliver
        finally:
            deliver.cancel()

    async def _deliver(self, pair: Pair, direction: _Direction, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while True:
                data, due = await direction.take()
                if (left := due - self._loop.time()) > 0:
                    await asyncio.sleep(left)
                while pair in self._cut:
                    await self._changed.wait()
                if not data:
                    return
                writer.write(data)
                await writer.drain()


class _Direction:
    """The bytes on their way in one direction of a connection. Only the event loop uses it."""

    def __init__(self, link: Link, rng: random.Random) -> None:
        self.link = link
        self._schedule = Schedule(link, rng)
        self._on_the_way: deque[tuple[bytes, float]] = deque()
        self._bytes = 0
        self._changed = asyncio.Event()

    def put(self, data: bytes, now: float) -> None:
        """b"" is the end."""
        self._on_the_way.append((data, self._schedule.arrival(len(data), now)))
        self._bytes += len(data)
        self._changed.set()

    async def until_there_is_room(self) -> None:
        while self._bytes > MAX_ON_THE_WAY:
            await self._wait()

    async def take(self) -> tuple[bytes, float]:
        """(data, when it arrives)."""
        while not self._on_the_way:
            await self._wait()
        data, due = self._on_the_way.popleft()
        self._bytes -= len(data)
        self._changed.set()
        return data, due

    async def _wait(self) -> None:
        self._changed.clear()
        await self._changed.wait()


def links_between(
    node_ids: Sequence[str],
    round_trips: Mapping[frozenset[str], float],
    *,
    jitter: float = 0.0,
    rate: float = 0.0,
    loss: float = 0.0,
) -> dict[Pair, Link]:
    """The links between all nodes, from the round trips of each pair in seconds."""
    return {
        (source, target): Link(round_trips[frozenset((source, target))] / 2, jitter, rate, loss)
        for source in node_ids
        for target in node_ids
        if source != target
    }
