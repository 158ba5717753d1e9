"""A thread of an application, in virtual time: it runs only while the simulation waits for it.

Where the code under test would block, its thread parks and says what it waits for. Its process resumes it when that has
happened (process.py). Only one thread runs at a time, so the run stays deterministic.
"""

import threading
from collections.abc import Callable
from typing import Any

from raftlog.commands.running.runner import Interrupted

here = threading.local()


class Died(Interrupted):
    """The process of this thread has ended. Nothing catches it."""


class Worker:
    """One thread. All methods but park() belong to the simulation's own thread."""

    def __init__(self, main: Callable[[], None]) -> None:
        self._main = main
        # Two locks. Each side waits for one, which the other side releases.
        self._may_run = _closed()
        self._has_parked = _closed()
        self._request: Any = None  # what the thread has handed to park()
        self._is_dying = False  # kill() sets it; park() then raises Died
        self._error: BaseException | None = None  # an uncaught error of the thread, which resume() raises
        self.has_ended = False
        self._thread = threading.Thread(target=self._run, name="simulated-application", daemon=True)
        self._thread.start()

    def resume(self) -> Any:
        """Let the thread run until it parks again. Returns its request, or raises its uncaught error."""
        self._may_run.release()
        self._has_parked.acquire()
        if self._error is not None:
            error, self._error = self._error, None
            raise error
        return self._request

    def kill(self) -> None:
        """End the parked thread, and wait until it has cleaned up."""
        if not self.has_ended:
            self._is_dying = True
            self.resume()
            self._thread.join()

    def park(self, request: Any) -> None:
        """Wait for resume(). Only the worker's own thread calls this. Raises Died."""
        if self._is_dying:
            raise Died
        self._request = request
        self._has_parked.release()
        self._may_run.acquire()
        if self._is_dying:
            raise Died

    def _run(self) -> None:
        here.worker = self
        self._may_run.acquire()
        try:
            if not self._is_dying:
                self._main()
        except Died:
            self._request = None
        except BaseException as error:  # noqa: BLE001  (raised again in the simulation's thread)
            self._error = error
        finally:
            self.has_ended = True
            self._has_parked.release()


def _closed() -> threading.Lock:
    lock = threading.Lock()
    lock.acquire()
    return lock
