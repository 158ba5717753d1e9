"""Gives a materialized view the rows that its query has returned on another host (rule: the origin's rows).

Running the query again is not enough, because it may read the clock, or rows that have been written since.
PostgreSQL has no statement that stores given rows in a materialized view. PostgreSQL accepts INSERT and DELETE on such
a view only while a REFRESH … CONCURRENTLY is merging its result, with the usual checks of privileges. raftlog therefore
refreshes a helper view of its own, whose index calls a function that does the writing. This needs no more privileges
than the view's owner has.

The functions are stateless, and run in the caller's transaction.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg
from psycopg.sql import quote

from raftlog.backends.postgresql.apply.copying import copying_into
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)


@contextmanager
def refilling(cursor: psycopg.Cursor[Any], view: str) -> Iterator[psycopg.Copy]:
    """Replace the rows of a populated view with the ones that the block copies in. `view` is the view's name in SQL."""
    cursor.execute(_SQL["begin_refill"].format(view=view).encode())
    with copying_into(cursor, "raftlog.refill_rows") as copy:
        yield copy
    body = f"DELETE FROM {view}; INSERT INTO {view} TABLE raftlog.refill_rows; SELECT 1"
    cursor.execute(_SQL["end_refill"].format(body=quote(body, cursor)).encode())


def populated_views(connection: psycopg.Connection[Any]) -> list[str]:
    """Return the names of the project's materialized views that can be read, in SQL."""
    return [name for (name,) in connection.execute(_SQL["populated_views"].encode()).fetchall()]
