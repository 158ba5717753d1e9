"""The monitor: a lock that knows which thread holds it, and its conditions (LogCabin's monitor).

It is not re-entrant. A notified thread wakes when the notifying thread leaves the monitor. If it woke earlier, it would
have to wait for the lock, which costs two more context switches. One command wakes half a dozen threads.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from math import inf

from raftlog.runtime import clock


class Monitor:
    """One lock. `with monitor:` enters; its conditions share it. Only the thread inside changes the fields."""

    def __init__(self, monotonic: Callable[[], float] = clock.monotonic) -> None:
        self.monotonic = monotonic
        self._lock = threading.Lock()
        self._owner = 0  # ident of the thread inside. 0: there is none
        # The calls for __exit__() to make. Those that wake a notified thread come first, then those of outside().
        self._on_leaving: list[Callable[[], object]] = []

    def __enter__(self) -> Monitor:
        self._lock.acquire()
        self._owner = threading.get_ident()
        return self

    def __exit__(self, *exc_info: object) -> None:
        # Taken before the lock is released: the next thread in the monitor uses the list.
        calls, self._on_leaving = self._on_leaving, []
        self._owner = 0
        self._lock.release()
        for call in calls:
            call()

    def outside(self, call: Callable[[], object]) -> None:
        """Make the call once this thread is not inside. It is for log lines: a project's handler may block."""
        if self._owner == threading.get_ident():
            self._on_leaving.append(call)
        else:
            call()

    def condition(self) -> MonitorCondition:
        return MonitorCondition(self)

    def assert_held(self) -> None:
        """Raise AssertionError unless the calling thread is inside the monitor."""
        if self._owner != threading.get_ident():
            raise AssertionError("this thread is not inside the monitor: this is a bug in raftlog")


class MonitorCondition:
    """A condition variable of a Monitor. Monitor: held, in every method."""

    def __init__(self, monitor: Monitor) -> None:
        self._monitor = monitor
        # The release() of a lock for each waiting thread. The thread holds that lock, and blocks by taking it again.
        self._waiting: list[Callable[[], object]] = []
        # The deadline of the newest wait. Changes: wait_until(). Use it only where a single thread ever waits: that
        # thread needs no notify() for work that is due later. The value is stale while the thread is awake. That does
        # no harm, since the thread looks for work before it waits again.
        self.deadline = -inf

    def wait_until(self, deadline: float) -> None:
        """Leave the monitor until a notify() or until `deadline` (monotonic seconds, or inf). Then enter it again.

        A deadline in the past returns at once. Else check everything again: other threads were inside meanwhile.
        """
        monitor = self._monitor
        monitor.assert_held()
        timeout = deadline - monitor.monotonic()
        if timeout <= 0:
            return
        gate = threading.Lock()
        gate.acquire()
        self._waiting.append(gate.release)
        self.deadline = deadline
        monitor.__exit__()
        try:
            gate.acquire(timeout=timeout if timeout < threading.TIMEOUT_MAX else -1)
        finally:
            monitor.__enter__()
            if gate.release in self._waiting:  # the deadline has passed, without a notify()
                self._waiting.remove(gate.release)

    def notify(self) -> None:
        """Wake all waiting threads, once this thread leaves the monitor."""
        self._monitor.assert_held()
        if self._waiting:
            self._monitor._on_leaving[:0] = self._waiting
            self._waiting = []
