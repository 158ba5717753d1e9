"""A monitor in the style of LogCabin: a lock that tracks its owner, and condition variables.

The lock is not reentrant. A notified thread wakes only when the notifier leaves the monitor. Waking the thread earlier
would make that thread wait for the lock, at the cost of two more context switches, and each command wakes about six
threads.
"""

import threading
from collections.abc import Callable
from math import inf

from raftlog.utils import clock


class Monitor:
    """One lock. `with monitor:` enters; the conditions share the lock. Only the thread inside changes the fields."""

    def __init__(self, monotonic: Callable[[], float] = clock.monotonic) -> None:
        self.monotonic = monotonic
        self._lock = threading.Lock()
        self._owner = 0  # the ident of the thread inside, or 0
        # The calls that __exit__() makes: first the wakeups of notified threads, then the calls added by outside().
        self._on_leaving: list[Callable[[], object]] = []

    def __enter__(self) -> Monitor:
        self._lock.acquire()
        self._owner = threading.get_ident()
        return self

    def __exit__(self, *exc_info: object) -> None:
        # Take the list before releasing the lock, because the next thread in the monitor uses the list.
        calls, self._on_leaving = self._on_leaving, []
        self._owner = 0
        self._lock.release()
        for call in calls:
            call()

    def outside(self, call: Callable[[], object]) -> None:
        """Defer the call until this thread leaves the monitor. Used for logging, because a handler may block."""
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
        # The release() method of one lock per waiting thread. The thread holds that lock and blocks by reacquiring it.
        self._waiting: list[Callable[[], object]] = []
        # The deadline of the newest wait. Changes: wait_until(). Use the deadline only for conditions with a single
        # waiter, which then needs no notify() for work that is due later. The value is stale while the thread is awake,
        # which is harmless because the thread checks for work before waiting again.
        self.deadline = -inf

    def wait_until(self, deadline: float) -> None:
        """Leave the monitor until notify() or `deadline` (monotonic seconds, or inf), then reenter it.

        A past deadline returns immediately. Otherwise, recheck all state, because other threads may have changed that
        state.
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
