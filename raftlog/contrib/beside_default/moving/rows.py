"""Reads and writes a table's rows in batches of a bounded size. It uses no model instances, so it sends no signals."""

import re
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import batched, chain
from typing import Any, Final

from django.db import DatabaseError, DataError, IntegrityError, connections, reset_queries, transaction
from django.db.models import Field, ForeignKey, Model

from raftlog.contrib.beside_default.moving.columns import Column, column_for
from raftlog.contrib.beside_default.moving.digest import Digest
from raftlog.contrib.beside_default.moving.tables import fetch, quoted

BATCH_BYTES: Final = 2 << 20  # unless a single row has more
SMALL_ROW_BYTES: Final = 2 << 10
MAX_PARAMETERS: Final = 65_535  # of a statement, on PostgreSQL with server-side binding
_SMALL_TYPE: Final = re.compile(r"(small|big)?int(eger)?|boolean|double precision|date|time.*|uuid|varchar\(\d\d?\)")
_INDEX_ROW_TOO_LARGE: Final = "54000"

type Row = Sequence[Any]


class RefusedValue(Exception):
    """The target cannot store a value as it is. The message names the row and the column, but not the value."""


class TableRows:
    """The rows of one model's own table, between two databases. Each of its columns must be convertible."""

    def __init__(self, model: type[Model], source: str, target: str) -> None:
        self._model, self._target = model, target
        fields = [field for field in model._meta.local_concrete_fields if not field.generated]
        columns = (column_for(field, connections[source], connections[target]) for field in fields)
        self._columns = [column for column in columns if column is not None]
        assert len(self._columns) == len(fields), "refusals.py has not been asked"
        self._converted = [(at, column) for at, column in enumerate(self._columns) if type(column) is not Column]
        self._key = [fields.index(field) for field in model._meta.pk_fields]

    # Reading

    def stored(self, alias: str, table: str) -> Iterator[list[Row]]:
        """Yield the rows as the database has them. Call this in a transaction, which a server-side cursor needs."""
        connection = connections[alias]
        select = (
            f"SELECT {', '.join(column.select(connection) for column in self._columns)} FROM {quoted(alias, table)}"
        )
        for condition, row_bytes in self._size_classes(alias, table):
            with connection.chunked_cursor() as cursor:
                cursor.execute(f"{select} {condition}")
                yield from iter(partial(cursor.fetchmany, max(1, BATCH_BYTES // row_bytes)), [])

    def _size_classes(self, alias: str, table: str) -> list[tuple[str, int]]:
        """Return a WHERE clause for each class of rows, with the size of its largest row.

        A few large rows would otherwise force small batches on all others.
        """
        size = " + ".join(filter(None, (_size_of(column, connections[alias]) for column in self._columns)))
        largest = fetch(alias, f"SELECT max({size}) FROM {quoted(alias, table)}")[0][0] or 0 if size else 0
        if largest <= SMALL_ROW_BYTES:
            return [("", SMALL_ROW_BYTES)]
        return [(f"WHERE {size} <= {SMALL_ROW_BYTES}", SMALL_ROW_BYTES), (f"WHERE {size} > {SMALL_ROW_BYTES}", largest)]

    def values(self, alias: str, stored: Sequence[Row]) -> Sequence[Row]:
        """Return the rows in the form that is the same for both databases. Raises RefusedValue."""
        return self._convert(stored, alias, lambda column: column.read)

    def parameters(self, values: Sequence[Row]) -> Sequence[Row]:
        """Return the rows as the target is to store them. Raises RefusedValue."""
        return self._convert(values, self._target, lambda column: column.write)

    def _convert(self, rows: Sequence[Row], alias: str, method: Callable[[Column], Any]) -> Sequence[Row]:
        if not self._converted:
            return rows
        connection, converted = connections[alias], [list(row) for row in rows]
        for at, column in self._converted:
            convert = method(column)
            for row in converted:
                try:
                    row[at] = None if row[at] is None else convert(row[at], connection)
                except (ValueError, OverflowError) as error:
                    raise RefusedValue(f"{self._describe(row)}: {column.field.column} {error}") from None
        return converted

    def _describe(self, row: Row) -> str:
        return f"{self._model._meta.label} with the primary key {', '.join(str(row[at]) for at in self._key)}"

    def add_to(self, digest: Digest, values: Sequence[Row]) -> None:
        digest.add(self._convert(values, self._target, lambda column: lambda value, _: column.comparable(value)))

    def digest(self, alias: str, table: str, on_rows: Callable[[int], object] = lambda count: None) -> str:
        digest = Digest()
        with transaction.atomic(using=alias):
            for stored in self.stored(alias, table):
                self.add_to(digest, self.values(alias, stored))
                on_rows(len(stored))
        return str(digest)

    def refused_values(self, alias: str, table: str) -> Iterator[str]:
        """Describe each row with a value that the target would refuse or change."""
        if not self._converted:
            return
        with transaction.atomic(using=alias):
            for row in chain.from_iterable(self.stored(alias, table)):
                try:
                    self.parameters(self.values(alias, [row]))
                except RefusedValue as error:
                    yield str(error)

    def dangling_keys(self, alias: str, table: str, field: ForeignKey[Any, Any]) -> Iterator[str]:
        """Describe each row whose foreign key has no row in the target. No value may be refused."""
        at = [column.field for column in self._columns].index(field)
        with transaction.atomic(using=alias):
            for stored in self.stored(alias, table):
                rows = [row for row in self.parameters(self.values(alias, stored)) if row[at] is not None]
                if rows and not self._has_all(field.target_field, {row[at] for row in rows}):
                    for row in rows:
                        if not self._has_all(field.target_field, {row[at]}):
                            yield f"{self._describe(row)}: {field.column} names no {field.related_model._meta.label}"

    def _has_all(self, unique: Field[Any, Any], keys: set[Any]) -> bool:
        table, column = quoted(self._target, unique.model._meta.db_table), quoted(self._target, str(unique.column))
        start = f"SELECT count(*) FROM {table} WHERE {column} IN ".replace("%", "%%")
        return bool(fetch(self._target, f"{start}({', '.join(['%s'] * len(keys))})", list(keys))[0][0] == len(keys))

    # Writing

    def insert(self, values: Sequence[Row]) -> None:
        """Insert the rows in the target, on which the caller has begun a transaction. Raises RefusedValue."""
        limit = connections[self._target].features.max_query_params or MAX_PARAMETERS
        for rows in batched(self.parameters(values), max(1, limit // len(self._columns))):
            if self._error_of_inserting(rows) is not None:
                for row in rows:  # the database does not say which one it has refused
                    if error := self._error_of_inserting([row]):
                        raise RefusedValue(f"{self._describe(row)}: {str(error).partition('\n')[0]}") from error
        reset_queries()  # with DEBUG, they would all stay in memory

    def _error_of_inserting(self, rows: Sequence[Row]) -> DatabaseError | None:
        alias = self._target
        names = ", ".join(quoted(alias, str(column.field.column)) for column in self._columns)
        start = f"INSERT INTO {quoted(alias, self._model._meta.db_table)} ({names}) VALUES ".replace("%", "%%")
        placeholders = ", ".join([f"({', '.join(['%s'] * len(self._columns))})"] * len(rows))
        try:
            with transaction.atomic(using=alias), connections[alias].cursor() as cursor:
                cursor.execute(start + placeholders, list(chain.from_iterable(rows)))
        except DatabaseError as error:
            is_too_large = getattr(error.__cause__, "sqlstate", None) == _INDEX_ROW_TOO_LARGE
            if isinstance(error, DataError | IntegrityError) or is_too_large:
                return error
            raise
        return None


def _size_of(column: Column, connection: Any) -> str:
    """Return SQL for the bytes of a value, or "" if its type keeps it small. SQLite's types never do."""
    name, kind = connection.ops.quote_name(column.field.column), str(column.field.db_type(connection))
    if connection.vendor == "sqlite":
        return f"coalesce(length(CAST({name} AS BLOB)), 0)"
    if _SMALL_TYPE.fullmatch(kind):
        return ""
    return f"coalesce(octet_length({name if kind == 'bytea' else f'{name}::text'}), 0)"
