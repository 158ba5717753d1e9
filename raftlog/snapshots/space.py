"""Checks for free disk space before a database is copied, because a copy that fills the disk also stops the log."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

from raftlog.exceptions import SnapshotError

MIN_FREE: Final = 64 << 20  # bytes that a copy must leave free


class Size(NamedTuple):
    """The estimated size of a database's snapshot."""

    bytes: int
    is_staged: bool = False  # whether it is installed by way of a further copy, in which indexes are rebuilt
    files: int = 0  # the part of `bytes` that is uploaded files


Need = tuple[Path, int]  # a file or directory, which need not exist yet, and the bytes that will be written to it


def require_space(purpose: str, needs: Iterable[Need]) -> None:
    """Raise SnapshotError unless each disk has room for the sum of its needs. Also raises OSError."""
    disks: dict[int, Need] = {}
    for path, size in needs:
        directory = next(each for each in (path.absolute(), *path.absolute().parents) if each.is_dir())
        device = directory.stat().st_dev
        disks[device] = directory, disks.get(device, (directory, MIN_FREE))[1] + size
    for directory, needed in disks.values():
        if (free := shutil.disk_usage(directory).free) < needed:
            raise SnapshotError(
                f"{purpose} needs about {needed:,} bytes on the disk of {directory}, but only {free:,} are free: free "
                "up space or enlarge the disk"
            )
