"""The lock that guards every use of a connection.

SQLite calls back into Python (the authorizer and capture) while it holds the connection's mutex. A second thread could
then wait for that mutex while holding the GIL, while the first waits for the GIL. Both would hang without releasing the
host's write lock. A thread must therefore hold this lock for anything other than interrupt(), even to read a limit.

Rules: host's write lock, one lock.
"""

import threading
from collections.abc import Callable
from typing import Any

# Held during a fork. Other threads take this lock to open a connection or to re-enter SQLite, and so wait for the fork
# to end.
fork_lock = threading.Lock()


class ConnectionLock:
    """A connection's reentrant lock."""

    # A query takes the lock four times, so `__enter__` is the RLock's own method for speed.
    __slots__ = ("__enter__", "_lock", "acquire", "is_outside_sqlite", "locked", "on_error", "release")

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self.__enter__ = self._lock.acquire
        self.acquire = self._lock.acquire
        self.release = self._lock.release
        self.locked = self._lock.locked
        # Called with each error that leaves a `with` block. The Transaction sets this, to report an interrupt by the
        # watchdog as a conflict.
        self.on_error: Callable[[BaseException], None] = lambda error: None
        # Whether the holder is waiting outside SQLite, so that other threads may fork. This is cleared under
        # `fork_lock`.
        self.is_outside_sqlite = False

    def outside_sqlite[Result](self, wait: Callable[..., Result], *arguments: Any, **keywords: Any) -> Result:
        """Call a function that may block but does not use SQLite, and let other threads fork meanwhile (forking.py).

        The caller keeps this lock, and must not hold any of SQLite's own.
        """
        self.is_outside_sqlite = True
        try:
            return wait(*arguments, **keywords)
        finally:
            with fork_lock:
                self.is_outside_sqlite = False

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            if error is not None:
                self.on_error(error)
        finally:
            self.release()
