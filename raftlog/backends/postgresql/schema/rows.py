"""Reads and rewrites the tables that a schema entry has altered, so that all hosts hold the same rows.

TableRows implements state_machine.transactions.altered.Rows. It runs in the connection's thread, without a lock.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import psycopg
import psycopg.sql

from raftlog.backends.postgresql.capture.row_text import Image
from raftlog.backends.postgresql.schema.table_schema import PostgreSQLTable, Schema
from raftlog.state_machine.transactions import altered
from raftlog.state_machine.transactions.altered import BATCH
from raftlog.state_machine.transactions.table_schema import quoted

# A NOT VALID constraint applies only to new rows, and PostgreSQL treats a rewritten row as new.
_NOT_VALID: Final = b"""
SELECT conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint') FROM pg_constraint
WHERE conrelid = to_regclass(%s) AND contype IN ('c', 'n') AND NOT convalidated AND coninhcount = 0"""
_IS_POPULATED: Final = "SELECT relispopulated FROM pg_class WHERE oid = to_regclass(%s)"


class TableRows:
    """The connection has the settings under which entries are applied: see TransactionApplier.enter()."""

    def __init__(self, cursor: psycopg.Cursor, schema: Schema) -> None:
        self._cursor = cursor
        self._schema = schema

    def table_schema_of(self, name: str) -> PostgreSQLTable | None:
        return self._schema.find(name)

    def images(self, table_schema: PostgreSQLTable, *, in_order: bool = False) -> Iterator[Image]:
        if table_schema.is_view and not self._cursor.execute(_IS_POPULATED, (table_schema.sql_name,)).fetchall()[0][0]:
            return  # it was created or refreshed WITH NO DATA, and cannot be read
        order = ""
        if in_order:
            key = (
                [table_schema.image_text]
                if table_schema.hidden_key
                else table_schema.names(table_schema.key, "raftlog_row.")
            )
            order = f" ORDER BY {', '.join(key)}"
        sql = f"SELECT {table_schema.as_text()} FROM ONLY {table_schema.sql_name} AS raftlog_row{order}"
        for (literal,) in self._cursor.stream(sql.encode()):
            yield table_schema.image(literal)

    def is_small(self, table_schema: PostgreSQLTable) -> bool:
        """Even a few rows take several pages, with their free space map and TOAST index."""
        sql = "SELECT pg_table_size(to_regclass(%s)) <= %s"
        return bool(self._cursor.execute(sql, (table_schema.sql_name, 2 * altered.SMALL)).fetchall()[0][0])

    @contextmanager
    def old_rows_may_stay(self, table_schema: PostgreSQLTable) -> Iterator[None]:
        """Within this context, rows that violate a NOT VALID constraint can be rewritten."""
        constraints = self._cursor.execute(_NOT_VALID, (table_schema.sql_name,)).fetchall()
        table = f"ALTER TABLE {table_schema.sql_name}"
        for name, _, _ in constraints:
            self._cursor.execute(f"{table} DROP CONSTRAINT {quoted(name)}".encode())
        yield
        for name, definition, comment in constraints:
            self._cursor.execute(f"{table} ADD CONSTRAINT {quoted(name)} {definition}".encode())
            if comment is not None:
                text = psycopg.sql.quote(comment)
                self._cursor.execute(
                    f"COMMENT ON CONSTRAINT {quoted(name)} ON {table_schema.sql_name} IS {text}".encode()
                )

    def set_column(self, table_schema: PostgreSQLTable, position: int, value: str | None) -> None:
        (name,) = table_schema.names([position])
        sql = f"UPDATE ONLY {table_schema.sql_name} SET {name} = %s::text::{table_schema.types[position]}"
        self._cursor.execute(f"{sql} WHERE {name}::text IS DISTINCT FROM %s".encode(), (value, value))

    def set_columns(self, table_schema: PostgreSQLTable, columns: Sequence[int], rows: Sequence[Sequence[Any]]) -> None:
        literals = []
        for row in rows:
            image: list[Any] = [None] * len(table_schema.columns)
            for position, value in zip((*table_schema.key, *columns), row, strict=True):
                image[position] = value
            literals.append(table_schema.literal(image))
        self._cursor.execute(table_schema.update_from_rows(columns).encode(), (literals,))

    def replace(
        self, table_schema: PostgreSQLTable, obsolete: Sequence[Sequence[Any]], images: Sequence[Sequence[Any]]
    ) -> None:
        """No trigger fires, so rows that refer to these stay as they are."""
        if table_schema.is_view:
            self._refill(table_schema, obsolete, images)
            return
        size = 1 if table_schema.hidden_key else BATCH
        for start in range(0, len(obsolete), size):
            rows = [table_schema.key_of(image) for image in obsolete[start : start + size]]
            self._cursor.execute(table_schema.delete_by_key().encode(), table_schema.key_parameters(rows))
        self._insert(table_schema, images)

    def _insert(self, table_schema: PostgreSQLTable, images: Sequence[Sequence[Any]]) -> None:
        for start in range(0, len(images), BATCH):
            literals = [table_schema.literal(image) for image in images[start : start + BATCH]]
            self._cursor.execute(table_schema.insert().encode(), (literals,))

    def _refill(
        self, view: PostgreSQLTable, obsolete: Sequence[Sequence[Any]], images: Sequence[Sequence[Any]]
    ) -> None:
        """Refill a materialized view by briefly marking it as a table, because otherwise only its query can fill it.

        If the role may not change the catalog, the view keeps the rows that its query returns on this host.
        """
        rows = [*images, *(Counter(self.images(view)) - Counter(map(tuple, obsolete))).elements()]
        self._cursor.execute("SAVEPOINT raftlog_view")
        try:
            self._cursor.execute("SET LOCAL allow_system_table_mods = on")
            self._become(view, "r")
            self._cursor.execute(f"TRUNCATE ONLY {view.sql_name}".encode())
            self._insert(view, rows)
            self._become(view, "m")
            self._cursor.execute("SET LOCAL allow_system_table_mods = off")
        except psycopg.errors.InsufficientPrivilege:
            self._cursor.execute("ROLLBACK TO raftlog_view")
        self._cursor.execute("RELEASE raftlog_view")

    def _become(self, view: PostgreSQLTable, kind: str) -> None:
        self._cursor.execute("UPDATE pg_class SET relkind = %s WHERE oid = to_regclass(%s)", (kind, view.sql_name))
