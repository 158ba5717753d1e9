"""Finds the values that each host computes for itself: generated columns, index expressions and index conditions.

Entries carry only the other columns, and two releases of PostgreSQL may compute different values from them (rule:
computed values).
"""

from typing import Any, Final

import psycopg

from raftlog.sql.files import load_sql

# The prefix of an index that CREATE INDEX CONCURRENTLY is building. Other hosts may not have it yet.
UNFINISHED_INDEX: Final = "raftlog_unfinished_"

_SQL: Final = load_sql(__name__, unfinished_prefix=UNFINISHED_INDEX)
SEARCH_EVERY_SCHEMA: Final = _SQL["search_every_schema"]


def computed_values(cursor: psycopg.Cursor[Any], table: int) -> dict[str, str]:
    """Return the SQL of each value computed from a row, by label. `table` is an OID."""
    return dict(sorted(cursor.execute(_SQL["computed_values"], {"table": table}).fetchall()))
