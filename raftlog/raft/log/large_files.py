"""Writes and removes large files in small steps, so that the log's syncs never wait for long (rule: large files).

Flushing only limits how much the disk has to do at once. A file that must be durable still needs its final sync. An
error of a flush is always raised, because that final sync might not report it again.
"""

import contextlib
import io
import os
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final, Literal

from raftlog.raft.log.filesystem import sync_file

FLUSH_BYTES: Final = 8 << 20  # a cloud volume of 125 MB/s writes this in 70 ms
TRUNCATE_BYTES: Final = 32 << 20


def flush_file(path: str | Path) -> None:
    """Flush the file if it exists. This drops the process's POSIX locks on it, so never pass a database in use."""
    with contextlib.suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
        sync_file(file.fileno())


class Flusher:
    """Calls `flush` after every FLUSH_BYTES, in the writer's thread, which therefore cannot outrun the disk."""

    def __init__(self, flush: Callable[[], None]) -> None:
        self._flush = flush
        self._unflushed_bytes = 0

    def wrote(self, size: int) -> None:
        self._unflushed_bytes += size
        if self._unflushed_bytes >= FLUSH_BYTES:
            self._unflushed_bytes = 0
            self._flush()


class _FlushedFile(io.FileIO):
    def __init__(self, file: Path | int, mode: str) -> None:
        super().__init__(file, mode)
        self._flusher = Flusher(partial(sync_file, self.fileno()))

    def write(self, data: Any, /) -> int:
        size = super().write(data)
        self._flusher.wrote(size)
        return size


def open_flushed(file: Path | int, mode: Literal["wb", "r+b"]) -> BinaryIO:
    """Open a file that is flushed to disk in steps while it is written."""
    raw = _FlushedFile(file, mode)
    return io.BufferedRandom(raw) if raw.readable() else io.BufferedWriter(raw)


@contextlib.contextmanager
def temporary_file(directory: Path) -> Iterator[BinaryIO]:
    """Yield a private file without a name, which is flushed and freed in steps."""
    with tempfile.TemporaryFile(dir=directory) as original:
        try:
            with open_flushed(os.dup(original.fileno()), "r+b") as file:
                yield file
        finally:
            free_in_steps(original.fileno())


def remove_in_steps(path: Path) -> None:
    """Remove the file if it exists. Unlike after unlink(), whoever still has it open can no longer read all of it."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(OSError):  # a file that cannot be opened may still be removable
            file = stack.enter_context(path.open("r+b", buffering=0))
            stack.callback(free_in_steps, file.fileno())
        path.unlink(missing_ok=True)


def truncate_in_steps(descriptor: int, size: int) -> None:
    """Shrink a file to `size` bytes. The last step is not synced."""
    for step in range(os.fstat(descriptor).st_size - TRUNCATE_BYTES, size, -TRUNCATE_BYTES):
        os.ftruncate(descriptor, step)
        sync_file(descriptor)
    os.ftruncate(descriptor, size)


def free_in_steps(descriptor: int) -> None:
    """Shrink a file unless it still has a name. After an error, closing it frees the rest."""
    with contextlib.suppress(OSError):
        if os.fstat(descriptor).st_nlink == 0:
            truncate_in_steps(descriptor, 0)
