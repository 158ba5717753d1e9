"""Owner, group and mode of a node's new files: only users who may write the database can use its locks and socket.

A local user who can open a lock file can hold its lock, and so stop every write of the host. The right to read is
enough. A user who can read a SQLite database can do the same with the database's own locks. So files beside the
database take its owner, its group, and its group's right to write. Other users get no rights.

A web server may run as another user than the node. Then the two share the database by its group, as with stock SQLite.
"""

from __future__ import annotations

import contextlib
import os
import stat
from pathlib import Path
from typing import Final, NamedTuple

_OPEN: Final = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW


class Writers(NamedTuple):
    """The users who may write a database: its owner, and its group if `has_group`."""

    uid: int
    gid: int
    has_group: bool


def writers_of(database: str) -> Writers:
    """The writers of a SQLite file, or of the one that make_database() would make. Raises OSError."""
    try:
        found = os.stat(database)
    except FileNotFoundError:
        found = os.stat(os.path.dirname(database) or ".")
    return Writers(found.st_uid, found.st_gid, bool(found.st_mode & stat.S_IWGRP))


def make_database(path: str) -> None:
    """Make an empty file for a SQLite database, unless there is one. Raises OSError.

    Its group may write it if the group may write the folder, since SQLite needs both. Else the umask decides whether
    the group may read it.
    """
    writers = writers_of(path)
    try:
        descriptor = os.open(path, _OPEN | os.O_CREAT | os.O_EXCL, 0o640)
    except FileExistsError:
        return
    try:
        _give(descriptor, writers, stat.S_IMODE(os.fstat(descriptor).st_mode))
    finally:
        os.close(descriptor)


def open_beside(path: str, database: str) -> int:
    """Open a file that all writers of `database` may open, and make it if it is missing. Raises OSError."""
    descriptor = os.open(path, _OPEN | os.O_CREAT, 0o600)
    try:
        _give(descriptor, writers_of(database), 0o600)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def share_socket(path: Path, database: str) -> None:
    """Let all writers of `database` connect to the socket at `path`, and enter its folder. Raises OSError.

    Without a SQLite file (""), all users who may enter the folder may connect.
    """
    folder = path.parent.stat()
    writers = Writers(folder.st_uid, folder.st_gid, bool(folder.st_mode & stat.S_IXGRP))
    if database:
        writers = writers_of(database)
        _give(path.parent, writers, stat.S_IMODE(folder.st_mode) | 0o700, group_mode=stat.S_IXGRP)
    _give(path, writers, 0o600)


def own_as_directory(descriptor: int, path: str) -> None:
    """Give a file that root made at `path` to the owner of its folder, whose processes must go on with it."""
    if os.geteuid() == 0:
        folder = os.stat(os.path.dirname(path) or ".")
        with contextlib.suppress(OSError):  # root in a container may not be allowed to
            os.fchown(descriptor, folder.st_uid, folder.st_gid)


def _give(file: int | Path, writers: Writers, mode: int, group_mode: int = 0o060) -> None:
    """Set owner, group and mode, as far as this process may. Another user's file stays as it is."""
    found = os.stat(file)
    is_root = os.geteuid() == 0
    if not is_root and found.st_uid != os.geteuid():
        return
    uid, gid = (writers.uid if is_root else found.st_uid), found.st_gid
    if writers.has_group or is_root:
        gid = writers.gid
    if (uid, gid) != (found.st_uid, found.st_gid):
        try:
            os.chown(file, uid, gid)
        except OSError:
            gid = found.st_gid  # this user is not in that group, so the group stays
    if writers.has_group and gid == writers.gid:
        mode |= group_mode
    if mode != stat.S_IMODE(found.st_mode):
        os.chmod(file, mode)
