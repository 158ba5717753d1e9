"""Describes a table in either database."""

from collections.abc import Iterable
from typing import Any

from django.db import connections
from django.db.models import Model


def is_movable(model: type[Model]) -> bool:
    """Return whether the model is one of the project's, with a table that migrations manage."""
    return model._meta.managed and not model._meta.proxy and not model.__module__.startswith("raftlog.")


def owner_of(model: type[Model]) -> type[Model]:
    """Return the model whose many-to-many field has created this one, or else the model itself."""
    owner = model._meta.auto_created
    return owner if isinstance(owner, type) else model


def labels_of(models: Iterable[type[Model]]) -> str:
    return ", ".join(model._meta.label for model in models)


def fetch(alias: str, sql: str, parameters: Any = None) -> list[tuple[Any, ...]]:
    with connections[alias].cursor() as cursor:
        cursor.execute(sql, parameters)
        return list(cursor.fetchall())


def quoted(alias: str, name: str) -> str:
    return str(connections[alias].ops.quote_name(name))


def has_rows(alias: str, table: str) -> bool:
    return bool(fetch(alias, f"SELECT 1 FROM {quoted(alias, table)} {connections[alias].ops.limit_offset_sql(0, 1)}"))


def count_rows(alias: str, table: str) -> int:
    return int(fetch(alias, f"SELECT count(*) FROM {quoted(alias, table)}")[0][0])


def differing_columns(alias: str, table: str, model: type[Model]) -> list[str]:
    """Return the columns that only the table has, or only the model."""
    with connections[alias].cursor() as cursor:
        cursor.execute(f"SELECT * FROM {quoted(alias, table)} WHERE 1 = 0")
        columns = {column[0] for column in cursor.description}
    return sorted(columns ^ {str(field.column) for field in model._meta.local_concrete_fields})


def lock(alias: str, table: str) -> None:
    """Make the table's other writers wait for the end of this transaction."""
    with connections[alias].cursor() as cursor:
        if cursor.db.vendor == "postgresql":
            cursor.execute(f"LOCK TABLE {quoted(alias, table)} IN EXCLUSIVE MODE")
        else:
            cursor.execute(f"DELETE FROM {quoted(alias, table)} WHERE 1 = 0")  # any write takes SQLite's only lock
