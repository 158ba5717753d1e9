"""Tells a transaction when it has held its host's write lock for too long (pause.py; rule: one lock)."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

from raftlog.backends.sqlite3.connection_lock import ConnectionLock
from raftlog.runtime import clock

HOLD_LIMIT: Final = 0.25  # seconds after which the transaction gives way between two statements
INTERRUPT_AFTER: Final = 1.0  # further seconds after which a running statement is interrupted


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
        # `_is_on` changes only with both locks held, so either is enough to read it. The guard is held during an
        # interrupt, so that none can arrive after end().
        self._guard = threading.Lock()
        self._is_on = True
        self._passed_at = 0.0  # when the transaction was first asked to give way, or 0
        # Whether passed() has interrupted a statement. It stays true after the transaction ends.
        self.has_interrupted = False

    def end(self) -> None:
        """Stop watching. The caller holds the connection's lock."""
        with self._guard:
            self._is_on = False

    def give_way_if_passed(self) -> None:
        """Call this before each statement, holding the connection's lock, because the watchdog may never get that."""
        if self._is_on and self._passed_at:
            self._give_way()

    def passed(self) -> bool:
        """Called by the watchdog thread after HOLD_LIMIT, and repeatedly for as long as it returns True."""
        if not self._is_on or self._is_exempt():
            return self._is_on
        self._passed_at = self._passed_at or clock.monotonic()
        if self._lock.acquire(blocking=False):
            try:
                self.give_way_if_passed()
            finally:
                self._lock.release()
            return False
        with self._guard:
            if self._is_on and clock.monotonic() >= self._passed_at + INTERRUPT_AFTER:
                self.has_interrupted = True
                self._interrupt()
            return self._is_on
