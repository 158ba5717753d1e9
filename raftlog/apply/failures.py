"""Tells a database's errors about a statement from those about this host, and describes failures (rule: apply results).

- A *refusal* is about the statement. Either the entry or this host may be at fault, so a refusal counts only if a
  majority meets the same refusal (rule: always a result).
- *Infrastructure*: the database is locked, full or unreachable. Apply retries until the database works.

The functions take no lock and may be called from any thread.
"""

import errno
import os
import re
from typing import Final

import msgspec
from django.db import DataError, IntegrityError, transaction, utils
from django.db.utils import Error as DjangoDatabaseError

MAX_TEXT: Final = 2_000  # characters of an exception's text that are kept
IN_FAILED_TRANSACTION: Final = "25P02"  # PostgreSQL: the transaction continued after a failed statement

# SQLite reports these as OperationalError, although they depend only on the data and so are deterministic.
SQLITE_DATA_ERRORS: Final = (
    "integer overflow",
    "malformed JSON",
    "bad JSON path",
    "JSON path error",
    "JSON cannot hold BLOB values",
    "LIKE or GLOB pattern too complex",
    "string or blob too big",
    "not authorized",
)

# The command refers to a table or column that doesn't exist.
SQLITE_LACKS: Final = re.compile(r"no such (table|column): |table \S+ has no column named ")
POSTGRESQL_LACKS: Final = ("42P01", "42703")  # undefined_table, undefined_column

# The database's files are corrupt.
SQLITE_DAMAGED: Final = (11, 26)  # SQLITE_CORRUPT, SQLITE_NOTADB
POSTGRESQL_DAMAGED: Final = ("XX001", "XX002")  # data_corrupted, index_corrupted

SQLITE_FULL: Final = 13
POSTGRESQL_DISK_FULL: Final = "53100"

_DETERMINISTIC: Final[dict[str, type[Exception]]] = {"IntegrityError": IntegrityError, "DataError": DataError}
_DRIVERS: Final = ("sqlite3", "psycopg", "psycopg2")


def is_infrastructure(error: BaseException, driver_error: type[Exception]) -> bool:
    """Return whether a database error may be particular to this host. is_refusal() narrows this down."""
    if isinstance(error, (IntegrityError, DataError, transaction.TransactionManagementError)):
        return False
    cause = error.__cause__ if isinstance(error, DjangoDatabaseError) else error
    if not isinstance(cause, driver_error):  # raised by Django itself, for example if no row was updated
        return False
    if getattr(cause, "sqlstate", None) == IN_FAILED_TRANSACTION:
        return False
    if str(cause).startswith(SQLITE_DATA_ERRORS):
        return False
    # A raw driver cursor bypasses Django's exception wrapping.
    return not any(kind.__name__ in _DETERMINISTIC for kind in type(cause).__mro__)


def lacks_schema(error: BaseException) -> bool:
    """Return whether a statement failed because a table or column is missing."""
    cause = error.__cause__ if isinstance(error, DjangoDatabaseError) else error
    code = getattr(cause, "sqlstate", None)
    return code in POSTGRESQL_LACKS if code else bool(SQLITE_LACKS.match(str(cause)))


def is_deadlock(error: Exception) -> bool:
    """Return whether PostgreSQL ended a deadlock by failing this transaction."""
    return getattr(error.__cause__, "sqlstate", None) == "40P01"


def is_cancellation(error: Exception) -> bool:
    """Return whether PostgreSQL failed this transaction because its statement was cancelled."""
    return getattr(error.__cause__, "sqlstate", None) == "57014"


def is_damage(error: Exception) -> bool:
    """Return whether the database's files are corrupt. It must then be rebuilt, because retrying won't help."""
    cause = error.__cause__ if isinstance(error, DjangoDatabaseError) else error
    if getattr(cause, "sqlstate", None) in POSTGRESQL_DAMAGED:
        return True
    return getattr(cause, "sqlite_errorcode", 0) & 0xFF in SQLITE_DAMAGED  # the higher bits are the extended error code


def is_full_disk(error: Exception) -> bool:
    """Return whether the database has no room on its disk."""
    cause = error.__cause__ if isinstance(error, DjangoDatabaseError) else error
    if getattr(cause, "sqlite_errorcode", 0) == SQLITE_FULL or getattr(cause, "sqlstate", "") == POSTGRESQL_DISK_FULL:
        return True
    # PostgreSQL has no SQLSTATE for a quota, and libpq reports none for a failed connection.
    return any(os.strerror(code) in str(error) for code in (errno.ENOSPC, errno.EDQUOT))


# Refusals (rule: always a result). An error that is about the statement is the same on every host that has the same
# schema and code, and so may become the result of the entry.

# PostgreSQL: connection, conflict with another transaction, resources, operator, system, configuration, internal,
# lock not available, read-only server.
_HOST_ERRORS: Final = ("08", "40", "53", "57", "58", "F0", "XX", "55P03", "25006")
# SQLite's primary codes: ERROR, TOOBIG, CONSTRAINT, MISMATCH, RANGE.
_STATEMENT_ERRORS: Final = (1, 18, 19, 20, 25)
# The drivers raise these themselves, without an error code, for example if a parameter is missing.
_CALL_ERRORS: Final = ("ProgrammingError", "DataError", "NotSupportedError")


def is_refusal(error: BaseException) -> bool:
    """Return whether a database error is about the statement, and not about disk, memory, locks or the connection."""
    cause = error.__cause__ if isinstance(error, DjangoDatabaseError) else error
    if (code := getattr(cause, "sqlite_errorcode", None)) is not None:
        return code & 0xFF in _STATEMENT_ERRORS
    if (state := getattr(cause, "sqlstate", None)) is not None:
        return not state.startswith(_HOST_ERRORS)
    if type(cause).__name__ in _CALL_ERRORS:
        return "closed database" not in str(cause)
    return is_invalid_text(cause)


def is_invalid_text(error: BaseException | None) -> bool:
    """Return whether SQLite has returned text that its driver cannot decode."""
    return str(error).startswith("Could not decode to UTF-8")


def describe_refusal(error: Exception) -> str:
    """Return the reason for an apply result: the name of Django's exception class, and the message."""
    name = next(kind.__name__ for kind in type(error).__mro__ if hasattr(utils, kind.__name__))
    return f"{name}: {error}"


# Recorded failures


class Failure(msgspec.Struct, array_like=True, frozen=True):
    """The result of a command that has raised an exception."""

    name: str  # of the exception's class
    text: str
    traceback: str = ""
    state: bytes = b""  # of a declared exception (commands/values/exception_state.py)
    is_transient: bool = False  # whether the cause may pass, so that a scheduled call is retried
    retry_at: int = 0  # the log time of a scheduled call's next attempt, or 0 if there is none
    has_ended_leader: bool = False  # whether the leader's process has died during the call (rule: suspect calls)
    # The text and the traceback, if those fields are empty because they are encrypted. So is `state` then.
    encrypted_texts: bytes = b""


def read_failure(result: bytes) -> Failure:
    """Decode a Failure. The reason for an outcome without a result has the same form, with only a name and a text."""
    return _decoder.decode(result)


def describe_failure(error: BaseException, declared: tuple[type[Exception], ...] = ()) -> Failure:
    """Return the name and the text of a failure. A subclass of a declared exception takes the declared name."""
    kind = type(error)
    for base in kind.__mro__:
        if base in declared or base in (IntegrityError, DataError):
            kind = base
            break
        if base.__module__.partition(".")[0] in _DRIVERS and base.__name__ in _DETERMINISTIC:
            kind = _DETERMINISTIC[base.__name__]
            break
    return Failure(type_name(kind), storable(message_of(error)[:MAX_TEXT]))


def type_name(kind: type[BaseException]) -> str:
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def message_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001  (the project's __str__() must not hide the failure)
        return "<exception str() failed>"


def storable(text: str) -> str:
    """Replace the characters that are not valid Unicode."""
    return text.encode(errors="replace").decode()


_decoder = msgspec.msgpack.Decoder(Failure)

# Outcomes without a result

SESSION_EXPIRED: Final = "SessionExpired"  # refused because its client session is unknown or has expired
REFUSED_OTHERWISE: Final = "Refused"
