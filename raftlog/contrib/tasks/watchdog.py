"""Kills the programs and cancels the queries of an attempt that has outlasted its time limit.

No signal reaches SQLite or another thread.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from weakref import WeakKeyDictionary

from raftlog.contrib.tasks.attempt import GRACE, Attempt

HEAD_START: Final = 0.25  # seconds for the interruption itself, whose rollback is not to be cancelled
INTERVAL: Final = 2.0  # seconds between interruptions, because the attempt may catch one
CANCEL_TIMEOUT: Final = 1.0  # seconds

_threads: Final[WeakKeyDictionary[Any, threading.Thread]] = WeakKeyDictionary()  # by Django's connection


def note_connection(connection: Any, **kwargs: Any) -> None:
    """Record which thread a new connection belongs to, because Django shows a thread only its own connections.

    This receives connection_created.
    """
    _threads[connection] = threading.current_thread()


class Watchdog:
    """A thread that watches one attempt until stop().

    Args:
        is_watched: Whether to cancel the queries of a thread.
        after_grace: Called in this thread if the attempt is still running by then.
    """

    def __init__(
        self, attempt: Attempt, is_watched: Callable[[threading.Thread], bool], after_grace: Callable[[], object] = int
    ) -> None:
        self._attempt, self._is_watched, self._after_grace = attempt, is_watched, after_grace
        self._is_stopped = threading.Event()
        self.thread = threading.Thread(target=self._main, name="raftlog-task-watchdog", daemon=True)
        self.thread.start()

    def stop(self) -> None:
        """Stop the thread and wait for it, so that no program is killed and no query is cancelled afterwards."""
        self._is_stopped.set()
        self.thread.join()

    def _main(self) -> None:
        overdue = HEAD_START
        while not self._is_stopped.wait(self._attempt.time_left() + overdue):
            self._attempt.programs.kill()  # first, because a thread whose query fails releases its locks
            for connection, thread in _threads.copy().items():
                if self._is_watched(thread):
                    _cancel_query(connection.connection)
            if overdue == GRACE:
                self._after_grace()
                return
            overdue = min(overdue + INTERVAL, GRACE)


def _cancel_query(driver: Any) -> None:
    """Cancel the query that is running on a driver's connection, if any.

    Django has no method for this. Each driver's method may be called from any thread, and ignores an idle connection.
    """
    with suppress(Exception):  # its thread may have closed it, or the server may be down
        if hasattr(driver, "cancel_safe"):
            driver.cancel_safe(timeout=CANCEL_TIMEOUT)
        elif hasattr(driver, "cancel"):  # psycopg2 and oracledb
            driver.cancel()
        elif hasattr(driver, "interrupt"):
            driver.interrupt()
