"""The file system interface through which the log, the hard state and the metadata are read and written.

`FileSystem` and `File` are protocols. Besides the real implementation here, the tests have one that loses and reorders
writes (`tests.simulation.disk`) and one that fails on demand (`tests.torture.disk_faults`).

Storage relies on only these guarantees after a crash:

1. A file's contents are durable once `File.sync()` has returned. Until then, 512-byte sectors may reach the disk in any
   order or not at all, but a sector is never torn.
2. `create`, `rename` and `remove` are durable once `sync_directory()` has returned for their directory.
3. `File.sync()` also makes the file's size durable (fdatasync writes the size if it is needed to read the data).
4. A rename is atomic: after a crash, the new name refers to either the old file or the new one.
"""

import errno
import os
import shutil
import sys
import weakref
from pathlib import Path
from typing import Final, Protocol

from raftlog.exceptions.storage import DirectoryInUse
from raftlog.raft.log.access import make_directories, own_as_directory
from raftlog.utils import forks

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

SECTOR_BYTES: Final = 512
type Buffer = bytes | bytearray | memoryview
_ZEROS: Final = bytes(1 << 20)
# The errors with which a file system, such as a network share, reports that it lacks F_FULLFSYNC.
_NO_FULL_SYNC: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY})
# The errors with which C libraries and file systems report that they cannot preallocate space.
_NO_RESERVING: Final = frozenset({errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS})


class File(Protocol):
    """An open file. One thread writes at a time; `pread` may be called from any thread."""

    def pread(self, size: int, offset: int) -> bytes:
        """Read up to `size` bytes from `offset`, and fewer only at the end of the file. Raises OSError."""

    def pwrite(self, data: Buffer, offset: int) -> None:
        """Write all of `data` at `offset`. On OSError, part of the data may have been written."""

    def size(self) -> int:
        """Return the file size in bytes."""

    def sync(self) -> None:
        """Make everything written to this file durable (fdatasync). After an OSError the file must not be used."""

    def is_at(self, path: str) -> bool:
        """Return whether `path` names this file now, with one system call. Any thread may ask. Raises OSError."""

    def close(self) -> None:
        """Close the file. Idempotent. No other thread may be using the file, because the descriptor may be reused.

        If there may be concurrent readers, don't call this. The file closes when its last reference is dropped.
        """


class PathLock(Protocol):
    """A held lock on a path, until `release()` or the end of the process."""

    def release(self) -> None: ...


class FileSystem(Protocol):
    """Paths are strings, joined with "/". Errors are OSErrors, with their errno."""

    def create(self, path: str, size: int) -> File:
        """Create a preallocated file of `size` zero bytes and open it for writing.

        Raises FileExistsError if `path` exists, or OSError with ENOSPC if the disk is full. No file is left behind.
        """

    def open(self, path: str, *, writable: bool = False) -> File:
        """Open an existing file. Raises FileNotFoundError."""

    def exists(self, path: str) -> bool: ...

    def free_space(self, path: str) -> int:
        """Return the bytes that this user can still write on the disk of a directory."""

    def list_directory(self, path: str) -> list[str]:
        """Return the names in the directory, sorted. Raises FileNotFoundError."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing `new` if it exists."""

    def remove(self, path: str) -> None: ...

    def make_directory(self, path: str) -> None:
        """Create a directory and its parents with mode 0700, if missing.

        Root transfers each new directory to its parent's owner.
        """

    def sync_directory(self, path: str) -> None:
        """Make creations, renames and removals in this directory durable."""

    def lock(self, path: str) -> PathLock:
        """Take an exclusive lock, without waiting. Raises DirectoryInUse, naming the holder's pid."""


class RealFile:
    """A file on the real file system.

    On ext4 and others, the first write to preallocated space needs a journal commit, which doubles the cost of the
    sync. Such a write is therefore followed by up to 1 MiB of zeros, so that the next few thousand small writes land in
    space that has already been written.
    """

    def __init__(self, path: str, descriptor: int, written_end: int, size: int) -> None:
        self.path = path
        self._descriptor = descriptor  # -1 after close(), which must not run concurrently with other calls
        # From here to `_size`, the file is preallocated but unwritten. Only the writing thread changes this.
        self._written_end = written_end
        self._size = size
        self._identity = os.fstat(descriptor)

    def reserve(self) -> None:
        """Preallocate a new file, so that appends cannot run out of space. Raises OSError."""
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
        # A signal or Linux's 2 GiB limit may cause a short read.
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
                raise OSError(errno.ENOSPC, "no more bytes could be written", self.path)
            data = data[written:]
            offset += written

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def sync(self) -> None:
        _sync_data(self._descriptor)

    def is_at(self, path: str) -> bool:
        try:
            return os.path.samestat(os.stat(path), self._identity)
        except FileNotFoundError, NotADirectoryError:
            return False

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def __del__(self) -> None:
        self.close()


class RealLock:
    """flock() on a file that names its holder. A forked child does not hold the lock."""

    def __init__(self, descriptor: int) -> None:
        # Open and locked until release() sets this to -1. This needs no mutex, because only the directory's owner or a
        # single-threaded forked child calls release().
        self._descriptor = descriptor
        _held_locks.add(self)

    def release(self, *, in_child: bool = False) -> None:
        """Release the lock.

        A forked child only closes its copy of the descriptor, so that the parent keeps the lock.
        """
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            if not in_child:
                fcntl.flock(descriptor, fcntl.LOCK_UN)  # a child between fork and exec may have the descriptor, too
            os.close(descriptor)  # the file stays, harmless


# Every live RealLock in this process, so that a forked child can close its copies.
_held_locks: weakref.WeakSet[RealLock] = weakref.WeakSet()


def _leave_locks_to_the_parent() -> None:
    for lock in list(_held_locks):
        lock.release(in_child=True)


forks.in_child(_leave_locks_to_the_parent)


def sync_file(descriptor: int) -> None:
    """Make a file's contents and metadata durable, but not its name.

    On macOS, fsync() leaves the data in the drive's cache, and only F_FULLFSYNC makes it survive a power failure.
    """
    if hasattr(fcntl, "F_FULLFSYNC"):
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in _NO_FULL_SYNC:  # after an I/O error, a second sync could succeed without the data
                raise
    os.fsync(descriptor)


def _sync_data(descriptor: int) -> None:
    """Make a file's contents durable.

    Unlike sync_file(), skip metadata such as the modification time where the system can.
    """
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


class RealFileSystem:
    """The operating system's file system."""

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

    def free_space(self, path: str) -> int:
        return shutil.disk_usage(path).free

    def list_directory(self, path: str) -> list[str]:
        return sorted(os.listdir(path))

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new)

    def remove(self, path: str) -> None:
        os.unlink(path)

    def make_directory(self, path: str) -> None:
        make_directories(Path(path), 0o700)

    def sync_directory(self, path: str) -> None:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)

    def lock(self, path: str) -> PathLock:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
        own_as_directory(descriptor, path)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
            os.close(descriptor)
            # The caller adds the advice: `manage.py raft` needs that process to exit, while others wait and retry.
            raise DirectoryInUse(
                f"{path} is locked by process {holder or 'unknown'}, a node or another `manage.py raft`"
            ) from None
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode("ascii"), 0)
        return RealLock(descriptor)


def _written_end(descriptor: int, size: int) -> int:
    """Return the end of the written space, or `size` if the file system cannot report it."""
    hole = 0
    try:
        while hole < size:
            hole = os.lseek(descriptor, os.lseek(descriptor, hole, os.SEEK_DATA), os.SEEK_HOLE)
    except OSError as error:
        if error.errno != errno.ENXIO:  # ENXIO: no data after the last hole. Other errors: the file system cannot tell
            return size
    return hole
