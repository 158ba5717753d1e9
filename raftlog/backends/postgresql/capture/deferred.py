"""Fires a transaction's deferred triggers while their writes can still be captured (rule: commit).

One SET CONSTRAINTS ALL IMMEDIATE is not enough, because a trigger may defer constraints again and then write.
PostgreSQL does not show whether triggers are pending, but only a write can queue one. The statement is therefore
repeated until it writes nothing.
"""

from collections.abc import Callable
from typing import Any, Final

import psycopg

from raftlog.sql.files import load_sql

FIRE: Final = "SET CONSTRAINTS ALL IMMEDIATE"
DEFER: Final = "SET CONSTRAINTS ALL DEFERRED"
_ROWS_WRITTEN: Final = load_sql(__name__)["rows_written"]


def fire_all(cursor: psycopg.Cursor[Any], execute: Callable[[str], object]) -> None:
    """Fire the deferred triggers repeatedly, until none is pending. `execute` runs the statement that fires them."""
    before, after = None, _rows_written(cursor)
    while after != before:
        execute(FIRE)
        before, after = after, _rows_written(cursor)


def _rows_written(cursor: psycopg.Cursor[Any]) -> object:
    return cursor.execute(_ROWS_WRITTEN.encode(), prepare=False).fetchall()
