"""Lets a PostgreSQL dump restore exactly its own owners and privileges, even if the node is not a superuser.

pg_dump describes privileges as the difference from the privileges in a new database. The schemas and default privileges
that an installation finds on the host must therefore be reset first.

The functions are stateless, and run in the caller's transaction.
"""

import re
from contextlib import suppress
from typing import Any, Final

import psycopg
from psycopg.errors import InsufficientPrivilege

from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)

_SET_GRANTOR: Final = re.compile(rb"^(SET|RESET) SESSION AUTHORIZATION\b", re.MULTILINE)
# From PostgreSQL 17 on, GRANT ALL includes MAINTAIN, which a dump lists once another privilege has been revoked.
_MAINTAIN_IN_LIST: Final = re.compile(rb"(,MAINTAIN|\bMAINTAIN,)(?=[A-Z,]* ON TABLE)")


def prepare(connection: psycopg.Connection[Any]) -> None:
    """Reset the default privileges and the owner of `public`, and open the schemas, before a dump is loaded."""
    reset_default_privileges(connection)
    _run_generated_sql(connection, _SQL["reset_public_owner"])
    open_schemas(connection)


def reset_default_privileges(connection: psycopg.Connection[Any]) -> None:
    """Undo ALTER DEFAULT PRIVILEGES, which would otherwise also apply to objects that are older than that statement."""
    _run_generated_sql(connection, _SQL["reset_defaults"])


def open_schemas(connection: psycopg.Connection[Any]) -> None:
    """Let any role become an owner, which needs CREATE on the object's schema. reset_schemas() must follow."""
    _run_generated_sql(connection, _SQL["open_schemas"])


def reset_schemas(connection: psycopg.Connection[Any]) -> None:
    """Give each schema the privileges of a new one."""
    _run_generated_sql(connection, _SQL["reset_schemas"])


def restore_public_schema(connection: psycopg.Connection[Any], sql: bytes) -> None:
    """Run the dump's SQL for the schema `public`, unless this server refuses the owner that the dump names.

    In a database from before PostgreSQL 15, the schema belongs to a superuser. The schema then keeps its present owner.
    """
    with suppress(InsufficientPrivilege, psycopg.errors.UndefinedObject), connection.transaction():
        connection.execute(sql)


def restore_grants(connection: psycopg.Connection[Any], sql: bytes) -> None:
    """Run the GRANT and REVOKE statements of one object."""
    if connection.info.server_version < 170_000:
        sql = _MAINTAIN_IN_LIST.sub(b"", sql)
    if _SET_GRANTOR.search(sql):  # only a superuser may change the session's authorization
        connection.execute(_SET_GRANTOR.sub(rb"\1 ROLE", sql) + b"; SET ROLE NONE")
        return
    # The node controls all that it has restored. Anything else, such as a system function, is the administrator's.
    with suppress(InsufficientPrivilege), connection.transaction():
        connection.execute(sql)


def create_extension(connection: psycopg.Connection[Any], sql: bytes, owner: str) -> None:
    """Run a dump's CREATE EXTENSION as `owner` or, if that role lacks the privilege, as the node's role.

    A dump names no owners of extensions. The project's role is preferred, so that the project's migrations can alter or
    drop them.
    """
    try:
        with connection.transaction():
            connection.execute("SELECT set_config('role', %s, true)", [owner])
            connection.execute(sql + b"; SET LOCAL ROLE NONE")
    except InsufficientPrivilege:
        connection.execute(sql)


def _run_generated_sql(connection: psycopg.Connection[Any], query: str) -> None:
    """Run a query whose rows are SQL, and then run that SQL."""
    for (statements,) in connection.execute(query.encode()).fetchall():
        connection.execute(statements.encode())
