"""Keeps the used keys in a file beside DATA_DIR, for a restore that is repeated before a node has run.

The first run has replaced the database that showed those keys (rules: used keys, repeatable subcommands).
"""

from pathlib import Path
from typing import Final

import msgspec
from django.db import DatabaseError

from raftlog.apply.key_counters import Counters
from raftlog.conf import Settings
from raftlog.contrib.backups.errors import BackupError
from raftlog.contrib.backups.node_user import owned_by_node
from raftlog.raft.log.access import create_private, make_directories, own_path_as
from raftlog.snapshots.file import SnapshotHeader, rename_durably
from raftlog.snapshots.unreplicated import Found, inspect_database

_NO_POSITION: Final = Found([]).position()


class _SavedKeys(msgspec.Struct, frozen=True):
    positions: list[tuple[str, int, int]]  # of the database, before and after the restore
    counters: Counters


def save_keys(settings: Settings, header: SnapshotHeader, counters: Counters) -> None:
    """Save the key counters in the file beside DATA_DIR.

    Call this before the backup with this header replaces the database. Raises OSError.
    """
    saved = _SavedKeys([_position(settings), (header.cluster_id, header.index, header.term)], counters)
    path = _path(settings)
    part = path.with_name(f"{path.name}.part")
    make_directories(path.parent)
    create_private(part)
    part.write_bytes(msgspec.json.encode(saved))
    own_path_as(part, owned_by_node(settings))
    rename_durably(part, path)


def load_saved_keys(settings: Settings) -> Counters:
    """Return the key counters that an earlier restore has saved.

    They are empty if a node has run since, because its database then shows the keys. Raises BackupError, OSError.
    """
    path = _path(settings)
    if not path.exists():
        return {}
    try:
        saved = msgspec.json.decode(path.read_bytes(), type=_SavedKeys)
    except msgspec.DecodeError as error:
        raise BackupError(
            f"{path} is damaged ({error}). It lists the primary keys that were in use before the last restore. To "
            "restore without them, delete it"
        ) from error
    return saved.counters if _position(settings) in (*saved.positions, _NO_POSITION) else {}


def _path(settings: Settings) -> Path:
    directory = settings.data_dir.absolute()
    return directory.with_name(f"{directory.name}.used-keys")


def _position(settings: Settings) -> tuple[str, int, int]:
    try:
        return inspect_database(settings.database).position()
    except DatabaseError:
        return _NO_POSITION
