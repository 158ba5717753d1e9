"""Finds out whether an application could commit on a server now (rule: primary health).

A probe connects as an application does, and commits a transaction that needs what the application's would need. It
changes no table, and leaves nothing behind if it is interrupted. Any thread may call these functions.
"""

import re
import secrets
from contextlib import closing
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors

from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.connecting.watched_connection import WatchedConnection
from raftlog.backends.postgresql.gate import gate
from raftlog.sql.files import load_sql

TIMEOUT: Final = 2  # seconds to connect, and again to commit
APPLICATION_NAME: Final = "raftlog probe"

_LOCK_KEY: Final = secrets.randbits(31)  # random, so that no other role can keep this process's probes waiting
_PROBE: Final = """
BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; SET LOCAL statement_timeout = 0;
SELECT raftlog.probe({}, {}); COMMIT"""
_SQL: Final = load_sql(
    __name__, options=gate.OPTIONS, lock_class=gate.LOCK_CLASS, current_row=CURRENT_ROW, behind=gate.BEHIND
)
# Failure.cause by SQLSTATE.
_CAUSES: Final = {
    errors.DiskFull.sqlstate: "disk_full",
    errors.OutOfMemory.sqlstate: "no_prepared_transactions",  # how PostgreSQL reports max_prepared_transactions
    errors.LockNotAvailable.sqlstate: "timeout",
    gate.BEHIND: "behind",
}
# libpq gives no SQLSTATE for a connection that failed. In other languages, only the text names this cause.
_NO_CONNECTIONS: Final = re.compile("too many (clients|connections)|remaining connection slots")


class Failure(NamedTuple):
    """Why a probe failed. `cause` is one of those in docs/reference/metrics.md, and `text` is the error's message."""

    cause: str
    text: str


def create_statements(project_schema: str) -> tuple[str, ...]:
    """Return the statements that create this module's objects. `project_schema` has the apply metadata."""
    return _SQL["probed_sequence"], _SQL["probe_function"].format(project_schema=quoted(project_schema))


def try_commit(parameters: dict[str, Any], min_index: int) -> Failure | None:
    """Connect with these psycopg parameters and commit. Return None on success, within about twice TIMEOUT.

    The server must have applied the log up to `min_index`.
    """
    parameters = parameters | {"connect_timeout": TIMEOUT, "application_name": APPLICATION_NAME}
    try:
        connection = connect_untraced(WatchedConnection, **parameters)
    except psycopg.Error as error:
        text = _first_line(error).removeprefix("connection failed: ")
        return Failure("no_connections" if _NO_CONNECTIONS.search(text) else "unreachable", text)
    with closing(connection):
        connection.expire_in(TIMEOUT)  # the server's own timeouts do not apply to a commit
        try:
            psycopg.Cursor(connection).execute(_PROBE.format(_LOCK_KEY, min_index).encode(), prepare=False)
        except errors.ConnectionTimeout:
            return Failure("timeout", f"a commit did not finish within {TIMEOUT} s")
        except psycopg.Error as error:
            return Failure(_CAUSES.get(error.sqlstate or "", "error"), _first_line(error))
    return None


def _first_line(error: psycopg.Error) -> str:
    return " ".join(str(error).strip().partition("\n")[0].split())
