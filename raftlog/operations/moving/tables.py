"""Finds the old tables, and describes a table in either database."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.models import Model

from raftlog.client.beside_default.tables import is_elsewhere
from raftlog.conf.aliases import is_second_alias

_NO_ENGINE: Final = "django.db.backends.dummy"  # Django allows an empty DATABASES["default"]


def is_movable(model: type[Model]) -> bool:
    """Return whether the model is one of the project's, with a table that migrations manage."""
    return model._meta.managed and not model._meta.proxy and not model.__module__.startswith("raftlog.")


def left_behind(alias: str) -> list[type[Model]]:
    """Return the models that are replicated in `alias` and have a table in `default`, sorted by label."""
    tables = tables_of_default(alias)
    found = [
        model
        for model in apps.get_models(include_auto_created=True)
        if is_movable(model) and model._meta.db_table in tables and is_elsewhere(model, DEFAULT_DB_ALIAS)
    ]
    return sorted(found, key=lambda model: model._meta.label)


def tables_of_default(alias: str) -> set[str]:
    """Return nothing if `default` is the replicated database `alias`, or does not exist."""
    default = connections[DEFAULT_DB_ALIAS]
    if alias == DEFAULT_DB_ALIAS or default.settings_dict["ENGINE"] == _NO_ENGINE:
        return set()
    name = str(default.settings_dict["NAME"])
    if default.vendor == "sqlite" and not name.startswith("file:") and not Path(name).exists():
        return set()  # connecting would create the file
    return set() if is_second_alias(DEFAULT_DB_ALIAS, alias) else tables_of(DEFAULT_DB_ALIAS)


def tables_of(alias: str) -> set[str]:
    return set(connections[alias].introspection.table_names())


def labels_of(models: Iterable[type[Model]]) -> str:
    return ", ".join(model._meta.label for model in models)


def has_rows(alias: str, table: str) -> bool:
    with connections[alias].cursor() as cursor:
        cursor.execute(f"SELECT 1 FROM {cursor.db.ops.quote_name(table)} {cursor.db.ops.limit_offset_sql(0, 1)}")
        return cursor.fetchone() is not None


def count_rows(alias: str, table: str) -> int:
    with connections[alias].cursor() as cursor:
        cursor.execute(f"SELECT count(*) FROM {cursor.db.ops.quote_name(table)}")
        return int(cursor.fetchone()[0])


def columns_of(alias: str, table: str) -> set[str]:
    with connections[alias].cursor() as cursor:
        cursor.execute(f"SELECT * FROM {cursor.db.ops.quote_name(table)} WHERE 1 = 0")
        return {column[0] for column in cursor.description}


def lock(alias: str, table: str) -> None:
    """Make the table's other writers wait for the end of this transaction."""
    with connections[alias].cursor() as cursor:
        name = cursor.db.ops.quote_name(table)
        if cursor.db.vendor == "postgresql":
            cursor.execute(f"LOCK TABLE {name} IN EXCLUSIVE MODE")
        else:
            cursor.execute(f"DELETE FROM {name} WHERE 1 = 0")  # any write takes SQLite's only lock
