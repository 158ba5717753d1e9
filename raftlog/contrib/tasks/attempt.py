"""The threads, the programs and the locks of one attempt at a task."""

import sys
import threading
from types import FrameType
from typing import Final, override

from raftlog.client.interruptible import InterruptibleWork
from raftlog.contrib.tasks.programs import POLL_INTERVAL, Programs
from raftlog.contrib.tasks.threads import POOL_LOOP, functions_on_stack
from raftlog.utils import clock
from raftlog.utils.threads import is_raftlogs

GRACE: Final = 5.0  # seconds that an attempt has to end after its time limit


class Attempt(InterruptibleWork):
    """One run of a task, with the threads, programs and locks that belong to it.

    Its threads are those that were started since it began, and those of any pool while they have a job.

    Args:
        is_alone: Whether the process does nothing else, so that all of these are certainly the attempt's.
    """

    def __init__(self, seconds: float, programs: Programs, *, is_alone: bool) -> None:
        super().__init__()
        self.thread = threading.current_thread()
        self.programs = programs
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
        functions = functions_on_stack(frame)
        return functions[0] != POOL_LOOP if POOL_LOOP in functions else thread not in self._earlier

    @override
    def must_keep_locks(self) -> bool:
        if self._has_ended or not self.has_expired():
            return False
        has_other_threads = threading.current_thread() is self.thread and bool(self.other_threads())
        return has_other_threads or bool(self.programs.running())

    def end(self) -> None:
        """End the attempt and, if it has expired, kill its programs and release its locks.

        The locks are released once the attempt's programs and threads have ended. This method does not wait for the
        threads.
        """
        if not self.has_expired():
            self._has_ended = True
            return
        self.programs.kill()
        self._has_ended = True
        if not self.releases:
            return
        threads = self.other_threads()
        if threads or self.programs.running():
            threading.Thread(target=self._release_after, args=[threads], name="raftlog-task-locks", daemon=True).start()
        else:
            self._release_after(threads)

    def _release_after(self, threads: set[threading.Thread]) -> None:
        while threads or self.programs.running():
            clock.sleep(POLL_INTERVAL)
            threads &= self.other_threads()
            if self.time_left() < -GRACE and not self._is_alone:  # another's daemon or job may never end
                threads = {each for each in threads - self._earlier if not each.daemon}
        while self.releases:
            self.releases.popitem()[1]()
