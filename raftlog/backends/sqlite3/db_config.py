"""Sets options of SQLite's sqlite3_db_config(): whether triggers fire, and who may write to shadow tables.

Each function runs in the thread of the connection that is passed to it.
"""

from __future__ import annotations

import ctypes
import platform
import sqlite3
import sys
from functools import lru_cache
from typing import Any, Final

# The project's triggers are disabled while rows that already include their effects are applied. Python 3.12 added
# Connection.setconfig() for this. On older versions, ctypes calls the same function in the same library.

_ENABLE_TRIGGER: Final = 1003  # SQLITE_DBCONFIG_ENABLE_TRIGGER
_DEFENSIVE: Final = 1010  # SQLITE_DBCONFIG_DEFENSIVE
_REPORTS_SHADOW_TABLES: Final = (3, 37)  # the first SQLite version that reports a virtual table's shadow tables


def switch_triggers(connection: sqlite3.Connection, *, on: bool) -> None:
    """Enable or disable all but TEMP triggers (SQLite 3.35). This expires the connection's prepared statements."""
    _configure(connection, _ENABLE_TRIGGER, on=on)


def guard_shadow_tables(connection: sqlite3.Connection) -> None:
    """Allow only a virtual table itself to write to the shadow tables that store its content."""
    if not why_no_virtual_tables():
        _configure(connection, _DEFENSIVE, on=True)


def has_open_transaction(connection: sqlite3.Connection) -> bool:
    """Return whether SQLite itself has a transaction. raftlog's `in_transaction` describes the application's."""
    return bool(sqlite3.Connection.in_transaction.__get__(connection))


def why_no_virtual_tables() -> str:
    """Return the reason why virtual tables are unsupported here, or "" if they are supported."""
    if sqlite3.sqlite_version_info < _REPORTS_SHADOW_TABLES:
        return f"needs SQLite {'.'.join(map(str, _REPORTS_SHADOW_TABLES))} or newer; this is {sqlite3.sqlite_version}"
    return "" if can_switch_triggers_off() else "needs Python 3.12 or newer, which can disable triggers"


def _configure(connection: sqlite3.Connection, option: int, *, on: bool) -> None:
    if sys.version_info >= (3, 12):
        sqlite3.Connection.setconfig(connection, option, on)  # raftlog's subclass refuses these options
        return
    # The first field of CPython's connection object is the sqlite3* handle.
    database = ctypes.c_void_p.from_address(id(connection) + object.__basicsize__)
    if _library().sqlite3_db_config(database, option, int(on), None):
        raise sqlite3.OperationalError(f"SQLite's option {option} cannot be set: use Python 3.12 or newer")


@lru_cache(maxsize=1)
def can_switch_triggers_off() -> bool:
    """Return whether switch_triggers() works here."""
    if sys.version_info >= (3, 12):
        return True
    # On Apple silicon, ctypes cannot pass the arguments that this variadic function expects.
    is_known = sys.implementation.name == "cpython" and (sys.platform, platform.machine()) != ("darwin", "arm64")
    return is_known and _library() is not None


@lru_cache(maxsize=1)
def _library() -> Any:
    """Return the SQLite library that the sqlite3 module uses, or None if the library does not export its functions."""
    import _sqlite3

    try:
        library = ctypes.CDLL(_sqlite3.__file__)
        library.sqlite3_libversion.restype = ctypes.c_char_p
        library.sqlite3_db_config.argtypes = (ctypes.c_void_p, ctypes.c_int, ctypes.c_int, ctypes.c_void_p)
    except (AttributeError, OSError):  # built into Python
        return None
    return library if library.sqlite3_libversion().decode() == sqlite3.sqlite_version else None
