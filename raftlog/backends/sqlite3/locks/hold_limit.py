"""Tells a transaction when to give its host's write lock back (pause.py; rule: one lock)."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from raftlog.backends.sqlite3.locks.connection_lock import ConnectionLock
from raftlog.utils import clock

IDLE_LIMIT: Final = 0.005  # seconds without a statement after which the transaction gives way
HOLD_LIMIT: Final = 0.25  # seconds after which it gives way between two statements, even if it is busy
INTERRUPT_AFTER: Final = 1.0  # further seconds after which a running statement is interrupted
REPEAT_INTERVAL: Final = 0.02  # seconds between checks after HOLD_LIMIT


class HoldLimit:
    """Watches one transaction while it holds the host's write lock.

    Args:
        is_exempt: Returns whether the transaction has the cluster's write lock. Any thread may call it.
        give_way: Releases the host's write lock. It is called with the connection's lock held.
    """

    def __init__(
        self,
        lock: ConnectionLock,
        interrupt: Callable[[], None],
        is_exempt: Callable[[], bool],
        give_way: Callable[[], None],
    ) -> None:
        self._lock = lock
        self._interrupt = interrupt
        self._is_exempt = is_exempt
        self._give_way = give_way
        self._idle_limit = IDLE_LIMIT
        self._began_at = self._used_at = clock.monotonic()  # `_used_at` is when the last statement began
        self._ends_at = self._began_at + HOLD_LIMIT
        # `_is_on` changes only with both locks held, so either is enough to read it. The guard is held during an
        # interrupt, so that none can arrive after end().
        self._guard = threading.Lock()
        self._is_on = True
        self.passed_at = 0.0  # when check() first found HOLD_LIMIT exceeded, or 0
        # Whether check() has interrupted a statement. It stays true after the transaction ends.
        self.has_interrupted = False

    def end(self) -> None:
        """Stop watching. The caller holds the connection's lock."""
        with self._guard:
            self._is_on = False

    def before_statement(self) -> None:
        """The caller holds the connection's lock, which the watchdog may never get from a busy transaction."""
        self._used_at = clock.monotonic()
        if self._is_on and self.passed_at:
            self._give_way()

    def allow_idling(self, seconds: float) -> None:
        """Raise the idle limit, starting now. The caller holds the connection's lock."""
        self._idle_limit, self._used_at = max(seconds, IDLE_LIMIT), clock.monotonic()

    def first_check(self) -> float:
        """Return the seconds after which the watchdog first calls check()."""
        return HOLD_LIMIT if self._is_exempt() else min(self._idle_limit, HOLD_LIMIT)

    def check(self) -> float | None:
        """Called by the watchdog thread. Returns the seconds until the next call, or None if none is needed."""
        if not self._is_on:
            return None
        if self._is_exempt():
            return REPEAT_INTERVAL
        now = clock.monotonic()
        # Each check interrupts a busy transaction, so they become rarer the longer it has been busy.
        delay = min(max(self._idle_limit, now - self._began_at), self._ends_at - now)
        if delay > 0 and now < self._used_at + self._idle_limit:
            return delay
        if delay <= 0:
            self.passed_at = self.passed_at or now
        if self._lock.acquire(blocking=False):
            try:
                if self._is_on:
                    self._give_way()
            finally:
                self._lock.release()
            return None
        with self._guard:
            if self._is_on and self.passed_at and now >= self.passed_at + INTERRUPT_AFTER:
                self.has_interrupted = True
                self._interrupt()
        return REPEAT_INTERVAL if self.passed_at else delay
