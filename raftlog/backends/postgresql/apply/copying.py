"""Loads rows with COPY, even if one has NULL in a column whose domain forbids it (rule: unreadable values).

COPY checks each NULL against its column's domain. The rows for a table with such a column therefore go to a table of
texts first, from which they are inserted as the rows of an entry are. That needs no privilege on the domain.

The functions are stateless, and run in the caller's transaction.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.apply import row_sql
from raftlog.backends.postgresql.apply.check_constraints import attempt
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable, Schema
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)
_TEXTS: Final = "raftlog.copied_texts"


@contextmanager
def copying_into(cursor: psycopg.Cursor[Any], name: str, column_list: str = "") -> Iterator[psycopg.Copy]:
    """Insert the rows that the block writes. The arguments are SQL, and a `column_list` has all stored columns."""
    table = _table_that_forbids_null(cursor, name)
    if table is None:
        with cursor.copy(f"COPY {name} {column_list} FROM STDIN".encode()) as copy:
            yield copy
        return

    columns = table.names(range(len(table.columns)))
    definitions = ", ".join(f"{column} text" for column in columns)
    cursor.execute(f"CREATE UNLOGGED TABLE {_TEXTS} ({definitions})".encode())
    with cursor.copy(f"COPY {_TEXTS} {column_list} FROM STDIN".encode()) as copy:
        yield copy
    cursor.execute(f"{row_sql.insert_from(table, _TEXTS)}; DROP TABLE {_TEXTS}".encode())


def _table_that_forbids_null(cursor: psycopg.Cursor[Any], name: str) -> PostgreSQLTable | None:
    """Describe the table if one of its domains rejects NULL, whether with NOT NULL or with a CHECK."""
    for (oid,) in query(cursor, _SQL["table_with_domain"], name):
        table = Schema(cursor, "").table_by_oid(oid)
        nulls = ", ".join(f"NULL::{each.name}" for each in table.types if each.name != each.base)
        if attempt(cursor, partial(cursor.execute, f"SELECT {nulls}".encode())) is not None:
            return table
    return None
