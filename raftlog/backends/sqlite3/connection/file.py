"""The database file: in a cluster only the node creates it, and connections detect when it is removed or replaced.

SQLite keeps reading and writing a file that has been unlinked, and creates an empty one in its place. Applications
therefore open the file with `mode=rw`, which never creates it, and check before each transaction that the path
still refers to the open file. The check costs one os.stat(), about a microsecond. Rule: installed snapshots.
"""

import os
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import quote

from raftlog.exceptions.database import DatabaseReplaced
from raftlog.raft.log.access import make_database

ATTEMPTS: Final = 5  # to open a file that keeps being replaced
# While a file with this suffix exists next to the database, the node is rebuilding the database from the log.
FILLING: Final = "-filling"
# A verified snapshot that is about to replace such a database. Like a journal, it belongs to that database alone.
RECEIVED: Final = "-received"


class DatabaseFile:
    """The file that one connection has open. Thread-safe. `path` is "" for an in-memory database."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._identity = self._identify()

    def is_same(self) -> bool:
        """Return whether the path still refers to the file that was opened."""
        if not self.path:
            return True
        return self._identity is not None and self._identify() == self._identity

    def check(self) -> None:
        """Raise DatabaseReplaced if the file has been replaced or removed."""
        if self.is_same():
            return
        change = "was removed" if self._identify() is None else "was replaced"
        raise DatabaseReplaced(
            f"the database file {self.path} {change} while it was open, and nothing was written to the old file. The "
            "node will rebuild it from its log or its peers, so try again. Never move or copy the file while it "
            "is in use"
        )

    def _identify(self) -> tuple[int, int] | None:
        """Return the device and inode that the path refers to now, or None if there is no such file."""
        try:
            status = os.stat(self.path)
        except OSError:
            return None
        return status.st_dev, status.st_ino


def follow_link(name: str | Path) -> str:
    """Return the file that a database's NAME refers to.

    SQLite keeps the WAL beside the target of a symbolic link, and renaming a file over the link would move the database
    to the link's disk. Use the result to rename the database, and to name any file beside it.
    """
    return os.path.realpath(name) if os.path.islink(name) else str(name)


def is_complete(path: str) -> bool:
    """Return whether the database file exists and the node has finished filling the file."""
    return os.path.exists(path) and not os.path.exists(path + FILLING)


def remove_journals(path: str) -> None:
    """Remove the files of an earlier database at `path`, because SQLite would assume that they belong to a new one."""
    for suffix in ("-wal", "-shm", "-journal", RECEIVED):
        Path(path + suffix).unlink(missing_ok=True)


def create_empty(path: str) -> None:
    """Create a database without tables. The caller holds the host's write lock. Raises OSError, sqlite3.Error.

    The file gets its name once it is in WAL mode, because two connections that switch to that mode at once can fail.
    """
    temporary = f"{path}-empty"
    make_database(temporary)
    with closing(sqlite3.Connection(temporary)) as connection:
        connection.execute("PRAGMA journal_mode = WAL").fetchall()
    remove_journals(path)
    os.rename(temporary, path)


def open_existing[Raw: sqlite3.Connection](path: str, connect: Callable[[str], Raw]) -> tuple[Raw, DatabaseFile]:
    """Connect to the existing file at `path`, and identify the file that was opened. Raises sqlite3.Error."""
    for _ in range(ATTEMPTS):
        file = DatabaseFile(path)
        connection = connect(f"file:{quote(path)}?mode=rw")
        if file.is_same():
            return connection, file
        sqlite3.Connection.close(connection)  # the connection has no StatementInterceptor yet
    raise DatabaseReplaced(
        f"the database file {path} was replaced {ATTEMPTS} times while it was being opened. Try again"
    )
