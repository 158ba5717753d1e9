"""The database's file: only the node makes it, and a file that is deleted, renamed or replaced is noticed.

SQLite goes on reading and writing a file that has lost its name, and makes an empty one in its place. So applications
open the file with `mode=rw`, which makes none. Before each transaction they check that the path still names the open
file. That is one os.stat(), about a microsecond. Rule: installed snapshots.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import quote

from raftlog.client.exceptions import DatabaseReplaced

Raw = TypeVar("Raw", bound=sqlite3.Connection)

ATTEMPTS: Final = 5  # to open a file that is replaced meanwhile
# While this file stands beside the database, the node is filling the database from the log.
FILLING: Final = "-filling"


class DatabaseFile:
    """The file that one connection has open. Thread-safe. `path`: "" for a database in memory."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._identity = self._found()

    def is_same(self) -> bool:
        return not self.path or self._found() == self._identity is not None

    def check(self) -> None:
        """Raises DatabaseReplaced where the path now names another file, or none."""
        if self.is_same():
            return
        what = "is gone" if self._found() is None else "was replaced by another one"
        raise DatabaseReplaced(
            f"the database file {self.path} {what} while it was open; nothing was written to the old one. The node "
            "builds it again from its log or from its peers: try again. Never move or copy the file under a running "
            "process"
        )

    def _found(self) -> tuple[int, int] | None:
        try:
            found = os.stat(self.path)
        except OSError:
            return None
        return found.st_dev, found.st_ino


def begin_filling(path: str) -> None:
    """Keep applications from a database file that does not exist yet, until end_filling().

    The files that an older database has left beside it are removed, since SQLite would take them for the new one's.
    """
    in_memory = path.startswith("file:") or os.path.basename(path) == ":memory:"
    if not in_memory and not os.path.exists(path):
        Path(path + FILLING).touch()
        for suffix in ("-wal", "-shm", "-journal"):
            Path(path + suffix).unlink(missing_ok=True)


def end_filling(path: str) -> None:
    Path(path + FILLING).unlink(missing_ok=True)


def is_complete(path: str) -> bool:
    """Whether there is a database file, and the node has filled it."""
    return os.path.exists(path) and not os.path.exists(path + FILLING)


def opened(path: str, connect: Callable[[str], Raw]) -> tuple[Raw, DatabaseFile]:
    """Connect to the file at `path`, which must exist. Also returns which file that was. Raises sqlite3.Error."""
    for _ in range(ATTEMPTS):
        file = DatabaseFile(path)
        connection = connect(f"file:{quote(path)}?mode=rw")
        if file.is_same():
            return connection, file
        sqlite3.Connection.close(connection)  # it has no StatementInterceptor yet
    raise DatabaseReplaced(
        f"the database file {path} was replaced {ATTEMPTS} times while it was opened; nothing was done. Try again"
    )


def cluster_id_of(cursor: sqlite3.Cursor) -> str:
    """The id of the cluster whose log made this database; "": not known yet."""
    if not cursor.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'raftlog_appliedindex'").fetchall():
        return ""
    found = cursor.execute("SELECT cluster_id FROM main.raftlog_appliedindex").fetchall()
    return str(found[0][0]) if found else ""
