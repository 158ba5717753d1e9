"""A temporary database beside the project's, into which a backup is restored in order to verify it."""

import contextlib
from collections.abc import Iterator
from typing import Any

import psycopg
from django.db import connections

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.postgresql.connecting.side import fetch_value, snapshot_session
from raftlog.exceptions.storage import SnapshotError


@contextlib.contextmanager
def scratch_database(alias: str) -> Iterator[str]:
    """Create an empty database on the same server, and drop it afterwards. Yield its name."""
    with snapshot_session(alias, f"could not create a scratch database next to DATABASES[{alias!r}]") as connection:
        # A fixed name lets the next run drop what a killed run left behind. The lock serializes concurrent runs.
        oid = fetch_value(connection, "SELECT oid FROM pg_database WHERE datname = current_database()")
        name = f"raftlog_scratch_{oid}"
        connection.execute("SELECT pg_advisory_lock(hashtext(%s))", (name,))
        drop = f"DROP DATABASE IF EXISTS {name} WITH (FORCE)".encode()
        connection.execute(drop)
        try:
            connection.execute(f"CREATE DATABASE {name} {_scratch_options(connection, alias)}".encode())
        except psycopg.errors.InsufficientPrivilege as error:
            raise SnapshotError(
                f"a backup is verified by restoring it into a scratch database: {error}. As a superuser, run "
                f"ALTER ROLE {quoted(connection.info.user)} CREATEDB"
            ) from error
        try:
            yield name
        finally:
            connection.execute(drop)


def _scratch_options(connection: psycopg.Connection[Any], alias: str) -> str:
    """Return the options of CREATE DATABASE for a scratch database.

    Prefer the template of Django's test databases, which may have extensions that only a superuser can create.
    """
    if template := connections[alias].settings_dict.get("TEST", {}).get("TEMPLATE"):
        return f"TEMPLATE {quoted(template)}"
    options = "SELECT format('ENCODING %s LC_COLLATE %L LC_CTYPE %L', encoding, datcollate, datctype) FROM pg_database"
    current = fetch_value(connection, f"{options} WHERE datname = current_database()")
    default = fetch_value(connection, f"{options} WHERE datname = 'template1'")
    return "" if current == default else f"TEMPLATE template0 {current}"
