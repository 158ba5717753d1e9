"""Lets a PostgreSQL dump restore exactly its own owners and privileges, even if the node is not a superuser.

pg_dump describes privileges as the difference from those in a new database. The schemas and default privileges that an
installation finds on the host must therefore be reset first.

The functions are stateless, and run in the caller's transaction.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final

import psycopg
from psycopg.errors import InsufficientPrivilege

# Each query returns statements, for the objects that the node's role controls.
_OWN_SCHEMAS: Final = """
SELECT * FROM pg_namespace
WHERE nspname !~ '^(pg_|information_schema$|raftlog$|raftlog_replaced_)' AND pg_has_role(nspowner, 'USAGE')"""
_GRANTEE: Final = "CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END"
_OPEN_SCHEMAS: Final = f"""
SELECT format('GRANT CREATE ON SCHEMA %I TO PUBLIC', nspname) FROM ({_OWN_SCHEMAS}) AS own
WHERE NOT has_schema_privilege('public', oid, 'CREATE')"""
_RESET_SCHEMAS: Final = f"""
SELECT concat(
    (SELECT string_agg(format('REVOKE ALL ON SCHEMA %I FROM %s CASCADE; ', nspname, {_GRANTEE}), '')
     FROM aclexplode(nspacl)),
    format('GRANT ALL ON SCHEMA %I TO %s; ', nspname, nspowner::regrole),
    CASE nspname WHEN 'public' THEN 'GRANT USAGE ON SCHEMA public TO PUBLIC' END)
FROM ({_OWN_SCHEMAS}) AS own"""
# An entry for one schema only adds privileges. An entry for the database replaces the built-in ones.
_RESET_DEFAULTS: Final = f"""
SELECT concat(
    (SELECT string_agg(format('%s REVOKE ALL ON %s FROM %s; ', command, objects, {_GRANTEE}), '')
     FROM aclexplode(defaclacl)),
    (SELECT string_agg(format('%s GRANT %s ON %s TO %s; ', command, privilege_type, objects, {_GRANTEE}), '')
     FROM aclexplode(acldefault(built_in::"char", defaclrole)) WHERE defaclnamespace = 0))
FROM pg_default_acl
JOIN (VALUES ('r', 'r', 'TABLES'), ('S', 's', 'SEQUENCES'), ('f', 'f', 'FUNCTIONS'), ('T', 'T', 'TYPES'),
             ('n', 'n', 'SCHEMAS'), ('L', 'L', 'LARGE OBJECTS')) AS kinds (kind, built_in, objects)
    ON kind = defaclobjtype::text,
concat('ALTER DEFAULT PRIVILEGES FOR ROLE ', defaclrole::regrole,
       ' IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace) AS command
WHERE pg_has_role(defaclrole, 'USAGE')"""
_PUBLIC_OWNER: Final = """
SELECT 'ALTER SCHEMA public OWNER TO pg_database_owner' FROM pg_namespace
WHERE nspname = 'public' AND pg_has_role(nspowner, 'USAGE') AND pg_has_role('pg_database_owner', 'USAGE')"""

_SET_GRANTOR: Final = re.compile(rb"^(SET|RESET) SESSION AUTHORIZATION\b", re.MULTILINE)


def prepare(connection: psycopg.Connection[Any]) -> None:
    """Call this before the dump is loaded."""
    reset_default_privileges(connection)
    _run_each(connection, _PUBLIC_OWNER)
    open_schemas(connection)


def reset_default_privileges(connection: psycopg.Connection[Any]) -> None:
    """Undo ALTER DEFAULT PRIVILEGES, which would otherwise also apply to objects that are older than it."""
    _run_each(connection, _RESET_DEFAULTS)


def open_schemas(connection: psycopg.Connection[Any]) -> None:
    """Let any role become an owner, which needs CREATE on the object's schema. reset_schemas() must follow."""
    _run_each(connection, _OPEN_SCHEMAS)


def reset_schemas(connection: psycopg.Connection[Any]) -> None:
    """Give each schema the privileges of a new one."""
    _run_each(connection, _RESET_SCHEMAS)


def restore_public_schema(connection: psycopg.Connection[Any], sql: bytes) -> None:
    """Keep its present owner if necessary: in a database from before PostgreSQL 15, it belongs to a superuser."""
    with suppress(InsufficientPrivilege, psycopg.errors.UndefinedObject), connection.transaction():
        connection.execute(sql)


def restore_grants(connection: psycopg.Connection[Any], sql: bytes) -> None:
    """Run the GRANT and REVOKE statements of one object."""
    if _SET_GRANTOR.search(sql):  # only a superuser may change the session's authorization
        connection.execute(_SET_GRANTOR.sub(rb"\1 ROLE", sql) + b"; SET ROLE NONE")
        return
    # The node controls all that it has restored. Anything else, such as a system function, is the administrator's.
    with suppress(InsufficientPrivilege), connection.transaction():
        connection.execute(sql)


def create_extension(connection: psycopg.Connection[Any], sql: bytes, owner: str) -> None:
    """A dump has no owners of extensions. Prefer the site's role, so that its migrations can alter or drop them."""
    try:
        with connection.transaction():
            connection.execute("SELECT set_config('role', %s, true)", [owner])
            connection.execute(sql + b"; SET LOCAL ROLE NONE")
    except InsufficientPrivilege:
        connection.execute(sql)


def _run_each(connection: psycopg.Connection[Any], query: str) -> None:
    for (statements,) in connection.execute(query.encode()).fetchall():
        connection.execute(statements.encode())
