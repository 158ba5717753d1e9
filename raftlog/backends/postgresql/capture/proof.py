"""Runs a large statement and computes the checksum of the rows that it changes, on its origin and on each node."""

from typing import Any

import psycopg

from raftlog.apply.transactions.write_set import Replay
from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable


def run_with_checksum(cursor: psycopg.Cursor[Any], table_schema: PostgreSQLTable, step: Replay) -> tuple[int, int]:
    """Return the number of rows and their checksum. The database session must have the step's settings."""
    row = f"ROW({', '.join(table_schema.names(step.columns))})::text"
    sql = (
        f'WITH raftlog_changed AS ({step.sql} RETURNING pg_catalog.hashtext({row} COLLATE "C") AS hash) '
        "SELECT pg_catalog.count(*), coalesce(pg_catalog.sum(hash), 0) FROM raftlog_changed"
    )
    [(count, checksum)] = cursor.execute(sql.encode(), prepare=False).fetchall()
    return count, checksum
