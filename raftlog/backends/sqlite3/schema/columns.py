"""The columns of a table as SQLite describes them, and the affinity of their declared types."""

import sqlite3
from typing import Any, Final, NamedTuple

from raftlog.apply.transactions.table_schema import quoted

# Values of ColumnInfo.hidden.
ORDINARY: Final = 0
GENERATED_VIRTUAL: Final = 2
GENERATED_STORED: Final = 3


class ColumnInfo(NamedTuple):
    """One row of PRAGMA table_xinfo."""

    number: int
    name: str
    declared_type: str
    not_null: int
    default: Any
    key_position: int  # in the primary key, counted from 1, or 0 if the column is not part of it
    hidden: int


def read_columns(cursor: sqlite3.Cursor | sqlite3.Connection, table: str) -> list[ColumnInfo]:
    """Return all columns of a table, including generated ones. The result is empty if the table does not exist."""
    return list(map(ColumnInfo._make, cursor.execute(f"PRAGMA main.table_xinfo({quoted(table)})").fetchall()))


def key_columns(columns: list[ColumnInfo]) -> list[ColumnInfo]:
    """Return the columns of the primary key, in its order."""
    return sorted((column for column in columns if column.key_position), key=lambda column: column.key_position)


def affinity(declared: str) -> str:
    """Return a declared type's affinity, following section 3.1 of https://www.sqlite.org/datatype3.html."""
    declared = declared.upper()
    if "INT" in declared:
        return "INTEGER"
    if any(word in declared for word in ("CHAR", "CLOB", "TEXT")):
        return "TEXT"
    if "BLOB" in declared or not declared:
        return "BLOB"
    return "REAL" if any(word in declared for word in ("REAL", "FLOA", "DOUB")) else "NUMERIC"


def is_numeric(declared: str) -> bool:
    return affinity(declared) not in ("TEXT", "BLOB")


def is_integer(number: int) -> bool:
    """Return whether SQLite can store this number as an INTEGER."""
    return -(2**63) <= number < 2**63
