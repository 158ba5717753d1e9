"""Shares the worker's time between commands, and estimates how long a new call would wait (rule: fair queue).

The calls of each command wait in a *lane*, in order of arrival. The lane that has had the least time goes next. This is
start-time fair queueing (Goyal, Vin and Cheng, 1996), except that a call's length is known only afterwards.

Times are in seconds. Monitor: held, in every method.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from math import inf
from typing import Final

from raftlog.raft.server.calls import GROUP_TIME

LOCK_COMMANDS: Final = "raftlog_locks."  # begins the names of the commands of contrib.locks
LOCKS_HEAD_START: Final = 1.0  # their lane goes first unless it has had this much more time than another that waits
SLOW_CALL: Final = 0.1  # a lane is slow if its calls take longer
ANTICIPATION: Final = 0.05  # the longest time for which slow lanes wait for somebody else's next call or write
SHORT_WINDOW: Final = 8  # groups from which a mean is taken
LONG_WINDOW: Final = 64  # likewise. Under load, that is a few seconds
MIN_SAMPLES: Final = 3  # with fewer, an outlier cannot be told from the rule
FULL_GROUP: Final = 32  # calls that share a commit at least, if they are short


class RecentMean:
    """A mean of the latest samples without the longest, so that one stall does not look like overload.

    It rises at once after two long samples in a row, because overload itself slows the worker down. It falls slowly,
    because under overload a moment of optimism is enough to admit more calls than the worker can finish.
    """

    def __init__(self) -> None:
        self.value = 0.0
        self._samples: deque[tuple[float, int]] = deque(maxlen=LONG_WINDOW)

    @property
    def is_reliable(self) -> bool:
        return len(self._samples) >= MIN_SAMPLES

    def add(self, seconds: float, count: int = 1) -> None:
        self._samples.append((seconds, count))
        samples = list(self._samples)
        latest = min(seconds / count for seconds, count in samples[-2:])
        self.value = max(latest, self._mean_of(samples[-SHORT_WINDOW:]), self._mean_of(samples))

    def _mean_of(self, samples: list[tuple[float, int]]) -> float:
        kept = sorted(samples)[:-1] if self.is_reliable else samples
        return sum(seconds for seconds, _ in kept) / sum(count for _, count in kept)


@dataclass(eq=False)
class Lane:
    """The account of some calls. CallQueue has the calls themselves."""

    head_start: float = 0.0
    is_separate: bool = False  # whether its calls never share a group with those of other lanes
    length: int = 0
    used: float = 0.0  # the worker's time that it has had, in virtual time
    duration: RecentMean = field(default_factory=RecentMean)  # of one call, without its waits for locks

    @property
    def is_slow(self) -> bool:
        return self.duration.value > SLOW_CALL

    @property
    def shares_groups(self) -> bool:
        """A slow call would delay the commit of the calls before it, and roll them back at its time limit."""
        return not (self.is_separate or self.is_slow)


class Lanes:
    """One lane for each command, one for all commands of locks, and one that keeps scheduled calls in their order."""

    def __init__(self) -> None:
        self.locks = Lane(LOCKS_HEAD_START, is_separate=True)
        self.scheduled = Lane(is_separate=True)
        self.overhead = RecentMean()  # of a group: its wait for locks, and its commit
        self.slow_lanes_from = -inf  # the monotonic time before which slow lanes leave the worker to others
        self._slow_lanes_by = -inf  # the latest value of that
        self._of_commands: dict[str, Lane] = {}
        self._virtual_time = 0.0

    def of_command(self, name: str) -> Lane:
        if name.startswith(LOCK_COMMANDS):
            return self.locks
        if name not in self._of_commands:
            self._of_commands[name] = Lane()
        return self._of_commands[name]

    def choose(self, waiting: Collection[Lane], now: float) -> list[Lane]:
        """Return the lanes of the next batch, beginning with the one whose turn it is."""
        for lane in waiting:
            lane.used = max(lane.used, self._virtual_time)  # an idle lane saves up nothing
        self._virtual_time = min((lane.used for lane in waiting), default=self._virtual_time)
        ready = [lane for lane in waiting if now >= self.slow_lanes_from or not lane.is_slow or lane is self.locks]
        ready.sort(key=lambda lane: lane.used - lane.head_start)
        return [lane for lane in ready if lane.shares_groups] if ready and ready[0].shares_groups else ready[:1]

    def note_slow_group(self, seconds: float, now: float) -> None:
        """A caller that makes one call or write after the other is never waiting when the next batch is chosen.

        It would get one turn for each slow call. Slow lanes therefore pause while others are active, for a while.
        """
        self.slow_lanes_from = now + min(ANTICIPATION, seconds / 20)
        self._slow_lanes_by = now + seconds / 2

    def note_other_work(self, now: float) -> None:
        self.slow_lanes_from = min(now + ANTICIPATION, self._slow_lanes_by)

    def others_wait(self, running: Collection[Lane]) -> bool:
        return any(lane.length and lane not in running for lane in self._all())

    def _all(self) -> list[Lane]:
        return [self.locks, self.scheduled, *self._of_commands.values()]

    def expected_wait(self, lane: Lane) -> float:
        """While the calls in `lane` run, every other lane gets as much time, if it can use that."""
        own = self._backlog(lane)
        return sum(min(self._backlog(each), own) for each in self._all() if each.length)

    def _backlog(self, lane: Lane) -> float:
        share_of_group = min(max(lane.duration.value / GROUP_TIME, 1 / FULL_GROUP), 1.0)
        return lane.length * (lane.duration.value + share_of_group * self.overhead.value)
