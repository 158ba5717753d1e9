"""Marks the materialized views of a dump as populated, so that they can take the dump's rows.

PostgreSQL does that only when a view's query succeeds. With the present rows, the query may fail or never end. A
superuser therefore sets the flag in the catalog, and runs no query. Any other role tries each query before the tables
have rows, and again afterwards if one has failed. It needs to succeed once, and its result is discarded.

The functions run in the transaction that loads the dump.
"""

import logging
from collections.abc import Collection
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.apply.materialized_views import populated_views
from raftlog.sql.files import load_sql
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.snapshots")

_SQL: Final = load_sql(__name__)


def populate_all(connection: psycopg.Connection[Any], tables: list[int]) -> None:
    """Try to refresh each materialized view, and delete any rows that their queries write to these tables.

    `tables` are OIDs. Only the tables of extensions have rows at this point, and they keep them.
    """
    before = _with_rows(connection, tables)
    for view in _waiting_for_query(connection):
        _try_refresh(connection, f"REFRESH MATERIALIZED VIEW {view}".encode())
    for table in _with_rows(connection, tables) - before:  # a function in a query has written to it
        connection.execute(f"DELETE FROM ONLY {table}".encode())


def try_again(connection: psycopg.Connection[Any], sql: bytes) -> None:
    """Run a REFRESH of the dump if any view's query has yet to succeed, because that one may read this view."""
    if _waiting_for_query(connection):
        _try_refresh(connection, sql)


def ensure_populated(connection: psycopg.Connection[Any], view: str) -> bool:
    """Return whether the view can take rows."""
    if view in populated_views(connection):
        return True
    if _may_mark(connection):
        connection.execute(_SQL["mark_populated"].encode(), [view])
        return True
    logger.warning(
        "the materialized view %s has no rows, because its query fails. Correct that, and refresh it",
        view,
        extra=log_fields("view_unpopulated", about=view),
    )
    return False


def keep_only(connection: psycopg.Connection[Any], views: Collection[str]) -> None:
    """Make all other views unpopulated, as they were when the dump was made."""
    for view in populated_views(connection):
        if view not in views:
            connection.execute(f"REFRESH MATERIALIZED VIEW {view} WITH NO DATA".encode())


def _with_rows(connection: psycopg.Connection[Any], tables: list[int]) -> set[str]:
    return {table for (table,) in connection.execute(_SQL["written_tables"].encode(), [tables]).fetchall()}


def _may_mark(connection: psycopg.Connection[Any]) -> bool:
    return bool(connection.execute(_SQL["may_mark"].encode()).fetchall()[0][0])


def _waiting_for_query(connection: psycopg.Connection[Any]) -> list[str]:
    if _may_mark(connection):
        return []
    return [view for (view,) in connection.execute(_SQL["unpopulated_views"].encode()).fetchall()]


def _try_refresh(connection: psycopg.Connection[Any], sql: bytes) -> None:
    """Run a REFRESH, and ignore its failure. The query runs as the view's owner, to whom policies may apply."""
    try:
        with connection.transaction():
            connection.execute(b"SET row_security = on;" + sql + b";SET row_security = off")
    except psycopg.errors.QueryCanceled:
        raise
    except psycopg.Error as error:
        logger.debug("a materialized view cannot be refreshed: %s", error.sqlstate)
