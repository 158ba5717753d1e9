"""Finds values that PostgreSQL stores, but whose text it rejects (rule: unreadable values).

Neither another host nor a restore could load such a value: a NULL of a NOT NULL domain inside an array or a composite
value, or a regproc or regoper whose name is overloaded. Converting the text back is the test. A failed test aborts the
caller's transaction.
"""

from collections.abc import Sequence
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable
from raftlog.backends.postgresql.sql.literals import as_array
from raftlog.exceptions.database import NotReplicable

_UNREADABLE: Final = (
    "column {column} of {table} has a value that PostgreSQL cannot read back ({error}), so no other host and no "
    "restore could load it. {fix}"
)
_FIX_NULL: Final = "Replace the NULL inside that array or composite value, or drop the domain's NOT NULL"
_FIX_NAME: Final = "Use the type regprocedure or regoperator, whose text includes the arguments"


def check_images(cursor: psycopg.Cursor[Any], table: PostgreSQLTable, images: Sequence[Sequence[Any]]) -> None:
    """Check rows that have been captured. Raises NotReplicable."""
    for position in table.may_be_unreadable:
        texts = as_array([image[position] for image in images])
        _read_back(cursor, table, position, "value", "pg_catalog.unnest(%s::text[]) AS value", [texts])


def check_table(cursor: psycopg.Cursor[Any], table: PostgreSQLTable) -> None:
    """Check all rows of a table or a populated materialized view. Raises NotReplicable."""
    for position in table.may_be_unreadable:
        (column,) = table.names([position], "raftlog_row.")
        _read_back(cursor, table, position, column, table.rows, [])


def _read_back(
    cursor: psycopg.Cursor[Any], table: PostgreSQLTable, position: int, value: str, source: str, parameters: list[str]
) -> None:
    sql = f"SELECT pg_catalog.count({table.types[position].to_compare(value)}) FROM {source}"
    try:
        cursor.execute(sql.encode(cursor.connection.info.encoding), parameters or None, prepare=False)
    except (psycopg.IntegrityError, psycopg.errors.AmbiguousFunction) as error:
        fix = _FIX_NULL if isinstance(error, psycopg.IntegrityError) else _FIX_NAME
        column = table.columns[position]
        reason = _UNREADABLE.format(column=column, table=table.name, error=error.diag.message_primary, fix=fix)
        raise NotReplicable(reason) from error
