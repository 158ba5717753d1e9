"""Reads and rewrites whole tables, to give those that a schema entry has altered the origin's rows."""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from itertools import accumulate
from typing import Any

import msgspec

from raftlog.apply.transactions import altered
from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable

_encode = msgspec.msgpack.Encoder().encode


class TableRows:
    """Implements Rows (apply/transactions/altered.py) for one connection's main database."""

    def __init__(self, connection: sqlite3.Connection, schema: Schema) -> None:
        self._connection = connection
        self._schema = schema

    def _cursor(self) -> sqlite3.Cursor:
        cursor = self._connection.cursor(sqlite3.Cursor)
        cursor.row_factory = None
        return cursor

    def table_schema_of(self, name: str) -> SQLiteTable | None:
        return self._schema.find(name)

    def images(self, table_schema: SQLiteTable, *, in_order: bool = False) -> Iterator[tuple[Any, ...]]:
        order = f" ORDER BY {', '.join(table_schema.quoted_key)}" if in_order else ""
        return iter(self._cursor().execute(table_schema.select() + order))

    def is_small(self, table_schema: SQLiteTable) -> bool:
        with closing(self._cursor()) as cursor:
            sizes = accumulate(len(_encode(image)) for image in cursor.execute(table_schema.select()))
            return all(size <= altered.SMALL for size in sizes)

    def old_rows_may_stay(self, table_schema: SQLiteTable) -> AbstractContextManager[None]:
        return nullcontext()  # SQLite has no constraints that apply to new rows only

    def set_column(self, table_schema: SQLiteTable, position: int, value: Any) -> None:
        self._cursor().execute(
            f"UPDATE main.{quoted(table_schema.name)} SET {quoted(table_schema.columns[position])} = ?", (value,)
        )

    def set_columns(self, table_schema: SQLiteTable, columns: Sequence[int], rows: Sequence[Sequence[Any]]) -> None:
        width = len(table_schema.key)
        # Each row begins with its key, but the UPDATE takes the key last.
        parameter_sets = ([*row[width:], *row[:width]] for row in rows)
        self._cursor().executemany(table_schema.update_by_key(columns), parameter_sets)

    def replace(
        self, table_schema: SQLiteTable, removed: Sequence[Sequence[Any]], images: Sequence[Sequence[Any]]
    ) -> None:
        """Replace the `removed` rows with `images`.

        A row whose key remains is updated, because deleting it could trigger foreign key actions.
        """
        key_of = table_schema.key_of
        old_keys = set(map(key_of, removed))
        new_keys = set(map(key_of, images))
        updates = ([*image, *key_of(image)] for image in images if key_of(image) in old_keys)
        inserts = (image for image in images if key_of(image) not in old_keys)
        all_columns = range(len(table_schema.columns))
        cursor = self._cursor()
        cursor.executemany(table_schema.delete_by_key(), old_keys - new_keys)
        cursor.executemany(table_schema.update_by_key(all_columns), updates)
        cursor.executemany(table_schema.insert(), inserts)
