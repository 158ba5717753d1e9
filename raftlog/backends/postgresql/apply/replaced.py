"""Moves a database's old content into schemas of its own, and drops those after the commit (rule: replaced schemas).

Dropping a table locks each of its indexes, types, constraints and triggers until the transaction ends, and a server has
room for only so many locks. Until the old content is gone, snapshots and comparisons skip it, and no entry is applied.

The functions are stateless, run on the caller's thread, and raise psycopg.Error.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

import psycopg

from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL
from raftlog.backends.postgresql.apply.unblocker import Unblocker
from raftlog.backends.postgresql.connecting.side import connected
from raftlog.backends.postgresql.own_objects.setup import SUSPEND_EVENT_TRIGGERS
from raftlog.sql.files import load_sql

PREFIX: Final = "raftlog_replaced_"  # followed by a number

_SQL: Final = load_sql(__name__, prefix=PREFIX, own_table_names=OWN_TABLES_SQL)
SCHEMAS: Final = _SQL["schemas"]
# In this order, CASCADE finds little left to drop, so that each statement takes few locks.
_STEPS: Final = ("drop_foreign_keys", "drop_relations", "drop_other_objects", "drop_schemas")


def move_relations(connection: psycopg.Connection[Any], relations: Sequence[tuple[str, str]]) -> None:
    """Move tables and views out of schemas that must stay. Each is given by its keyword and its name in SQL.

    One that the role may not move stays where it is, for the caller to drop.
    """
    for kind, name in relations:
        [(schema,)] = connection.execute(_SQL["schema_for"], [name]).fetchall()
        with suppress(psycopg.errors.InsufficientPrivilege), connection.transaction():
            connection.execute(
                f"CREATE SCHEMA IF NOT EXISTS {schema}; ALTER {kind} {name} SET SCHEMA {schema}".encode()
            )


def exclude_readers(connection: psycopg.Connection[Any]) -> None:
    """Lock the old tables and views, so that no transaction reads both them and the new ones. Call before COMMIT."""
    for (statement,) in connection.execute(_SQL["exclude_readers"].encode()).fetchall():
        connection.execute(statement.encode())


def drop(connection: psycopg.Connection[Any], meanwhile: Callable[[], object] = lambda: None) -> None:
    """Drop the old content, with one transaction for each object. After an interruption, another call continues."""
    for step in _STEPS:
        for (statement,) in connection.execute(_SQL[step].encode()).fetchall():
            with connection.transaction():
                connection.execute(f"SET LOCAL synchronous_commit = off; {SUSPEND_EVENT_TRIGGERS}".encode())
                connection.execute(statement.encode())
            meanwhile()


def finish_dropping(alias: str) -> None:
    """Drop the old content as drop() does, on a separate connection that ends any session which blocks it."""
    with connected(alias) as connection, Unblocker(connection).watching():
        drop(connection)
