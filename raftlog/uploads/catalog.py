"""The catalog of replicated files: a small SQLite database in DATA_DIR, created by the first FILE entry.

It decides the result of every entry, because MEDIA_ROOT may differ between hosts through no fault of raftlog's. It is
not in the project's database, which an open transaction can lock while it waits for save().

Each row records the entries at which it came and went, so the files can be read as of any index from `horizon` on.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from raftlog.raft.log.access import own_as_directory
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.uploads.media import DIRECTORY, Media

if sys.platform != "win32":  # see conf/platforms.py
    import fcntl

CREATED_MARKER: Final = "has-files"  # in DATA_DIR itself, so that it outlasts the catalog's directory
INCOMPLETE_MARKER: Final = "incomplete"  # beside a catalog that has taken the place of a deleted one

# files: `content` is the index of the upload's first entry, negative for an adopted file, and NULL for a directory.
# `name` and `placed` are NULL during the upload, which began at the log time `began_at`.
# results: as in metadata/sessions.py (rule: applied once). A session's last row is never removed.
_SCHEMA: Final = """
BEGIN IMMEDIATE;
CREATE TABLE position (applied integer NOT NULL, horizon integer NOT NULL);
INSERT INTO position VALUES (0, 0);
CREATE TABLE files (content integer UNIQUE, name blob, size integer, began_at integer, placed integer, removed integer);
CREATE UNIQUE INDEX names ON files (name) WHERE removed IS NULL;
CREATE INDEX removals ON files (removed) WHERE removed IS NOT NULL;
CREATE TABLE results (
    entry integer PRIMARY KEY, session blob, sequence integer, below integer, result text, UNIQUE (session, sequence)
);
PRAGMA user_version = 1;
COMMIT;
"""


def has_catalog(data_dir: Path) -> bool:
    return (data_dir / DIRECTORY / "catalog.sqlite3").exists()


def has_lost_catalog(data_dir: Path) -> bool:
    """Return whether the catalog was deleted, and no snapshot has replaced it since."""
    is_missing = (data_dir / CREATED_MARKER).exists() and not has_catalog(data_dir)
    return is_missing or (data_dir / DIRECTORY / INCOMPLETE_MARKER).exists()


def open_catalog(media: Media) -> sqlite3.Connection:
    """Open or create the catalog. Use `with` for a transaction. Raises OSError, sqlite3.Error."""
    path, file_system = media.directory / "catalog.sqlite3", RealFileSystem()
    data_dir = media.directory.parent
    if not (path.exists() and media.contents.exists() and (data_dir / CREATED_MARKER).exists()):
        for directory in (media.directory, media.contents):
            file_system.make_directory(str(directory))
        file_system.sync_directory(str(data_dir))
        if has_lost_catalog(data_dir):
            _create_durably(media.directory / INCOMPLETE_MARKER)
        _create_durably(path)
        _create_durably(data_dir / CREATED_MARKER)
    catalog = sqlite3.Connection(path, timeout=60, check_same_thread=False, isolation_level="IMMEDIATE")
    try:
        catalog.execute("PRAGMA synchronous = FULL")
        catalog.execute("PRAGMA fullfsync = ON")  # for macOS
        if catalog.execute("PRAGMA user_version").fetchall() == [(0,)]:
            catalog.execute("PRAGMA journal_mode = WAL").fetchall()
            catalog.executescript(_SCHEMA)
    except BaseException:
        catalog.close()
        raise
    return catalog


def _create_durably(path: Path) -> None:
    # Closing an existing catalog would release the locks of this process's SQLite connections.
    with contextlib.suppress(FileExistsError), path.open("xb") as file:
        own_as_directory(file.fileno(), str(path))
    RealFileSystem().sync_directory(str(path.parent))


@contextlib.contextmanager
def locked(directory: Path, operation: int) -> Iterator[None]:
    """Hold flock() on a directory. On DATA_DIR, a shared lock keeps the contents that a snapshot needs.

    Raises OSError, which is BlockingIOError if `operation` has LOCK_NB and the lock is taken.
    """
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, operation)
        yield
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # a forked child may have a copy of the descriptor
        os.close(descriptor)
