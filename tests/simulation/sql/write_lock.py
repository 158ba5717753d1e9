"""The host's write lock and its watchdog in virtual time. Real processes use a lock on a file, and a thread."""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final

from raftlog.backends.sqlite3.optimistic import hold_limit
from raftlog.utils import clock
from tests.simulation.sql.process import current

WATCHED_EVERY: Final = 0.25  # seconds; the real watchdog checks more often, which would use up a run's events


class HostWriteLock:
    """The write lock of one database. `after` calls a function in so many virtual seconds."""

    def __init__(self, after: Callable[[float, Callable[[], object]], None]) -> None:
        self.owner: Claim | None = None  # None while the lock is free
        self._after = after
        # Functions to call when the lock is free. Those of `_appliers` come first, and all at once.
        self._waiting: deque[Callable[[], object]] = deque()
        self._appliers: list[Callable[[], None]] = []
        self._is_scheduled = False  # whether _next() is about to be called

    def claim(self) -> Claim:
        return Claim(self)

    def when_free(self, action: Callable[[], None]) -> bool:
        """Whether the lock is free. If not, `action` is called once it is. The thread that applies the log goes
        first."""
        if self.owner is None:
            return True
        self._appliers.append(action)
        return False

    def wait(self, action: Callable[[], object], *, ahead: bool) -> None:
        """Call `action` when the write lock is free, in the order of asking, or `ahead` of all that wait."""
        if ahead:
            self._waiting.appendleft(action)
        else:
            self._waiting.append(action)
        self.freed()

    def freed(self) -> None:
        if self.owner is None and not self._is_scheduled and (self._waiting or self._appliers):
            self._is_scheduled = True
            self._after(0.0, self._next)

    def _next(self) -> None:
        self._is_scheduled = False
        if self.owner is not None:
            return
        if self._appliers:
            appliers, self._appliers = self._appliers, []
            for action in appliers:
                action()
        elif self._waiting:
            self._waiting.popleft()()
        self.freed()

    def reset(self) -> None:
        """Every application of the host has ended."""
        self.owner = None
        self._waiting.clear()
        self.freed()


class Claim:
    """The lock for one connection. It replaces backends.sqlite3.locks.write_lock.WriteLock."""

    def __init__(self, write_lock: HostWriteLock) -> None:
        self._write_lock = write_lock
        # True for the connection that applies the log. It gets the lock before all others.
        self.goes_first = False
        self.times_released = 0

    @property
    def held(self) -> bool:
        return self._write_lock.owner is self

    def take(self, timeout: float = inf, *, skip_queue: bool = False) -> bool:
        deadline = clock.monotonic() + timeout
        while self._write_lock.owner not in (None, self):
            process, woken = current(), list[bool]()
            self._write_lock.wait(partial(process.call, partial(woken.append, True)), ahead=skip_queue)
            if not process.wait_until(woken.__len__, deadline - clock.monotonic()):
                return False
        self._write_lock.owner = self
        return True

    def release(self) -> None:
        if self.held:
            self.times_released += 1
            self._write_lock.owner = None
            self._write_lock.freed()

    def holder_pid(self) -> int:
        return 0

    def waits_for(self) -> None:
        return None

    def close(self) -> None:
        self.release()


class Watchdog:
    """Replaces the watchdog of backends.sqlite3.locks.watchdog. It stops and ends with the holder's process."""

    def watch(self, claim: Claim, limit: float, on_expired: Callable[[], float | None]) -> None:
        process, times_released = current(), claim.times_released

        def check() -> None:
            if claim.times_released == times_released and (delay := on_expired()) is not None:
                next_check = WATCHED_EVERY if delay == hold_limit.REPEAT_INTERVAL else delay
                process.simulation.after(next_check, partial(process.call, check))

        process.simulation.after(limit, partial(process.call, check))
