"""Sets SQLite up for an entry: its statements get the pragmas of their origin, and its rows fire no triggers.

The functions run in the thread of the connection that they get. Rule: observed effects.
"""

from __future__ import annotations

import ctypes
import platform
import sqlite3
import sys
from functools import lru_cache
from typing import Any, Final

# Triggers of the schema. They are off while rows are applied that they have changed already.
# Python's sqlite3 module has the switch since 3.12. Before, ctypes calls the same function of the same library.

_ENABLE_TRIGGER: Final = 1003  # SQLITE_DBCONFIG_ENABLE_TRIGGER
_DEFENSIVE: Final = 1010  # SQLITE_DBCONFIG_DEFENSIVE
_NAMES_SHADOWS: Final = (3, 37)  # the first SQLite that tells in which tables a virtual table keeps its content


def switch_triggers(connection: sqlite3.Connection, *, on: bool) -> None:
    """Switch all triggers but TEMP ones. It expires every prepared statement of the connection."""
    _configure(connection, _ENABLE_TRIGGER, on=on)


def guard_shadows(connection: sqlite3.Connection) -> None:
    """Let only virtual tables themselves write to the tables in which they keep their content."""
    if not cannot_replay_virtual():
        _configure(connection, _DEFENSIVE, on=True)


def cannot_replay_virtual() -> str:
    """Why virtual tables cannot be kept here; "": they can."""
    if sqlite3.sqlite_version_info < _NAMES_SHADOWS:
        return f"needs SQLite {'.'.join(map(str, _NAMES_SHADOWS))} or newer; this is {sqlite3.sqlite_version}"
    return "" if can_switch_triggers_off() else "needs Python 3.12 or newer: this one cannot switch triggers off"


def _configure(connection: sqlite3.Connection, option: int, *, on: bool) -> None:
    if sys.version_info >= (3, 12):
        connection.setconfig(option, on)
        return
    # The first field of CPython's connection object is the pointer that the library calls a connection.
    database = ctypes.c_void_p.from_address(id(connection) + object.__basicsize__)
    if _library().sqlite3_db_config(database, option, int(on), None):
        raise sqlite3.OperationalError(f"SQLite's option {option} cannot be set: use Python 3.12 or newer")


@lru_cache(maxsize=1)
def can_switch_triggers_off() -> bool:
    """Whether switch_triggers() works here. It needs SQLite 3.35 too, where TEMP triggers fire all the same."""
    if sqlite3.sqlite_version_info < (3, 35):
        return False
    if sys.version_info >= (3, 12):
        return True
    # On Apple's processors ctypes cannot pass what a function with `...` expects.
    is_known = sys.implementation.name == "cpython" and (sys.platform, platform.machine()) != ("darwin", "arm64")
    return is_known and _library() is not None


@lru_cache(maxsize=1)
def _library() -> Any:
    """The SQLite that the sqlite3 module uses; None where it does not show its functions."""
    import _sqlite3

    try:
        library = ctypes.CDLL(_sqlite3.__file__)
        library.sqlite3_libversion.restype = ctypes.c_char_p
        library.sqlite3_db_config.argtypes = (ctypes.c_void_p, ctypes.c_int, ctypes.c_int, ctypes.c_void_p)
    except (AttributeError, OSError):  # built into Python
        return None
    return library if library.sqlite3_libversion().decode() == sqlite3.sqlite_version else None
