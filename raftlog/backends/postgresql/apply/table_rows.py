"""Finds rows, and reads and rewrites the tables that a schema entry has altered (rule: the origin's rows).

TableRows implements apply.transactions.altered.Rows. The class runs in the connection's thread, without a lock.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import batched
from typing import Any, Final, NamedTuple

import psycopg

from raftlog.apply.transactions import altered
from raftlog.apply.transactions.altered import BATCH
from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.backends.postgresql.apply import check_constraints, row_sql
from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable, Schema
from raftlog.backends.postgresql.sql.row_text import Image, record

_IS_POPULATED: Final = "SELECT relispopulated FROM pg_class WHERE oid = %s"
_DELETE_BATCH: Final = 50_000  # rows. Without a key, each batch may take a pass over the table


class StoredRow(NamedTuple):
    """A row of this database. See row_sql.py for its address."""

    image: Image
    address: str


class TableRows:
    """Reads and rewrites the rows of this host's tables.

    The connection must have the settings under which entries are applied (apply/session_settings.py).
    """

    def __init__(self, cursor: psycopg.Cursor, schema: Schema) -> None:
        self._cursor = cursor
        self._schema = schema

    def table_schema_of(self, name: str) -> PostgreSQLTable | None:
        return self._schema.find(name)

    def images(self, table_schema: PostgreSQLTable, *, in_order: bool = False) -> Iterator[Image]:
        if table_schema.is_view and not self._cursor.execute(_IS_POPULATED, (table_schema.oid,)).fetchall()[0][0]:
            return  # the view was created or refreshed WITH NO DATA, and cannot be read
        sql = f"SELECT {table_schema.image_text} FROM {table_schema.rows}"
        if in_order and not table_schema.is_view:  # a view's rows are already in the order of its query
            key = "1" if table_schema.hidden_key else ", ".join(table_schema.names(table_schema.key, "raftlog_row."))
            sql += f" ORDER BY {key}"
        for (text,) in self._cursor.stream(sql.encode()):
            yield table_schema.parse_image(text)

    def fingerprint(self, table_schema: PostgreSQLTable) -> bytes:
        return sum_of(self.images(table_schema))

    def find(self, table_schema: PostgreSQLTable, keys: Sequence[Sequence[Any]]) -> list[StoredRow]:
        """Return the rows with these keys. Without a primary key, a key is a whole image and finds at most one row."""
        counts = Counter(map(tuple, keys))
        if table_schema.hidden_key:
            return self._find_by_image(table_schema, counts)
        found = self._cursor.execute(row_sql.select_by_key(table_schema).encode(), row_sql.arrays(counts))
        # Under a deferrable key, a row can match two keys that are equal but have different texts, such as 1 and 1.0.
        texts = {address: text for text, address in found.fetchall()}
        return list(map(StoredRow, table_schema.parse_images(texts.values()), texts))

    def _find_by_image(self, table_schema: PostgreSQLTable, counts: Counter[Image]) -> list[StoredRow]:
        conditions: dict[int, list[str]] = {}
        for position, column in enumerate(zip(*counts, strict=True)):
            values = set(column)
            # With a list of values for several columns of an index, PostgreSQL would search the index for every
            # combination.
            multiplies_searches = position in table_schema.trailing and len(values) > 1
            if table_schema.types[position].is_hashable and None not in values and not multiplies_searches:
                conditions[position] = list(values)
        sql = row_sql.select_by_image(table_schema, list(conditions))
        parameters = [max(counts.values()), *conditions.values(), list(map(record, counts))]
        found: list[StoredRow] = []
        # PostgreSQL only hashes an array that is a constant, which the array is not in a prepared statement's generic
        # plan.
        for text, addresses in self._cursor.execute(sql.encode(), parameters, prepare=False).fetchall():
            image = table_schema.parse_image(text)
            found += (StoredRow(image, address) for address in addresses[: counts[image]])
        return found

    def is_small(self, table_schema: PostgreSQLTable) -> bool:
        """Return whether the table's size is within the limit `altered.SMALL`.

        The limit is doubled, because the size includes the table's free space map and TOAST index.
        """
        sql = "SELECT pg_table_size(%s::oid) <= %s"
        return bool(self._cursor.execute(sql, (table_schema.oid, 2 * altered.SMALL)).fetchall()[0][0])

    @contextmanager
    def old_rows_may_stay(self, table_schema: PostgreSQLTable) -> Iterator[None]:
        """Suspend the constraints that may reject an old row, which PostgreSQL checks again if the row is rewritten."""
        with check_constraints.suspended(self._cursor, [table_schema.oid]):
            yield

    def set_column(self, table_schema: PostgreSQLTable, position: int, value: str | None) -> None:
        (name,) = table_schema.names([position])
        sql = f"UPDATE {table_schema.rows} SET {name} = {table_schema.types[position].to_store('%s')}"
        self._cursor.execute(f"{sql} WHERE {name}::text IS DISTINCT FROM %s".encode(), (value, value))

    def set_columns(self, table_schema: PostgreSQLTable, columns: Sequence[int], rows: Sequence[Sequence[Any]]) -> None:
        self._cursor.execute(row_sql.update_by_key(table_schema, columns).encode(), row_sql.arrays(rows))

    def replace(
        self, table_schema: PostgreSQLTable, obsolete: Sequence[Sequence[Any]], images: Sequence[Sequence[Any]]
    ) -> None:
        """Delete the `obsolete` rows and insert `images`. No trigger fires, so nothing cascades to other tables."""
        for batch in batched(obsolete, _DELETE_BATCH):
            keys = [table_schema.key_of(image) for image in batch]
            addresses = [stored.address for stored in self.find(table_schema, keys)]
            self._cursor.execute(row_sql.delete_by_address(table_schema).encode(), [addresses])
        self._insert(table_schema, images)

    def _insert(self, table_schema: PostgreSQLTable, images: Sequence[Sequence[Any]]) -> None:
        if not table_schema.columns:
            self._cursor.executemany(row_sql.insert_one(table_schema).encode(), images)
            return
        for batch in batched(images, BATCH):
            self._cursor.execute(row_sql.insert(table_schema).encode(), row_sql.arrays(batch))
