"""Finds the models that have become replicated after `migrate` had created their tables in `default`.

That change needs no migration, so nothing creates the new table or moves the rows. These functions need no node.
"""

from __future__ import annotations

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections, router
from django.db.models import Model

from raftlog.apply.administration import administration_of
from raftlog.apply.failures import lacks_schema
from raftlog.conf.aliases import is_second_alias
from raftlog.operations.status.migrations import UNREADABLE, unapplied_migrations


def unmoved_models(alias: str) -> list[str]:
    """Return the labels of the replicated models that have rows in `default`, or a table only there. Empty if unknown.

    Rows count even if the new table has some too, because the site or a data migration may have written to it since.
    """
    if alias == DEFAULT_DB_ALIAS or is_second_alias(DEFAULT_DB_ALIAS, alias):
        return []
    try:
        tables = set(connections[DEFAULT_DB_ALIAS].introspection.table_names())
        left_behind = [model for model in _replicated_models(alias) if model._meta.db_table in tables]
        is_migrated = bool(left_behind) and not unapplied_migrations(alias)  # otherwise `migrate` may create the table
        return sorted(
            model._meta.label
            for model in left_behind
            if _has_rows_in_default(model) or (is_migrated and _lacks_table(alias, model))
        )
    except (*UNREADABLE, ImproperlyConfigured):  # Django allows an empty DATABASES["default"]
        return []


def describe_unmoved(alias: str, labels: list[str]) -> str:
    """Name the models and the remedy, or return "" if there are none."""
    if not labels:
        return ""
    return (
        f"These models are now replicated in {alias!r}, but their tables and rows are still in 'default', where they "
        f"are no longer read: {', '.join(labels)}. Create any missing table in {alias!r}, copy the rows, and drop the "
        'old tables, as in "Move an existing model" in the guide "Replicate only some models".'
    )


def _replicated_models(alias: str) -> list[type[Model]]:
    return [
        model
        for model in apps.get_models(include_auto_created=True)
        if model._meta.managed and not model._meta.proxy and router.db_for_write(model) == alias
    ]


def _has_rows_in_default(model: type[Model]) -> bool:
    with connections[DEFAULT_DB_ALIAS].cursor() as cursor:
        # A manager may filter rows, and the old table may lack the model's newer columns.
        table = cursor.db.ops.quote_name(model._meta.db_table)
        cursor.execute(f"SELECT 1 FROM {table} {cursor.db.ops.limit_offset_sql(0, 1)}")
        return cursor.fetchone() is not None


def _lacks_table(alias: str, model: type[Model]) -> bool:
    connection = connections[alias]
    try:
        with administration_of(connection).querying() as query:
            query(f"SELECT 1 FROM {connection.ops.quote_name(model._meta.db_table)} LIMIT 1")
    except DatabaseError as error:
        if lacks_schema(error):
            return True
        raise
    return False
