"""The database section of a PostgreSQL snapshot: the SQL output of pg_dump, compressed with gzip.

The format is plain SQL because pg_restore rejects archives from a newer pg_dump, and hosts are upgraded one at a time.

To create a snapshot, a read transaction reads the log position and exports its MVCC snapshot for pg_dump to use.
On the primary, that transaction first locks the tables (table_locks.py).
The rows of the materialized views follow pg_dump's output, which would only run their queries again.

To install one, a single transaction renames the project's schemas, and creates the schemas of the dump under the
original names. The renamed ones are dropped afterwards (apply/replaced.py). Readers see the old data until the commit,
and block only just before it. An extension that is not relocatable, such as PostGIS, is dropped and recreated, which
blocks the extension's readers from that point. If the role may not move an extension, as is usual for a non-superuser,
the transaction instead moves the tables and drops the other objects at the start, and all readers block until it ends.

The `raftlog` schema is local to this host, so it is neither dumped nor replaced. Tablespaces and publications are also
host-specific and are left out. Owners and privileges are kept (privileges.py).

These functions are stateless. Each runs on the caller's thread and opens its own connection.
"""

import contextlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from functools import partial
from pathlib import Path
from typing import Any, Final

import psycopg
from django.db import connections

from raftlog.apply.port import port_of
from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL, quoted
from raftlog.apply.transactions.write_set import UpkeepStatement
from raftlog.backends.postgresql.apply import replaced
from raftlog.backends.postgresql.catalog import unreadable_values
from raftlog.backends.postgresql.catalog.rewrites import is_rewritten_since_snapshot
from raftlog.backends.postgresql.catalog.table_schema import HAS_UNUSUAL_COLUMN, Schema
from raftlog.backends.postgresql.connecting.side import fetch_value, snapshot_session
from raftlog.backends.postgresql.own_objects.setup import own_schema
from raftlog.backends.postgresql.snapshot import extension_tables, table_locks
from raftlog.backends.postgresql.snapshot.pg_dump import run_pg_dump
from raftlog.backends.postgresql.snapshot.scratch import scratch_database
from raftlog.backends.postgresql.snapshot.sql_dump import load, write_view_rows
from raftlog.exceptions.database import NotReplicable
from raftlog.exceptions.storage import SnapshotError
from raftlog.raft.log.access import create_private
from raftlog.raft.log.large_files import flush_file
from raftlog.raft.server.background_flush import flushing_in_background
from raftlog.snapshots.file import Contents, Position, SnapshotHeader, read_position
from raftlog.snapshots.progress import Progress, ignore_progress
from raftlog.snapshots.space import Need, require_space
from raftlog.sql.files import load_sql

POLL: Final = 0.2  # seconds between progress reports
LOCK_ATTEMPTS: Final = 20  # after which the primary makes its snapshot without locking first, as a follower does
_RELATION_KINDS: Final = ("table", "view", "materialized view", "foreign table")

_WITHOUT_REPLACED: Final = f"--exclude-schema={replaced.PREFIX}*"
_DUMP_OPTIONS: Final = (
    "--format=plain",
    "--encoding=UTF8",
    "--exclude-schema=raftlog",
    _WITHOUT_REPLACED,
    "--no-blobs",
    "--compress=1",  # shrinks the text to a third at little cost
    # The change feed is local to this node.
    "--exclude-table-data=raftlog_change",
    "--exclude-table-data=raftlog_changefeed",
    "--no-tablespaces",
    "--no-publications",
    "--no-subscriptions",
    "--no-unlogged-table-data",
    "--no-sync",
)
_SIZE: Final = "SELECT pg_database_size(current_database())"
_DEAD_ROWS: Final = "SELECT pg_stat_get_dead_tuples(to_regclass(%s))"  # estimated from the sample of the latest ANALYZE
_SQL: Final = load_sql(
    __name__, old_schema_prefix=replaced.PREFIX, own_table_names=OWN_TABLES_SQL, has_unusual_column=HAS_UNUSUAL_COLUMN
)
OBJECTS_WITHOUT_SCHEMA: Final = _SQL["objects_without_schema"]


def make(alias: str, path: Path, started: Callable[[Position], None], on_progress: Progress) -> Contents:
    """Dump the database into an empty file. `started` is called with the position before anything is copied.

    It is called again if the dump starts over. Raises SnapshotError, OSError, and whatever `started` raises.
    """
    failure = f"could not take a snapshot of DATABASES[{alias!r}]"
    for _ in range(LOCK_ATTEMPTS):
        with contextlib.suppress(table_locks.LockConflict), snapshot_session(alias, failure) as connection:
            if not table_locks.is_primary(connection):  # on a follower, the locks would hold up the log
                break
            size = fetch_value(connection, _SIZE)
            with table_locks.locked_snapshot(connection, partial(on_progress, 0, size)):
                started(_read_position(connection, alias))
                return _write_dump(connection, alias, path, on_progress)
    with snapshot_session(alias, failure) as connection:
        port_of(connections[alias]).begin_consistent(connection)
        started(_read_position(connection, alias))
        return _write_dump(connection, alias, path, on_progress)


def _write_dump(connection: psycopg.Connection[Any], alias: str, path: Path, on_progress: Progress) -> Contents:
    """Replace the contents of the file with what the connection's transaction sees."""
    snapshot = fetch_value(connection, "SELECT pg_export_snapshot()")
    size = fetch_value(connection, _SIZE)

    def meanwhile() -> None:
        table_locks.check_pg_dump(connection)
        # The size of the compressed dump cannot be known in advance, so stop when it reaches the disk's reserve.
        require_space("continuing a snapshot", [(path, 0)])
        on_progress(min(path.stat().st_size, size), size)

    _check_restorable(connection)
    with path.open("ab") as file, flushing_in_background(partial(flush_file, path)):
        file.truncate(0)
        arguments = (*_DUMP_OPTIONS, *extension_tables.write_rows(connection, file), f"--snapshot={snapshot}")
        run_pg_dump(connection, alias, *arguments, to=file, meanwhile=meanwhile)
        write_view_rows(connection, file)
        extension_tables.write_triggers(connection, file)
    return _count_dumped_rows(connection), f"PostgreSQL {connection.info.parameter_status('server_version')}"


def _check_restorable(connection: psycopg.Connection[Any]) -> None:
    """Raise SnapshotError for a value that no restore could load, as an earlier release or a large statement stores."""
    with connection.cursor() as cursor:
        schema = Schema(cursor, own_schema(cursor))
        for (oid,) in connection.execute(_SQL["relations_with_unusual_columns"]).fetchall():
            try:
                unreadable_values.check_table(cursor, schema.table_by_oid(oid))
            except NotReplicable as refusal:
                raise SnapshotError(str(refusal)) from refusal


def _count_dumped_rows(connection: psycopg.Connection[Any]) -> dict[str, int]:
    """Return each table's number of rows. Raises SnapshotError if pg_dump may have missed a table's rows."""
    rows = {}
    for schema, name in connection.execute(_SQL["counted_tables"]).fetchall():
        sql_name = f"{quoted(schema)}.{quoted(name)}"
        count = fetch_value(connection, f"SELECT count(*) FROM ONLY {sql_name}")
        if not count and is_rewritten_since_snapshot(connection, sql_name):
            raise SnapshotError(
                f"table {schema}.{name} was truncated or rewritten while the database was being copied, so the copy "
                "may lack that table's rows. Try again"
            )
        rows[extension_tables.name_in_header(schema, name)] = count
    return rows


def install(
    alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, *, may_move: bool = False
) -> Position:
    """Replace the contents of the database and return its new position. Raises SnapshotError, OSError."""
    port = port_of(connections[alias])
    connections[alias].close()
    failure = _failure_message(path, header, f"could not be installed into DATABASES[{alias!r}]")
    with snapshot_session(alias, failure) as connection, port.unblocking(connection):
        port.end_transactions(connection)
        position = _restore(connection, alias, path, header, on_progress)
        replaced.exclude_readers(connection)
        extension_tables.drop_extensions_missing_from(connection, header.rows)
        port.note_replaced(connection)
        connection.execute("COMMIT")
    failure = _failure_message(path, header, "was installed, but the old tables could not be dropped yet")
    with snapshot_session(alias, failure) as connection, port.unblocking(connection):
        replaced.drop(connection, partial(on_progress, header.database_bytes, header.database_bytes))
    with port.applying():  # completes the schema `raftlog`, and grants what the new tables need
        pass
    connections[alias].close()
    on_progress(header.database_bytes, header.database_bytes)
    return position


def resume_install(alias: str, base_index: int) -> None:
    """Do nothing, because install() never moves its snapshot. The pull thread finds the file and starts over."""


def replace(
    alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, move_aside: Callable[[], None]
) -> Position:
    """End the open transactions, have `move_aside` make a copy of the old database, and install the snapshot."""
    with snapshot_session(alias, f"the transactions on DATABASES[{alias!r}] could not be ended") as connection:
        port_of(connections[alias]).end_transactions(connection)  # a prepared one may have locked a table
    move_aside()
    return install(alias, path, header, on_progress)


def dry_run(alias: str, path: Path, header: SnapshotHeader, on_progress: Progress, *, is_live: bool) -> Position:
    """Restore in a transaction that is rolled back. Raises SnapshotError, OSError.

    If the database is live, a scratch database is used so that the restore holds no locks that the site needs.
    """
    with contextlib.ExitStack() as stack:
        overrides = {}
        if is_live:
            overrides["dbname"] = stack.enter_context(scratch_database(alias))
        failure = _failure_message(path, header, "cannot be restored on this host")
        connection = stack.enter_context(snapshot_session(alias, failure, **overrides))
        stack.enter_context(port_of(connections[alias]).unblocking(connection))
        position = _restore(connection, alias, path, header, on_progress)
        connection.execute("ROLLBACK")
        return position


def make_durable(alias: str) -> int:
    """Return the applied index that would survive a power failure. Raises SnapshotError.

    The state machine commits asynchronously, and one synchronous commit makes all earlier ones durable.
    """
    with snapshot_session(alias, f"DATABASES[{alias!r}] could not be made durable") as connection:
        position = _read_position(connection, alias)
        connection.execute("SET synchronous_commit = on")
        connection.execute("SELECT pg_logical_emit_message(true, 'raftlog', '')")
        return position.index


def dump(alias: str, target: Path, on_progress: Progress = ignore_progress) -> None:
    """Write the whole database to a file for pg_restore. The file is not a snapshot. Raises SnapshotError, OSError."""
    create_private(target)
    with (
        snapshot_session(alias, f"DATABASES[{alias!r}] could not be dumped") as connection,
        flushing_in_background(partial(flush_file, target)),
    ):
        size = fetch_value(connection, _SIZE)

        def report() -> None:
            on_progress(min(target.stat().st_size, size), size)

        arguments = ("--format=custom", "--compress=1", _WITHOUT_REPLACED, f"--file={target}")
        run_pg_dump(connection, alias, *arguments, meanwhile=report)


def try_pg_dump(alias: str, target: Path) -> None:
    """Write an archive without any schema, with the connection and options of a snapshot. Raises SnapshotError.

    Only running pg_dump shows whether its version and its libpq suit the server and the options in DATABASES.
    """
    with snapshot_session(alias, f"pg_dump could not be tried on DATABASES[{alias!r}]") as connection:
        run_pg_dump(connection, alias, *_DUMP_OPTIONS, "--format=custom", "--exclude-schema=*", f"--file={target}")


def estimated_size(alias: str) -> int:
    """Return the size of the database. The dump is smaller because it is compressed and has no indexes."""
    with snapshot_session(alias, f"could not determine the size of DATABASES[{alias!r}]") as connection:
        return int(fetch_value(connection, _SIZE))


def space_to_install(alias: str, size: int) -> list[Need]:
    """Return no requirements, because PostgreSQL does not report the free space of its server's disks."""
    return []


# Upkeep


def vacuum(alias: str, on_progress: Progress) -> tuple[int, int, str]:
    """Rewrite one table at a time. Raises SnapshotError.

    Like the state machine, this cancels the transactions that block the vacuum. PostgreSQL silently copies the deleted
    rows that an older transaction may still see. That transaction may end or be cancelled at a later table, so a table
    with such rows gets a second attempt.
    """
    with snapshot_session(alias, f"DATABASES[{alias!r}] could not be vacuumed") as connection:
        # The state machine waits for the vacuum, so it could not end a prepared transaction that has locked a table.
        port_of(connections[alias]).end_transactions(connection)
        before = fetch_value(connection, _SIZE)
        tables = connection.execute(_SQL["relation_sizes"]).fetchall()
        done = 0
        total = sum(size for _, size, _ in tables)
        remaining = []
        with port_of(connections[alias]).unblocking(connection):
            for name, size, is_own in tables:
                if _rewrite(connection, name, partial(on_progress, done, total)) and not is_own:
                    remaining.append(name)
                done += size
            remaining = [name for name in remaining if _rewrite(connection, name, partial(on_progress, done, total))]
        problem = ""
        if remaining:
            problem = (
                f"old rows remain in {', '.join(remaining)}, because an older transaction or a replication slot on "
                "this server may need them. Find it in pg_stat_activity or pg_replication_slots, end it, and try again"
            )
        return before, fetch_value(connection, _SIZE), problem


def _rewrite(connection: psycopg.Connection[Any], table: str, meanwhile: Callable[[], object]) -> int:
    """Rewrite a table, and return the number of deleted or overwritten rows that it still has."""
    _run_cancellable(connection, f"VACUUM (FULL, ANALYZE) {table}", meanwhile)
    [(dead_rows,)] = connection.execute(_DEAD_ROWS, (table,)).fetchall()
    return int(dead_rows or 0)


def run_upkeep(alias: str, statement: UpkeepStatement, meanwhile: Callable[[], None]) -> None:
    """Run an ANALYZE or VACUUM. There is a second attempt, because a blocked schema entry cancels the first."""
    with snapshot_session(alias, f"{statement.sql} failed") as connection:
        connection.execute("SELECT set_config('search_path', %s, false)", (statement.search_path,))
        connection.execute("SELECT set_config('role', %s, false)", (statement.role,))
        try:
            _run_cancellable(connection, statement.sql, meanwhile)
        except psycopg.errors.QueryCanceled:
            _run_cancellable(connection, statement.sql, meanwhile)


def _run_cancellable(connection: psycopg.Connection[Any], sql: str, meanwhile: Callable[[], object]) -> None:
    """Run a long statement, and cancel it if `meanwhile` raises."""
    meanwhile()
    with ThreadPoolExecutor(max_workers=1, thread_name_prefix="raftlog-statement") as pool:
        running = pool.submit(connection.execute, sql.encode())
        try:
            while wait([running], POLL).not_done:
                meanwhile()
        except BaseException:
            connection.cancel()
            raise
        running.result()


# Moving the old content aside


def _drop_objects_without_schema(connection: psycopg.Connection[Any]) -> None:
    """Drop the objects that do not move aside with a schema, and that the dump therefore could not create again."""
    for kind, name in connection.execute(OBJECTS_WITHOUT_SCHEMA).fetchall():
        # One that the node's role may not drop is the administrator's.
        with contextlib.suppress(psycopg.errors.InsufficientPrivilege), connection.transaction():
            connection.execute(f"DROP {kind} IF EXISTS {name} CASCADE".encode())


def _rename_schemas(connection: psycopg.Connection[Any]) -> None:
    """Rename the project's schemas, but leave extensions under the old names."""
    names = [name for (name,) in connection.execute(_SQL["project_schemas"]).fetchall()]
    extensions = [
        (extension, schema, is_relocatable)
        for extension, schema, is_relocatable in connection.execute(_SQL["extensions"]).fetchall()
        if schema in names
    ]
    for number, name in enumerate(names):
        connection.execute(f"ALTER SCHEMA {quoted(name)} RENAME TO {replaced.PREFIX}{number}".encode())
    recreated = {"public", *(schema for _, schema, _ in extensions)} & set(names)
    for name in sorted(recreated):
        connection.execute(f"CREATE SCHEMA {quoted(name)}; GRANT USAGE ON SCHEMA {quoted(name)} TO PUBLIC".encode())
    for extension, schema, is_relocatable in extensions:
        name = quoted(extension)
        where = f"SCHEMA {quoted(schema)}"
        if not is_relocatable:  # dependent extensions are dropped too, and recreated later in this loop
            connection.execute(f"DROP EXTENSION IF EXISTS {name} CASCADE".encode())
        connection.execute(f"CREATE EXTENSION IF NOT EXISTS {name} {where}".encode())
        if is_relocatable:
            connection.execute(f"ALTER EXTENSION {name} SET {where}".encode())


def _empty_schemas(connection: psycopg.Connection[Any]) -> None:
    """Move the project's tables and views aside, and drop its other objects, but leave its schemas and extensions."""
    objects = connection.execute(_SQL["project_objects"]).fetchall()
    replaced.move_relations(connection, [(kind, name) for kind, name in objects if kind in _RELATION_KINDS])
    for kind, name in connection.execute(_SQL["project_objects"]).fetchall():
        connection.execute(f"DROP {kind.removesuffix(' object')} IF EXISTS {name} CASCADE".encode())


# Loading the new content


def _restore(
    connection: psycopg.Connection[Any], alias: str, path: Path, header: SnapshotHeader, on_progress: Progress
) -> Position:
    """Begin a transaction, and load the snapshot in it. Return the snapshot's position."""
    replaced.drop(connection)  # what an interrupted installation has left
    connection.execute("BEGIN READ WRITE; SET LOCAL client_min_messages = warning")
    connection.execute("SET LOCAL backend_flush_after = 256")  # pages, which is the maximum (rule: large files)
    _drop_objects_without_schema(connection)
    connection.execute(_SQL["create_placeholders"])
    try:
        with connection.transaction():
            _rename_schemas(connection)
    except psycopg.errors.InsufficientPrivilege:  # the role may not move a schema or an extension aside
        _empty_schemas(connection)
    project_role = port_of(connections[alias]).project_role(connection)
    with load(connection, path, header.database_bytes, on_progress, project_role):
        # A bare ANALYZE would lock the catalogs that all databases of the server share, until the commit.
        connection.execute(f"ANALYZE {fetch_value(connection, _SQL['relations_to_analyze'])}".encode())
    connection.execute(_SQL["discard_repack_run"])
    position = _read_position(connection, alias)
    if (position.index, position.term) != (header.index, header.term):
        raise SnapshotError(f"{path} holds entry {position.index}, but its header says {header.index}: use another one")
    return position


def _failure_message(path: Path, header: SnapshotHeader, problem: str) -> str:
    return f"the snapshot {path}, made by {header.server}, {problem}"


def _read_position(connection: psycopg.Connection[Any], alias: str) -> Position:
    return read_position(connection, f"DATABASES[{alias!r}]", psycopg.errors.UndefinedTable)
