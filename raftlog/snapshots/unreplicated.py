"""Detects data that is not in any log. A node refuses to start with it or to overwrite it (rule: unreplicated rows).

A node creates raftlog's tables in an empty database. Any other database gets them from a snapshot or from `raft init
--adopt`. A database that has project tables but has never applied an entry therefore contains someone's data.

The database is read on a separate connection that changes nothing, not even SQLite's journal mode. These functions are
stateless and run on the caller's thread.
"""

import contextlib
from typing import Final, NamedTuple

from django.db import connections

from raftlog.apply.administration import administration_of
from raftlog.apply.transactions.table_schema import quoted
from raftlog.conf import Settings
from raftlog.exceptions.apply import DatabaseNotAdopted
from raftlog.exceptions.storage import StorageError
from raftlog.snapshots.progress import Progress, ignore_progress
lazy from raftlog.raft.log.storage import open_for_reading  # every system check runs this module, but few fail

_POSITION: Final = "SELECT cluster_id, applied_index, applied_term, diverged FROM {}.raftlog_appliedindex"


class Found(NamedTuple):
    """The project's tables as (schema, name), and the position. `applied_index` is 0 if no entry was ever applied."""

    tables: list[tuple[str, str]]
    cluster_id: str = ""
    applied_index: int = 0
    applied_term: int = 0
    diverged: str = ""  # how the database differs from the majority's, if that is known

    def position(self) -> tuple[str, int, int]:
        """Return the same tuple as DatabaseStateMachine.position()."""
        return self.cluster_id, self.applied_index, self.applied_term


def inspect_database(alias: str) -> Found:
    """Read the tables and position of `DATABASES[alias]`, without creating a SQLite file. Raises DatabaseError."""
    database = administration_of(connections[alias])
    with database.querying() as query:
        tables = database.project_tables(query)
        applied = [row for schema in database.own_schemas(query) for row in query(_POSITION.format(quoted(schema)))]
    return Found(tables, *(applied[0] if applied else ()))


def newest_entry(alias: str) -> int:
    """Return an index up to which the database has the rows of all entries. Raises DatabaseError."""
    applied_index = inspect_database(alias).applied_index
    database = administration_of(connections[alias])
    with database.querying() as query:
        return applied_index + database.commits_after_position(query)


def members_ever(alias: str) -> list[str]:
    """Return the IDs of all members that the database has recorded. Raises DatabaseError."""
    database = administration_of(connections[alias])
    with database.querying() as query:
        tables = [f"{quoted(schema)}.raftlog_member" for schema in database.own_schemas(query)]
        return sorted(node_id for table in tables for (node_id,) in query(f"SELECT node_id FROM {table}"))


def clusters_ever(alias: str) -> list[str]:
    """Return the IDs of the database's cluster and of those that it continues. Raises DatabaseError."""
    database = administration_of(connections[alias])
    with database.querying() as query:
        schemas = map(quoted, database.own_schemas(query))
        tables = [f"{schema}.raftlog_{name}" for schema in schemas for name in ("appliedindex", "formercluster")]
        return [cluster_id for table in tables for (cluster_id,) in query(f"SELECT cluster_id FROM {table}")]


def count_rows(alias: str, tables: list[tuple[str, str]], on_progress: Progress = ignore_progress) -> int:
    """Return the total number of rows in these tables. The progress counts tables. Raises Django's database errors."""
    total = 0
    with administration_of(connections[alias]).querying() as query:
        for done, (schema, name) in enumerate(tables):
            on_progress(done, len(tables))
            total += query(f"SELECT count(*) FROM {quoted(schema)}.{quoted(name)}")[0][0]
    return total


def describe_rows(tables: int, rows: int) -> str:
    """Return a phrase such as "14 tables with 3,456 rows"."""
    return f"{tables} table{'s' * (tables != 1)} with {rows:,} row{'s' * (rows != 1)}"


def refuse_unreplicated(settings: Settings) -> None:
    """Raise DatabaseNotAdopted if the database has tables of the project, and no log was ever applied to it."""
    alias = settings.database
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
    except StorageError, OSError:
        return False
