"""The statements that find and write rows of one table. They call the table `raftlog_row`.

Values are passed as text: one parameter per column for a single row, and one array per column for several (see
arrays()). An *address* is a row's ctid, which is valid until the transaction changes that row.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable
from raftlog.backends.postgresql.sql.literals import as_array

_cached = lru_cache(maxsize=1024)


def arrays(rows: Iterable[Sequence[Any]]) -> list[str]:
    """Return the parameters for several rows. They are text already, because psycopg converts a list value by value."""
    return [as_array(column) for column in zip(*rows, strict=True)]


# One row


@_cached
def insert_one(table: PostgreSQLTable) -> str:
    """Return an INSERT of one row, with a parameter for each value of its image."""
    return _insert(table, ["%s"] * len(table.columns))


@_cached
def update_if_unchanged(table: PostgreSQLTable, columns: tuple[int, ...]) -> str:
    """Return an UPDATE of one row, which matches only if the row still has its old image.

    Parameters: the new values, the old key, and the text of the old image.
    """
    return f"{_update(table, columns, ['%s'] * len(columns))} WHERE {_is_unchanged(table)}"


@_cached
def delete_if_unchanged(table: PostgreSQLTable) -> str:
    """Return a DELETE of one row, which matches only if the row still has its old image.

    Parameters: the key, and the text of the image.
    """
    return f"DELETE FROM {table.rows} WHERE {_is_unchanged(table)}"


# Several rows


@_cached
def select_by_key(table: PostgreSQLTable) -> str:
    """Return a query for the text and the address of each row with one of the given keys.

    Parameters: arrays() of distinct keys.
    """
    given, values = _given(len(table.key))
    return (
        f"SELECT {table.image_text}, raftlog_row.ctid::text FROM {table.rows}, {given} WHERE {_has_key(table, values)}"
    )


def select_by_image(table: PostgreSQLTable, columns: Sequence[int]) -> str:
    """Return a query for the text of each given image, and the addresses of rows that have that image.

    Parameters: the most addresses to return for an image, an array of the values in each of `columns`, and the texts of
    the images. The values only let the server use an index, or skip a row without building the row's text.
    """
    conditions = []
    for position in columns:
        column_type = table.types[position]
        conditions.append(f"{table.comparable_column(position)} {column_type.equals} ANY(%s::{column_type.base}[])")
    conditions.append(f"{table.image_text} = ANY(%b::text[])")
    addresses = "(array_agg(raftlog_row.ctid::text))[:%s]"
    return f"SELECT {table.image_text}, {addresses} FROM {table.rows} WHERE {' AND '.join(conditions)} GROUP BY 1"


@_cached
def insert(table: PostgreSQLTable) -> str:
    """Return an INSERT of several rows. Parameters: arrays() of the images. The table must have a column."""
    given, values = _given(len(table.columns))
    return f"{_insert(table, values)} FROM {given}"


def insert_from(table: PostgreSQLTable, source: str) -> str:
    """Return an INSERT that copies the rows of the table `source`.

    For each column of an image, `source` has a text column with the same name.
    """
    return f"{_insert(table, table.names(range(len(table.columns)), 'given.'))} FROM {source} AS given"


@_cached
def update_by_address(table: PostgreSQLTable, columns: tuple[int, ...]) -> str:
    """Return an UPDATE of several rows, which finds them by their addresses.

    Parameters: arrays() of rows, each of which is an address followed by the new values.
    """
    given, (address, *values) = _given(1 + len(columns))
    return f"{_update(table, columns, values)} FROM {given} WHERE raftlog_row.ctid = {address}::tid"


@_cached
def update_all_if_unchanged(table: PostgreSQLTable, columns: tuple[int, ...]) -> str:
    """Return an UPDATE of several rows, which fails unless it finds every row with its old image.

    Parameters: arrays() of the parameters of update_if_unchanged(), and how many rows.
    """
    given, (*values, image) = _given(len(columns) + len(table.key) + 1)
    new = values[: len(columns)]
    key = values[len(columns) :]
    update = (
        f"{_update(table, columns, new)} FROM {given} WHERE {_has_key(table, key)} AND {table.image_text} = {image}"
    )
    return f"WITH done AS ({update} RETURNING 1) SELECT raftlog.mispredicted() FROM done HAVING count(*) <> %s"


def update_by_key(table: PostgreSQLTable, columns: Sequence[int]) -> str:
    """Return an UPDATE of several rows, which finds them by their keys.

    Parameters: arrays() of rows, each of which is a key followed by the new values.
    """
    width = len(table.key)
    given, values = _given(width + len(columns))
    return f"{_update(table, columns, values[width:])} FROM {given} WHERE {_has_key(table, values[:width])}"


def delete_by_address(table: PostgreSQLTable) -> str:
    """Return a DELETE of several rows. Parameter: an array of addresses."""
    return f"DELETE FROM {table.rows} WHERE raftlog_row.ctid = ANY(%s::tid[])"


# Parts of statements. `values` has the SQL for the text of each value.


def _given(count: int) -> tuple[str, list[str]]:
    """Return a FROM item for some arrays, and its columns."""
    names = [f"c{number}" for number in range(count)]
    item = f"unnest({', '.join(['%s::text[]'] * count)}) AS given ({', '.join(names)})"
    return item, [f"given.{name}" for name in names]


def _insert(table: PostgreSQLTable, values: Sequence[str]) -> str:
    if not table.columns:
        return f"INSERT INTO {table.sql_name} SELECT"
    listed = ", ".join(table.names(range(len(table.columns))))
    selected = ", ".join(column_type.to_store(value) for column_type, value in zip(table.types, values, strict=True))
    return f"INSERT INTO {table.sql_name} ({listed}) OVERRIDING SYSTEM VALUE SELECT {selected}"


def _update(table: PostgreSQLTable, columns: Sequence[int], values: Sequence[str]) -> str:
    assignments = ", ".join(
        f"{name} = {table.types[position].to_store(value)}"
        for position, name, value in zip(columns, table.names(columns), values, strict=True)
    )
    return f"UPDATE {table.rows} SET {assignments}"


def _has_key(table: PostgreSQLTable, values: Sequence[str]) -> str:
    return " AND ".join(
        f"{table.comparable_column(position)} {table.types[position].equals} {table.types[position].to_compare(value)}"
        for position, value in zip(table.key, values, strict=True)
    )


def _is_unchanged(table: PostgreSQLTable) -> str:
    return f"{_has_key(table, ['%s'] * len(table.key))} AND {table.image_text} = %s"
