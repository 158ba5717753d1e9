"""A minimal future for the cluster's answer to a proposal or a read."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from typing import Generic, TypeVar

Result = TypeVar("Result")


class PendingAnswer(Generic[Result]):
    """One thread calls set(), once, while any number of threads and tasks wait. Thread-safe.

    concurrent.futures.Future would work too, but it nearly doubles the client's CPU time per proposal.
    """

    __slots__ = ("_tasks", "_until_set", "result")

    def __init__(self) -> None:
        # None until set() is called.
        self.result: Result | None = None
        # Held until the result is set, so threads wait for the result by acquiring it.
        self._until_set = threading.Lock()
        self._until_set.acquire()
        # The waiting tasks and their event loops. Each task adds and removes itself, which needs no lock.
        self._tasks: list[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = []

    def set(self, result: Result) -> None:
        self.result = result
        self._until_set.release()
        for loop, is_set in list(self._tasks):
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                loop.call_soon_threadsafe(is_set.set)

    def wait(self, timeout: float) -> Result | None:
        """Block until the result is set and return it, or return None after `timeout` seconds."""
        if self._until_set.acquire(timeout=max(timeout, 0)):
            self._until_set.release()  # for the next waiting thread
        return self.result

    async def wait_async(self, timeout: float) -> Result | None:
        """Asynchronous version of wait()."""
        is_set = asyncio.Event()
        task = (asyncio.get_running_loop(), is_set)
        self._tasks.append(task)
        try:
            if self.result is None:  # read after the append: either set() sees the task, or this sees the result
                async with asyncio.timeout(timeout):  # in Python 3.11, wait_for() can lose a cancellation
                    await is_set.wait()
        except TimeoutError:
            return self.result
        finally:
            self._tasks.remove(task)
        return self.result
