"""Empties a host's folder and database, so that its node can join a cluster. The old contents are kept beside them.

A folder or an SQLite file is renamed. PostgreSQL's tables are written to a file by pg_dump, and then dropped.

It runs on the main thread of a verb.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from django.db import connections

from raftlog.conf import Settings
from raftlog.runtime import clock
from raftlog.snapshots.file import rename_durably
from raftlog.snapshots.unreplicated import look
from raftlog.storage.data_directory import LOCK
from raftlog.storage.filesystem import RealFileSystem

# Tables and views of extensions are left out.
_TABLES_AND_VIEWS: Final = """
SELECT CASE c.relkind WHEN 'v' THEN 'VIEW' WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'TABLE' END,
    format('%I.%I', n.nspname, c.relname)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname NOT IN ('raftlog', 'information_schema') AND n.nspname NOT LIKE 'pg\\_%'
    AND c.relkind IN ('r', 'p', 'v', 'm')
    AND NOT EXISTS (SELECT 1 FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid
                    AND d.deptype = 'e')"""


def move_aside(settings: Settings, note: Callable[[str], None]) -> None:
    """Empty the folder and the database of this host, whose node does not run. `note` gets a line for each step.

    The folder goes first. If this is interrupted, the node finds a database without a log, and waits to be healed. In
    the other order it would build the old database again from its log. Raises DirectoryInUse, OSError, DatabaseError.
    """
    stamp = now_stamp()
    for text in move_directory(settings, stamp):
        note(text)
    if settings.state_machine == "database":
        for text in empty_database(settings, stamp):
            note(text)


def now_stamp() -> str:
    """The time, for the names of files that are set aside. A rerun within a second must not overwrite them."""
    return datetime.fromtimestamp(clock.wall_microseconds() / 1e6, UTC).strftime("%Y%m%d-%H%M%S-%f")


def move_directory(settings: Settings, stamp: str) -> list[str]:
    """Set DATA_DIR aside, if there is one. Returns a line for each step. Raises DirectoryInUse, OSError."""
    folder = settings.data_dir.resolve()
    if not folder.exists():
        return []
    lock = RealFileSystem().lock(f"{folder}/{LOCK}")
    try:
        _rename(folder, _kept(folder, stamp))
        if settings.data_dir.is_symlink():  # the new log belongs on the same disk
            RealFileSystem().make_directory(str(folder))
        return [f"{folder} is now {_kept(folder, stamp)}"]
    finally:
        lock.release()


def empty_database(settings: Settings, stamp: str) -> list[str]:
    """Returns a line for each step. Raises OSError, SnapshotError, DatabaseError."""
    connection = connections[settings.database]
    connection.close()
    name = str(connection.settings_dict["NAME"])
    if connection.vendor == "sqlite":
        return _move_file(Path(name).absolute(), stamp)
    with connection.wrap_database_errors:
        return _drop_everything(settings.database, _dump_path(settings, stamp))


def keep_database(settings: Settings, stamp: str) -> list[str]:
    """Preserve a database that a snapshot is about to replace: see install_snapshot(). Returns a line for each step."""
    connection = connections[settings.database]
    if connection.vendor == "sqlite":
        return empty_database(settings, stamp)
    if not look(settings.database).tables:
        return []
    _dump(settings.database, target := _dump_path(settings, stamp))
    return [f"a copy of DATABASES[{settings.database!r}] is now in {target} (pg_restore puts it back)"]


def _dump(alias: str, target: Path) -> None:
    from raftlog.snapshots import postgresql

    target.parent.mkdir(parents=True, exist_ok=True)
    part = target.with_suffix(".part")  # an interrupted dump must not look like a complete one
    postgresql.dump(alias, part)
    rename_durably(part, target)


def _dump_path(settings: Settings, stamp: str) -> Path:
    name = Path(str(connections[settings.database].settings_dict["NAME"])).name
    return settings.data_dir.absolute().with_name(f"{name}.before-{stamp}.dump")


def _move_file(path: Path, stamp: str) -> list[str]:
    """Rename an SQLite file together with its journal, which SQLite finds by the file's name.

    The journal holds committed rows, so it has both names while the file is renamed. A kill cannot separate the two.
    """
    kept, exists = _kept(path, stamp), path.exists()
    for suffix in ("-wal", "-journal"):
        with contextlib.suppress(FileNotFoundError):
            os.link(f"{path}{suffix}", f"{kept}{suffix}")
    if exists:
        _rename(path, kept)
    for suffix in ("-wal", "-shm", "-journal"):
        Path(f"{path}{suffix}").unlink(missing_ok=True)
    return [f"{path} is now {kept}"] if exists else []


def _drop_everything(alias: str, target: Path) -> list[str]:
    """Drop every table and view of a PostgreSQL database, and with them raftlog's schema, at once."""
    from raftlog.snapshots import postgresql

    with postgresql.connected(alias) as raw:
        found = raw.execute(_TABLES_AND_VIEWS.encode()).fetchall()
        if not found:
            return []
        _dump(alias, target)
        with raw.transaction():
            for kind, name in found:
                raw.execute(f"DROP {kind} IF EXISTS {name} CASCADE".encode())
            raw.execute("DROP SCHEMA IF EXISTS raftlog CASCADE")
    return [f"{len(found)} tables and views of DATABASES[{alias!r}] are now in {target} (pg_restore puts them back)"]


def _rename(path: Path, kept: Path) -> None:
    try:
        os.rename(path, kept)
    except OSError as error:
        raise OSError(f"{error}. Move it away by hand, or its files if it is a mount point. Then try again") from error
    RealFileSystem().sync_directory(str(kept.parent))


def _kept(path: Path, stamp: str) -> Path:
    return path.with_name(f"{path.name}.before-{stamp}")
