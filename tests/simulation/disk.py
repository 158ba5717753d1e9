"""A disk in memory that forgets like a real one: `raft.log.filesystem.FileSystem` for the simulation.

A crash keeps the promises of `raft/log/filesystem.py`, and no others:

1. Synced bytes of a file are there. Each sector of 512 bytes that was written later may be there or not. A sector
   itself is
   never torn.
2. A creation, rename or removal may be lost if its directory was not synced.
3. A new size of a file may be lost like a write. Directories are never lost.

Tests and the simulation switch on these faults:

- `fail_syncs`: each fsync raises EIO. As in Linux, reads still show the data, but a later sync does not write it.
- `free_bytes`: a write beyond this limit raises ENOSPC.
- `crash_at_call(n)`: power is lost, or the process is killed, in the n-th call that changes the disk.
- `latency`: seconds of virtual time for each sync. The disk adds them up in `waited`, and the simulation lets them
  pass.
- `stalled_for()`: the seconds until a stall ends, before which no sync completes.

Not thread-safe. After crash(), earlier files and locks raise Crashed.
"""

import errno
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from raftlog.exceptions.storage import DirectoryInUse
from raftlog.raft.log.filesystem import SECTOR_BYTES

UNLIMITED: Final = 1 << 62


class Crashed(BaseException):
    """Power was lost inside a call. This is not an Exception, so that no error handler can catch it."""


class Killed(Crashed):
    """The process was killed inside a call. The machine continues."""


@dataclass(slots=True)
class Change:
    """One unsynced change of a file: bytes at an offset, or (data None) a new size."""

    offset: int
    data: bytes | None


@dataclass(slots=True, eq=False)
class Inode:
    """The content of one file, as a process sees it and as it is on the disk."""

    seen: bytearray = field(default_factory=bytearray)  # the content that a read returns
    durable: bytearray = field(default_factory=bytearray)  # the content that survives a crash
    pending: list[Change] = field(default_factory=list)

    def change(self, change: Change) -> None:
        apply_change(self.seen, change)
        self.pending.append(change)

    def sync(self) -> None:
        for change in self.pending:
            apply_change(self.durable, change)
        self.pending.clear()

    def clone(self) -> Inode:
        return Inode(self.seen[:], self.durable[:], self.pending[:])


def apply_change(content: bytearray, change: Change) -> None:
    size = len(content)
    if change.data is None:
        if change.offset < size:
            del content[change.offset :]
        else:
            content.extend(bytes(change.offset - size))
        return
    if change.offset > size:
        content.extend(bytes(change.offset - size))
    content[change.offset : change.offset + len(change.data)] = change.data


# A directory change that is not synced: each name with its new file, or None if the name is gone.
_Renaming = list[tuple[str, Inode | None]]


class SimulatedDisk:
    """One node's disk. It outlives the node's crashes. `crash()` makes one."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.fail_syncs = False
        self.free_bytes = UNLIMITED
        self.latency = 0.0
        self.stalled_for: Callable[[], float] = lambda: 0.0
        self.waited = 0.0
        self.syncs = 0
        self.calls = 0  # calls that change the disk
        # For traces: called before each call that changes the disk, for example with ("create", path).
        self.watch: Callable[[str, str], None] | None = None
        # How often a process of this disk has ended. Files and locks of an earlier one no longer work.
        self._epoch = 0
        self._crash_at = 0  # the number of the call that raises `_crash_error`; 0: none does
        self._crash_error = Crashed
        # The next write of more than one sector is torn: power is lost, and each of its sectors may be there or not.
        self.tear_next_write = False
        # The directories as a process sees them, as a crash would leave them, and the changes between the two.
        self._names: dict[str, Inode] = {}
        self._durable_names: dict[str, Inode] = {}
        self._pending_names: list[_Renaming] = []
        self._directories = {"/", ""}
        self._locks: set[str] = set()

    # Faults

    def crash_at_call(self, calls: int, *, power: bool = True) -> None:
        """Crash in the `calls`-th call that changes the disk (1: the next one). 0 cancels the crash."""
        self._crash_at = self.calls + calls if calls else 0
        self._crash_error = Crashed if power else Killed

    def crash(self) -> None:
        """Lose power. Chance decides which unsynced changes stay."""
        rng = self.rng
        self._epoch += 1
        self._crash_at = 0
        self._locks.clear()
        torn, self.tear_next_write = self.tear_next_write, False
        keep = rng.choice((0.0, 0.0, 0.5, 0.9, 1.0))
        for renaming in self._pending_names:
            if rng.random() < keep:
                _rename(self._durable_names, renaming)
        self._pending_names.clear()
        # In the order of their creation. The order of a set varies, and the same seed must lose the same bytes.
        for inode in dict.fromkeys([*self._durable_names.values(), *self._names.values()]):
            if inode.pending:
                self._settle(inode, 0.5 if torn else rng.choice((0.0, 0.5, 0.9, 1.0)))
            inode.seen = bytearray(inode.durable)
        self._names = dict(self._durable_names)

    def kill(self) -> None:
        """End the process but not the machine: what was written is still in the page cache, and still not synced."""
        self._epoch += 1
        self._crash_at = 0
        self._locks.clear()

    def _settle(self, inode: Inode, keep: float) -> None:
        """Let each sector of each unsynced change reach the disk with probability `keep`."""
        rng = self.rng
        for change in inode.pending:
            if change.data is None:
                if rng.random() < keep:
                    apply_change(inode.durable, change)
                continue
            start, end = change.offset, change.offset + len(change.data)
            while start < end:
                stop = min(end, (start // SECTOR_BYTES + 1) * SECTOR_BYTES)
                if rng.random() < keep:
                    apply_change(
                        inode.durable, Change(start, change.data[start - change.offset : stop - change.offset])
                    )
                start = stop
        inode.pending.clear()

    def damage(self, rng: random.Random) -> str:
        """Flip one written bit: in the last sector of some file, or anywhere in it. Returns its place.

        Call it after crash(), because it damages only durable data.
        """
        written = [path for path, inode in self._names.items() if inode.durable.strip(b"\0")]
        if not written:
            return ""
        path = rng.choice(sorted(written))
        inode = self._names[path]
        end = len(inode.durable.rstrip(b"\0"))
        start = max(0, end - SECTOR_BYTES) if rng.random() < 0.6 else 0
        offset = rng.choice([each for each in range(start, end) if inode.durable[each]])
        inode.durable[offset] ^= 1 << rng.randrange(8)
        inode.seen = bytearray(inode.durable)
        return f"{path} at {offset}"

    def durable_files(self) -> dict[str, bytes]:
        """The files as they are after a loss of power that keeps only synced data."""
        return {path: bytes(inode.durable) for path, inode in self._durable_names.items()}

    def become(self, files: dict[str, bytes]) -> None:
        """Replace all files by these, durably. Call it after crash()."""
        self._names = {}
        for path, content in files.items():
            inode = self._names[path] = Inode()
            inode.change(Change(0, content))
            inode.sync()
        self._durable_names = dict(self._names)

    @property
    def used_bytes(self) -> int:
        return sum(len(inode.seen) for inode in self._names.values())

    # FileSystem

    def create(self, path: str, size: int) -> SimulatedFile:
        if path in self._names:
            raise FileExistsError(errno.EEXIST, "File exists", path)
        self._need_directory(path)
        self._need_room(size, path)
        inode = Inode()

        def make() -> None:
            inode.change(Change(size, None))
            self._change_names([(path, inode)])

        self._call("create", path, make)
        return SimulatedFile(self, inode, path, True)

    def open(self, path: str, *, writable: bool = False) -> SimulatedFile:
        return SimulatedFile(self, self._find(path), path, writable)

    def exists(self, path: str) -> bool:
        return path in self._names or path.rstrip("/") in self._directories

    def free_space(self, path: str) -> int:
        return self.free_bytes

    def list_directory(self, path: str) -> list[str]:
        path = path.rstrip("/")
        if path not in self._directories:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)
        prefix = f"{path}/"
        names = {name[len(prefix) :] for name in (*self._names, *self._directories) if name.startswith(prefix)}
        return sorted(name for name in names if name and "/" not in name)

    def rename(self, old: str, new: str) -> None:
        inode = self._find(old)
        self._call("rename", new, lambda: self._change_names([(old, None), (new, inode)]))

    def remove(self, path: str) -> None:
        self._find(path)
        self._call("remove", path, lambda: self._change_names([(path, None)]))

    def make_directory(self, path: str) -> None:
        parts = path.rstrip("/").split("/")
        for count in range(1, len(parts) + 1):
            self._directories.add("/".join(parts[:count]))

    def sync_directory(self, path: str) -> None:
        self._call("sync_directory", path, lambda: self._sync_names(f"{path.rstrip('/')}/"))

    def lock(self, path: str) -> SimulatedLock:
        if path in self._locks:
            raise DirectoryInUse(f"{path} is locked by another node of this simulation")
        self._locks.add(path)
        if path not in self._names:
            inode = self._names[path] = self._durable_names[path] = Inode()
            inode.sync()
        return SimulatedLock(self, path)

    # Inside

    def _find(self, path: str) -> Inode:
        try:
            return self._names[path]
        except KeyError:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", path) from None

    def _need_directory(self, path: str) -> None:
        if path.rpartition("/")[0] not in self._directories:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)

    def _need_room(self, size: int, path: str) -> None:
        if size > 0 and self.free_bytes < UNLIMITED and size > self.free_bytes:
            raise OSError(errno.ENOSPC, "No space left on device", path)

    def _change_names(self, renaming: _Renaming) -> None:
        _rename(self._names, renaming)
        self._pending_names.append(renaming)

    def _sync_names(self, prefix: str) -> None:
        self._wait_for_sync(prefix)
        later: list[_Renaming] = []
        for renaming in self._pending_names:
            if renaming[0][0].startswith(prefix):
                _rename(self._durable_names, renaming)
            else:
                later.append(renaming)
        self._pending_names = later

    def _wait_for_sync(self, path: str) -> None:
        self.syncs += 1
        self.waited = max(self.waited, self.stalled_for()) + self.latency
        if self.fail_syncs:
            raise OSError(errno.EIO, "Input/output error", path)

    def _call(self, name: str, path: str, change: Callable[[], None]) -> None:
        """One call that changes something; power may be lost in it."""
        self.calls += 1
        if self.watch is not None:
            self.watch(name, path)
        if self.calls != self._crash_at:
            change()
            return
        if self.rng.random() < 0.5:
            change()
        raise self._crash_error(f"in {name} of {path}")


def _rename(names: dict[str, Inode], renaming: _Renaming) -> None:
    for path, inode in renaming:
        if inode is None:
            names.pop(path, None)
        else:
            names[path] = inode


class SimulatedFile:
    """An open file of a SimulatedDisk."""

    __slots__ = ("_disk", "_epoch", "_inode", "_path", "_writable")

    def __init__(self, disk: SimulatedDisk, inode: Inode, path: str, writable: bool) -> None:
        self._disk = disk
        self._inode = inode
        self._path = path
        self._writable = writable
        self._epoch = disk._epoch

    def pread(self, size: int, offset: int) -> bytes:
        self._need_alive()
        return bytes(self._inode.seen[offset : offset + size])

    def pwrite(self, data: bytes | bytearray | memoryview, offset: int) -> None:
        content = bytes(data)
        disk, inode = self._disk, self._inode
        self._need_writable()
        disk._need_room(offset + len(content) - len(inode.seen), self._path)
        disk._call("pwrite", self._path, lambda: inode.change(Change(offset, content)))
        if disk.tear_next_write and len(content) > SECTOR_BYTES:
            raise Crashed(f"in the middle of a write to {self._path}")

    def size(self) -> int:
        self._need_alive()
        return len(self._inode.seen)

    def sync(self) -> None:
        self._need_alive()
        self._disk._call("sync", self._path, self._sync)

    def _sync(self) -> None:
        disk, inode = self._disk, self._inode
        if disk.fail_syncs:
            disk._settle(inode, disk.rng.choice((0.0, 0.5)))
        disk._wait_for_sync(self._path)
        inode.sync()

    def is_at(self, path: str) -> bool:
        return True  # nothing but the node changes a simulated directory

    def close(self) -> None:
        pass

    def _need_alive(self) -> None:
        if self._epoch != self._disk._epoch:
            raise Crashed(f"{self._path} was opened before a crash")

    def _need_writable(self) -> None:
        self._need_alive()
        if not self._writable:
            raise OSError(errno.EBADF, "Bad file descriptor", self._path)


class SimulatedLock:
    """A lock of a SimulatedDisk."""

    __slots__ = ("_disk", "_epoch", "_path")

    def __init__(self, disk: SimulatedDisk, path: str) -> None:
        self._disk = disk
        self._path = path
        self._epoch = disk._epoch

    def release(self) -> None:
        if self._epoch == self._disk._epoch:
            self._disk._locks.discard(self._path)
