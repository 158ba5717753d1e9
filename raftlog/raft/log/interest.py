"""Lets a process signal that it is waiting for a data directory's lock, so that the owner can release it.

The waiter holds a shared flock on a file next to the lock. The kernel releases it however the process exits.
"""

import os
import sys
from typing import Final

from raftlog.raft.log.access import own_as_directory

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

WANTED: Final = "wanted"


class Interest:
    """A signal that a process is waiting for a data directory's lock.

    The waiter uses this as a context manager, and the owner polls `is_shown()`. The directory must exist.
    """

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        self._path = os.path.join(directory, WANTED)
        self._descriptor = -1  # open inside the `with` block, else -1. Only the waiting thread uses it

    def __enter__(self) -> Interest:
        self._descriptor = self._open()
        fcntl.flock(self._descriptor, fcntl.LOCK_SH)
        return self

    def __exit__(self, *exc_info: object) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        _unlock_and_close(descriptor)

    def is_shown(self) -> bool:
        """Return whether another process (or another Interest in this one) is waiting."""
        try:
            descriptor = self._open()
        except FileNotFoundError, NotADirectoryError:
            return False  # the directory is gone, and the owner must still be able to stop its node
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        finally:
            _unlock_and_close(descriptor)
        return False

    def _open(self) -> int:
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        own_as_directory(descriptor, self._path)
        return descriptor


def _unlock_and_close(descriptor: int) -> None:
    """Unlock and close the file. Closing alone would leave the lock to a child that was forked meanwhile."""
    fcntl.flock(descriptor, fcntl.LOCK_UN)
    os.close(descriptor)
