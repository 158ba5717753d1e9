"""Completes the tables of build 8f8d0482, whose 0001_initial lacked the columns for pausing a schedule.

A database of any release has these columns already, and is left as it is.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from django.core.management import CommandError
from django.db import migrations, router
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ProjectState

ADDED_FIELDS: Final = ("paused_at", "paused_by")
HAS_ENDED_LEADER: Final = 6  # the position of that field in a stored Failure


class AddMissingPauseColumns(Operation):
    """Changes only the database, because the state after 0001_initial has the fields."""

    reduces_to_sql = False

    def describe(self) -> str:
        return "Add the columns for pausing a schedule, if they are missing"

    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        pass

    def database_forwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        connection = schema_editor.connection
        models = [
            model
            for model in to_state.apps.get_app_config(app_label).get_models()
            if model._meta.can_migrate(connection) and router.allow_migrate_model(connection.alias, model)
        ]
        missing = [name for model in models for name in missing_from(connection, model)]
        if not missing:
            return
        if missing != [f"raftlog_schedule.{name}" for name in ADDED_FIELDS]:
            raise CommandError(
                f"raftlog's tables in DATABASES[{connection.alias!r}] cannot be migrated, because they lack "
                f"{', '.join(missing)}. The oldest tables that can be migrated are those of build 8f8d0482. Install "
                "the build that created them, export your data with `manage.py dumpdata --exclude raftlog`, and load "
                "it into a new cluster."
            )
        add_columns(app_label, schema_editor, to_state)
        keep_suspensions(app_label, connection.alias, to_state)

    def database_backwards(
        self, app_label: str, schema_editor: BaseDatabaseSchemaEditor, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        pass


def missing_from(connection: BaseDatabaseWrapper, model: Any) -> list[str]:
    """Return the model's table if the database lacks it, or else each column that the table lacks."""
    table = model._meta.db_table
    with connection.cursor() as cursor:
        if table not in connection.introspection.table_names(cursor):
            return [table]
        cursor.execute(f"SELECT * FROM {connection.ops.quote_name(table)} LIMIT 0")
        columns = {column[0] for column in cursor.description}
    return [f"{table}.{field.column}" for field in model._meta.local_fields if field.column not in columns]


def add_columns(app_label: str, schema_editor: BaseDatabaseSchemaEditor, complete: ProjectState) -> None:
    """Start from a state without the fields, because SQLite copies every column of the earlier model to a new table."""
    state = complete.clone()
    for name in ADDED_FIELDS:
        migrations.RemoveField("schedule", name).state_forwards(app_label, state)
    for name in ADDED_FIELDS:
        operation = migrations.AddField("schedule", name, complete.models[app_label, "schedule"].fields[name].clone())
        before = state.clone()
        operation.state_forwards(app_label, state)
        operation.database_forwards(app_label, schema_editor, before, state)


def keep_suspensions(app_label: str, alias: str, state: ProjectState) -> None:
    """Only its failed call showed that a schedule was suspended. Without `paused_at`, it would end the next leader."""
    calls = state.apps.get_model(app_label, "ScheduledCall").objects.using(alias)
    schedules = state.apps.get_model(app_label, "Schedule").objects.using(alias)
    failed = calls.filter(due_at__isnull=False, failed_at__gt=0).values_list("command", "failed_at", "failure")
    for command, failed_at, failure in list(failed):
        if has_ended_leader(bytes(failure)):
            schedules.filter(pk=command).update(paused_at=failed_at)


def has_ended_leader(failure: bytes) -> bool:
    try:
        return bool(msgspec.msgpack.decode(failure, type=list)[HAS_ENDED_LEADER])
    except (msgspec.DecodeError, IndexError):  # that build did not suspend a schedule for such a row either
        return False


class Migration(migrations.Migration):
    dependencies = [("raftlog", "0001_initial")]

    operations = [AddMissingPauseColumns()]
