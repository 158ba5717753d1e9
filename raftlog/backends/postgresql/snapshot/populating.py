"""Marks the materialized views of a dump as populated, so that they can take the dump's rows.

PostgreSQL does that only when a view's query succeeds, which it may not with the present rows. Each query is therefore
tried before the tables have rows, and again afterwards. It needs to succeed once, and its result is discarded.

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


def try_refresh(connection: psycopg.Connection[Any], sql: bytes) -> None:
    """Run a REFRESH, and ignore its failure. The query runs as the view's owner, to whom policies may apply."""
    try:
        with connection.transaction():
            connection.execute(b"SET row_security = on;" + sql + b";SET row_security = off")
    except psycopg.errors.QueryCanceled:
        raise
    except psycopg.Error as error:
        logger.debug("a materialized view cannot be refreshed: %s", error.sqlstate)


def populate_all(connection: psycopg.Connection[Any]) -> None:
    """Try the query of each view that is not populated."""
    for (view,) in connection.execute(_SQL["unpopulated_views"].encode()).fetchall():
        try_refresh(connection, f"REFRESH MATERIALIZED VIEW {view}".encode())


def ensure_populated(connection: psycopg.Connection[Any], view: str) -> bool:
    """Return whether the view can take rows. A superuser needs no query for that."""
    if view in populated_views(connection):
        return True
    if connection.execute(_SQL["may_mark"].encode()).fetchall()[0][0]:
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
