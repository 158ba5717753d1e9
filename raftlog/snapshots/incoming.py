"""On-disk state of a snapshot that is being pulled, kept so that the transfer can resume after a restart.

DATA_DIR/incoming contains three files. `part` holds the bytes received so far, and `about` identifies their snapshot.
`snapshot` appears once the file is complete, verified and durable. Only `snapshot` is ever installed.
"""

import contextlib
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from raftlog.raft.log.access import create_private
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.large_files import Flusher, flush_file, remove_in_steps
from raftlog.snapshots.file import SnapshotHeader, read_header, rename_durably, verify_snapshot
from raftlog.snapshots.progress import Progress, ignore_progress

DIRECTORY: Final = "incoming"


class About(msgspec.Struct, frozen=True):
    """Identifies the snapshot that `part` belongs to."""

    snapshot: str
    index: int
    bytes: int
    peer: str = ""  # the member that has it, if that is known


NOTHING: Final = About("", 0, 0)


class Incoming:
    """The DATA_DIR/incoming directory. Only one thread changes the directory. Any method may raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._part, self._about, self.snapshot = (directory / name for name in ("part", "about", "snapshot"))
        self.about = NOTHING  # the contents of the `about` file; written by load(), begin() and drop()
        self._flusher = Flusher(partial(flush_file, self._part))

    def load(self) -> None:
        """Find the bytes that an earlier process received."""
        with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
            self.about = msgspec.json.decode(self._about.read_bytes(), type=About)

    @property
    def received(self) -> int:
        try:
            return self._part.stat().st_size
        except FileNotFoundError:
            return 0

    def begin(self, about: About) -> None:
        """Resume `part` if that file belongs to this snapshot, and start over otherwise."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if about != self.about or not 0 < self.received <= about.bytes or self.snapshot.exists():
            self.drop()
            self._about.write_bytes(msgspec.json.encode(about))
            create_private(self._part)
            self.about = about

    def append(self, data: bytes) -> None:
        with self._part.open("ab") as file:
            file.write(data)
        try:
            self._flusher.wrote(len(data))
        except OSError:
            self.drop()  # the bytes may be only in the page cache, and no later sync would report that
            raise

    def complete(self, on_progress: Progress = ignore_progress) -> SnapshotHeader:
        """Verify and sync the fully received file. If it is corrupt, remove it and raise SnapshotError."""
        try:
            header = verify_snapshot(self._part, on_progress)
        except BaseException:
            self.drop()
            raise
        rename_durably(self._part, self.snapshot)
        return header

    def whole(self) -> SnapshotHeader | None:
        """Return the header of a snapshot that was completed before a restart, if any. Raises SnapshotError."""
        return read_header(self.snapshot) if self.snapshot.exists() else None

    def drop(self) -> None:
        """Remove everything."""
        for path in (self._part, self._about, self.snapshot):
            remove_in_steps(path)
        if self._directory.exists():
            RealFileSystem().sync_directory(str(self._directory))
        self.about = NOTHING
