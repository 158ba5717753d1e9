"""Divides raftlog's objects between the project's role and the node's, if the node has one of its own (rule: roles).

This runs on the connection that applies the log, outside a transaction.
"""

from typing import Any, Final

import psycopg

from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__, own_table_names=OWN_TABLES_SQL)


def assign_own_objects(cursor: psycopg.Cursor[Any], project_role: str) -> None:
    for (statement,) in cursor.execute(_SQL["change_owners"].encode(), {"project_role": project_role}).fetchall():
        cursor.execute(statement.encode())
