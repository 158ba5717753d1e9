"""Detects a table whose rows an MVCC snapshot can no longer read (rule: rewritten tables).

After TRUNCATE, or an ALTER TABLE that rewrites the table, an older snapshot finds the table empty and gets no error
(https://www.postgresql.org/docs/15/mvcc-caveats.html). Whoever copies or hashes a snapshot must check an empty result.
"""

from typing import Any, Final

import psycopg

# The query reads pg_class as of the snapshot, whereas regclass and pg_relation_filenode() use the latest catalog.
_HAS_SAME_FILE: Final = (
    "SELECT FROM pg_class WHERE oid = %s::regclass AND relfilenode = coalesce(pg_relation_filenode(oid), 0)"
)


def is_rewritten_since_snapshot(connection: psycopg.Connection[Any], sql_name: str) -> bool:
    """Return whether a table that this transaction has read was truncated, rewritten or replaced after its snapshot.

    `sql_name` is quoted as in SQL. Raises psycopg.Error.
    """
    return not connection.execute(_HAS_SAME_FILE, [sql_name]).rowcount
