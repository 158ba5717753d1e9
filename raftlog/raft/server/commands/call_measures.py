"""Counts a leader's calls, for the metrics and the status. Monitor: held, in every method."""

from collections import Counter, defaultdict, deque
from math import inf
from typing import Any, Final

from raftlog.raft.server.measures import Histogram

LONG_WAIT: Final = 2.0  # seconds in the queue from which the queue counts as congested
RECENT: Final = 10.0  # seconds for which congestion and its cause are remembered


class CallMeasures:
    """The outcomes, waits and durations of calls since the node has started, by the name of the command."""

    def __init__(self) -> None:
        self.outcomes: Counter[tuple[str, str]] = Counter()  # (command, outcome) -> calls
        self._waits: defaultdict[str, Histogram] = defaultdict(Histogram)
        self._durations: defaultdict[str, Histogram] = defaultdict(Histogram)
        self._recent: deque[tuple[float, str, float]] = deque()  # the end, command and seconds of each recent run
        self._congested_at = -inf

    def note_refusal(self, command: str, now: float) -> None:
        self.outcomes[command, "refused"] += 1
        self._congested_at = now

    def note_run(self, command: str, waited: float, seconds: float, now: float) -> None:
        self._waits[command].observe(waited)
        self._durations[command].observe(seconds)
        if waited >= LONG_WAIT:
            self._congested_at = now
        self._recent.append((now, command, seconds))
        while self._recent[0][0] < now - RECENT:
            self._recent.popleft()

    @property
    def last_run_at(self) -> float:
        """When the latest run of a function has ended, or -inf."""
        return self._recent[-1][0] if self._recent else -inf

    def was_congested(self, now: float) -> bool:
        return now < self._congested_at + RECENT

    def recent_seconds(self, now: float) -> dict[str, float]:
        """Return for how many of the last RECENT seconds each command has run."""
        totals: defaultdict[str, float] = defaultdict(float)
        for ended_at, command, seconds in self._recent:
            totals[command] += max(min(seconds, ended_at - (now - RECENT)), 0.0)
        return dict(totals)

    def as_data(self) -> dict[str, Any]:
        return {
            "outcomes": dict(self.outcomes),
            "waits": {command: histogram.as_data() for command, histogram in self._waits.items()},
            "durations": {command: histogram.as_data() for command, histogram in self._durations.items()},
        }
