"""A snapshot that is being pulled: its file, which survives a restart.

DATA_DIR/incoming holds three files. `part` has the bytes so far, and `about` says of which snapshot they are.
`snapshot` appears when the file is whole, verified and durable. Only `snapshot` is ever installed.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

import msgspec

from raftlog.snapshots.file import SnapshotHeader, read_header, rename_durably, verify_snapshot
from raftlog.storage.filesystem import RealFileSystem

FOLDER: Final = "incoming"
BURST: Final = 0.1  # seconds' worth of bytes that may go at once


class About(msgspec.Struct, frozen=True):
    """Which snapshot `part` is of."""

    snapshot: str
    index: int
    bytes: int


NOTHING: Final = About("", 0, 0)


class Incoming:
    """The folder. One thread uses it. All methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._part, self._about, self.snapshot = (directory / name for name in ("part", "about", "snapshot"))
        self.about = NOTHING  # the content of the file `about`. Changes: load(), begin(), drop()

    def load(self) -> None:
        """Find the bytes that an earlier process received."""
        with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
            self.about = msgspec.json.decode(self._about.read_bytes(), type=About)

    @property
    def received(self) -> int:
        return self._part.stat().st_size if self._part.exists() else 0

    def begin(self, about: About) -> None:
        """Continue `part` if it belongs to this snapshot. Begin anew otherwise."""
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        if about != self.about or self.received > about.bytes:
            self.drop()
            self._about.write_bytes(msgspec.json.encode(about))
            self.about = about

    def append(self, data: bytes) -> None:
        with self._part.open("ab") as file:
            file.write(data)

    def complete(self) -> SnapshotHeader:
        """All bytes are there: verify and sync them. Damaged bytes are removed, and SnapshotError is raised."""
        try:
            header = verify_snapshot(self._part)
        except BaseException:
            self.drop()
            raise
        rename_durably(self._part, self.snapshot)
        return header

    def whole(self) -> SnapshotHeader | None:
        """A snapshot that was complete before a restart. Raises SnapshotError."""
        return read_header(self.snapshot) if self.snapshot.exists() else None

    def drop(self) -> None:
        """Remove everything."""
        for path in (self._part, self._about, self.snapshot):
            path.unlink(missing_ok=True)
        if self._directory.exists():
            RealFileSystem().sync_directory(str(self._directory))
        self.about = NOTHING


class RateLimit:
    """A limit on bytes a second. Used by one thread. `now` is monotonic seconds."""

    def __init__(self, bytes_per_second: float, now: float) -> None:
        self._rate = bytes_per_second
        # When all bytes so far would have arrived at exactly the rate. Changes: delay().
        self._paid_until = now

    def delay(self, size: int, now: float) -> float:
        """Seconds to wait after `size` more bytes."""
        self._paid_until = max(self._paid_until, now - BURST) + size / self._rate
        return max(0.0, self._paid_until - now)
