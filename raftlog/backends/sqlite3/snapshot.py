"""The database section of a SQLite snapshot, written and read with SQLite's backup API (rule: installed snapshots).

A snapshot is created in one read transaction on a separate connection. In WAL mode this blocks no writer, although the
WAL grows until the transaction ends.

Every installation first stages the snapshot beside the database (staging.py). If no application can have the database
open, the staged file is renamed over it. Otherwise a single transaction writes the pages into the existing file, and
transactions that are already open keep reading the old data. A crash leaves either the old or the new data.

The backup API copies pages rather than rows, and so preserves rowids, which VACUUM INTO may change. This matters
because nodes identify rows by rowid in tables without a primary key.

These functions are stateless. They run on the caller's thread and open their own connections.
"""

import contextlib
import os
import sqlite3
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from django.db import connections

from raftlog.apply.dispatch import REBUILD_ADVICE
from raftlog.apply.port import port_of
from raftlog.apply.transactions.table_schema import TableSchema, quoted
from raftlog.backends.sqlite3.connection.file import RECEIVED, follow_link
from raftlog.backends.sqlite3.connection.side import connect, file_uri
from raftlog.backends.sqlite3.flush import flush_database
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.backends.sqlite3.staging import (
    copy_snapshot,
    move_snapshot,
    prepare,
    remove_database,
    rename_over,
    scratch_file,
    size_in_bytes,
    sync_fully,
)
from raftlog.exceptions.storage import SnapshotError
from raftlog.raft.log.access import create_private, make_database
from raftlog.raft.log.large_files import Flusher, flush_file, remove_in_steps
from raftlog.raft.server.background_flush import flushing_in_background
from raftlog.snapshots.file import Contents, Position, SnapshotHeader, make_durable_file, read_position, rename_durably
from raftlog.snapshots.progress import Progress, ignore_progress, part_of
from raftlog.snapshots.space import Need, require_space
from raftlog.snapshots.unreplicated import inspect_database

STEP_PAGES: Final = 1_024  # copied by one call of the backup API, after which progress is reported
BUSY_TIMEOUT_MS: Final = 60_000
READERS_TIMEOUT_MS: Final = 2_000  # how long a vacuum waits for readers of the old pages before returning
PROGRESS_STEPS: Final = 20_000  # SQLite virtual machine steps between reports of progress

# The change feed is local to this node.
_NODE_LOCAL: Final = "SELECT name FROM sqlite_master WHERE name IN ('raftlog_change', 'raftlog_changefeed')"
_TABLES: Final = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite_%' ORDER BY name"


def make(alias: str, path: Path, started: Callable[[Position], None], on_progress: Progress) -> Contents:
    """Copy the database into a new file. `started` is called with the position before anything is copied.

    Raises SnapshotError, OSError, and whatever `started` raises.
    """
    name = _database_name(alias)
    with _as_snapshot_errors(f"could not take a snapshot of {name}"), contextlib.ExitStack() as stack:
        source = stack.enter_context(_connect_bare(name, "ro"))
        source.execute("BEGIN")
        started(read_position(source, name, sqlite3.OperationalError))
        require_space("making a snapshot", [(path, size_in_bytes(source))])
        # The file is made durable when it is complete, and thrown away if it never is.
        with _connect_bare(path, "rwc") as target:
            target.execute("PRAGMA journal_mode = OFF")
            target.execute("PRAGMA synchronous = OFF")
            _copy(source, target, partial(flush_file, path), on_progress)
        source.execute("ROLLBACK")
        target = stack.enter_context(contextlib.closing(connect(alias, path, "rw")))
        # The copy has inherited the source's WAL mode. A snapshot must be readable without a second file.
        target.execute("PRAGMA synchronous = OFF")
        target.execute("PRAGMA journal_mode = DELETE").fetchall()
        for (table,) in target.execute(_NODE_LOCAL).fetchall():
            target.execute(f"DELETE FROM {table}")
        if damage := _damage(target, "quick_check"):
            raise SnapshotError(f"{name} is damaged, so no snapshot was taken: {damage}. {REBUILD_ADVICE}")
        virtual_tables = Schema(target).virtual_tables
        names = [table for (table,) in target.execute(_TABLES).fetchall() if table not in virtual_tables]
        rows = {table: target.execute(f"SELECT count(*) FROM {quoted(table)}").fetchone()[0] for table in names}
    return rows, f"SQLite {sqlite3.sqlite_version}"


def install(
    alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, *, may_move: bool = False
) -> Position:
    """Replace or create the database and return its new position. Raises SnapshotError, OSError."""
    name = _database_name(alias)
    if not _is_in_memory(name):
        make_database(name)
    if may_move and _is_filling(alias) and move_snapshot(path, Path(name + RECEIVED), name):
        return _install_received(alias, on_progress)
    with (
        _as_snapshot_errors(f"the snapshot {path} could not be installed into {name}"),
        _staged_copy(alias, path, header, "staged", part_of(on_progress, 0, 2)) as staged,
    ):
        return _install_staged(alias, staged, part_of(on_progress, 1, 2))


def resume_install(alias: str, base_index: int) -> None:
    """Complete an installation that had already moved its snapshot. Raises SnapshotError, OSError."""
    name = follow_link(connections[alias].settings_dict["NAME"])
    received = Path(name + RECEIVED)
    remove_database(Path(f"{name}-staged"))  # a killed installation may have left this copy
    if not received.exists():
        return
    try:
        # Since the interruption, someone may have removed the log, or put another database in place.
        if base_index and os.path.exists(name) and _is_filling(alias) and not inspect_database(alias).applied_index:
            _refuse_damaged(alias, received)
            _install_received(alias, ignore_progress)
    finally:
        remove_database(received)


def _refuse_damaged(alias: str, received: Path) -> None:
    """Raise SnapshotError if SQLite's integrity check finds damage in a received database.

    The snapshot's digest no longer applies, because prepare() may have changed the file. This check compares the
    indexes with the rows, and the node's first scan then compares the rows with their checksums.
    """
    with _as_snapshot_errors(f"{received} cannot be read"):
        prepare(alias, received)  # or a computed index from another release could look damaged
        with contextlib.closing(connect(alias, received, "rw")) as raw:
            if damage := _damage(raw, "integrity_check"):
                raise SnapshotError(f"{received} is damaged: {damage}. Check this host's disk")


def _install_received(alias: str, on_progress: Progress) -> Position:
    name = _database_name(alias)
    received = Path(name + RECEIVED)
    try:
        with _as_snapshot_errors(f"the snapshot {received} could not be installed into {name}"):
            prepare(alias, received)
            return _install_staged(alias, received, on_progress)
    finally:
        remove_database(received)


def replace(
    alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, move_aside: Callable[[], None]
) -> Position:
    """Install a snapshot as a new file, because the old one may be damaged, and return its position.

    `move_aside` moves the old file away.
    """
    name = _database_name(alias)
    with (
        _as_snapshot_errors(f"the snapshot {path} could not be restored to {name}"),
        _staged_copy(alias, path, header, "staged", on_progress) as staged,
    ):
        position = _finish_staged(staged)
        move_aside()
        rename_durably(staged, Path(name))
    return position


def dry_run(alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, *, is_live: bool) -> Position:
    """Restore into a scratch file, check its tables and indexes, and remove the file. Raises SnapshotError, OSError."""
    suffix = f"scratch-{os.urandom(4).hex()}"  # containers repeat PIDs
    with (
        _as_snapshot_errors(f"the snapshot {path} cannot be restored on this host"),
        _staged_copy(alias, path, header, suffix, on_progress) as scratch,
        contextlib.closing(connect(alias, scratch, "rw")) as restored,
    ):
        if damage := _damage(restored, "integrity_check"):
            raise SnapshotError(f"the database in {path} is damaged: {damage}. Make a snapshot on another host")
        return read_position(restored, str(path), sqlite3.OperationalError)


def vacuum(alias: str, on_progress: Progress) -> tuple[int, int, str]:
    """Install a compact copy of the database in its place. Raises SnapshotError, OSError.

    A plain VACUUM renumbers the rows of tables without a primary key. VACUUM INTO does not in practice, but SQLite
    makes no promise, so the copy is checked first.
    """
    name = _database_name(alias)
    with _as_snapshot_errors(f"{name} could not be vacuumed"), contextlib.ExitStack() as stack:
        stack.enter_context(port_of(connections[alias]).host_write_lock())
        target = stack.enter_context(contextlib.closing(connect(alias, name, "rw")))
        before, size = size_in_bytes(target), size_in_bytes(target, "page_count - freelist_count")
        copy = stack.enter_context(scratch_file(Path(f"{name}-vacuum")))
        require_space("a vacuum", [(copy, 2 * size)])  # the copy, and the WAL

        def report() -> None:
            on_progress(min(copy.stat().st_size, size), 2 * size)

        target.set_progress_handler(report, PROGRESS_STEPS)
        with flushing_in_background(partial(flush_file, copy)):
            target.execute("VACUUM INTO ?", (str(copy),))
        target.set_progress_handler(None, 0)
        source = stack.enter_context(contextlib.closing(connect(alias, copy, "ro")))
        if table := _renumbered_table(source, Path(name)):
            raise SnapshotError(
                f"{name} was not vacuumed, because SQLite {sqlite3.sqlite_version} would change the rowids of {table} "
                "on this host only. Give that table an INTEGER PRIMARY KEY"
            )
        target.execute(f"PRAGMA busy_timeout = {BUSY_TIMEOUT_MS}")
        sync_fully(target)
        _copy(source, target, partial(_flush, name), lambda done, total: on_progress(total + done, 2 * total))
        problem = ""
        if not _checkpoint(target, name, READERS_TIMEOUT_MS):
            problem = (
                f"the old pages remain in {name} and its WAL, because another connection kept reading for more than "
                f"{READERS_TIMEOUT_MS / 1000:g} seconds. Try again once that query, transaction or backup has ended. "
                "The node itself reads all tables when it starts, and once an hour"
            )
        return before, size_in_bytes(target), problem


def make_durable(alias: str) -> int:
    """Return the applied index that would survive a power failure. Raises SnapshotError, OSError."""
    name = _database_name(alias)
    with _as_snapshot_errors(f"{name} could not be made durable"), _connect_bare(name, "rw") as connection:
        sync_fully(connection)
        (index,) = connection.execute("SELECT applied_index FROM raftlog_appliedindex WHERE id = 1").fetchone()
        if _is_in_memory(name):
            return int(index)
        # Sync the WAL first. The WAL's pages are part of the database even if a reader blocks the checkpoint below.
        if (wal := Path(f"{name}-wal")).exists():
            make_durable_file(wal)
        connection.execute("PRAGMA busy_timeout = 0")
        # A checkpoint syncs the WAL and then the database. This code must not open the database file for a sync:
        # closing the descriptor would drop the locks of all connections of this process (POSIX).
        connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        return int(index)


def estimated_size(alias: str) -> int:
    name = _database_name(alias)
    with _as_snapshot_errors(f"could not determine the size of {name}"), _connect_bare(name, "ro") as connection:
        return size_in_bytes(connection)


def space_to_install(alias: str, size: int) -> list[Need]:
    """Return the disk space that installing a snapshot of `size` bytes needs.

    A new database is the staged file itself. An existing one grows, and all pages pass through its WAL first.
    """
    name = _database_name(alias)
    if _is_in_memory(name):
        return []
    if _is_filling(alias):
        return [(Path(name), size)]
    growth = max(0, size - os.path.getsize(name))
    return [(Path(name), growth + 2 * size)]


def _copy(
    source: sqlite3.Connection, target: sqlite3.Connection, flush: Callable[[], None], on_progress: Progress
) -> None:
    (page_size,) = source.execute("PRAGMA page_size").fetchone()
    flusher = Flusher(flush)

    def report(status: int, remaining: int, total: int) -> None:
        if status == sqlite3.SQLITE_OK:  # neither blocked, nor committed already
            flusher.wrote(STEP_PAGES * page_size)
        on_progress((total - remaining) * page_size, total * page_size)

    source.backup(target, pages=STEP_PAGES, progress=report)


def _checkpoint(target: sqlite3.Connection, name: str, readers_timeout_ms: int) -> bool:
    """Empty the WAL, which is as large as the database after a copy. Return False if a reader still needs it."""
    with flushing_in_background(partial(_flush, name)):  # any statement may start an automatic checkpoint
        target.execute("PRAGMA journal_mode = WAL").fetchall()
        target.execute(f"PRAGMA busy_timeout = {readers_timeout_ms}")
        [(is_blocked, _, _)] = target.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    return not is_blocked


def _flush(name: str) -> None:
    if not _is_in_memory(name):
        flush_database(name)


def _damage(connection: sqlite3.Connection, check: str) -> str:
    """Return the problems that the PRAGMA `check` finds. A row that fails a CHECK must not prevent backups."""
    connection.execute("PRAGMA ignore_check_constraints = ON")
    return "; ".join(text for (text,) in connection.execute(f"PRAGMA {check}(3)") if text != "ok")


def _beside(name: str, snapshot: Path, suffix: str) -> Path:
    """Return a path beside the database `name`, because the snapshot's own directory may be read-only."""
    neighbour = snapshot if _is_in_memory(name) else name
    return Path(f"{neighbour}-{suffix}")


@contextlib.contextmanager
def _staged_copy(alias: str, path: Path, header: SnapshotHeader, suffix: str, on_progress: Progress) -> Iterator[Path]:
    """Yield a prepared copy of the snapshot's database, which is removed on exit."""
    with scratch_file(_beside(_database_name(alias), path, suffix)) as staged:
        copy_snapshot(path, staged, header.database_bytes, on_progress)
        prepare(alias, staged)
        yield staged


def _install_staged(alias: str, staged: Path, on_progress: Progress) -> Position:
    name, port = _database_name(alias), port_of(connections[alias])
    with port.host_write_lock(), contextlib.ExitStack() as stack:
        target = stack.enter_context(_connect_bare(name, "rw"))
        target.execute(f"PRAGMA busy_timeout = {BUSY_TIMEOUT_MS}")
        sync_fully(target)
        if _is_filling(alias):
            position = _finish_staged(staged)
            if _leave_wal_mode(target):
                target.close()
                rename_over(staged, Path(name))
                return position
        source = stack.enter_context(_connect_bare(staged, "ro"))
        _copy(_with_page_size_of(alias, target, source, staged, stack), target, partial(_flush, name), on_progress)
        if not _is_in_memory(name):
            _checkpoint(target, name, readers_timeout_ms=0)
        return read_position(target, name, sqlite3.OperationalError)


def _finish_staged(staged: Path) -> Position:
    """Make the file ready to be renamed. Two connections that switch to WAL mode at once could fail."""
    with _connect_bare(staged, "rw") as connection:
        sync_fully(connection)
        position = read_position(connection, "the snapshot", sqlite3.OperationalError)
        connection.execute("PRAGMA journal_mode = WAL").fetchall()
    make_durable_file(staged)
    return position


def _is_filling(alias: str) -> bool:
    return not _is_in_memory(_database_name(alias)) and port_of(connections[alias]).is_filling()


def _leave_wal_mode(connection: sqlite3.Connection) -> bool:
    """Remove the WAL, which SQLite would apply to a new file of this name. Fails while another connection is open."""
    try:
        return connection.execute("PRAGMA journal_mode = DELETE").fetchall() == [("delete",)]
    except sqlite3.OperationalError:
        return False


def _with_page_size_of(
    alias: str, target: sqlite3.Connection, source: sqlite3.Connection, path: Path, stack: contextlib.ExitStack
) -> sqlite3.Connection:
    """Return a connection to the data of `source` with the target's page size, which is fixed in WAL mode.

    Raises SnapshotError.
    """
    (wanted,) = target.execute("PRAGMA page_size").fetchone()
    (mode,) = target.execute("PRAGMA journal_mode").fetchone()
    (given,) = source.execute("PRAGMA page_size").fetchone()
    if mode != "wal" or wanted == given:
        return source
    converted = path.with_name(f"{path.name}.pages")
    stack.callback(remove_in_steps, converted)
    create_private(converted)
    with contextlib.closing(connect(alias, path, "ro")) as snapshot:
        snapshot.execute(f"PRAGMA page_size = {wanted}")
        with flushing_in_background(partial(flush_file, converted)):
            snapshot.execute("VACUUM INTO ?", (str(converted.absolute()),))
    converted_copy = stack.enter_context(contextlib.closing(connect(alias, converted, "ro")))
    if table := _renumbered_table(converted_copy, path):
        raise SnapshotError(
            f"this host's database has pages of {wanted} bytes, but the snapshot has pages of {given}, and SQLite "
            f"{sqlite3.sqlite_version} changes the rowids of {table} when converting. Stop this host's "
            "processes and run `manage.py raft repair --database`. Then create the new file with "
            f"`sqlite3 FILE 'PRAGMA page_size = {given}; VACUUM'`, and start the node"
        )
    return converted_copy


def _renumbered_table(copy: sqlite3.Connection, original: Path) -> str:
    """Return a table whose rowids matter and differ between the two databases, or "" if there is none."""
    copy.execute("ATTACH ? AS snapshot", (file_uri(original.absolute(), "ro"),))
    schema = Schema(copy)
    for table in schema.supported_tables():
        # A full-text index identifies rows by rowid, even if the table has another key.
        is_indexed = table.watched is not None and "WITHOUT ROWID" not in schema.definition(table.name)
        if (table.hidden_key or is_indexed) and _has_other_rowids(copy, table):
            return table.name
    copy.execute("DETACH snapshot")
    return ""


def _has_other_rowids(connection: sqlite3.Connection, table: TableSchema) -> bool:
    name = quoted(table.name)
    rowid = quoted(table.columns[0]) if table.hidden_key else "rowid"
    sql = f"SELECT 1 FROM (SELECT {rowid} FROM main.{name} EXCEPT SELECT {rowid} FROM snapshot.{name}) LIMIT 1"
    return bool(connection.execute(sql).fetchall())


def _database_name(alias: str) -> str:
    """Return the database's path. Only an in-memory database, as used in tests, may be a URI. Raises SnapshotError."""
    name = str(connections[alias].settings_dict["NAME"])
    if name.startswith("file:") and "mode=memory" not in name:
        raise SnapshotError(f"DATABASES[{alias!r}]['NAME'] is the URI {name!r}, which cannot be synced. Give a path")
    return name if name.startswith("file:") else follow_link(Path(name).absolute())


def _is_in_memory(name: str) -> bool:
    """Return whether a result of _database_name() is an in-memory database. That function allows no other URIs."""
    return name.startswith("file:")


def _connect_bare(name: str | Path, mode: str) -> contextlib.closing[sqlite3.Connection]:
    """Open a connection without the project's functions and collations, which connect() would add.

    Use it only to copy pages and to read raftlog's own tables.
    """
    return contextlib.closing(sqlite3.Connection(file_uri(name, mode), uri=True, isolation_level=None))


@contextlib.contextmanager
def _as_snapshot_errors(what: str) -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        raise SnapshotError(
            f"{what}: {error}. Check the file, its permissions and the free space on its disk, and that the project's "
            "connections have the functions and collations that the schema uses"
        ) from error
