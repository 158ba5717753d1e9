"""Finds the user of this host's node, to whom root hands what a backup or restore creates (rule: files of root)."""

from pathlib import Path

from raftlog.conf import Settings
from raftlog.operations.recovery.empty import moved_aside
from raftlog.raft.log.access import make_directories, own_path_as
from raftlog.raft.log.filesystem import RealFileSystem


def owned_by_node(settings: Settings) -> Path:
    """Return DATA_DIR, or else the one that was last moved aside, or else the directory in which it will be created."""
    directory = settings.data_dir.resolve()
    return next(path for path in (directory, *moved_aside(directory), *directory.parents) if path.is_dir())


def make_data_directory(settings: Settings) -> None:
    """Create DATA_DIR if it is missing. Its parent, such as /var/lib, may belong to root. Raises OSError."""
    directory = settings.data_dir.resolve()
    if directory.exists():
        return
    model = owned_by_node(settings)
    make_directories(directory, 0o700)
    own_path_as(directory, model)
    RealFileSystem().sync_directory(str(directory.parent))
