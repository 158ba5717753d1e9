"""The database part of a snapshot on PostgreSQL: an archive of pg_dump, put back through pg_restore.

Making: one read transaction reads the position and exports its snapshot, which pg_dump uses.

Installing: one transaction renames the project's schemas, makes those of the archive under the old names, and drops the
renamed ones at the end. Readers see the old content until the commit. They wait only while the old schemas are dropped.
An extension that cannot change its schema, such as PostGIS, is dropped and made anew. Its readers wait from then on.
The schema `raftlog` belongs to this host (functions, sequences). It stays, and is in no snapshot.

Settings of the host are left out too: owners, privileges, tablespaces, publications.

The functions keep no state. They run on the caller's thread, each with a connection of its own.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from pathlib import Path
from typing import IO, Any, Final

import psycopg
from django.db import connections
from django.db.backends.postgresql import base as stock
from psycopg.conninfo import make_conninfo
from psycopg.pq import Conninfo
from psycopg.rows import tuple_row

from raftlog.exceptions import SnapshotError
from raftlog.snapshots.file import Contents, Position, Progress, SnapshotHeader, read_position
from raftlog.state_machine.port import port_of
from raftlog.state_machine.shapes import quoted

POLL: Final = 0.2  # seconds between two reports of progress
COPY_BYTES: Final = 256 << 10
OLD: Final = "raftlog_replaced_"  # prefix of schemas that are about to be dropped

_DUMP: Final = (
    *("--format=custom", "--encoding=UTF8", "--exclude-schema=raftlog", "--no-owner", "--no-privileges", "--no-blobs"),
    "--compress=1",  # text shrinks to a third for little time
    # The change feed is this node's.
    *("--exclude-table-data=raftlog_change", "--exclude-table-data=raftlog_changefeed"),
    *("--no-tablespaces", "--no-publications", "--no-subscriptions", "--no-unlogged-table-data", "--no-sync"),
)
_SIZE: Final = "pg_database_size(current_database())"
_OWN_RELATIONS: Final = (
    "string_agg(oid::regclass::text, ', ') FROM pg_class WHERE relkind IN ('r', 'p', 'm') "
    f"AND relnamespace::regnamespace::text !~ '^(pg_|information_schema$|{OLD})'"
)
_TABLES: Final = (
    "SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relkind = 'r' "
    "AND c.relpersistence = 'p' AND n.nspname NOT IN ('raftlog', 'information_schema') AND n.nspname NOT LIKE 'pg\\_%' "
    "AND c.relname NOT IN ('raftlog_change', 'raftlog_changefeed') ORDER BY 1, 2"
)
_RESTORE: Final = ("--no-owner", "--no-privileges", "--file=-")
_SCHEMAS: Final = (
    "SELECT nspname FROM pg_namespace WHERE nspname NOT IN ('raftlog', 'information_schema') "
    "AND nspname NOT LIKE 'pg\\_%' ORDER BY 1"
)
_EXTENSIONS: Final = (
    "SELECT e.extname, n.nspname, e.extrelocatable FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace "
    "WHERE n.nspname NOT LIKE 'pg\\_%' ORDER BY e.oid"  # each one after those that it requires
)
# A line for psql that protects it from a hostile dump. This module reads the statements itself.
_RESTRICT: Final = re.compile(rb"^\\restrict (\w+)$", re.MULTILINE)


def make(alias: str, path: Path, started: Callable[[Position], None], on_progress: Progress) -> Contents:
    """Dump the database into an empty file. `started` gets the position before anything is copied.

    Raises SnapshotError, OSError, and what `started` raises.
    """
    with _session(alias, f"no snapshot of DATABASES[{alias!r}] could be made") as connection:
        connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        started(_read_position(connection, alias))
        snapshot, size = _value(connection, "pg_export_snapshot()"), _value(connection, _SIZE)
        with _running(connection, "pg_dump", *_DUMP, f"--snapshot={snapshot}", *_from_to(alias, path)) as process:
            while process.poll() is None:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(POLL)
                on_progress(min(path.stat().st_size, size), size)
        rows = {}
        for schema, name in connection.execute(_TABLES).fetchall():
            count = _value(connection, f"count(*) FROM ONLY {quoted(schema)}.{quoted(name)}")
            rows[name if schema == "public" else f"{schema}.{name}"] = count
        return rows, f"PostgreSQL {connection.info.parameter_status('server_version')}"


def install(alias: str, path: Path, header: SnapshotHeader, on_progress: Progress) -> Position:
    """Replace the content of the database. Returns where it stands then. Raises SnapshotError, OSError."""
    port = port_of(connections[alias])
    with port.applying():  # sees to the schema `raftlog`, with the functions that the triggers of the snapshot call
        pass
    connections[alias].close()
    with _session(alias, f"the snapshot {path} could not be installed into DATABASES[{alias!r}]") as connection:
        with port.unblocking(connection):
            connection.execute("BEGIN READ WRITE; SET LOCAL client_min_messages = warning")
            kept, renamed = _put_aside(connection)
            with tempfile.NamedTemporaryFile("w", suffix=".list") as listed:
                listed.write("\n".join(_wanted(connection, path, kept)))
                listed.flush()
                restore = (*_RESTORE, f"--use-list={listed.name}", str(path))
                _run_statements(connection, "--section=pre-data", *restore)
                _copy_data(connection, restore, lambda done: on_progress(done, header.database_bytes))
                _run_statements(connection, "--section=post-data", *restore)
            connection.execute("RESET search_path")
            position = _read_position(connection, alias)
            if (position.index, position.term) != (header.index, header.term):
                raise SnapshotError(
                    f"{path} holds entry {position.index}, its header says {header.index}: take another snapshot"
                )
            # A bare ANALYZE would lock the catalogs that all databases of the server share, until the commit.
            connection.execute(f"ANALYZE {_value(connection, _OWN_RELATIONS)}".encode())
            if connection.execute("SELECT to_regclass('raftlog.newest')").fetchone() != (None,):
                connection.execute("SELECT setval('raftlog.newest', %s)", (position.index,))
            for name in renamed:
                connection.execute(f"DROP SCHEMA {name} CASCADE".encode())
            connection.execute("COMMIT")
        on_progress(header.database_bytes, header.database_bytes)
        return position


def make_durable(alias: str) -> int:
    """Returns the applied index that a power cut leaves. Raises SnapshotError.

    The state machine commits without waiting for the disk; one commit that waits makes all earlier ones durable.
    """
    with _session(alias, f"DATABASES[{alias!r}] could not be made durable") as connection:
        position = _read_position(connection, alias)
        connection.execute("SET synchronous_commit = on")
        connection.execute("SELECT pg_logical_emit_message(true, 'raftlog', '')")
        return position.index


def dump(alias: str, target: Path) -> None:
    """Write the whole database to a file for pg_restore. It is no snapshot. Raises SnapshotError."""
    with _session(alias, f"DATABASES[{alias!r}] could not be dumped") as connection:
        _output(connection, "pg_dump", "--format=custom", *_from_to(alias, target))


def estimated_bytes(alias: str) -> int:
    """The size of the database. The archive is smaller: it has no indexes, and it is compressed."""
    with _session(alias, f"DATABASES[{alias!r}] does not say how large it is") as connection:
        return int(_value(connection, _SIZE))


# The old content


def _put_aside(connection: psycopg.Connection[Any]) -> tuple[set[str], list[str]]:
    """Give the project's schemas other names. Returns the schemas that are there again already, and the other names."""
    names = [name for (name,) in connection.execute(_SCHEMAS).fetchall()]
    extensions = [row for row in connection.execute(_EXTENSIONS).fetchall() if row[1] in names]
    renamed = [f"{OLD}{number}" for number in range(len(names))]
    for name, other in zip(names, renamed, strict=True):
        connection.execute(f"ALTER SCHEMA {quoted(name)} RENAME TO {other}".encode())
    kept = {"public", *(schema for _, schema, _ in extensions)} & set(names)
    for name in sorted(kept):
        connection.execute(f"CREATE SCHEMA {quoted(name)}; GRANT USAGE ON SCHEMA {quoted(name)} TO PUBLIC".encode())
    for extension, schema, is_relocatable in extensions:
        name, where = quoted(extension), f"SCHEMA {quoted(schema)}"
        if not is_relocatable:  # the extensions that require it go too, and are made again in their turn
            connection.execute(f"DROP EXTENSION IF EXISTS {name} CASCADE".encode())
        connection.execute(f"CREATE EXTENSION IF NOT EXISTS {name} {where}".encode())
        if is_relocatable:
            connection.execute(f"ALTER EXTENSION {name} SET {where}".encode())
    return kept, renamed


def _wanted(connection: psycopg.Connection[Any], path: Path, kept: set[str]) -> list[str]:
    """The lines of the archive's list of contents, without what is here already."""
    here = {name for (name,) in connection.execute("SELECT extname FROM pg_extension").fetchall()}
    listed = _output(connection, "pg_restore", "--list", str(path)).decode()
    unwanted = {f"EXTENSION - {name}" for name in here} | {f"SCHEMA - {name}" for name in kept}
    unwanted |= {f"COMMENT - EXTENSION {name}" for name in here} | {f"COMMENT - SCHEMA {name}" for name in kept}
    return [line for line in listed.splitlines() if not _names(line) & unwanted]


def _names(line: str) -> set[str]:
    """`12; 1259 16385 TABLE public name owner` -> what stands after the numbers, without and with the owner."""
    words = line.split(" ", 3)[-1].strip()
    return {words, words.rpartition(" ")[0]}


def _run_statements(connection: psycopg.Connection[Any], *restore: str) -> None:
    """Run the statements that pg_restore prints, in the open transaction."""
    statements = _output(connection, "pg_restore", *restore)
    if key := _RESTRICT.search(statements):
        statements = re.sub(rb"^\\(un)?restrict " + key[1] + rb"$", b"", statements, flags=re.MULTILINE)
    connection.execute(statements)


def _copy_data(connection: psycopg.Connection[Any], restore: Sequence[str], on_bytes: Callable[[int], None]) -> None:
    """Copy the rows that pg_restore prints, in the open transaction. `on_bytes` gets the number of bytes copied."""
    done, statements = 0, list[bytes]()
    with _running(connection, "pg_restore", "--section=data", *restore) as process, connection.cursor() as cursor:
        assert process.stdout is not None
        for line in process.stdout:
            if line.startswith(b"COPY ") and line.endswith(b" FROM stdin;\n"):
                cursor.execute(b"".join(statements))
                statements.clear()
                with cursor.copy(line.rstrip(b";\n")) as copy:
                    for block in _rows(process.stdout):
                        copy.write(block)
                        done += len(block)
                        on_bytes(done)
            elif not line.startswith((b"\\restrict ", b"\\unrestrict ")):
                statements.append(line)
        cursor.execute(b"".join(statements))


def _rows(output: IO[bytes]) -> Iterator[bytearray]:
    """The rows of one COPY in blocks, up to the line that ends it."""
    block = bytearray()
    for line in takewhile(lambda line: line != b"\\.\n", output):
        block += line
        if len(block) >= COPY_BYTES:
            yield block
            block = bytearray()
    yield block


# Connections and programs


@contextlib.contextmanager
def connected(alias: str) -> Iterator[psycopg.Connection[Any]]:
    """A connection of its own, in autocommit, past Django and raftlog."""
    parameters = _parameters(alias)
    with psycopg.Connection.connect(**parameters, autocommit=True, row_factory=tuple_row) as connection:
        connection.execute("SET statement_timeout = 0; SET lock_timeout = 0")
        yield connection


def _read_position(connection: psycopg.Connection[Any], alias: str) -> Position:
    return read_position(connection, f"DATABASES[{alias!r}]", psycopg.errors.UndefinedTable)


def _value(connection: psycopg.Connection[Any], selected: str) -> Any:
    return connection.execute(f"SELECT {selected}".encode()).fetchall()[0][0]


def _from_to(alias: str, target: Path) -> tuple[str, str]:
    """Arguments of pg_dump, without the password. The programs get the password in their environment."""
    known = {option.keyword.decode() for option in Conninfo.get_defaults()} - {"password"}
    source = {name: value for name, value in _parameters(alias).items() if name in known}
    return f"--dbname={make_conninfo(**source)}", f"--file={target}"


def _parameters(alias: str) -> dict[str, Any]:
    parameters = stock.DatabaseWrapper.get_connection_params(connections[alias]) | {"cursor_factory": psycopg.Cursor}
    return {name: value for name, value in parameters.items() if name not in ("isolation", "pool")}


def _output(connection: psycopg.Connection[Any], name: str, *arguments: str) -> bytes:
    with _running(connection, name, *arguments) as process:
        return process.communicate()[0]


@contextlib.contextmanager
def _running(connection: psycopg.Connection[Any], name: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """A program that must succeed. It ends with the block."""
    if shutil.which(name) is None:
        raise SnapshotError(
            f"the program {name} is not installed. Snapshots of PostgreSQL need it: install the client package of "
            "PostgreSQL (Debian: postgresql-client), in the server's version or newer"
        )
    environment = {**os.environ, "PGPASSWORD": connection.info.password or os.environ.get("PGPASSWORD", "")}
    with tempfile.TemporaryFile() as errors:
        with subprocess.Popen([name, *arguments], stdout=subprocess.PIPE, stderr=errors, env=environment) as process:
            try:
                yield process
            except BaseException:
                process.kill()
                raise
        if process.returncode:
            errors.seek(0)
            words = errors.read().decode("utf-8", "replace").strip()
            raise SnapshotError(
                f"{name} failed ({process.returncode}): {words}. "
                "Check that the program is as new as the server, and that the role owns the database"
            )


@contextlib.contextmanager
def _session(alias: str, what: str) -> Iterator[psycopg.Connection[Any]]:
    """As connected(). The driver's errors become a SnapshotError that begins with `what`."""
    try:
        with connected(alias) as connection:
            yield connection
    except psycopg.errors.InsufficientPrivilege as error:
        hint = "the role must own the database and what is in it (ALTER DATABASE … OWNER TO …)"
        raise SnapshotError(f"{what}: {str(error).strip()}; {hint}") from error
    except psycopg.Error as error:
        raise SnapshotError(f"{what}: {str(error).strip()}. See PostgreSQL's log, and try again") from error
