"""Divides raftlog's own objects between the site's role and the node's, if the node has one of its own (rule: roles).

This runs on the connection that applies the log, outside a transaction.
"""

from __future__ import annotations

from typing import Any, Final

import psycopg

from raftlog.apply.transactions.table_schema import OWN_TABLES_SQL

# The project reads the tables in its own schema, and their owner is part of a snapshot. The functions must have the
# node's privileges, even if they were created before it had its own role.
_ASSIGNMENTS: Final = f"""
SELECT format('ALTER TABLE %%s OWNER TO %%I', oid::regclass, %(site)s::text) FROM pg_class
WHERE relname IN ({OWN_TABLES_SQL}) AND relkind = 'r'
    AND pg_get_userbyid(relowner) = session_user AND session_user <> %(site)s
UNION ALL SELECT format('ALTER FUNCTION %%s OWNER TO SESSION_USER', oid::regprocedure) FROM pg_proc
WHERE pronamespace = 'raftlog'::regnamespace AND pg_get_userbyid(proowner) <> session_user"""


def assign_own_objects(cursor: psycopg.Cursor[Any], site_role: str) -> None:
    for (statement,) in cursor.execute(_ASSIGNMENTS.encode(), {"site": site_role}).fetchall():
        cursor.execute(statement.encode())
