"""A process that waits for a folder's lock shows its interest, so that the owner can let the lock go.

It holds a shared flock on a file beside the lock. The kernel releases it when the process ends, in whatever way.
"""

from __future__ import annotations

import fcntl
import os
from typing import Final

from raftlog.storage.access import own_as_directory

WANTED: Final = "wanted"


class Interest:
    """The waiting process uses it as a context manager; the owner asks `is_shown()`. The folder must exist."""

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        self._path = os.path.join(directory, WANTED)
        self._descriptor = -1  # open inside the `with` block, else -1. Only the waiting thread uses it

    def __enter__(self) -> Interest:
        self._descriptor = self._open()
        fcntl.flock(self._descriptor, fcntl.LOCK_SH)
        return self

    def __exit__(self, *exc_info: object) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        os.close(descriptor)

    def is_shown(self) -> bool:
        """Whether another process (or another Interest of this one) waits."""
        descriptor = self._open()
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        finally:
            os.close(descriptor)
        return False

    def _open(self) -> int:
        descriptor = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        own_as_directory(descriptor, self._path)
        return descriptor
