"""The cluster's answer to a proposal or a read, for which threads and tasks can wait."""

import asyncio
import contextlib
from concurrent.futures import Future


class PendingAnswer[Result]:
    """One thread calls set(), once, while any number of threads and tasks wait. Thread-safe."""

    def __init__(self) -> None:
        self.result: Result | None = None  # until set() is called
        self._is_set: Future[None] = Future()
        self._is_set.set_running_or_notify_cancel()  # or a task that is cancelled would cancel it for all others

    def set(self, result: Result) -> None:
        self.result = result
        self._is_set.set_result(None)

    def wait(self, timeout: float) -> Result | None:
        """Block until the result is set and return it, or return None after `timeout` seconds."""
        with contextlib.suppress(TimeoutError):
            self._is_set.result(max(timeout, 0))
        return self.result

    async def wait_async(self, timeout: float) -> Result | None:
        """Wait asynchronously for the result and return it, or return None after `timeout` seconds."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await asyncio.wrap_future(self._is_set)
        return self.result
