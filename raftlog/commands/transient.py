"""Recognizes the errors after which a scheduled call is retried, because they pass (rule: scheduled calls)."""

from typing import Final

from django.db import Error, InterfaceError, OperationalError

from raftlog.apply.failures import lacks_schema
from raftlog.exceptions.commands import NotMigrated, NotMoved

# Besides tables and columns, a migration may add a function, a type, a schema or the constraint of an upsert.
_POSTGRESQL_UNDEFINED: Final = ("42883", "42704", "3F000", "42P10")
_SQLITE_UNDEFINED: Final = "ON CONFLICT clause does not match"
# A connection exception, a server that ends the session, an idle transaction's timeout, and too many connections.
_POSTGRESQL_DISCONNECTED: Final = ("08", "57P", "25P03", "53300")
_MYSQL_DISCONNECTED: Final = (2002, 2003, 2006, 2013)  # a function may read any of the project's databases


def is_transient(error: BaseException | None) -> bool:
    """Return whether a missing migration or move, or a lost connection, has caused `error` or one that it wraps."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, NotMigrated | NotMoved):
            return True
        if isinstance(error, Error) and (_lacks_migration(error) or _has_lost_connection(error)):
            return True
        seen.add(id(error))
        error = error.__cause__ or error.__context__
    return False


def _lacks_migration(error: Error) -> bool:
    return lacks_schema(error) or _sqlstate(error) in _POSTGRESQL_UNDEFINED or _SQLITE_UNDEFINED in str(error.__cause__)


def _has_lost_connection(error: Error) -> bool:
    if state := _sqlstate(error):
        return state.startswith(_POSTGRESQL_DISCONNECTED)
    if not isinstance(error, (OperationalError, InterfaceError)):
        return False
    if type(error.__cause__).__module__.startswith("psycopg"):  # there is no code, because no server has answered
        return True
    return bool(error.args) and error.args[0] in _MYSQL_DISCONNECTED


def _sqlstate(error: Error) -> str:
    return getattr(error.__cause__, "sqlstate", None) or ""
