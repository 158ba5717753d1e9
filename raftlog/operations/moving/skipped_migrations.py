"""Refuses a migration that would miss a model's rows, because they are still in `default`.

The router would apply it only to the new table, and `raft move` would then fill that with rows of the earlier form.
"""

from collections.abc import Iterator
from typing import Any

from django.apps.registry import Apps
from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS, migrations, router
from django.db.migrations import Migration
from django.db.migrations.operations.base import Operation
from django.db.migrations.operations.fields import FieldOperation
from django.db.models import Model

from raftlog.django_internals.migrations import database_operations
from raftlog.exceptions.database import DatabaseMissing
from raftlog.operations.moving import records
from raftlog.operations.moving.tables import has_rows, is_movable, tables_of_default
from raftlog.utils.staleness import local_reads


def refuse_skipped_changes(alias: str, plan: list[tuple[Migration, bool]], migrated: Apps) -> None:
    """Call this before `default` is migrated, with the models that it has so far. Raises CommandError."""
    tables = tables_of_default(alias) if plan else set()
    old = [model for model in migrated.get_models() if is_movable(model) and model._meta.db_table in tables]
    for migration, is_backwards in plan:
        of_app = [] if is_backwards else [model for model in old if model._meta.app_label == migration.app_label]
        for operation in database_operations(migration.operations):
            for model in _missed_by(operation, of_app):
                if _has_unmoved_rows(alias, model._meta.db_table):
                    raise CommandError(
                        f"{migration} would miss the rows of {model._meta.label}, which is now replicated in "
                        f"{alias!r} but has not been moved there. Apply that migration in an earlier release, in "
                        "which the model is not replicated, or in a later one, after `manage.py raft move`."
                    )


def _missed_by(operation: Operation, models: list[type[Model]]) -> Iterator[type[Model]]:
    """Yield those models of the operation's app whose rows or columns it may change, if it skips `default`."""
    for model in models:
        hints = _hints_of(operation, model)
        if hints is not None and not router.allow_migrate(DEFAULT_DB_ALIAS, model._meta.app_label, **hints):
            yield model


def _hints_of(operation: Operation, model: type[Model]) -> dict[str, Any] | None:
    """Return what the router is asked if the operation may change the model's rows or columns, and otherwise None."""
    name = model._meta.model_name
    if isinstance(operation, migrations.RunPython | migrations.RunSQL):
        code = operation.code if isinstance(operation, migrations.RunPython) else operation.sql
        is_replicated = not router.allow_migrate_model(DEFAULT_DB_ALIAS, model)
        return dict(operation.hints) if is_replicated and code != operation.noop else None
    if isinstance(operation, migrations.RenameModel) and operation.old_name_lower == name:
        return {"model_name": operation.new_name_lower}
    if isinstance(operation, migrations.AlterModelTable | migrations.AlterOrderWithRespectTo):
        return {"model_name": name} if operation.name_lower == name else None
    if isinstance(operation, FieldOperation) and operation.model_name_lower == name:
        return None if _keeps_column(operation, model) else {"model_name": name}
    return None


def _keeps_column(operation: FieldOperation, model: type[Model]) -> bool:
    """This allows the change that a relation to a model of `default` needs."""
    if not isinstance(operation, migrations.AlterField):
        return False
    field = operation.field.clone()
    field.set_attributes_from_name(operation.name)
    return field.many_to_many or field.column in {each.column for each in model._meta.local_fields}


def _has_unmoved_rows(alias: str, table: str) -> bool:
    if not has_rows(DEFAULT_DB_ALIAS, table):
        return False
    try:
        with local_reads():  # migrating `default` needs no leader
            return records.is_waiting(alias, table, records.read(alias).get(table))
    except DatabaseMissing:
        return True
