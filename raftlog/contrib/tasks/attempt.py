"""The threads and the locks of one attempt at a task."""

import sys
import threading
import traceback
from types import FrameType
from typing import Final, override

from raftlog.client.interruptible import InterruptibleWork
from raftlog.utils import clock

GRACE: Final = 5.0  # seconds that an attempt has to end after its time limit
POLL_INTERVAL: Final = 0.02  # seconds
_POOL_LOOP: Final = ("concurrent.futures.thread", "_worker")


def is_raftlogs(thread: threading.Thread) -> bool:
    return thread.name.startswith("raftlog-")


class Attempt(InterruptibleWork):
    """Its threads are those that were started since it began, and those of any pool while they have a job.

    Args:
        is_alone: Whether the process does nothing else, so that all of these are certainly the attempt's.
    """

    def __init__(self, seconds: float, *, is_alone: bool) -> None:
        super().__init__()
        self.thread = threading.current_thread()
        self._is_alone = is_alone
        self._earlier = set(threading.enumerate())
        self._deadline = clock.monotonic() + seconds
        self._has_ended = False

    def time_left(self) -> float:
        return self._deadline - clock.monotonic()

    def has_expired(self) -> bool:
        return self.time_left() <= 0

    def other_threads(self) -> set[threading.Thread]:
        frames = sys._current_frames()
        candidates = (each for each in threading.enumerate() if each is not self.thread and not is_raftlogs(each))
        return {each for each in candidates if self._is_at_work(each, frames.get(each.ident or 0))}

    def _is_at_work(self, thread: threading.Thread, frame: FrameType | None) -> bool:
        stack = traceback.walk_stack(frame) if frame else ()
        functions = [(each.f_globals.get("__name__"), each.f_code.co_name) for each, _ in stack]  # the innermost first
        return functions[0] != _POOL_LOOP if _POOL_LOOP in functions else thread not in self._earlier

    @override
    def must_keep_locks(self) -> bool:
        is_interrupted = threading.current_thread() is self.thread and self.has_expired() and not self._has_ended
        return is_interrupted and bool(self.other_threads())

    def end(self) -> None:
        """If the attempt has expired, release its remaining locks as soon as its threads have ended. Does not block."""
        self._has_ended = True
        if not (self.has_expired() and self.releases):
            return
        if threads := self.other_threads():
            threading.Thread(target=self._release_after, args=[threads], name="raftlog-task-locks", daemon=True).start()
        else:
            self._release_after(threads)

    def _release_after(self, threads: set[threading.Thread]) -> None:
        while threads:
            clock.sleep(POLL_INTERVAL)
            threads &= self.other_threads()
            if self.time_left() < -GRACE and not self._is_alone:  # another's daemon or job may never end
                threads = {each for each in threads - self._earlier if not each.daemon}
        while self.releases:
            self.releases.popitem()[1]()
