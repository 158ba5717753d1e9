"""Keeps a repeated statement from gaining the privileges of the node's role (rule: roles).

SET ROLE is not enough, because the statement's code can run RESET ROLE. Inside a SECURITY DEFINER function,
PostgreSQL forbids RESET ROLE. If a statement was first run under another login than the node's, the statement therefore
runs in such a function, which the statement's role owns and which exists only for that moment.

This runs in the apply transaction.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg
from psycopg.sql import quote

from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.write_set import Statement
from raftlog.backends.postgresql.sql.statements import describe
from raftlog.sql.files import load_sql

_FUNCTION: Final = "raftlog.run_confined"
_SQL: Final = load_sql(__name__)


@contextmanager
def runner(cursor: psycopg.Cursor[Any], step: Statement) -> Iterator[Callable[[str], object]]:
    """Yield a function that runs the step's SQL. The block begins and ends in the node's role, with triggers off."""
    is_same_login = step.settings.get("session_authorization") in (None, cursor.connection.info.user)
    # REASSIGN OWNED is exempt, because it runs no code and would give the function itself to another role.
    if is_same_login or describe(step.sql).word == "REASSIGN":
        yield lambda sql: cursor.execute(sql.encode())
        return
    _create_function(cursor, step.settings["role"])
    yield lambda sql: cursor.execute(f"SELECT {_FUNCTION}({quote(sql)})".encode())
    # A temporary table could take the place of one that the node uses.
    cursor.execute(f"DISCARD TEMP; DROP FUNCTION IF EXISTS {_FUNCTION}".encode())


def _create_function(cursor: psycopg.Cursor[Any], role: str) -> None:
    """Create the function with `role` as its owner.

    PostgreSQL requires a new owner to have CREATE on the schema, so a role that lacks that privilege gets it for that
    moment.
    """
    ((may_create,),) = cursor.execute("SELECT has_schema_privilege(%s, 'raftlog', 'CREATE')", [role]).fetchall()
    statements = [_SQL["run_confined_function"], f"ALTER FUNCTION {_FUNCTION} OWNER TO {quoted(role)}"]
    if not may_create:
        privilege = "CREATE ON SCHEMA raftlog"
        statements = [f"GRANT {privilege} TO {quoted(role)}", *statements, f"REVOKE {privilege} FROM {quoted(role)}"]
    cursor.execute("; ".join(statements).encode())
