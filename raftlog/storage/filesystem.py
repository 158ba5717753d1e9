"""`FileSystem`: the calls by which storage reads and writes the log, the hard state and the metadata.

`FileSystem` and `File` are protocols, with an implementation on the operating system. Tests implement them too: over a
disk that loses and reorders writes (`tests.simulation.disk`), and over one that fails on command
(`tests.torture.disk_faults`).

Storage relies on these promises after a crash, and on nothing else:

1. The bytes of a file survive once `File.sync()` has returned. Before that, any sector of 512 bytes may have reached
   the disk or not, in any order. A sector is never torn.
2. `create`, `rename` and `remove` survive once `sync_directory()` of their directory has returned.
3. A file's size survives `File.sync()` (fdatasync writes the size if reading the data needs it).
4. A rename is atomic: after a crash the new name is the old file or the new one.
"""

from __future__ import annotations

import errno
import fcntl
import os
import weakref
from typing import Final, Protocol, TypeAlias

from raftlog.exceptions import DirectoryInUse
from raftlog.storage.access import own_as_directory

SECTOR_BYTES: Final = 512
Buffer: TypeAlias = bytes | bytearray | memoryview
_ZEROS: Final = bytes(1 << 20)
_sync_data: Final = getattr(os, "fdatasync", os.fsync)
# Errors by which some C libraries and file systems say that they cannot reserve space.
_NO_RESERVING: Final = frozenset({errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS})


class File(Protocol):
    """An open file. One thread writes at a time; `pread` may be called from any thread."""

    def pread(self, size: int, offset: int) -> bytes:
        """Up to `size` bytes from `offset`; fewer only at the end of the file. Raises OSError."""

    def pwrite(self, data: Buffer, offset: int) -> None:
        """Write all of `data` at `offset`. Raises OSError; then a part of it may have been written."""

    def size(self) -> int:
        """Bytes in the file."""

    def sync(self) -> None:
        """Make everything written to this file durable (fdatasync). After an OSError the file must not be used."""

    def close(self) -> None:
        """Idempotent. No other thread may be using the file: the number of its descriptor may soon mean another one.

        Where readers may be at work, nobody calls this. The last of them to drop its reference closes the file.
        """


class Lock(Protocol):
    """A held lock on a path, until `release()` or the end of the process."""

    def release(self) -> None: ...


class FileSystem(Protocol):
    """Paths are strings, joined with "/". Errors are OSErrors, with their errno."""

    def create(self, path: str, size: int) -> File:
        """A new file of `size` zero bytes whose space is reserved, open for writing.

        Raises FileExistsError if `path` exists, and OSError with ENOSPC if there is no room. Then no file is left
        behind.
        """

    def open(self, path: str, *, writable: bool = False) -> File:
        """Raises FileNotFoundError."""

    def exists(self, path: str) -> bool: ...

    def list_directory(self, path: str) -> list[str]:
        """Names in the directory, sorted. Raises FileNotFoundError."""

    def rename(self, old: str, new: str) -> None:
        """Atomically; replaces `new` if it exists."""

    def remove(self, path: str) -> None: ...

    def make_directory(self, path: str) -> None:
        """With parents, mode 0700. It may exist. Under root, it goes to the owner of its parent."""

    def sync_directory(self, path: str) -> None:
        """Make creations, renames and removals in this directory durable."""

    def lock(self, path: str) -> Lock:
        """Take an exclusive lock, without waiting. Raises DirectoryInUse, naming the holder's pid."""


class RealFile:
    """A file of the operating system.

    The first write into reserved space costs a journal commit on ext4 and others, which doubles the price of its sync.
    So such a write also writes up to 1 MiB of zeros behind itself. The next thousands of small writes then find written
    space.
    """

    def __init__(self, path: str, descriptor: int, written_end: int, size: int) -> None:
        self.path = path
        self._descriptor = descriptor  # -1 after close(), which no other thread may overlap
        # From here to `_size` the file is reserved space: zeros that were never written. Changes: the writing thread.
        self._written_end = written_end
        self._size = size

    def reserve(self) -> None:
        """Take the space of a new file, so that an append cannot run out of it. Raises OSError."""
        if hasattr(os, "posix_fallocate"):
            try:
                if self._size:
                    os.posix_fallocate(self._descriptor, 0, self._size)
                return
            except OSError as error:
                if error.errno not in _NO_RESERVING:
                    raise
        for offset in range(0, self._size, len(_ZEROS)):
            self._write_rest(memoryview(_ZEROS)[: self._size - offset], offset)
        self._written_end = self._size

    def pread(self, size: int, offset: int) -> bytes:
        data = os.pread(self._descriptor, size, offset)
        # A signal or Linux' limit of 2 GiB may cut a read short.
        while 0 < len(data) < size and (more := os.pread(self._descriptor, size - len(data), offset + len(data))):
            data += more
        return data

    def pwrite(self, data: Buffer, offset: int) -> None:
        end = offset + len(data)
        written = os.pwrite(self._descriptor, data, offset)
        if offset + written < end:
            self._write_rest(memoryview(data)[written:], offset + written)
        if end > self._written_end:
            zeros = min(len(_ZEROS), self._size - end)
            if zeros > 0:
                self._write_rest(memoryview(_ZEROS)[:zeros], end)
                end += zeros
            self._written_end = end

    def _write_rest(self, data: memoryview, offset: int) -> None:
        while len(data):
            written = os.pwrite(self._descriptor, data, offset)
            if written == 0:
                raise OSError(errno.ENOSPC, "the file took no more bytes", self.path)
            data = data[written:]
            offset += written

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def sync(self) -> None:
        _sync_data(self._descriptor)

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def __del__(self) -> None:
        self.close()


class RealLock:
    """flock() on a file that names its holder. A forked child does not hold it."""

    def __init__(self, descriptor: int) -> None:
        # Open and locked until release() sets it to -1. No lock guards it: only the folder's owner releases, or a
        # forked child, which has one thread.
        self._descriptor = descriptor
        _held_locks.add(self)

    def release(self, *, in_child: bool = False) -> None:
        """A forked child only closes its copy of the descriptor, so that the parent keeps the lock."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            if not in_child:
                fcntl.flock(descriptor, fcntl.LOCK_UN)  # a child between fork and exec may have the descriptor, too
            os.close(descriptor)  # the file stays, harmless


# Every RealLock of this process adds itself, and stays until it is collected. A forked child gives them up.
_held_locks: weakref.WeakSet[RealLock] = weakref.WeakSet()


def _leave_locks_to_the_parent() -> None:
    for lock in list(_held_locks):
        lock.release(in_child=True)


os.register_at_fork(after_in_child=_leave_locks_to_the_parent)


class RealFileSystem:
    """The operating system's files."""

    def create(self, path: str, size: int) -> File:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        file = RealFile(path, descriptor, 0, size)
        try:
            own_as_directory(descriptor, path)
            file.reserve()
        except OSError:
            file.close()
            os.unlink(path)
            raise
        return file

    def open(self, path: str, *, writable: bool = False) -> File:
        descriptor = os.open(path, (os.O_RDWR if writable else os.O_RDONLY) | os.O_CLOEXEC)
        size = os.fstat(descriptor).st_size
        return RealFile(path, descriptor, _written_end(descriptor, size) if writable else size, size)

    def exists(self, path: str) -> bool:
        return os.path.exists(path)

    def list_directory(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new)

    def remove(self, path: str) -> None:
        os.unlink(path)

    def make_directory(self, path: str) -> None:
        os.makedirs(path, mode=0o700, exist_ok=True)
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        own_as_directory(descriptor, path)
        os.close(descriptor)

    def sync_directory(self, path: str) -> None:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def lock(self, path: str) -> Lock:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        own_as_directory(descriptor, path)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
            os.close(descriptor)
            # The caller says what to do: `manage.py raft` wants that process to end, others wait and try again.
            raise DirectoryInUse(
                f"{path} is locked by process {holder or 'unknown'}, a node or another `manage.py raft`"
            ) from None
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode("ascii"), 0)
        return RealLock(descriptor)


def _written_end(descriptor: int, size: int) -> int:
    """The end of the written space, if the file system can tell; else `size`."""
    hole = 0
    try:
        while hole < size:
            hole = os.lseek(descriptor, os.lseek(descriptor, hole, os.SEEK_DATA), os.SEEK_HOLE)
    except OSError as error:
        if error.errno != errno.ENXIO:  # ENXIO: no data after the last hole. Other errors: it cannot tell
            return size
    return hole
