"""Checks for free disk space before anything large is written, because a full disk also stops the log."""

import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from raftlog.exceptions.storage import SnapshotError

# Bytes that stay free for small writes and for compaction. On a small disk, a tenth of it stays free instead.
RESERVE: Final = 64 << 20


type Need = tuple[Path, int]  # a file or directory, which need not exist yet, and the bytes that will be written to it


def _existing_directory(path: Path) -> Path:
    """Return `path` or its nearest parent that exists, which is on the disk that `path` will be on."""
    return next(each for each in (path.absolute(), *path.absolute().parents) if each.is_dir())


def require_space(purpose: str, needs: Iterable[Need]) -> None:
    """Raise SnapshotError unless each disk has room for the sum of its needs and the reserve. Also raises OSError."""
    disks: dict[int, Need] = {}
    for path, size in needs:
        directory = _existing_directory(path)
        device = directory.stat().st_dev
        disks[device] = directory, disks.get(device, (directory, 0))[1] + size
    for directory, size in disks.values():
        disk = shutil.disk_usage(directory)
        if disk.free < (needed := size + min(RESERVE, disk.total // 10)):
            raise SnapshotError(
                f"{purpose} needs about {needed:,} bytes on the disk of {directory}, but only {disk.free:,} are free: "
                "free up space or enlarge the disk"
            )
