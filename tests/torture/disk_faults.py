"""Disk faults for tests of real processes: a file system that fails, fills, slows down or hangs on command.

Settings of a test's nodes call `meet_faults()`. Then RAFTLOG_TEST_STORAGE_FAULTS may name a JSON file, which each call
to the disk looks at first. So a test changes the disk of a running node:

- `{"sync": {"errno": "EIO"}}`: every sync fails. "write" and "create" work the same way.
- `{"write": {"errno": "ENOSPC"}}`: the disk is full. The hard state can still be written, since its space is reserved.
- `{"sync": {"delay": 0.05}}`: each sync takes so many seconds longer.
- `{"sync": {"stall": true}}`: the disk hangs until the file changes.
- `{"sync": {"errno": "EIO", "match": ".segment"}}`: the fault is for paths that contain this text only.
- `{}`: the disk works, as without the file.
"""

import errno
import os
import time
from typing import Any, Final

import msgspec

import raftlog.raft.log.storage
from raftlog.raft.log.data_directory import HARD_STATE
from raftlog.raft.log.filesystem import Buffer, File, FileSystem, RealFileSystem

ENVIRONMENT_VARIABLE: Final = "RAFTLOG_TEST_STORAGE_FAULTS"
_NO_ROOM: Final = frozenset({errno.ENOSPC, errno.EDQUOT})
_STALL_POLL: Final = 0.01  # seconds


def meet_faults() -> None:
    """Let this process open its log through a file system with faults, if the environment variable is set."""
    if control := os.environ.get(ENVIRONMENT_VARIABLE):
        vars(raftlog.raft.log.storage)["RealFileSystem"] = lambda: FaultyFileSystem(RealFileSystem(), control)


class FaultControl:
    """Reads the control file when it has changed, and carries out what it says."""

    def __init__(self, path: str) -> None:
        self._path = path
        # Time, size and inode of the file as it was last read, and what it said. Any thread may read it again, since
        # each gets the same contents.
        self._stamp: tuple[int, int, int] | None = None
        self._faults: dict[str, dict[str, Any]] = {}

    def meet(self, operation: str, path: str) -> None:
        """Delay, hang or raise OSError as the control file says for this operation ("write", "sync", "create")."""
        fault = self._fault(operation, path)
        if delay := fault.get("delay"):
            time.sleep(delay)
        while fault.get("stall"):
            time.sleep(_STALL_POLL)
            fault = self._fault(operation, path)
        if name := fault.get("errno"):
            number = getattr(errno, name)
            if number in _NO_ROOM and operation == "write" and path.endswith(f"/{HARD_STATE}"):
                return
            raise OSError(number, f"{os.strerror(number)} (on command of {ENVIRONMENT_VARIABLE})", path)

    def _fault(self, operation: str, path: str) -> dict[str, Any]:
        self._reload()
        fault = self._faults.get(operation)
        return fault if fault and fault.get("match", "") in path else {}

    def _reload(self) -> None:
        try:
            found = os.stat(self._path)
            stamp = (found.st_mtime_ns, found.st_size, found.st_ino)
            if stamp == self._stamp:
                return
            with open(self._path, "rb") as file:
                self._faults = msgspec.json.decode(file.read() or b"{}", type=dict[str, dict[str, Any]])
            self._stamp = stamp
        except FileNotFoundError:
            self._stamp, self._faults = None, {}
        except msgspec.DecodeError:
            self._stamp = None  # the test is just writing it: the next call reads it whole


class FaultyFile:
    """A file whose writes and syncs meet faults. All else is the real file's."""

    def __init__(self, file: File, path: str, control: FaultControl) -> None:
        self._file = file
        self._path = path
        self._control = control

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    def pwrite(self, data: Buffer, offset: int) -> None:
        self._control.meet("write", self._path)
        self._file.pwrite(data, offset)

    def sync(self) -> None:
        self._control.meet("sync", self._path)
        self._file.sync()


class FaultyFileSystem:
    """A file system whose calls meet the faults of a control file."""

    def __init__(self, filesystem: FileSystem, control_path: str) -> None:
        self._filesystem = filesystem
        self._control = FaultControl(control_path)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._filesystem, name)

    def create(self, path: str, size: int) -> FaultyFile:
        self._control.meet("create", path)
        self._control.meet("write", path)  # a full disk has no room for a new file either
        return FaultyFile(self._filesystem.create(path, size), path, self._control)

    def open(self, path: str, *, writable: bool = False) -> FaultyFile:
        return FaultyFile(self._filesystem.open(path, writable=writable), path, self._control)

    def sync_directory(self, path: str) -> None:
        self._control.meet("sync", path)
        self._filesystem.sync_directory(path)
