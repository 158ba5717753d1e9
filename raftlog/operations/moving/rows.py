"""Reads and writes a table's rows in batches. It creates no model instances, so it sends no signals."""

import json
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from itertools import islice
from types import SimpleNamespace
from typing import Any, Final

from django.db import DEFAULT_DB_ALIAS, connections, reset_queries
from django.db.models import Field, JSONField, Model, QuerySet

from raftlog.django_internals.queries import insert_raw, stream_rows
from raftlog.operations.moving.digest import Digest

BATCH_ROWS: Final = 500

type Row = Sequence[Any]


class StoredValue(Field):
    """Replaces a field, and passes on its column's value as the database has it."""

    def __init__(self, original: Field[Any, Any]) -> None:
        super().__init__(db_column=original.column)
        self.set_attributes_from_name(original.attname)
        self.model = original.model

    def select_format(self, compiler: Any, sql: str, params: Any) -> tuple[str, Any]:
        """Keep the driver from converting the value. PostgreSQL reads every type back from its text."""
        return {"postgresql": f"{sql}::text", "sqlite": f"+{sql}"}.get(compiler.connection.vendor, sql), params


class TableRows:
    """The rows of one model's own table, in a form that both `default` and the replicated database `alias` accept.

    Between databases of one kind, that is the stored value, which no custom field can alter. Otherwise the fields
    convert it, except that JSON stays text, because JSONField reads JSON's null and SQL's NULL alike.
    """

    def __init__(self, model: type[Model], alias: str) -> None:
        old, new = connections[DEFAULT_DB_ALIAS], connections[alias]
        is_same_kind = (old.vendor, old.timezone_name) == (new.vendor, new.timezone_name)
        self._model = model
        own = [field for field in model._meta.local_concrete_fields if not field.generated]
        self._json = [position for position, field in enumerate(own) if isinstance(field, JSONField)]
        self._fields = [StoredValue(each) if is_same_kind or isinstance(each, JSONField) else each for each in own]

    def read(self, alias: str) -> Iterator[list[Row]]:
        table = self._model._meta.db_table
        columns = [field.get_col(table) for field in self._fields]
        rows = stream_rows(QuerySet(self._model, using=alias).order_by().values_list(*columns), BATCH_ROWS)
        while batch := list(islice(rows, BATCH_ROWS)):
            yield batch

    def insert(self, alias: str, rows: list[Row]) -> None:
        names = [field.attname for field in self._fields]
        objects = [SimpleNamespace(**dict(zip(names, row, strict=True))) for row in rows]
        insert_raw(QuerySet(self._model, using=alias), objects, self._fields)
        reset_queries()  # with DEBUG, they would all stay in memory

    def comparable(self, rows: list[Row]) -> list[Row]:
        """PostgreSQL rewrites JSON's spaces, the order of its keys and the form of its numbers."""
        if not self._json:
            return rows
        changed = [list(row) for row in rows]
        for row in changed:
            for position in self._json:
                if row[position] is not None:
                    row[position] = [json.loads(row[position], parse_float=_exact, parse_int=_exact)]
        return list(changed)

    def digest(self, alias: str, on_rows: Callable[[int], object] = lambda count: None) -> str:
        digest = Digest()
        for batch in self.read(alias):
            digest.add(self.comparable(batch))
            on_rows(len(batch))
        return str(digest)


def _exact(number: str) -> list[str]:
    """The list keeps a number apart from a string."""
    return [str(Decimal(number).as_integer_ratio())]
