"""Connection pools: Django's own (OPTIONS["pool"]), and an external pooler such as PgBouncer.

Applications may use both. The node keeps settings, prepared statements and locks in its sessions, and must never wait
for a connection that a blocked application holds. Its connections therefore bypass both (rule: direct connections).
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

from raftlog.conf import Problem, SettingsError, load_settings

NEEDS_DIRECT: Final = (
    "the connection to PostgreSQL goes through a pooler such as PgBouncer, but the node needs sessions of its own. Set "
    "RAFTLOG['DIRECT_CONNECTION'] to the parameters that reach the server itself, for example 'port=5432'"
)


def direct_parameters() -> dict[str, Any]:
    """Return the connection parameters that replace those of DATABASES to bypass a pooler. Raises SettingsError."""
    try:
        return dict(conninfo_to_dict(load_settings().direct_connection))
    except psycopg.ProgrammingError:  # its message may contain the password
        message = "RAFTLOG['DIRECT_CONNECTION'] is not a libpq connection string."
        raise SettingsError([Problem("E004", "DIRECT_CONNECTION", message, "Use the form 'port=5432'.")]) from None


def is_node_thread() -> bool:
    return threading.current_thread().name.startswith("raftlog-")


def has_pooler(connection: psycopg.Connection[Any]) -> bool:
    return bool(getattr(connection, "has_pooler", False))


@contextmanager
def read_only(cursor: psycopg.Cursor[Any], *, in_transaction: bool = False) -> Iterator[None]:
    """Keep a statement in autocommit mode from writing. Without a pooler, the session's default does that."""
    if not (in_transaction or has_pooler(cursor.connection)):
        yield
        return
    cursor.execute("BEGIN READ ONLY")
    try:
        yield
    except BaseException:
        if not cursor.connection.closed:
            cursor.execute("ROLLBACK")
        raise
    cursor.execute("COMMIT")
