"""Shows the node which work is open on its host, so that it can wait before it stops (rule: graceful shutdown).

Work holds a shared lock on a file in the data directory. Unlike a process ID, the lock means the same in every
container, and the kernel releases it if the process dies.
"""

import functools
import os
import sys
import weakref
from collections.abc import Iterator
from pathlib import Path

from django.core.exceptions import ImproperlyConfigured

from raftlog.conf import current_settings
from raftlog.raft.log.markers import OPEN_WORK
from raftlog.utils.blocks import block

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl


class OpenWork:
    """Holds the lock until end() or garbage collection. Work must never wait or fail for it, so it may be missing."""

    __slots__ = ("__weakref__", "_close", "_descriptor", "_pid", "is_shown")

    def __init__(self, marker: str = OPEN_WORK) -> None:
        self._pid = os.getpid()
        self.is_shown = False
        try:
            self._descriptor = os.open(f"{own_data_dir()}/{marker}", os.O_RDONLY)
        except OSError, ImproperlyConfigured:
            return
        # Unlike __del__(), this does not run again after end(). Python ignores what a signal handler raises in a
        # finalizer, so one that ran after each transaction could swallow a task's time limit.
        self._close = weakref.finalize(self, os.close, self._descriptor)
        self._close.atexit = False
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            self._close()
            return
        self.is_shown = True

    def end(self) -> None:
        """Release the lock and close its file.

        Closing the file is not enough if the work has forked, because the child shares the lock.
        """
        if self.is_shown and self._pid == os.getpid():
            self.is_shown = False
            fcntl.flock(self._descriptor, fcntl.LOCK_UN)
            self._close()


@functools.cache
def own_data_dir() -> Path:
    """Return the absolute path of this host's data directory. Raises ImproperlyConfigured."""
    return current_settings().data_dir.absolute()


def is_locked(descriptor: int) -> bool:
    """Return whether any work holds its lock on an open marker. If none does, the caller gets the exclusive lock."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False


def has_work(data_dir: Path, marker: str) -> bool:
    """Return whether any work holds its lock on a marker at this moment. Raises OSError."""
    try:
        with (data_dir / marker).open("rb") as file:
            return is_locked(file.fileno())
    except FileNotFoundError:
        return False


@block
def delay_shutdown() -> Iterator[None]:
    """Make this host's node wait for the end of a block before it stops, for at most `SHUTDOWN_TIMEOUT` seconds.

    A node already waits for requests, transactions and locks. Use this for other work, such as a task that calls a
    payment provider and then saves the result, if the node and the task worker get SIGTERM at the same time. It
    also decorates a function or a coroutine function, as `@raftlog.delay_shutdown()`. It never blocks, and
    does nothing without a node.
    """
    work = OpenWork()
    try:
        yield
    finally:
        work.end()
