"""Tells ReplicatedRouter and schedule() which RunPython operation is running, and on which database.

Django does not pass that to a router. It is needed for a model that has since been deleted, and to keep an operation
that runs once for each database from changing the same rows twice.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations import Migration, RunPython, SeparateDatabaseAndState
from django.db.migrations.operations.base import Operation

from raftlog.django_internals.migrations import wrap_operation


class DataMigration(NamedTuple):
    migration: Migration
    hints: dict[str, Any]  # of the operation
    alias: str  # the database that is being migrated


running: ContextVar[DataMigration | None] = ContextVar("raftlog_data_migration", default=None)


def track_data_migrations(*, plan: list[tuple[Migration, bool]] | None = None, **kwargs: Any) -> None:
    """Receiver of pre_migrate. The plan contains the same objects that `migrate` is about to run."""
    for migration, _ in plan or ():
        migration.operations = [_tracked(each, migration) for each in migration.operations]


def _tracked(operation: Operation, migration: Migration) -> Operation:
    """Change only a copy, because the operation belongs to the migration's class."""
    if isinstance(operation, SeparateDatabaseAndState):
        operation = copy.copy(operation)
        operation.database_operations = [_tracked(each, migration) for each in operation.database_operations]
    elif isinstance(operation, RunPython):
        operation = copy.copy(operation)
        wrap_operation(operation, partial(_run, migration, dict(operation.hints)))
    return operation


def _run(
    migration: Migration,
    hints: dict[str, Any],
    method: Callable[..., None],
    app_label: str,
    editor: BaseDatabaseSchemaEditor,
    *states: Any,
) -> None:
    token = running.set(DataMigration(migration, hints, editor.connection.alias))
    try:
        method(app_label, editor, *states)
    finally:
        running.reset(token)
