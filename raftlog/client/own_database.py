"""Records which database this host's log is applied to, so that a copy cannot write to the log (rule: own database).

A copy has the same rows and the same log position as the original, so only its location tells the two apart. Each
engine's `location` module names a database's locations, and decides whether two of them are the same.
"""

import os
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec
from django.db import DatabaseError, connections

from raftlog.apply.administration import engine_module
from raftlog.conf import Settings
from raftlog.exceptions.proposals import NodeOfOtherDatabase
from raftlog.exceptions.storage import OtherDatabase
from raftlog.raft.log.data_directory import DATABASE, replace_file
from raftlog.raft.log.filesystem import RealFileSystem

WHAT_TO_DO: Final = (
    "To work on a copy, give it a log of its own with `manage.py raft init --copy DIRECTORY`. If the database has "
    "moved, stop this host's node, and run `manage.py raft repair --moved`"
)
_MODE: Final = 0o644  # the web server may run as another user, and no location has a password
_LOCATION_KEYS: Final = ("NAME", "HOST", "PORT")


class LocationModule(Protocol):
    """The `location` module of an engine. `connection` is a DatabaseWrapper, which need not be connected."""

    def locations_of(self, connection: Any, data_dir: Path) -> list[str]:
        """Return the locations at which this process finds the database. The first one is for messages."""

    def is_at(self, connection: Any, data_dir: Path, locations: list[str]) -> bool:
        """Return whether the database is the one at these locations. Raises DatabaseError if that is unknown."""


def record_own_database(settings: Settings) -> None:
    """Durably record that the log is applied to this process's database. The caller has locked the data directory.

    Raises OSError.
    """
    path = settings.data_dir / DATABASE
    content = msgspec.json.encode(_own_locations(settings)) + b"\n"
    if _read(path) == content:
        return
    disk = RealFileSystem()
    replace_file(disk, str(path), content, mode=_MODE)
    disk.sync_directory(str(settings.data_dir))


def require_own_database(settings: Settings) -> None:
    """Raise OtherDatabase unless the log is applied to this process's database, or its directory names none yet."""
    path, connection = settings.data_dir / DATABASE, connections[settings.database]
    try:
        if (content := _read(path)) is None:
            return
        recorded = msgspec.json.decode(content, type=list[str])
    except (OSError, msgspec.DecodeError) as error:
        raise OtherDatabase(f"{path}, which names the database of the log, cannot be read: {error}") from error
    doubt = ""
    try:
        if _engine(settings).is_at(connection, settings.data_dir, recorded):
            return
    except DatabaseError as error:
        doubt = f", and the two cannot be compared: {' '.join(str(error).split())}"
    raise OtherDatabase(
        f"DATABASES[{settings.database!r}] is {describe_own(settings)}, but the log in {settings.data_dir} is applied "
        f"to {' or '.join(recorded[:1])}{doubt}"
    )


def is_own_database(settings: Settings) -> bool:
    try:
        require_own_database(settings)
    except OtherDatabase:
        return False
    return True


def describe_own(settings: Settings) -> str:
    """Return the location of this process's database, for a message."""
    return _own_locations(settings)[0]


class OwnDatabaseGuard:
    """Keeps a process with another database away from the node. Thread-safe.

    A node may be restarted with another database while the process runs, so every use costs one os.stat().
    """

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._path = str(settings.data_dir / DATABASE)
        self._accepted: tuple[object, ...] = ()  # the versions of the file and of the settings that have last passed

    def check(self) -> None:
        """Raise NodeOfOtherDatabase unless the log is applied to this process's database. May block."""
        database = connections.settings[self._settings.database]
        versions = (self._file_version(), *map(database.get, _LOCATION_KEYS))
        if versions == self._accepted:
            return
        try:
            require_own_database(self._settings)
        except OtherDatabase as error:
            raise NodeOfOtherDatabase(f"{error}. {WHAT_TO_DO}") from error
        self._accepted = versions

    def _file_version(self) -> tuple[int, int] | None:
        try:
            found = os.stat(self._path)
        except OSError:
            return None
        return found.st_ino, found.st_mtime_ns


def _engine(settings: Settings) -> LocationModule:
    module: LocationModule = engine_module(connections[settings.database].vendor, "location")
    return module


def _own_locations(settings: Settings) -> list[str]:
    return _engine(settings).locations_of(connections[settings.database], settings.data_dir)


def _read(path: Path) -> bytes | None:
    """Return the file's content, or None if there is no such file. Raises OSError."""
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None
