"""Delays: exponential backoff between attempts to reach another process, and a limit on the rate of I/O."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

BURST: Final = 0.1  # the largest burst, in seconds at the full rate


class Backoff:
    """The delay doubles from `first` to `limit` seconds. `jitter` returns a random number in [0, 1)."""

    def __init__(self, first: float, limit: float, jitter: Callable[[], float]) -> None:
        self._first = first
        self._limit = limit
        self._jitter = jitter
        self._next = first  # the next step. Changes: next(), reset()

    def next(self) -> float:
        """Return the seconds to wait: 50 to 100% of the current step, so that nodes don't retry in lockstep."""
        step, self._next = self._next, min(self._next * 2, self._limit)
        return step * (0.5 + self._jitter() / 2)

    def reset(self) -> None:
        """Return to the shortest delay after a success. Needs no lock, because a race affects only the next delays."""
        self._next = self._first


class RateLimit:
    """A limit in bytes per second. Used by a single thread. `now` is monotonic time in seconds."""

    def __init__(self, bytes_per_second: float, now: float) -> None:
        self._rate = bytes_per_second
        # When the bytes so far would have arrived at exactly the permitted rate. Written by delay().
        self._paid_until = now

    def delay(self, size: int, now: float) -> float:
        """Seconds to wait after `size` more bytes."""
        self._paid_until = max(self._paid_until, now - BURST) + size / self._rate
        return max(0.0, self._paid_until - now)
