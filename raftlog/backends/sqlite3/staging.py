"""Turns a snapshot into a database file for this host, beside the database that it will replace.

Nothing else opens such a *staged* file. These functions raise SnapshotError, OSError and sqlite3.Error.
"""

import atexit
import contextlib
import os
import shutil
import sqlite3
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.connection.side import connect
from raftlog.backends.sqlite3.schema.computed import computed_indexes
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.exceptions.storage import SnapshotError
from raftlog.raft.log.access import make_database
from raftlog.raft.log.filesystem import RealFileSystem
from raftlog.raft.log.large_files import flush_file, free_in_steps, open_flushed, remove_in_steps, truncate_in_steps
from raftlog.raft.server.background_flush import flushing_in_background
from raftlog.snapshots.file import BLOCK_BYTES, rename_durably
from raftlog.snapshots.progress import Progress
from raftlog.snapshots.space import require_space


def remove_database(path: Path) -> None:
    for suffix in ("", "-wal", "-shm", "-journal"):
        remove_in_steps(Path(f"{path}{suffix}"))


@contextlib.contextmanager
def scratch_file(path: Path) -> Iterator[Path]:
    """Create an empty database file, replacing one that a killed process has left. Remove the file on exit."""
    remove_database(path)
    try:
        make_database(str(path))
        yield path
    finally:
        remove_database(path)


def copy_snapshot(path: Path, staged: Path, size: int, on_progress: Progress) -> None:
    """Copy the database, which is the first `size` bytes of the snapshot. The copy is not synced."""
    require_space("restoring a snapshot", [(staged, size)])
    with path.open("rb") as source, open_flushed(staged, "wb") as copy:
        while block := source.read(min(BLOCK_BYTES, size - copy.tell())):
            copy.write(block)
            on_progress(copy.tell(), size)


def move_snapshot(path: Path, staged: Path, database: str) -> bool:
    """Durably rename the snapshot, and give it the owner and permissions of `database`.

    Return False if that is impossible, for example between two file systems.
    """
    remove_database(staged)
    try:
        found = os.stat(database)
        os.chown(path, found.st_uid, found.st_gid)
        shutil.copystat(database, path)
        os.rename(path, staged)
    except OSError:
        return False
    for directory in (staged.parent, path.parent):
        RealFileSystem().sync_directory(str(directory))
    return True


def rename_over(staged: Path, database: Path) -> None:
    """Durably replace a database that has left WAL mode. The old file stays locked, though empty, until the exit.

    SQLite cannot report a connection that has not read yet. That connection would combine the old file with the new
    file's WAL, and closing it would drop this process's locks on that WAL.
    """
    with contextlib.ExitStack() as stack:
        old_file = stack.enter_context(database.open("r+b"))  # closing it would drop the lock too
        old = sqlite3.Connection(database, isolation_level=None, check_same_thread=False)
        stack.callback(old.close)
        old.executescript("PRAGMA journal_mode = OFF; PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT")
        # An old journal that reappeared after a power failure would be applied to the new file.
        RealFileSystem().sync_directory(str(database.parent))
        rename_durably(staged, database)
        atexit.register(stack.pop_all().close)
    free_in_steps(old_file.fileno())


def prepare(alias: str, staged: Path) -> None:
    """Rebuild the computed indexes, and cut off whatever follows the database. This can be repeated after a crash."""
    with (
        flushing_in_background(partial(flush_file, staged)),
        flushing_in_background(partial(flush_file, f"{staged}-journal")),
        contextlib.closing(connect(alias, staged, "rw")) as connection,
    ):
        sync_fully(connection)
        connection.execute("PRAGMA journal_mode = DELETE").fetchall()
        connection.execute("BEGIN")
        _rebuild_computed_indexes(connection)
        connection.execute("COMMIT")
        size = size_in_bytes(connection)
    with staged.open("r+b") as file:
        truncate_in_steps(file.fileno(), size)


def _rebuild_computed_indexes(connection: sqlite3.Connection) -> None:
    """Rebuild the indexes whose entries depend on the host that computed them.

    SQLite finds a row's index entry by recomputing it, so an entry from another release can look like corruption.
    """
    for table in Schema(connection).table_names():
        for index in computed_indexes(connection, table):
            try:
                connection.execute(f"REINDEX main.{quoted(index)}")
            except sqlite3.IntegrityError as error:
                raise SnapshotError(
                    f"SQLite {sqlite3.sqlite_version} cannot rebuild the indexes of {table} in the snapshot: {error}. "
                    "Install the release that created the snapshot; `raft backup --show` prints its version"
                ) from error


def size_in_bytes(connection: sqlite3.Connection, pages: str = "page_count") -> int:
    sql = f"SELECT ({pages}) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
    [(size,)] = connection.execute(sql).fetchall()
    return int(size)


def sync_fully(connection: sqlite3.Connection) -> None:
    """Make the connection's commits and checkpoints survive a power failure. Only macOS needs the second setting."""
    connection.execute("PRAGMA synchronous = FULL")
    connection.execute("PRAGMA fullfsync = ON")
