"""Rows of the replicated database that no log holds. A node neither starts with them nor replaces them.

An empty database gets raftlog's tables from the node. Others get them with a snapshot, or by `raft init --adopt`. So a
database with tables of the project, to which no entry was ever applied, is somebody's data.

The database is read on a connection of its own, which changes nothing, not even SQLite's journal mode.

Rule: unreplicated rows.

It runs on the caller's thread, and keeps no state.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from django.db import connections

from raftlog.conf import Settings
from raftlog.exceptions import DatabaseNotAdopted, StorageError
from raftlog.state_machine.port import port_of
from raftlog.state_machine.sqlite_connection import connect
from raftlog.state_machine.transactions.table_schema import OWN_TABLES_SQL, quoted
from raftlog.storage import open_for_reading

Query = Callable[[str], list[Any]]

_TABLES: Final = {
    "sqlite": "SELECT 'main', name FROM sqlite_master WHERE type = 'table' AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' "
    f"AND name NOT IN ({OWN_TABLES_SQL}) AND sql NOT LIKE 'CREATE VIRTUAL TABLE%' ORDER BY name",
    # Tables of extensions, such as PostGIS, are left out.
    "postgresql": "SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace "
    "WHERE c.relkind = 'r' AND c.relpersistence = 'p' AND n.nspname NOT IN ('raftlog', 'information_schema') "
    f"AND n.nspname NOT LIKE 'pg\\_%' AND c.relname NOT IN ({OWN_TABLES_SQL}) "
    "AND NOT EXISTS (SELECT 1 FROM pg_depend d "
    "WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e') ORDER BY 1, 2",
}
# The schema in which raftlog's tables are, wherever this session looks for names.
_OWN_SCHEMA: Final = {
    "sqlite": "SELECT 'main' FROM sqlite_master WHERE name = 'raftlog_appliedindex'",
    "postgresql": "SELECT n.nspname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace "
    "WHERE c.relname = 'raftlog_appliedindex' AND c.relkind = 'r'",
}
_POSITION: Final = "SELECT cluster_id, applied_index, applied_term FROM {}.raftlog_appliedindex"


class Found(NamedTuple):
    """The tables of the project, each with its schema, and the position. `applied_index` 0: no log was applied."""

    tables: list[tuple[str, str]]
    cluster_id: str = ""
    applied_index: int = 0
    applied_term: int = 0

    def position(self) -> tuple[str, int, int]:
        """As DatabaseStateMachine.position()."""
        return self.cluster_id, self.applied_index, self.applied_term


def look(alias: str) -> Found:
    """Read tables and position of `DATABASES[alias]`. A missing SQLite file stays missing. Raises DatabaseError."""
    vendor = connections[alias].vendor
    with querying(alias) as query:
        tables = [(schema, name) for schema, name in query(_TABLES[vendor])]
        applied = [row for (schema,) in query(_OWN_SCHEMA[vendor]) for row in query(_POSITION.format(quoted(schema)))]
    return Found(tables, *(applied[0] if applied else ()))


def count_rows(alias: str, tables: list[tuple[str, str]]) -> int:
    """All rows of these tables. Raises what Django raises."""
    with querying(alias) as query:
        return sum(query(f"SELECT count(*) FROM {quoted(schema)}.{quoted(name)}")[0][0] for schema, name in tables)


def rows_in_words(tables: int, rows: int) -> str:
    """ "14 tables with 3,456 rows"."""
    return f"{tables} table{'s' * (tables != 1)} with {rows:,} row{'s' * (rows != 1)}"


def refuse_unreplicated(settings: Settings) -> None:
    """Raises DatabaseNotAdopted if the database has tables of the project, and no log was ever applied to it.

    Such tables are allowed with an ENGINE of Django's own, since each host makes its own tables then.
    """
    alias = settings.database
    if settings.state_machine != "database" or not port_of(connections[alias]).captures:
        return
    found = look(alias)
    if not found.tables or found.applied_index:
        return
    rows = rows_in_words(len(found.tables), count_rows(alias, found.tables))
    text = f"DATABASES[{alias!r}] has {rows} that no log holds. Nothing was changed"
    if _has_log(settings):
        text += " (`raft repair --database` would set them aside, and make the database anew from this node's log)"
    raise DatabaseNotAdopted(text)


def _has_log(settings: Settings) -> bool:
    """Whether this node's folder holds entries."""
    try:
        with contextlib.closing(open_for_reading(settings.data_dir)) as store:
            return store.last_index > 0
    except (StorageError, OSError):
        return False


@contextlib.contextmanager
def querying(alias: str) -> Iterator[Query]:
    """A function that runs a query on a connection of its own. Without a database file it finds nothing."""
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
