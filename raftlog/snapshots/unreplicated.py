"""Detects data that is not in any log. A node refuses to start with it or to overwrite it (rule: unreplicated rows).

A node creates raftlog's tables in an empty database. Any other database gets them from a snapshot or from `raft init
--adopt`. A database that has project tables but has never applied an entry therefore contains someone's data.

The database is read on a separate connection that changes nothing, not even SQLite's journal mode. These functions are
stateless and run on the caller's thread.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from django.db import connections

from raftlog.conf import Settings
from raftlog.exceptions import DatabaseNotAdopted, StorageError
from raftlog.state_machine.sqlite_connection import connect
from raftlog.state_machine.transactions.table_schema import OWN_TABLES_SQL, quoted
from raftlog.storage import open_for_reading

Query = Callable[[str], list[Any]]

_TABLES: Final = {
    "sqlite": "SELECT 'main', name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' "
    f"AND name NOT IN ({OWN_TABLES_SQL}) AND sql NOT LIKE 'CREATE VIRTUAL TABLE%' ORDER BY name",
    # Tables of extensions, such as PostGIS, are left out.
    "postgresql": "SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace "
    "WHERE c.relkind = 'r' AND c.relpersistence <> 't' AND n.nspname NOT IN ('raftlog', 'information_schema') "
    f"AND n.nspname NOT LIKE 'pg\\_%' AND c.relname NOT IN ({OWN_TABLES_SQL}) "
    "AND NOT EXISTS (SELECT 1 FROM pg_depend d "
    "WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e') ORDER BY 1, 2",
}
# Finds the schema that contains raftlog's tables, regardless of this session's search path.
_OWN_SCHEMA: Final = {
    "sqlite": "SELECT 'main' FROM sqlite_master WHERE name = 'raftlog_appliedindex'",
    "postgresql": "SELECT n.nspname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace "
    "WHERE c.relname = 'raftlog_appliedindex' AND c.relkind = 'r'",
}
_POSITION: Final = "SELECT cluster_id, applied_index, applied_term FROM {}.raftlog_appliedindex"


class Found(NamedTuple):
    """The project's tables as (schema, name), and the position. `applied_index` is 0 if no entry was ever applied."""

    tables: list[tuple[str, str]]
    cluster_id: str = ""
    applied_index: int = 0
    applied_term: int = 0

    def position(self) -> tuple[str, int, int]:
        """Return the same tuple as DatabaseStateMachine.position()."""
        return self.cluster_id, self.applied_index, self.applied_term


def inspect_database(alias: str) -> Found:
    """Read the tables and position of `DATABASES[alias]`, without creating a SQLite file. Raises DatabaseError."""
    vendor = connections[alias].vendor
    with querying(alias) as query:
        tables = [(schema, name) for schema, name in query(_TABLES[vendor])]
        applied = [row for (schema,) in query(_OWN_SCHEMA[vendor]) for row in query(_POSITION.format(quoted(schema)))]
    return Found(tables, *(applied[0] if applied else ()))


def count_rows(alias: str, tables: list[tuple[str, str]]) -> int:
    """Return the total number of rows in these tables. Raises Django's database errors."""
    with querying(alias) as query:
        return sum(query(f"SELECT count(*) FROM {quoted(schema)}.{quoted(name)}")[0][0] for schema, name in tables)


def describe_rows(tables: int, rows: int) -> str:
    """Return a phrase such as "14 tables with 3,456 rows"."""
    return f"{tables} table{'s' * (tables != 1)} with {rows:,} row{'s' * (rows != 1)}"


def refuse_unreplicated(settings: Settings) -> None:
    """Raises DatabaseNotAdopted if the database has tables of the project, and no log was ever applied to it."""
    alias = settings.database
    if settings.state_machine != "database":
        return
    found = inspect_database(alias)
    if not found.tables or found.applied_index:
        return
    rows = describe_rows(len(found.tables), count_rows(alias, found.tables))
    text = f"DATABASES[{alias!r}] contains data that raftlog has not replicated ({rows}). Nothing was changed"
    if _has_log(settings):
        text += " (`raft repair --database` would move the data aside and rebuild the database from this node's log)"
    raise DatabaseNotAdopted(text)


def _has_log(settings: Settings) -> bool:
    """Return whether this node's data directory contains log entries."""
    try:
        with contextlib.closing(open_for_reading(settings.data_dir)) as store:
            return store.last_index > 0
    except (StorageError, OSError):
        return False


@contextlib.contextmanager
def querying(alias: str) -> Iterator[Query]:
    """Yield a function that runs a query on a separate connection. It returns no rows if the file is missing."""
    connection = connections[alias]
    with connection.wrap_database_errors:
        if connection.vendor != "sqlite":
            from raftlog.snapshots.postgresql import connected

            with connected(alias) as raw:
                yield lambda sql: raw.execute(sql.encode()).fetchall()
            return
        path = Path(str(connection.settings_dict["NAME"]))
        if not path.exists():  # or a database in memory
            yield lambda sql: []
            return
        # Only a writable connection can roll back the journal that a killed process has left.
        with contextlib.closing(connect(alias, path, "rw" if Path(f"{path}-journal").exists() else "ro")) as file:
            yield lambda sql: file.execute(sql).fetchall()
