"""Clears a host's data directory and database so that its node can join a cluster. The old contents are preserved.

A directory or SQLite file is renamed. A PostgreSQL database is dumped to a file with pg_dump and then emptied.

This code runs on a subcommand's main thread.
"""

import glob
import os
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from django.db import connections

from raftlog.apply.administration import administration_of
from raftlog.conf import Settings
from raftlog.raft.log.access import own_path_as
from raftlog.raft.log.data_directory import LOCK
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.snapshots.progress import Progress
from raftlog.utils import clock


def move_aside(settings: Settings) -> Iterator[str]:
    """Clear this host's data directory and database, yielding a line for each step. The node must be stopped.

    The directory is moved first, so after an interruption the node finds a database without a log and waits for repair.
    In the other order, the node would rebuild the old database from its log. Raises DirectoryInUse, OSError,
    DatabaseError.
    """
    stamp = now_stamp()
    yield from move_directory(settings, stamp)
    yield from empty_database(settings, stamp)


def now_stamp() -> str:
    """Return a timestamp for naming files that are moved aside, precise enough that a rerun cannot overwrite them."""
    return datetime.fromtimestamp(clock.wall_seconds(), UTC).strftime("%Y%m%d-%H%M%S-%f")


def move_directory(settings: Settings, stamp: str) -> list[str]:
    """Move DATA_DIR aside, if it exists. Return a line for each step. Raises DirectoryInUse, OSError."""
    directory = settings.data_dir.resolve()
    if not directory.exists():
        return []
    lock = RealFileSystem().lock(f"{directory}/{LOCK}")
    try:
        rename_aside(directory, path_aside(directory, stamp))
        if settings.data_dir.is_symlink():  # the new log belongs on the same disk
            RealFileSystem().make_directory(str(directory))
            own_path_as(directory, path_aside(directory, stamp))
        return [f"{directory} is now {path_aside(directory, stamp)}"]
    finally:
        lock.release()


def empty_database(settings: Settings, stamp: str) -> list[str]:
    """Move the database's contents aside, and return a line for each step.

    Raises OSError, SnapshotError, DatabaseError.
    """
    return administration_of(connections[settings.database]).move_aside(settings.data_dir, stamp)


def keep_database(settings: Settings, stamp: str, on_progress: Progress) -> list[str]:
    """Preserve a database that a snapshot is about to replace: see install_snapshot(). Return a line for each step."""
    return administration_of(connections[settings.database]).preserve(settings.data_dir, stamp, on_progress)


def rename_aside(path: Path, kept: Path) -> None:
    try:
        os.rename(path, kept)
    except OSError as error:
        raise OSError(f"{error}. Move it manually (or its contents, if it is a mount point) and try again") from error
    RealFileSystem().sync_directory(str(kept.parent))


def path_aside(path: Path, stamp: str) -> Path:
    return path.with_name(f"{path.name}.before-{stamp}")


def moved_aside(path: Path) -> list[Path]:
    """Return what has been moved aside from `path`, newest first."""
    return sorted(path.parent.glob(f"{glob.escape(path.name)}.before-*"), reverse=True)
