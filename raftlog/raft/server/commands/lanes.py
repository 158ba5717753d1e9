"""Shares the worker's time between commands, and estimates how long a new call would wait (rule: fair queue).

The calls of each command wait in a *lane*, in order of arrival. The lane that has had the least time goes next. This is
start-time fair queueing (Goyal, Vin and Cheng, 1996), except that a call's length is known only afterwards.

Times are in seconds. Monitor: held, in every method.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from math import inf
from typing import Final, NamedTuple

from raftlog.raft.server.commands.calls import GROUP_TIME

SLOW_CALL: Final = 0.1  # a lane is slow if its calls take longer
ANTICIPATION: Final = 0.05  # the longest time for which a pause waits for somebody else's next call or write
SHORT_WINDOW: Final = 8  # groups from which a mean is taken
LONG_WINDOW: Final = 64  # likewise. Under load, that is a few seconds
MAX_SAMPLE_AGE: Final = 5.0  # after which a sample says little about the next call
MIN_SAMPLES: Final = 3  # with fewer, an outlier cannot be told from the rule
FULL_GROUP: Final = 32  # calls that share a commit at least, if they are short


class _Sample(NamedTuple):
    seconds: float
    calls: int
    taken_at: float


class RecentMean:
    """A mean of the latest samples without the longest, so that one stall does not look like overload.

    It rises at once after two long samples in a row, because overload itself slows the worker down. It falls slowly,
    because under overload a moment of optimism is enough to admit more calls than the worker can finish.
    """

    def __init__(self) -> None:
        self.value = 0.0
        self._samples: deque[_Sample] = deque(maxlen=LONG_WINDOW)

    @property
    def is_reliable(self) -> bool:
        return len(self._samples) >= MIN_SAMPLES

    def add(self, seconds: float, now: float, calls: int = 1) -> None:
        self._samples.append(_Sample(seconds, calls, now))
        while len(self._samples) > MIN_SAMPLES and self._samples[0].taken_at < now - MAX_SAMPLE_AGE:
            self._samples.popleft()
        samples = list(self._samples)
        latest = min(each.seconds / each.calls for each in samples[-2:])
        self.value = max(latest, self._mean_of(samples[-SHORT_WINDOW:]), self._mean_of(samples))

    def expire(self, now: float) -> None:
        """Discard the samples after an idle period.

        The value remains only as a guess, which the next sample replaces.
        """
        if self._samples and self._samples[-1].taken_at < now - MAX_SAMPLE_AGE:
            self._samples.clear()

    def _mean_of(self, samples: list[_Sample]) -> float:
        kept = sorted(samples)[:-1] if self.is_reliable else samples
        return sum(each.seconds for each in kept) / sum(each.calls for each in kept)


class Pause:
    """The time for which calls that have occupied the worker leave it to others.

    A caller that makes one call or write after the other is never waiting when the next batch is chosen, and would get
    one turn for each long call. A pause therefore continues while others are active, up to a limit.
    """

    def __init__(self) -> None:
        self.until = -inf  # by the monotonic clock
        self._limit = -inf

    def begin(self, now: float, shortest: float, longest: float) -> None:
        self.until, self._limit = now + shortest, now + longest

    def note_other_work(self, now: float) -> None:
        self.until = max(self.until, min(now + ANTICIPATION, self._limit))


@dataclass(eq=False)
class Lane:
    """The account of some calls. CallQueue has the calls themselves."""

    length: int = 0
    used: float = 0.0  # the worker's time that it has had, in virtual time
    duration: RecentMean = field(default_factory=RecentMean)  # of one call, without its waits for locks

    @property
    def is_slow(self) -> bool:
        return self.duration.value > SLOW_CALL


class Lanes:
    """Each command has a lane for proposed calls and one for scheduled calls. System commands share a lane."""

    def __init__(self, is_system_command: Callable[[str], bool]) -> None:
        self._is_system_command = is_system_command
        self.system = Lane()
        self.overhead = RecentMean()  # of a group: its wait for locks, and its commit
        self.slow_pause = Pause()
        self._of_commands: defaultdict[tuple[str, bool], Lane] = defaultdict(Lane)
        self._virtual_time = 0.0
        self._was_system_last = False

    def of_command(self, name: str, *, is_scheduled: bool = False) -> Lane:
        return self.system if self._is_system_command(name) else self._of_commands[name, is_scheduled]

    def choose(self, waiting: Collection[Lane], now: float) -> list[Lane]:
        """Return the lanes of the next batch. System commands go first, but not twice in a row if others are ready."""
        others = self._choose_by_time([lane for lane in waiting if lane is not self.system], now)
        self._was_system_last = self.system in waiting and not (others and self._was_system_last)
        return [self.system] if self._was_system_last else others

    def _choose_by_time(self, waiting: list[Lane], now: float) -> list[Lane]:
        for lane in waiting:
            lane.used = max(lane.used, self._virtual_time)  # an idle lane saves up nothing
        self._virtual_time = min((lane.used for lane in waiting), default=self._virtual_time)
        ready = [lane for lane in waiting if now >= self.slow_pause.until or not lane.is_slow]
        ready.sort(key=lambda lane: lane.used)
        # A slow call would delay the commit of the calls before it, and roll them back at its time limit.
        if ready and ready[0].is_slow:
            return ready[:1]
        return [lane for lane in ready if not lane.is_slow]

    def others_wait(self, running: Collection[Lane]) -> bool:
        return any(lane.length and lane not in running for lane in self._all())

    def _all(self) -> list[Lane]:
        return [self.system, *self._of_commands.values()]

    def expected_wait(self, lane: Lane) -> float:
        """Estimate the seconds until the calls in `lane` have run.

        Meanwhile every other lane gets as much time, if it can use that.
        """
        own = self._backlog(lane)
        return sum(min(self._backlog(each), own) for each in self._all() if each.length)

    def _backlog(self, lane: Lane) -> float:
        share_of_group = min(max(lane.duration.value / GROUP_TIME, 1 / FULL_GROUP), 1.0)
        return lane.length * (lane.duration.value + share_of_group * self.overhead.value)
