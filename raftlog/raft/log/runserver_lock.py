"""Shows other processes that `runserver` runs this host's scheduled calls (node/runserver.py).

It holds a flock on a file in the data directory, which the kernel releases however the process exits.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftlog.raft.log.access import own_as_directory

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

RUNSERVER: Final = "runserver"


class RunserverLock:
    """A file lock that shows that `runserver` runs the scheduled calls. Only one thread may use it."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / RUNSERVER
        self._descriptor = -1

    def renew(self) -> None:
        """Take the lock if possible. The directory may not exist yet, or have been replaced since the last call."""
        with suppress(OSError):
            if self._descriptor >= 0 and not self._is_in_place():
                os.close(self._descriptor)
                self._descriptor = -1
            if self._descriptor < 0:
                self._descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
                own_as_directory(self._descriptor, str(self._path))
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def _is_in_place(self) -> bool:
        return self._path.exists() and os.path.samestat(self._path.stat(), os.fstat(self._descriptor))


def is_runserver_running(directory: Path) -> bool:
    try:
        with (directory / RUNSERVER).open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            fcntl.flock(file, fcntl.LOCK_UN)  # closing alone would leave it to a child that was forked meanwhile
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
