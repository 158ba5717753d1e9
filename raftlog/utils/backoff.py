"""Exponential backoff between attempts to reach another process."""

from collections.abc import Callable


class Backoff:
    """A delay that doubles from `first` to `limit` seconds. `jitter` returns a random number in [0, 1)."""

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
