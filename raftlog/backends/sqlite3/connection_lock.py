"""One lock for each connection, held by every use of it, and the deadline of a transaction that writes.

SQLite calls back into Python (authorizer, capture) while it keeps other threads out of the connection. A second thread
could then wait for the connection with the interpreter's lock, while the first waits for that lock. Both would hang,
and keep the host's write lock. So a thread uses a connection only with this lock. Without it, a thread may only call
interrupt(). Rules: host's write lock, one lock.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, TypeVar

Result = TypeVar("Result")

# A forking thread holds the gate. Threads pass it to open a connection, and to go back into SQLite.
gate = threading.Lock()


class ConnectionLock:
    """The lock of one connection. Nests. `on_error` sees each error that leaves a `with`, and may raise another."""

    # A query takes the lock four times, so `__enter__` is the RLock's own function.
    __slots__ = ("__enter__", "_lock", "_on_error", "acquire", "is_outside", "release")

    def __init__(self, on_error: Callable[[BaseException], None]) -> None:
        self._lock = threading.RLock()
        self.__enter__ = self.acquire = self._lock.acquire
        self.release = self._lock.release
        self._on_error = on_error
        # The holder is not inside SQLite, so other threads may fork. outside() sets it, and clears it under the gate.
        self.is_outside = False

    def outside(self, wait: Callable[..., Result], *arguments: Any, **keywords: Any) -> Result:
        """Call a function that does not use SQLite. The caller holds this lock, and none of SQLite's own."""
        self.is_outside = True
        try:
            return wait(*arguments, **keywords)
        finally:
            with gate:
                self.is_outside = False

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            if error is not None:
                self._on_error(error)
        finally:
            self.release()


class Deadline:
    """Ends one transaction that has held the host's write lock for too long."""

    def __init__(self, lock: ConnectionLock, interrupt: Callable[[], None], expire: Callable[[], None]) -> None:
        self._lock = lock
        self._interrupt = interrupt
        self._expire = expire
        # `_is_on` changes only with both locks held, so either is enough to read it. The guard is held during an
        # interrupt, so that no interrupt comes after end().
        self._guard = threading.Lock()
        self._is_on = True
        # passed() has interrupted a statement. Invariant: stays true, also after the end of the transaction.
        self.has_interrupted = False

    def end(self) -> None:
        """The transaction ends, or has no limit any more. Called with the connection's lock held."""
        with self._guard:
            self._is_on = False

    def expire_if_passed(self) -> None:
        """Before the next statement: an interrupt does not reach one that is short. With the connection's lock held."""
        if self._is_on and self.has_interrupted:
            self._expire()

    def passed(self) -> bool:
        """The watchdog's thread calls this when the time is over, and again while it returns True."""
        if self._lock.acquire(blocking=False):
            try:
                if self._is_on:
                    self._expire()
            finally:
                self._lock.release()
            return False
        with self._guard:
            if self._is_on:
                self.has_interrupted = True
                self._interrupt()
            return self._is_on
