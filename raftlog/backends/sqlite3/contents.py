"""Reads all rows of a SQLite database, and lists the differences between two databases."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.backends.sqlite3.virtual_contents import answers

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
        """The difference as text. `left` and `right` name the two databases, as in "on a"."""
        key = ", ".join(map(repr, self.key))
        if not self.column:
            here, there = (left, right) if self.right is None else (right, left)
            return f"{self.table}, key {key}: the row exists {here}, but not {there}"
        return f"{self.table}, key {key}, column {self.column}: {self.left!r} {left}, {self.right!r} {right}"


def read_contents(path: Path | str) -> dict[str, TableContents]:
    """All tables except those of SQLite and raftlog. Raises sqlite3.Error."""
    with closing(sqlite3.connect(f"{Path(path).absolute().as_uri()}?mode=ro", uri=True)) as connection:
        connection.execute("BEGIN")
        schema = Schema(connection)
        found = {name: _read(connection, name) for name in schema.table_names()}
        for name in schema.virtual_tables.modules:
            found[name] = TableContents(
                (), {row: row for row in answers(connection.execute, schema.virtual_tables, name)}
            )
        return found


def _read(connection: sqlite3.Connection, name: str) -> TableContents:
    described = connection.execute(f"PRAGMA table_xinfo({quoted(name)})").fetchall()
    shown = [row for row in described if row[6] == 0]  # neither generated nor hidden
    columns = tuple(row[1] for row in shown)
    key = tuple(row[1] for row in sorted(shown, key=lambda row: row[5]) if row[5])
    positions = [columns.index(column) for column in key or columns]
    selected = ", ".join(map(quoted, columns))
    rows = connection.execute(f"SELECT {selected} FROM main.{quoted(name)}")
    return TableContents(columns, {tuple(row[position] for position in positions): row for row in rows})


def differences(left: dict[str, TableContents], right: dict[str, TableContents]) -> list[Difference]:
    """All differences, in order of table and key.

    If each side has a row that the other lacks, the two are shown as one row whose key differs.
    """
    found: list[Difference] = []
    empty = TableContents((), {})
    for name in sorted(left.keys() | right.keys()):
        one, other = left.get(name, empty), right.get(name, empty)
        both = sorted(one.rows.keys() & other.rows.keys(), key=repr)
        alone = sorted(one.rows.keys() - other.rows.keys(), key=repr)
        others = sorted(other.rows.keys() - one.rows.keys(), key=repr)
        for key, another in zip(both + alone, both + others, strict=False):
            for column, before, after in zip(one.columns, one.rows[key], other.rows[another], strict=False):
                if before != after or type(before) is not type(after):
                    found.append(Difference(name, key, column, before, after))
        found += [Difference(name, key, "", one.rows[key], None) for key in alone[len(others) :]]
        found += [Difference(name, key, "", None, other.rows[key]) for key in others[len(alone) :]]
    return found
