"""The pause between two attempts to reach another process.

A Backoff has no lock. Another thread may call reset(): a race changes only the length of the next pauses.
"""

from __future__ import annotations

from collections.abc import Callable


class Backoff:
    """The pause doubles from `first` to `limit` seconds. `jitter` returns a random number from 0 up to 1."""

    def __init__(self, first: float, limit: float, jitter: Callable[[], float]) -> None:
        self._first = first
        self._limit = limit
        self._jitter = jitter
        self._next = first  # the next step. Changes: next(), reset()

    def next(self) -> float:
        """Seconds to wait now: a half to the whole of the step, so that nodes do not try in step."""
        step, self._next = self._next, min(self._next * 2, self._limit)
        return step * (0.5 + self._jitter() / 2)

    def reset(self) -> None:
        """The attempt has succeeded: begin with the shortest pause again."""
        self._next = self._first
