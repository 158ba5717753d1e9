"""Keeps a migration from dropping a table or column that a data migration of the other database has yet to copy.

Nothing shows what a RunPython operation reads, so each one that precedes the drop counts.
"""

import re
from functools import partial
from typing import Any, Final

from django.apps.registry import Apps
from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS, migrations, router
from django.db.migrations import Migration
from django.db.migrations.operations.base import Operation

from raftlog.conf import current_settings
from raftlog.contrib.beside_default.migrating.migration_history import MigrationHistory
from raftlog.django_internals.migrations import call_before, database_operations
from raftlog.django_internals.testing import is_testing

# These other uses of the keyword remove no data.
_DROP_OF_DATA: Final = re.compile(r"\bDROP\b(?!\s+(?:CONSTRAINT|DEFAULT|INDEX|NOT\s+NULL|TRIGGER)\b)", re.IGNORECASE)


class EarlyDrop(CommandError):
    """The migration has not begun, and has to wait for the other database."""


def guard_drops(*, using: str, apps: Apps, plan: list[tuple[Migration, bool]] | None = None, **kwargs: Any) -> None:
    """Make each migration of the plan check for an early drop before it runs. This is a receiver of pre_migrate.

    An app that `apps` lacks is new to this database, and so has nothing to lose.
    """
    if is_testing():  # test databases are set up in turn, so the other alias may still be the real database
        return
    pair = {DEFAULT_DB_ALIAS, current_settings().database}
    if using not in pair or len(pair) < 2:
        return
    [other] = pair - {using}
    history = MigrationHistory(other)
    migrated_apps = {model._meta.app_label for model in apps.get_models()}
    for migration, is_backwards in plan or ():
        if migration.app_label in migrated_apps:
            call_before(migration, partial(_refuse_early_drop, migration, is_backwards, using, history))


def _refuse_early_drop(migration: Migration, is_backwards: bool, alias: str, history: MigrationHistory) -> None:
    operations = list(database_operations(migration.operations))[:: -1 if is_backwards else 1]
    drops = [
        position
        for position, each in enumerate(operations)
        if _drops(each, migration.app_label, is_backwards, alias) and not _is_temporary(each, operations[:position])
    ]
    if not drops:
        return
    other = history.alias
    # The predecessors of an earlier drop have passed this check, or the run would have ended.
    earlier = {each: database_operations(each.operations) for each in history.new_predecessors(migration, is_backwards)}
    earlier[migration] = iter(operations[: drops[-1]])
    for candidate, steps in earlier.items():
        may_copy = any(_may_copy(each, candidate.app_label, is_backwards, other) for each in steps)
        if may_copy and not history.has_run(candidate, is_backwards):
            raise EarlyDrop(
                f"{migration} drops a table or column of {alias!r}, but a RunPython operation of {candidate} has yet "
                f"to run for {other!r}, and may copy it. Migrate with --database={other} first. If that waits too, "
                "move the drop to a migration of its own."
            )


def _drops(operation: Operation, app_label: str, is_backwards: bool, alias: str) -> bool:
    if isinstance(operation, migrations.RunSQL):
        sql = operation.reverse_sql if is_backwards else operation.sql
        has_drop = _DROP_OF_DATA.search(str(sql)) is not None
        return has_drop and router.allow_migrate(alias, app_label, **operation.hints)
    if isinstance(operation, migrations.CreateModel if is_backwards else migrations.DeleteModel):
        return router.allow_migrate(alias, app_label, model_name=operation.name_lower)
    if isinstance(operation, migrations.AddField if is_backwards else migrations.RemoveField):
        return router.allow_migrate(alias, app_label, model_name=operation.model_name_lower)
    return False


def _is_temporary(drop: Operation, earlier: list[Operation]) -> bool:
    """Return whether the migration drops a table that it has made itself."""
    models = migrations.CreateModel | migrations.DeleteModel
    return isinstance(drop, models) and any(
        isinstance(each, models) and each.name_lower == drop.name_lower for each in earlier
    )


def _may_copy(operation: Operation, app_label: str, is_backwards: bool, alias: str) -> bool:
    if not isinstance(operation, migrations.RunPython):
        return False
    code = operation.reverse_code if is_backwards else operation.code
    return code not in (None, operation.noop) and router.allow_migrate(alias, app_label, **operation.hints)
