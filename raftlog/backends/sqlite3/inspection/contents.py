"""Reads all rows of a SQLite database, and lists the differences between two databases."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.inspection.virtual_contents import read_virtual_table
from raftlog.backends.sqlite3.schema.columns import ORDINARY, key_columns, read_columns
from raftlog.backends.sqlite3.schema.table_schema import Schema

MAX_SHOWN = 20  # maximum number of differences in a message


class TableContents(NamedTuple):
    """Rows by primary key, and the names of their columns. Without a primary key, the whole row is the key."""

    columns: tuple[str, ...]
    rows: dict[tuple[Any, ...], tuple[Any, ...]]


class Difference(NamedTuple):
    """One value that differs. If only one side has the row, `column` is "" and the other side is None."""

    table: str
    key: tuple[Any, ...]
    column: str
    left: Any
    right: Any

    def describe(self, left: str, right: str) -> str:
        """Return the difference as text. `left` and `right` name the two databases, as in "on a"."""
        key = ", ".join(map(repr, self.key))
        if not self.column:
            here, there = (left, right) if self.right is None else (right, left)
            return f"{self.table}, key {key}: the row exists {here}, but not {there}"
        return f"{self.table}, key {key}, column {self.column}: {self.left!r} {left}, {self.right!r} {right}"


def read_contents(path: Path | str) -> dict[str, TableContents]:
    """Return the rows of all tables except those of SQLite and raftlog. Raises sqlite3.Error."""
    with closing(sqlite3.Connection(f"{Path(path).absolute().as_uri()}?mode=ro", uri=True)) as connection:
        connection.execute("BEGIN")
        schema = Schema(connection)
        found = {name: _read(connection, name) for name in schema.table_names()}
        for name in schema.virtual_tables.modules:
            rows = read_virtual_table(connection.execute, schema.virtual_tables, name)
            found[name] = TableContents((), {row: row for row in rows})
        return found


def _read(connection: sqlite3.Connection, name: str) -> TableContents:
    stored = [column for column in read_columns(connection, name) if column.hidden == ORDINARY]
    columns = tuple(column.name for column in stored)
    key = tuple(column.name for column in key_columns(stored))
    positions = [columns.index(column) for column in key or columns]
    selected = ", ".join(map(quoted, columns))
    rows = connection.execute(f"SELECT {selected} FROM main.{quoted(name)}")
    return TableContents(columns, {tuple(row[position] for position in positions): row for row in rows})


def differences(left: dict[str, TableContents], right: dict[str, TableContents]) -> list[Difference]:
    """Return all differences between two databases, in order of table and key.

    If each side has a row that the other lacks, the two are shown as one row whose key differs.
    """
    found: list[Difference] = []
    empty = TableContents((), {})
    for name in sorted(left.keys() | right.keys()):
        found += _differences_in_table(name, left.get(name, empty), right.get(name, empty))
    return found


def _differences_in_table(name: str, left: TableContents, right: TableContents) -> Iterator[Difference]:
    on_both = sorted(left.rows.keys() & right.rows.keys(), key=repr)
    only_left = sorted(left.rows.keys() - right.rows.keys(), key=repr)
    only_right = sorted(right.rows.keys() - left.rows.keys(), key=repr)
    for left_key, right_key in zip(on_both + only_left, on_both + only_right, strict=False):
        for column, one, other in zip(left.columns, left.rows[left_key], right.rows[right_key], strict=False):
            if one != other or type(one) is not type(other):
                yield Difference(name, left_key, column, one, other)
    for key in only_left[len(only_right) :]:
        yield Difference(name, key, "", left.rows[key], None)
    for key in only_right[len(only_left) :]:
        yield Difference(name, key, "", None, right.rows[key])
