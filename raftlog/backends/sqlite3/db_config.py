"""Sets options of SQLite's sqlite3_db_config(): whether triggers fire, and who may write to shadow tables.

Each function runs in the thread of the connection that is passed to it.
"""

import sqlite3


def switch_triggers(connection: sqlite3.Connection, *, on: bool) -> None:
    """Enable or disable all but TEMP triggers. This expires every prepared statement of the connection.

    The project's triggers are disabled while rows that already include their effects are applied.
    """
    _configure(connection, sqlite3.SQLITE_DBCONFIG_ENABLE_TRIGGER, on=on)


def guard_shadow_tables(connection: sqlite3.Connection) -> None:
    """Allow only a virtual table itself to write to the shadow tables that store its content."""
    _configure(connection, sqlite3.SQLITE_DBCONFIG_DEFENSIVE, on=True)


def has_open_transaction(connection: sqlite3.Connection) -> bool:
    """Return whether SQLite itself has a transaction. raftlog's `in_transaction` describes the application's."""
    return bool(sqlite3.Connection.in_transaction.__get__(connection))


def _configure(connection: sqlite3.Connection, option: int, *, on: bool) -> None:
    sqlite3.Connection.setconfig(connection, option, on)  # raftlog's subclass refuses these options
