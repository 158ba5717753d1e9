"""The thread that notices when a host's write lock has been held, or waited for, for too long."""

import threading
from collections.abc import Callable
from math import inf
from typing import NamedTuple

from raftlog.utils import clock, forks

type OnExpired = Callable[[], float | None]


class _Watch(NamedTuple):
    deadline: float
    on_expired: OnExpired


class Watchdog:
    """Runs a callback for each write lock that is held past its limit, using one thread per process.

    A callback must not block. If it returns a number, it is called again after that many seconds.
    """

    def __init__(self) -> None:
        self.start_over()

    def start_over(self) -> None:
        """Reset to having no thread and no write locks.

        A forked child calls this, because it inherits neither.
        """
        # Protects the fields below. Callbacks run without this lock.
        self._condition = threading.Condition()
        self._watched: dict[object, _Watch] = {}  # by write lock
        self._thread: threading.Thread | None = None  # started by the first watch(), and never stopped
        # When the thread will next wake up, or infinity if it is idle. A later deadline needs no wakeup.
        self._wakes_at = inf

    def watch(self, write_lock: object, limit: float, on_expired: OnExpired) -> None:
        # A thread that wakes during the master's fork would leave the child without the GIL.
        if forks.is_uwsgi_master():
            return
        deadline = clock.monotonic() + limit
        with self._condition:
            self._watched[write_lock] = _Watch(deadline, on_expired)
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="raftlog-lock-watchdog", daemon=True)
                self._thread.start()
            elif deadline < self._wakes_at:
                self._condition.notify()

    def forget(self, write_lock: object) -> None:
        with self._condition:
            self._watched.pop(write_lock, None)

    def _run(self) -> None:
        while True:
            # A separate method, so that no local variable keeps a write lock alive during the next wait.
            self._call_expired()

    def _call_expired(self) -> None:
        with self._condition:
            expired = self._wait()
        for write_lock, on_expired in expired:
            if (delay := on_expired()) is not None:
                with self._condition:
                    self._watched.setdefault(write_lock, _Watch(clock.monotonic() + delay, on_expired))

    def _wait(self) -> list[tuple[object, OnExpired]]:
        """Remove and return the expired locks with their callbacks. If there are none, wait and return nothing."""
        now = clock.monotonic()
        expired = [write_lock for write_lock, watch in self._watched.items() if watch.deadline <= now]
        if not expired:
            self._wakes_at = min((watch.deadline for watch in self._watched.values()), default=inf)
            self._condition.wait(self._wakes_at - now if self._watched else None)
        return [(write_lock, self._watched.pop(write_lock).on_expired) for write_lock in expired]


watchdog = Watchdog()
forks.in_child(watchdog.start_over)
