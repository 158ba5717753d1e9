"""A named thread that reports its status and notifies the node if it dies."""

import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

from raftlog.utils import clock, staleness
from raftlog.utils.log_fields import log_fields

STOP_TIMEOUT: Final = 10.0  # seconds for the threads of a node to end

logger = logging.getLogger("raftlog.runtime")

# Called by a thread to describe what it is doing. While the thread is idle, the text starts with one of
# WAITING.
type SetStatus = Callable[[str], None]
WAITING: Final = ("wait", "not started", "ended", "died")
type OnDeath = Callable[[str, BaseException], None]
# Starts a thread, given its name, its body, and a function that makes the body return when the node stops.
type StartThread = Callable[[str, Callable[[SetStatus], None], Callable[[], None]], None]


def in_background[T](name: str, function: Callable[[], T]) -> Future[T]:
    """Call `function` in a daemon thread. A hung call in an executor's thread would keep the process from exiting."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:  # noqa: BLE001  (result() raises the error)
            future.set_exception(error)

    threading.Thread(target=run, name=f"raftlog-{name}", daemon=True).start()
    return future


class NodeThread:
    """Runs `main` in a daemon thread until it returns. If `main` raises, the thread calls `on_death(name, error)`.

    `raft threads` shows `doing`. `main` gets set_status() as its argument, to set that field.
    """

    def __init__(
        self, name: str, main: Callable[[SetStatus], None], on_death: OnDeath, wake: Callable[[], None] | None = None
    ) -> None:
        self.name = name
        self.wake = wake  # makes `main` return when the node stops
        # Changes: set_status(), for these four fields. Any thread may read them without a lock.
        self.doing = "not started"
        self.since = 0.0  # monotonic seconds. 0: not started
        # Seconds since the start in which the thread did not wait, up to `since`.
        self._busy = 0.0
        self._is_busy = False
        self._main = main
        self._on_death = on_death
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self.set_status("starting")
        self._thread.start()

    def set_status(self, what: str) -> None:
        """Record what the thread does from now on. After start(), only the thread itself calls this."""
        now = clock.monotonic()
        if self._is_busy:
            self._busy += now - self.since
        self._is_busy = not what.startswith(WAITING)
        self.doing = what
        self.since = now

    @property
    def busy(self) -> float:
        """Seconds since the start in which the thread did not wait.

        Any thread; the value may be slightly out of date.
        """
        return self._busy + self.unchanged_for

    @property
    def unchanged_for(self) -> float:
        """Seconds for which the thread has been at its present step, or 0 while it waits. Any thread."""
        return clock.monotonic() - self.since if self._is_busy else 0.0

    def join(self, timeout: float) -> bool:
        """Wait at most `timeout` seconds. Return whether the thread has ended."""
        if self._thread.ident is not None and self._thread is not threading.current_thread():
            self._thread.join(max(0.0, timeout))
        return not self._thread.is_alive()

    def _run(self) -> None:
        staleness.enter()  # a node never waits for itself to confirm a read
        try:
            self._main(self.set_status)
            self.set_status("ended")
        except BaseException as error:  # noqa: BLE001  (logged, and reported to the node)
            try:
                self.set_status(f"died: {error}")
                logger.critical(
                    "thread %s died: %s. Fix the cause and restart the node",
                    self.name,
                    error,
                    exc_info=True,
                    extra=log_fields("thread_died", about=self.name, reason=str(error)),
                )
            finally:  # the node must know, even if a log handler raises, for example
                self._on_death(self.name, error)
