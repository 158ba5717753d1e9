"""Tells a transaction when to release its host's write lock (hold_watch.py; rule: one lock)."""

import threading
from collections.abc import Callable
from typing import Final

from raftlog.backends.sqlite3.locks.connection_lock import ConnectionLock
from raftlog.utils import clock

IDLE_LIMIT: Final = 0.005  # seconds without a statement after which the transaction releases the lock
HOLD_LIMIT: Final = 0.25  # seconds after which even a busy transaction releases the lock, between two statements
INTERRUPT_AFTER: Final = 1.0  # further seconds after which a running statement is interrupted
REPEAT_INTERVAL: Final = 0.02  # seconds between checks after HOLD_LIMIT


class HoldLimit:
    """Watches one transaction while it holds the host's write lock.

    Args:
        is_exempt: Returns whether the transaction has the cluster's write lock. Any thread may call this.
        release: Releases the host's write lock. This is called with the connection's lock held.
    """

    def __init__(
        self,
        lock: ConnectionLock,
        interrupt: Callable[[], None],
        is_exempt: Callable[[], bool],
        release: Callable[[], None],
    ) -> None:
        self._lock = lock
        self._interrupt = interrupt
        self._is_exempt = is_exempt
        self._release = release
        self._idle_limit = IDLE_LIMIT
        self._began_at = clock.monotonic()
        self._used_at = self._began_at  # when the last statement began
        self._ends_at = self._began_at + HOLD_LIMIT
        # `_is_active` changes only under both the connection's lock and `_guard`, so either is enough to read the
        # field. The guard is held during an interrupt, so that none can arrive after end().
        self._guard = threading.Lock()
        self._is_active = True
        self.exceeded_at = 0.0  # when check() first found HOLD_LIMIT exceeded, or 0
        # Whether check() has interrupted a statement. This stays true after the transaction ends.
        self.has_interrupted = False

    def end(self) -> None:
        """Stop watching. The caller holds the connection's lock."""
        with self._guard:
            self._is_active = False

    def before_statement(self) -> None:
        """Release the host's write lock if HOLD_LIMIT has passed. The caller holds the connection's lock.

        The watchdog needs the connection's lock to do this itself, and a busy transaction may never leave that lock
        free.
        """
        self._used_at = clock.monotonic()
        if self._is_active and self.exceeded_at:
            self._release()

    def allow_idling(self, seconds: float) -> None:
        """Raise the idle limit, starting now. The caller holds the connection's lock."""
        self._idle_limit = max(seconds, IDLE_LIMIT)
        self._used_at = clock.monotonic()

    def first_check(self) -> float:
        """Return the seconds after which the watchdog first calls check()."""
        return HOLD_LIMIT if self._is_exempt() else min(self._idle_limit, HOLD_LIMIT)

    def check(self) -> float | None:
        """Release the host's write lock, or interrupt the running statement, if the transaction has exceeded a limit.

        The watchdog thread calls this. Return the seconds until the next call, or None if none is needed.
        """
        if not self._is_active:
            return None
        if self._is_exempt():
            return REPEAT_INTERVAL
        now = clock.monotonic()
        # Each check takes the GIL from a busy transaction, so the delay grows with the transaction's age.
        delay = min(max(self._idle_limit, now - self._began_at), self._ends_at - now)
        if delay > 0 and now < self._used_at + self._idle_limit:
            return delay
        if delay <= 0:
            self.exceeded_at = self.exceeded_at or now
        if self._lock.acquire(blocking=False):
            try:
                if self._is_active:
                    self._release()
            finally:
                self._lock.release()
            return None
        with self._guard:
            if self._is_active and self.exceeded_at and now >= self.exceeded_at + INTERRUPT_AFTER:
                self.has_interrupted = True
                self._interrupt()
        return REPEAT_INTERVAL if self.exceeded_at else delay
