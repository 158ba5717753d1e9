"""Live updates: a node sends reports on the cluster to open pages, every second, and at once after an election.

It does so on the event loop that serves the node. Reports go through the project's channel layer. Without
CHANNEL_LAYERS they go through a layer in memory, which reaches the pages that the node itself serves. If the layer
fails, pages say that live updates are off. Nothing else depends on it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from functools import cache
from itertools import accumulate
from typing import Any, Final

from channels.layers import InMemoryChannelLayer, get_channel_layer

from raftlog.log_fields import log_fields
from raftlog.runtime import clock
from raftlog.runtime.component import request
from raftlog.runtime.consensus_state import ConsensusState
from raftlog.runtime.measures import BUCKETS

logger = logging.getLogger("raftlog.live")

LIVE_PATH: Final = "/raft/live/"
INTERVAL: Final = 1.0  # seconds between two samples
WATCHED: Final = 10.0  # seconds for which reports are made after a page has asked for them
QUICK: Final = 0.05  # seconds between two reports while events come in quick succession
KEPT: Final = 300  # samples
LOG_INTERVAL: Final = 60.0  # seconds between two lines about a layer that fails


_own_layer = cache(InMemoryChannelLayer)


def layer() -> Any:
    """The project's channel layer, or one in this process's memory."""
    return get_channel_layer() or _own_layer()


def group(cluster: str, node_id: str) -> str:
    """The group of the channel layer for the pages that follow this node. Only some characters are allowed in it."""
    text = f"{cluster}.{node_id}"
    return "raftlog." + "".join(letter if letter.isalnum() and letter.isascii() else "_" for letter in text)[:80]


class Live:
    """Sends the reports of one node. Any thread may call watched() and wake(). All else runs on the event loop.

    Args:
        make_report: makes the report on the whole cluster. It may block. A thread calls it while pages are open.
        state: of the node. Samples read it without the monitor, since the event loop must not block.
    """

    def __init__(self, cluster: str, make_report: Callable[[], dict[str, Any]], state: ConsensusState) -> None:
        self._group = group(cluster, state.raft.node_id)
        self._make_report = make_report
        self._state = state
        # The newest samples, one each second. Pages draw their curves from them.
        self.samples: deque[dict[str, Any]] = deque(maxlen=KEPT)
        # The last sample's time, commit index and counts of the buckets. None: there is no sample yet.
        self._last_counts: tuple[float, int, list[int]] | None = None
        # Reports are sent until then. Changes: watched(), whenever a page asks.
        self._watched_until = float("-inf")
        self._loop: asyncio.AbstractEventLoop | None = None  # of run(). None: run() has not begun
        self._woken = asyncio.Event()  # ends the pause of run()
        # A layer that fails is not logged again before this time.
        self._warn_at = float("-inf")

    @request("watch")
    def watched(self, arguments: dict[str, Any]) -> list[dict[str, Any]]:
        """A page is open. Returns the samples so far."""
        self._watched_until = clock.monotonic() + WATCHED
        return list(self.samples)

    def wake(self) -> None:
        """Send the next report at once."""
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._woken.set)

    async def run(self) -> None:
        """Run until cancelled. An error is logged, and ends live updates, but not the node."""
        try:
            await self._run()
        except Exception:
            logger.exception(
                "live updates have ended. Reload the admin's pages by hand, or start the node again",
                extra=log_fields("live_off"),
            )

    async def _run(self) -> None:
        self._loop = asyncio.get_running_loop()
        next_sample = clock.monotonic()
        while True:
            now = clock.monotonic()
            if now >= next_sample:
                self.samples.append(self._take_sample(now))
                next_sample = now + INTERVAL
            if now < self._watched_until:
                await self._send_report()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._woken.wait(), max(next_sample - clock.monotonic(), 0.0))
                await asyncio.sleep(QUICK)
            self._woken.clear()

    async def _send_report(self) -> None:
        try:
            report = await asyncio.to_thread(self._make_report)
            message = {"type": "raftlog.report", "report": report, "sample": self.samples[-1] if self.samples else None}
            await layer().group_send(self._group, message)
        except Exception as error:  # noqa: BLE001  (of the project's layer, whose errors are not known here)
            now = clock.monotonic()
            if now >= self._warn_at:
                self._warn_at = now + LOG_INTERVAL
                reason = f"{type(error).__name__}: {error}"
                logger.warning(
                    "live updates are off: %s. Check CHANNEL_LAYERS; the node tries again by itself",
                    reason,
                    extra=log_fields("live_off", reason=reason),
                )

    def _take_sample(self, now: float) -> dict[str, Any]:
        raft = self._state.raft
        commit_index, counts = raft.commit_index, self._state.measures.as_data()["total"]["counts"]
        rate = 0.0
        latencies: list[float | None] = [None, None]
        if self._last_counts is not None:
            then, index, before = self._last_counts
            rate = max(commit_index - index, 0) / max(now - then, 0.001)
            latencies = quantiles([count - old for count, old in zip(counts, before, strict=True)], (0.5, 0.99))
        self._last_counts = (now, commit_index, list(counts))
        at = clock.wall_microseconds() / 1_000_000
        sample = {"at": at, "commit_index": commit_index, "per_second": round(rate, 1), "term": raft.current_term}
        return sample | {"leader_id": raft.leader_id, "p50": latencies[0], "p99": latencies[1]}


def quantiles(counts: list[int], wanted: tuple[float, ...]) -> list[float | None]:
    """Quantiles in seconds, from the counts of the buckets. A value lies between the bounds of its bucket."""
    total, so_far = sum(counts), list(accumulate(counts))
    if not total:
        return [None] * len(wanted)
    found: list[float | None] = []
    for share in wanted:
        number = bisect_left(so_far, share * total)
        low = BUCKETS[number - 1] if number else 0.0
        high = BUCKETS[number] if number < len(BUCKETS) else low
        found.append(round(high - (high - low) * (so_far[number] - share * total) / counts[number], 6))
    return found
