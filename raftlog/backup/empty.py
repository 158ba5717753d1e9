"""Clears a host's data directory and database so that its node can join a cluster. The old contents are preserved.

A directory or SQLite file is renamed. PostgreSQL tables are dumped to a file with pg_dump and then dropped.

This code runs on a subcommand's main thread.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from django.db import connections

from raftlog.conf import Settings
from raftlog.runtime import clock
from raftlog.snapshots.file import rename_durably
from raftlog.snapshots.unreplicated import inspect_database
from raftlog.state_machine.port import port_of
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


def move_aside(settings: Settings) -> Iterator[str]:
    """Clear this host's data directory and database, yielding a line for each step. The node must be stopped.

    The directory is moved first, so after an interruption the node finds a database without a log and waits for repair.
    In the other order, it would rebuild the old database from its log. Raises DirectoryInUse, OSError, DatabaseError.
    """
    stamp = now_stamp()
    yield from move_directory(settings, stamp)
    if settings.state_machine == "database":
        yield from empty_database(settings, stamp)


def now_stamp() -> str:
    """Return a timestamp for naming files that are moved aside, precise enough that a rerun cannot overwrite them."""
    return datetime.fromtimestamp(clock.wall_microseconds() / 1e6, UTC).strftime("%Y%m%d-%H%M%S-%f")


def move_directory(settings: Settings, stamp: str) -> list[str]:
    """Move DATA_DIR aside, if it exists. Return a line for each step. Raises DirectoryInUse, OSError."""
    directory = settings.data_dir.resolve()
    if not directory.exists():
        return []
    lock = RealFileSystem().lock(f"{directory}/{LOCK}")
    try:
        _rename(directory, _kept(directory, stamp))
        if settings.data_dir.is_symlink():  # the new log belongs on the same disk
            RealFileSystem().make_directory(str(directory))
        return [f"{directory} is now {_kept(directory, stamp)}"]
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
    if not inspect_database(settings.database).tables:
        return []
    _dump(settings.database, target := _dump_path(settings, stamp))
    return [f"a copy of DATABASES[{settings.database!r}] is now in {target} (restore it with pg_restore)"]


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

    The journal holds committed rows, so it is linked under both names during the rename. A crash cannot separate them.
    """
    kept, exists = _kept(path, stamp), path.exists()
    for suffix in ("-wal", "-journal"):
        with contextlib.suppress(FileNotFoundError):
            os.link(f"{path}{suffix}", f"{kept}{suffix}")
    if exists:
        _rename(path, kept)
    for suffix in ("-wal", "-shm", "-journal"):
        Path(f"{path}{suffix}").unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            os.chmod(f"{kept}{suffix}", 0o600)
    with contextlib.suppress(OSError):  # a file of another user keeps the mode that it had as the database
        kept.chmod(0o600)
    return [f"{path} is now {kept}"] if exists else []


def _drop_everything(alias: str, target: Path) -> list[str]:
    """Atomically drop every table and view of a PostgreSQL database, along with raftlog's schema."""
    from raftlog.snapshots import extension_tables, postgresql, privileges

    with postgresql.connected(alias) as raw:
        found = raw.execute(_TABLES_AND_VIEWS.encode()).fetchall()
        if not found:
            return []
        port_of(connections[alias]).end_transactions(raw)  # a prepared one would keep its locks forever
        _dump(alias, target)
        with raw.transaction():
            for kind, name in found:
                raw.execute(f"DROP {kind} IF EXISTS {name} CASCADE".encode())
            raw.execute("DROP SCHEMA IF EXISTS raftlog CASCADE")
            extension_tables.reset(raw)
            privileges.reset_default_privileges(raw)
    return [f"{len(found)} tables and views of DATABASES[{alias!r}] are now in {target} (restore them with pg_restore)"]


def _rename(path: Path, kept: Path) -> None:
    try:
        os.rename(path, kept)
    except OSError as error:
        raise OSError(f"{error}. Move it manually (or its contents, if it is a mount point) and try again") from error
    RealFileSystem().sync_directory(str(kept.parent))


def _kept(path: Path, stamp: str) -> Path:
    return path.with_name(f"{path.name}.before-{stamp}")
