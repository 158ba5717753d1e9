"""Latency histograms for each stage of a proposal, recorded per batch instead of per entry.

Each time the log grows, a StageTimer records the time and the new last index. When the commit index or applied index
reaches that index, the stage has ended for all entries up to that index.

The monitor protects the fields of StageTimer.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Mapping
from typing import Any, Final

from raftlog.raft.consensus.raft import Ready

BUCKETS: Final = (*(round(m * 10.0**e, 6) for e in range(-5, 1) for m in (1, 2, 5)), 10.0)  # 10 µs … 10 s
MAX_PENDING_BATCHES: Final = 65_536  # a leader that cannot commit for a long time forgets the oldest


class Histogram:
    """Counts per bucket. One thread writes at a time, and readers may see slightly stale counts."""

    def __init__(self) -> None:
        self.counts = [0] * (len(BUCKETS) + 1)
        self.total = 0.0  # the sum of all seconds in `counts`
        self.latest = 0.0  # seconds

    def observe(self, seconds: float, count: int = 1) -> None:
        self.counts[bisect_left(BUCKETS, seconds)] += count
        self.total += seconds * count
        self.latest = seconds

    def as_data(self) -> dict[str, Any]:
        return {"counts": list(self.counts), "count": sum(self.counts), "total": self.total}


class StageTimer:
    """The times at which indices entered a stage, until they leave that stage."""

    def __init__(self) -> None:
        self.histogram = Histogram()
        self._pending: deque[tuple[int, float]] = deque(maxlen=MAX_PENDING_BATCHES)  # (last index, time), oldest first
        self._counted_to = 0  # entries up to this index are counted

    def reached(self, after: int, index: int, now: float) -> None:
        """Record that the entries after index `after`, up to and including `index`, have entered the stage."""
        if not self._pending:
            self._counted_to = max(self._counted_to, after)
        self._pending.append((index, now))

    def passed(self, index: int, now: float) -> None:
        """Record that the entries up to and including `index` have left the stage, and count their times."""
        pending = self._pending
        while pending and pending[0][0] <= index:
            last, began = pending.popleft()
            self.histogram.observe(now - began, max(last - self._counted_to, 1))
            self._counted_to = max(self._counted_to, last)

    def longest(self, now: float) -> float:
        """Return the seconds for which the oldest entry in this stage has been there."""
        return now - self._pending[0][1] if self._pending else 0.0

    def forget(self) -> None:
        """Discard the pending times after losing leadership, because other entries may take those indices."""
        self._pending.clear()
        self._counted_to = 0


class Measures:
    """The stages of one node. Monitor: held, in every method but as_data(). The log's writer changes `sync`."""

    def __init__(self) -> None:
        # A write of the log, with its sync.
        self.sync = Histogram()
        # From the append on this leader until the commit.
        self.commit = StageTimer()
        # From the commit, as this node knows it, until the entry is in the node's own database.
        self.apply = StageTimer()
        # From a caller's proposal to its outcome, on the caller's node.
        self.total = Histogram()

    def note(self, ready: Ready, now: float) -> None:
        if ready.is_new_leadership:
            self.commit.forget()
        elif ready.appended:
            self.commit.reached(ready.appended[0] - 1, ready.appended[-1], now)
        if ready.committed:
            self.commit.passed(ready.committed[-1], now)
            self.apply.reached(ready.committed[0] - 1, ready.committed[-1], now)

    def as_data(self) -> Mapping[str, Any]:
        """Return the histogram of each stage, as plain data."""
        stages = {"total": self.total, "sync": self.sync}
        stages |= {"commit": self.commit.histogram, "apply": self.apply.histogram}
        return {name: histogram.as_data() for name, histogram in stages.items()}
