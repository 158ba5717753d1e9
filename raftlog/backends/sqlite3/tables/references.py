"""Checks the foreign keys of one entry or transaction (rule: apply results).

SQLite's own check waits for the commit of the whole batch, which would make an entry's result depend on its neighbours.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any, Final

from raftlog.apply.transactions.table_schema import ForeignKey, TableSchema, quoted, values_at
from raftlog.backends.sqlite3.schema.table_schema import Schema

MAX_UNCHECKED: Final = 10_000  # references that are collected before the valid ones are dropped

# A foreign key, and values of its columns. A parent row must have these values if any child row does.
type Reference = tuple[ForeignKey, tuple[Any, ...]]


class References:
    """Collects the foreign key references that one entry may have broken, and checks them when the entry ends.

    A reference dangles if a child row has its values but no parent row does. It needs checking whenever a child is
    written or a parent is removed.
    """

    def __init__(self, cursor: sqlite3.Cursor, schema: Schema) -> None:
        self._cursor = cursor
        self._schema = schema
        # The references to check, in the order of the changes.
        self._unchecked: dict[Reference, None] = {}
        self._dangling_count = 0  # how many of them the last bound_memory() has left
        self._may_be_renamed = False  # whether a schema statement has run
        self._tables_before: list[str] = []  # the tables before the last schema statement, if a reference dangled then

    def add_written_rows(
        self, table_schema: TableSchema, images: Sequence[Sequence[Any]], changed: Sequence[int] | None = None
    ) -> None:
        """Record the new images of rows. `changed` lists the updated positions, or is None for inserts."""
        for key in table_schema.foreign_keys:
            positions = [table_schema.positions[column] for column in key.columns]
            if changed is None or not set(positions).isdisjoint(changed):
                self.add(key, values_at(positions, images))

    def add_removed_rows(
        self, table_schema: TableSchema, images: Sequence[Sequence[Any]], changed: Sequence[int] | None = None
    ) -> None:
        """Record the old images of rows. `changed` lists the updated positions, or is None for deletes."""
        for key in self._schema.referring_to(table_schema.name):
            positions = [
                table_schema.positions[column] for column in key.parent_columns if column in table_schema.positions
            ]
            if len(positions) != len(key.parent_columns):
                continue
            if changed is None or not set(positions).isdisjoint(changed):
                self.add(key, values_at(positions, images))

    def add(self, key: ForeignKey, referenced: Iterable[tuple[Any, ...]]) -> None:
        """Record references to check, given their values. One that contains NULL is always valid."""
        for values in dict.fromkeys(referenced):
            if values and None not in values:
                self._unchecked[key, values] = None

    def bound_memory(self) -> None:
        """Drop the valid references if there are many. A later change that breaks a reference adds it again."""
        if len(self._unchecked) > max(MAX_UNCHECKED, 2 * self._dangling_count):
            self._drop_valid()
            self._dangling_count = len(self._unchecked)

    def describe_dangling(self) -> str:
        """Describe the first dangling reference, or return "" if there is none."""
        for key, values in self._unchecked:
            if self._dangles(key, values):
                child = f"{key.table}({', '.join(key.columns)})"
                parent = f"{key.parent}({', '.join(key.parent_columns)})"
                return f"{child} refers to {values!r}, which is not in {parent}"
        return ""

    def before_statement(self) -> None:
        """Discard the references that are valid, because the next schema statement may rename their tables."""
        self._drop_valid()
        self._may_be_renamed = True
        self._tables_before = self._schema.table_names() if self._unchecked else []

    def _drop_valid(self) -> None:
        self._unchecked = dict.fromkeys(reference for reference in self._unchecked if self._dangles(*reference))

    def _dangles(self, key: ForeignKey, values: tuple[Any, ...]) -> bool:
        if self._may_be_renamed:
            tables = {name.lower() for name in self._schema.table_names()}
            if key.table.lower() not in tables:
                # The child table was dropped or renamed. If a new table refers to the parent, assume a rename.
                return any(other.table not in self._tables_before for other in self._schema.referring_to(key.parent))
            if key.parent.lower() not in tables:
                return True
            if key not in self._schema.foreign_keys(key.table):
                return False  # a column was renamed. SQLite checks the entry too, when it commits
        if has_row(self._cursor, key.parent, key.parent_columns, values):
            return False
        parameters = {f"value{number}": value for number, value in enumerate(values)}
        return bool(self._cursor.execute(self._schema.orphan_query(key), parameters).fetchall())


def has_row(cursor: sqlite3.Cursor, table: str, columns: Sequence[str], values: tuple[Any, ...]) -> bool:
    """Return whether any row has these values."""
    where = " AND ".join(f"{quoted(column)} = ?" for column in columns)
    return bool(cursor.execute(f"SELECT 1 FROM main.{quoted(table)} WHERE {where} LIMIT 1", values).fetchall())


def related_tables(schema: Schema, tables: Iterable[str]) -> set[str]:
    """Return the lowercase names of these tables and of all tables linked to them by a foreign key."""
    written = {name.lower() for name in tables}
    related = set(written)
    for name in schema.table_names():
        for key in schema.referring_to(name):
            both = {key.table.lower(), key.parent.lower()}
            if written & both:
                related |= both
    return related
