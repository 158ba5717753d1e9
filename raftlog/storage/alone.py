"""The file that marks a data directory whose node is the only member of its cluster.

No other host can commit then, so this host's processes read their database without asking a node. The node removes the
file before it connects to a peer (rule: fresh reads).
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path
from typing import Final

from raftlog.storage.filesystem import FileSystem

ALONE: Final = "alone"


def is_marked_alone(directory: Path) -> bool:
    return os.access(f"{directory}/{ALONE}", os.F_OK)


def mark_alone(directory: Path) -> None:
    """Create the file without syncing, because losing it only makes reads ask the node."""
    with contextlib.suppress(OSError):
        (directory / ALONE).touch()


def unmark_alone(filesystem: FileSystem, directory: str) -> None:
    """Remove the file durably, if there is one. Raises OSError."""
    if filesystem.exists(path := f"{directory}/{ALONE}"):
        filesystem.remove(path)
        filesystem.sync_directory(directory)
