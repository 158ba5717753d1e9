"""Ownership and permissions that restrict a node's lock files and socket to users who can write the database.

A local user who can open a lock file, even read-only, can hold the lock and block every write on the host. (A user who
can read a SQLite database can do the same with SQLite's own locks.) Files next to the database therefore inherit the
database's owner, group and group write permission, and grant nothing to other users.

If the web server and the node run as different users, they share the database through the database's group, as with
stock SQLite.
"""

import contextlib
import os
import stat
import sys
from pathlib import Path
from typing import Final, NamedTuple

if sys.platform != "win32":  # see conf/platforms.py
    _OPEN: Final = os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW


class Writers(NamedTuple):
    """The users who may write a database: its owner, and its group if `has_group`."""

    uid: int
    gid: int
    has_group: bool


def writers_of(database: str) -> Writers:
    """Return the writers of a SQLite file, or of the file that make_database() would create. Raises OSError."""
    try:
        found = os.stat(database)
    except FileNotFoundError:
        found = os.stat(os.path.dirname(database) or ".")
    return Writers(found.st_uid, found.st_gid, bool(found.st_mode & stat.S_IWGRP))


def make_database(path: str) -> None:
    """Create an empty SQLite database file unless it exists. Raises OSError.

    The file is group-writable if its directory is, because SQLite needs both. Otherwise the umask decides whether the
    group can read the file.
    """
    writers = writers_of(path)
    try:
        descriptor = os.open(path, _OPEN | os.O_CREAT | os.O_EXCL, 0o640)
    except FileExistsError:
        return
    try:
        _set_access(descriptor, writers, stat.S_IMODE(os.fstat(descriptor).st_mode))
    finally:
        os.close(descriptor)


def create_private(path: Path) -> None:
    """Create an empty file that only its owner can open, replacing any file or link of that name. Raises OSError.

    Call this before a program or library writes a copy of the database there (rule: private copies).
    """
    path.unlink(missing_ok=True)
    os.close(os.open(path, _OPEN | os.O_CREAT | os.O_EXCL, 0o600))


def adopt_database(path: str) -> None:
    """Give an existing SQLite database the mode that its copies get from make_database(). Raises OSError."""
    model = Path(f"{path}-mode")
    model.unlink(missing_ok=True)
    make_database(str(model))
    mode = stat.S_IMODE(model.stat().st_mode)
    model.unlink()
    writers = writers_of(str(model))
    for file in (Path(path + suffix) for suffix in ("", "-wal", "-shm")):
        with contextlib.suppress(FileNotFoundError):
            _set_access(file, writers._replace(uid=file.stat().st_uid), mode & ~stat.S_IWGRP)


def open_beside(path: str, database: str) -> int:
    """Open or create a file that all writers of `database` can open. Raises OSError."""
    descriptor = os.open(path, _OPEN | os.O_CREAT, 0o600)
    try:
        _set_access(descriptor, writers_of(database), 0o600)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


def share_socket(path: Path, database: str) -> None:
    """Let all writers of `database` connect to the socket at `path` and enter the socket's directory. Raises OSError.

    If there is no SQLite file (`database` is ""), any user who can enter the directory can connect.
    """
    directory = path.parent.stat()
    writers = Writers(directory.st_uid, directory.st_gid, bool(directory.st_mode & stat.S_IXGRP))
    if database:
        writers = writers_of(database)
        _set_access(path.parent, writers, stat.S_IMODE(directory.st_mode) | 0o700, group_mode=stat.S_IXGRP)
    _set_access(path, writers, 0o600)


def own_as_directory(descriptor: int, path: str) -> None:
    """Transfer a file that root created to the owner of its directory, whose processes will need to use the file."""
    if os.geteuid() == 0:
        directory = os.stat(os.path.dirname(path) or ".")
        with contextlib.suppress(OSError):  # root in a container may not be allowed to
            os.fchown(descriptor, directory.st_uid, directory.st_gid)


def make_directories(path: Path, mode: int = 0o777) -> None:
    """Create a directory with `mode`, and its missing parents, each as own_as_directory() does. Raises OSError."""
    for missing in [each for each in (*reversed(path.parents), path) if not each.is_dir()]:
        missing.mkdir(mode if missing == path else 0o777, exist_ok=True)
        own_path_as(missing, missing.parent)


def own_path_as(path: Path, model: Path) -> None:
    """Transfer a file or directory that root created to the owner of `model`."""
    if os.geteuid() == 0:
        found = model.stat()
        with contextlib.suppress(OSError):  # root in a container may not be allowed to
            os.chown(path, found.st_uid, found.st_gid, follow_symlinks=False)


def _set_access(file: int | Path, writers: Writers, mode: int, group_mode: int = 0o060) -> None:
    """Set the owner, group and mode as far as permitted. Files of other users are left unchanged."""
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
