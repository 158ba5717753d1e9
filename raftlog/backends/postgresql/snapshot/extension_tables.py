"""The tables that belong to PostgreSQL's extensions, such as spatial_ref_sys, in a snapshot.

pg_dump writes only the rows that an extension declares to be the user's, and expects CREATE EXTENSION to bring back
the rest. But a project can change those too, and another host's release of the extension may bring other rows. A
snapshot therefore begins with all rows of these tables, which the project's tables may need in order to be loaded.
pg_dump omits their triggers too, by which raftlog recognizes a replicated table, so a snapshot ends with those.

The functions are stateless, and run in the caller's transaction.
"""

import gzip
from collections.abc import Collection
from contextlib import suppress
from typing import IO, Any, Final, NamedTuple

import psycopg

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.postgresql.catalog.table_schema import IS_READ_ONLY_EXTENSION, OWN_TRIGGERS_SQL
from raftlog.backends.postgresql.snapshot.sql_dump import EXTENSION_ROWS, PREAMBLE, heading
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__, is_read_only_extension=IS_READ_ONLY_EXTENSION, own_trigger_names=OWN_TRIGGERS_SQL)
# The tables may have triggers already, and may refer to each other.
_WITHOUT_TRIGGERS: Final = "SET session_replication_role = replica; SET raftlog.capture = off;\n"
_WITH_TRIGGERS: Final = "RESET session_replication_role; RESET raftlog.capture;\n"


class _ExtensionTable(NamedTuple):
    extension: str
    schema: str
    name: str
    is_replicated: bool


def _extension_tables(connection: psycopg.Connection[Any]) -> list[_ExtensionTable]:
    return [_ExtensionTable(*row) for row in connection.execute(_SQL["extension_tables"].encode()).fetchall()]


def write_rows(connection: psycopg.Connection[Any], file: IO[bytes]) -> list[str]:
    """Write the start of a dump. Return the options that make pg_dump leave out the rows of these tables."""
    tables = {
        f"{quoted(table.schema)}.{quoted(table.name)}": table.is_replicated for table in _extension_tables(connection)
    }
    replicated = [name for name, is_replicated in tables.items() if is_replicated]
    if replicated:
        connection.execute(
            "SET LOCAL datestyle = ISO; SET LOCAL intervalstyle = postgres; SET LOCAL extra_float_digits = 3"
        )
        with gzip.GzipFile(filename="", mode="wb", compresslevel=1, fileobj=file, mtime=0) as dump:
            dump.write(heading("extensions", "EXTENSION"))
            dump.writelines(f"{sql}\n".encode() for (sql,) in connection.execute(_SQL["create_extensions"].encode()))
            dump.write(_WITHOUT_TRIGGERS.encode())
            for name in replicated:
                dump.write(heading(EXTENSION_ROWS, "TABLE") + f"DELETE FROM ONLY {name};\n".encode())
                dump.write(heading(EXTENSION_ROWS, "TABLE DATA") + f"COPY {name} FROM stdin;\n".encode())
                with connection.cursor() as cursor, cursor.copy(f"COPY {name} TO STDOUT".encode()) as copy:
                    dump.writelines(copy)
                dump.write(b"\\.\n")
            dump.write(_WITH_TRIGGERS.encode() + heading("pg_dump", PREAMBLE))
        file.flush()
    return [f"--exclude-table-data={name}" for name in tables]


def write_triggers(connection: psycopg.Connection[Any], file: IO[bytes]) -> None:
    """Append raftlog's triggers on these tables to a dump (rule: replicated tables)."""
    with connection.transaction(force_rollback=True):  # the caller's later queries need their search path
        connection.execute("SET LOCAL search_path = pg_catalog")  # so that all names are qualified
        statements = connection.execute(_SQL["create_triggers"].encode()).fetchall()
    with gzip.GzipFile(filename="", mode="wb", compresslevel=1, fileobj=file, mtime=0) as dump:
        for (sql,) in statements:
            dump.write(heading("trigger of an extension's table", "TRIGGER") + f"{sql}\n".encode())
    file.flush()


def drop_extensions_missing_from(connection: psycopg.Connection[Any], snapshot_tables: Collection[str]) -> bool:
    """Drop each extension with a replicated table that is not in `snapshot_tables`. Return whether there was one.

    If a snapshot lacks such a table, no other host has its rows. The names are those of name_in_header().
    """
    extensions = {
        table.extension
        for table in _extension_tables(connection)
        if table.is_replicated and name_in_header(table.schema, table.name) not in snapshot_tables
    }
    for extension in extensions:
        connection.execute(f"DROP EXTENSION IF EXISTS {quoted(extension)} CASCADE".encode())
    return bool(extensions)


def reset(connection: psycopg.Connection[Any]) -> None:
    """Recreate the extensions that have replicated tables, if the role may, so that the log can fill those again."""
    statements = connection.execute(_SQL["create_extensions"].encode()).fetchall()
    with suppress(psycopg.errors.InsufficientPrivilege), connection.transaction():
        if drop_extensions_missing_from(connection, snapshot_tables=()):
            connection.execute("".join(sql for (sql,) in statements).encode())


def name_in_header(schema: str, table: str) -> str:
    """Return the name of a table in the header of a snapshot."""
    return table if schema == "public" else f"{schema}.{table}"
