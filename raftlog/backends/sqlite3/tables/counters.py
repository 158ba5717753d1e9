"""Reads and sets the auto-increment counters, which SQLite keeps in the table sqlite_sequence."""

import sqlite3
from typing import Any, Final

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.schema.table_schema import SQLiteTable

LAST_KEY: Final = 2**63 - 1

# A table's name and its counter. The application can write values of any type to sqlite_sequence.
type CounterRow = tuple[Any, Any]


def read_counters(cursor: sqlite3.Cursor) -> list[CounterRow]:
    """Return the rows of sqlite_sequence. That table exists only once some table has used AUTOINCREMENT."""
    if not cursor.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'sqlite_sequence'").fetchall():
        return []
    return cursor.execute("SELECT name, seq FROM main.sqlite_sequence").fetchall()


def counter_of(cursor: sqlite3.Cursor, table: str) -> int:
    """Return the highest key that an AUTOINCREMENT table has ever had, or 0."""
    found = cursor.execute("SELECT seq FROM main.sqlite_sequence WHERE name = ?", (table,)).fetchall()
    return found[0][0] if found and isinstance(found[0][0], int) else 0


def set_counter(cursor: sqlite3.Cursor, table: str, value: int | None) -> None:
    """Set the table's auto-increment counter. None removes it."""
    cursor.execute("DELETE FROM main.sqlite_sequence WHERE name = ?", (table,))
    if value is not None:
        cursor.execute("INSERT INTO main.sqlite_sequence (name, seq) VALUES (?, ?)", (table, value))


def first_free_key(cursor: sqlite3.Cursor, table_schema: SQLiteTable) -> int:
    """Return the key that SQLite would give to the next row of an AUTOINCREMENT table."""
    sql = f"SELECT max({quoted(table_schema.autoincrement)}) FROM main.{quoted(table_schema.name)}"
    [(highest,)] = cursor.execute(sql).fetchall()
    return max(counter_of(cursor, table_schema.name), highest or 0) + 1
