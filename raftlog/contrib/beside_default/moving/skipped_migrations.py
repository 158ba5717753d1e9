"""Refuses a migration that would miss a model's rows, because they are still in the database that it is leaving.

The router would apply it only to the new table, and `raft move` would then fill that with rows of the earlier form.
"""

from collections import defaultdict
from collections.abc import Container, Iterator
from functools import cache, partial
from typing import Any

from django.apps.registry import Apps
from django.core.management.base import CommandError
from django.db import connections, migrations, router
from django.db.migrations import Migration
from django.db.migrations.operations.base import Operation
from django.db.migrations.operations.fields import FieldOperation
from django.db.migrations.recorder import MigrationRecorder
from django.db.models import Model

from raftlog.contrib.beside_default.moving.location import MoveDirection
from raftlog.contrib.beside_default.moving.tables import is_movable
from raftlog.django_internals.migrations import database_operations
from raftlog.utils.staleness import local_reads


def refuse_skipped_changes(direction: MoveDirection, plan: list[tuple[Migration, bool]], migrated: Apps) -> None:
    """Raise CommandError if a migration would miss rows that have not been moved.

    Call this before a database is migrated, with its plan and the models that it has so far.
    """
    source = direction.source
    tables = source.tables if plan else set()
    old = defaultdict(list)
    for model in migrated.get_models():
        if is_movable(model) and model._meta.db_table in tables:
            old[model._meta.app_label].append(model)
    has_unmoved_rows = cache(partial(_has_unmoved_rows, direction))
    applied = cache(partial(_applied_migrations, source.alias))
    for migration, is_backwards in plan:
        of_app = [] if is_backwards else old[migration.app_label]
        for operation in database_operations(migration.operations):
            for model in _missed_by(operation, of_app, source.alias):
                if has_unmoved_rows(model._meta.db_table) and (migration.app_label, migration.name) not in applied():
                    raise CommandError(
                        f"{migration} would miss the rows of {model._meta.label}, which have not been moved from "
                        f"{source.alias!r} to {direction.target.alias!r}. Apply that migration in an earlier release, "
                        "before the model's database changes, or in a later one, after `manage.py raft move`."
                    )


def _missed_by(operation: Operation, models: list[type[Model]], source: str) -> Iterator[type[Model]]:
    """Yield those models of the operation's app whose rows or columns it may change, if it skips the source."""
    for model in models:
        hints = _hints_of(operation, model, source)
        if hints is not None and not router.allow_migrate(source, model._meta.app_label, **hints):
            yield model


def _hints_of(operation: Operation, model: type[Model], source: str) -> dict[str, Any] | None:
    """Return what the router is asked if the operation may change the model's rows or columns, and otherwise None."""
    name = model._meta.model_name
    if isinstance(operation, migrations.RunPython | migrations.RunSQL):
        code = operation.code if isinstance(operation, migrations.RunPython) else operation.sql
        is_leaving = not router.allow_migrate_model(source, model)
        return dict(operation.hints) if is_leaving and code != operation.noop else None
    if isinstance(operation, migrations.RenameModel) and operation.old_name_lower == name:
        return {"model_name": operation.new_name_lower}
    if isinstance(operation, migrations.AlterModelTable | migrations.AlterOrderWithRespectTo):
        return {"model_name": name} if operation.name_lower == name else None
    if isinstance(operation, FieldOperation) and operation.model_name_lower == name:
        return None if _keeps_column(operation, model) else {"model_name": name}
    return None


def _keeps_column(operation: FieldOperation, model: type[Model]) -> bool:
    """Return whether the operation keeps the field's column, as the change of a relation to a model that stays does."""
    if not isinstance(operation, migrations.AlterField):
        return False
    field = operation.field.clone()
    field.set_attributes_from_name(operation.name)
    return field.many_to_many or field.column in {each.column for each in model._meta.local_fields}


def _has_unmoved_rows(direction: MoveDirection, table: str) -> bool:
    return direction.database_with_rows(table) is direction.source and direction.source.has_rows(table)


def _applied_migrations(alias: str) -> Container[tuple[str, str]]:
    """Return this database's applied migrations. The plan may be that of the other database, which may be new."""
    with local_reads():
        return MigrationRecorder(connections[alias]).applied_migrations()
