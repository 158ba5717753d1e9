"""Opens the separate connections with which raftlog works on a whole database, for example to take a snapshot."""

import contextlib
from collections.abc import Iterator
from typing import Any, Final

import psycopg
from django.db import connections
from psycopg.rows import tuple_row

from raftlog.apply.port import port_of
from raftlog.backends.postgresql.connecting.connection_parameters import NO_TIME_LIMITS
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.exceptions.storage import SnapshotError

# The project may have other defaults for its role, its database or its connections.
_OWN_SETTINGS: Final = (
    f"{NO_TIME_LIMITS}; SET default_transaction_read_only = off; "
    "SET default_transaction_isolation = 'read committed'; SET ROLE NONE"
)


def connection_parameters(alias: str) -> dict[str, Any]:
    """Return the parameters of psycopg.connect() for the node's own connections to a database."""
    connection = connections[alias]
    overrides = port_of(connection).node_parameters()
    return {**connection.get_connection_params(), **overrides, "cursor_factory": psycopg.Cursor}


@contextlib.contextmanager
def connected(alias: str, **overrides: Any) -> Iterator[psycopg.Connection[Any]]:
    """Open a separate connection in autocommit mode, bypassing Django and raftlog."""
    parameters = connection_parameters(alias) | overrides
    with connect_untraced(psycopg.Connection, **parameters, row_factory=tuple_row) as connection:
        connection.execute(_OWN_SETTINGS)
        yield connection


@contextlib.contextmanager
def snapshot_session(alias: str, failure: str, **overrides: Any) -> Iterator[psycopg.Connection[Any]]:
    """Open a connection as connected() does, and convert the driver's errors to SnapshotError.

    The error's message begins with `failure`.
    """
    try:
        with connected(alias, **overrides) as connection:
            yield connection
    except psycopg.errors.InsufficientPrivilege as error:
        hint = (
            "the site's role must own the database (ALTER DATABASE … OWNER TO …), and the node's role must be a member "
            "of each role that owns an object (GRANT … TO …)"
        )
        raise SnapshotError(f"{failure}: {str(error).strip()}; {hint}") from error
    except psycopg.Error as error:
        if error.diag.source_function == "get_role_oid":
            hint = "Have a superuser create that role on this host's server (CREATE ROLE …)"
            raise SnapshotError(f"{failure}: {error.diag.message_primary}. {hint}") from error
        if "max_locks_per_transaction" in (error.diag.message_hint or ""):
            hint = (
                "Raise max_locks_per_transaction in postgresql.conf, and restart PostgreSQL. "
                "`manage.py raft check-host` names the value on a host that has the tables"
            )
            raise SnapshotError(f"{failure}: {error.diag.message_primary}. {hint}") from error
        raise SnapshotError(f"{failure}: {str(error).strip()}. See PostgreSQL's log, and try again") from error


def fetch_value(connection: psycopg.Connection[Any], sql: str) -> Any:
    return connection.execute(sql.encode()).fetchall()[0][0]
