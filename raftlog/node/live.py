"""Live updates. A node sends a cluster report to open admin pages every second, and immediately after an election.

This runs on the event loop that serves the node. Reports go through the project's channel layer or, without
CHANNEL_LAYERS, through an in-memory layer that reaches only the pages served by the node itself. If the layer fails,
the pages poll instead (admin/live.py); nothing else depends on it.
"""

import asyncio
import contextlib
import logging
from bisect import bisect_left
from collections import deque
from collections.abc import Callable
from functools import cache
from itertools import accumulate
from typing import Any, Final

import msgspec
from channels.layers import InMemoryChannelLayer, get_channel_layer

from raftlog.operations.status.report import ClusterReport
from raftlog.operations.status.requests import ListSamples, Sample, WatchReports
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.measures import BUCKETS
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields
from raftlog.utils.redaction import without_credentials

logger = logging.getLogger("raftlog.live")

LIVE_PATH: Final = "/raft/live/"
INTERVAL: Final = 1.0  # seconds between samples
WATCHED: Final = 10.0  # seconds for which reports are sent after a page has requested them
QUICK: Final = 0.05  # minimum seconds between reports during a burst of events
KEPT: Final = 300  # samples
LOG_INTERVAL: Final = 60.0  # seconds between warnings about a failing layer


_own_layer = cache(InMemoryChannelLayer)


def layer() -> Any:
    """Return the project's channel layer, or one in this process's memory."""
    return get_channel_layer() or _own_layer()


def group(cluster: str, node_id: str) -> str:
    """Return the channel layer group for pages that watch this node. Group names allow only certain characters."""
    text = f"{cluster}.{node_id}"
    return "raftlog." + "".join(letter if letter.isalnum() and letter.isascii() else "_" for letter in text)[:80]


class Live:
    """Sends a node's reports. The requests and wake() are thread-safe; everything else runs on the event loop.

    Args:
        make_report: builds the report on the whole cluster. It may block, so it is called in a thread.
        state: the node's state. Samples read it without the monitor because the event loop must not block.
    """

    def __init__(self, cluster: str, make_report: Callable[[], ClusterReport], state: ConsensusState) -> None:
        self._group = group(cluster, state.raft.node_id)
        self._make_report = make_report
        self._state = state
        # The most recent samples, one per second, from which pages draw their charts.
        self.samples: deque[Sample] = deque(maxlen=KEPT)
        # The time, commit index and bucket counts of the previous sample, if there is one.
        self._last_counts: tuple[float, int, list[int]] | None = None
        # Reports are sent until this time, which watched() extends whenever a page asks.
        self._watched_until = float("-inf")
        self._loop: asyncio.AbstractEventLoop | None = None  # None until run() starts
        self._woken = asyncio.Event()  # wakes run()
        # A failing layer is not logged again before this time.
        self._warn_at = float("-inf")

    @WatchReports.handler
    def watched(self, request: WatchReports) -> list[Sample]:
        """Record that a page is open, and return the samples so far."""
        self._watched_until = clock.monotonic() + WATCHED
        return list(self.samples)

    @ListSamples.handler
    def samples_since(self, request: ListSamples) -> list[Sample]:
        return [sample for sample in list(self.samples) if sample.at > request.since]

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
                "live updates have stopped. Reload admin pages manually, or restart the node",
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
                async with asyncio.timeout(next_sample - clock.monotonic()):
                    await self._woken.wait()
                await asyncio.sleep(QUICK)
            self._woken.clear()

    async def _send_report(self) -> None:
        try:
            report = msgspec.to_builtins(await asyncio.to_thread(self._make_report))
            sample = msgspec.to_builtins(self.samples[-1]) if self.samples else None
            message = {"type": "raftlog.report", "report": report, "sample": sample}
            await layer().group_send(self._group, message)
        except Exception as error:  # noqa: BLE001  (the project's layer may raise anything)
            now = clock.monotonic()
            if now >= self._warn_at:
                self._warn_at = now + LOG_INTERVAL
                reason = without_credentials(f"{type(error).__name__}: {error}")
                logger.warning(
                    "live updates are off, so pages poll: %s. Check CHANNEL_LAYERS; the node will retry automatically",
                    reason,
                    extra=log_fields("live_off", reason=reason),
                )

    def _take_sample(self, now: float) -> Sample:
        raft = self._state.raft
        commit_index, counts = raft.commit_index, self._state.measures.as_data()["total"]["counts"]
        rate = 0.0
        latencies: list[float | None] = [None, None]
        if self._last_counts is not None:
            then, index, before = self._last_counts
            rate = max(commit_index - index, 0) / max(now - then, 0.001)
            latencies = quantiles([count - old for count, old in zip(counts, before, strict=True)], (0.5, 0.99))
        self._last_counts = (now, commit_index, list(counts))
        return Sample(
            at=clock.wall_seconds(),
            commit_index=commit_index,
            per_second=round(rate, 1),
            term=raft.current_term,
            leader_id=raft.leader_id,
            p50=latencies[0],
            p99=latencies[1],
        )


def quantiles(counts: list[int], wanted: tuple[float, ...]) -> list[float | None]:
    """Estimate quantiles in seconds from bucket counts, interpolating linearly within a bucket."""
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
