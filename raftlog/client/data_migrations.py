"""Tracks which RunPython operation is running, and on which database, and confines its writes to that one.

Django does not pass that to a router, which needs it for a model that has since been deleted. A migration is recorded
in one database, so its write to the other would be repeated for each new database, long after its time.
"""

import copy
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

from django.apps import apps
from django.db import NotSupportedError, OperationalError, ProgrammingError, connections
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations import Migration, RunPython, RunSQL, SeparateDatabaseAndState
from django.db.migrations.operations.base import Operation

from raftlog.conf import current_settings, is_beside_default
from raftlog.conf.aliases import is_second_alias
from raftlog.conf.locations import is_installed
from raftlog.django_internals.handlers import wrapping_queries
from raftlog.django_internals.migrations import call_before, renames_content_type, wrap_operation
from raftlog.exceptions import OutcomeUnknown, RetryableError
from raftlog.sql.writes import may_write


class DataMigration(NamedTuple):
    migration: Migration
    hints: dict[str, Any]  # of the operation
    alias: str  # the database that is being migrated


running: ContextVar[DataMigration | None] = ContextVar("raftlog_data_migration", default=None)


def track_data_migrations(*, using: str, plan: list[tuple[Migration, bool]] | None = None, **kwargs: Any) -> None:
    """Wrap the data migrations of the plan that `migrate` is about to run, so that they are tracked.

    This receives pre_migrate, whose plan contains the same objects that `migrate` runs.
    """
    for migration, _ in plan or ():
        call_before(migration, partial(_track, migration, using))  # by then, other receivers have added operations


def refuse_write_to(alias: str) -> None:
    """Raise NotSupportedError if a data migration of the other database is running."""
    current = running.get()
    if current is not None and is_beside_default() and _is_replicated(alias) != _is_replicated(current.alias):
        raise NotSupportedError(
            f"A RunPython operation of {current.migration} runs for {current.alias!r}, but writes to {alias!r}. Give "
            f"it hints={{'replicated': {_is_replicated(alias)}}}, or split it if it writes to both databases."
        )


def _is_replicated(alias: str) -> bool:
    replicated = current_settings().database
    return alias == replicated or is_second_alias(alias, replicated)


def _track(migration: Migration, alias: str) -> None:
    migration.operations = [_tracked(each, migration, alias) for each in migration.operations]


def _tracked(operation: Operation, migration: Migration, alias: str) -> Operation:
    """Return the operation, wrapped for tracking if it is or contains a data migration.

    Only a copy is changed, because the operation belongs to the migration's class.
    """
    if isinstance(operation, SeparateDatabaseAndState):
        operation = copy.copy(operation)
        operation.database_operations = [_tracked(each, migration, alias) for each in operation.database_operations]
    elif isinstance(operation, RunPython):
        operation = copy.copy(operation)
        if renames_content_type(operation) and is_beside_default():  # it finds the right database by itself
            operation.hints = {"replicated": _is_replicated(alias)}
        wrap_operation(operation, partial(_run, migration, dict(operation.hints)))
    if isinstance(operation, RunPython | RunSQL) and is_beside_default():
        operation = copy.copy(operation)
        wrap_operation(operation, partial(_run_or_name_hint, migration, type(operation).__name__))
    return operation


def _run_or_name_hint(
    migration: Migration,
    kind: str,
    method: Callable[..., None],
    app_label: str,
    editor: BaseDatabaseSchemaEditor,
    *states: Any,
) -> None:
    """Run a RunPython or RunSQL operation, and add advice about router hints to its database error.

    On the wrong database, a table is missing or the SQL is of another dialect, and the error itself says only that.
    """
    try:
        method(app_label, editor, *states)
    except (OperationalError, ProgrammingError) as error:
        if not isinstance(error, RetryableError | OutcomeUnknown):
            alias = editor.connection.alias
            error.add_note(f"A {kind} operation of {migration} has failed on {alias!r}. {_advice(app_label, alias)}")
            if editor.connection.in_atomic_block:
                # The error rolls the migration back. With the flag, SQLite's editor would replace it by another one.
                editor.connection.set_rollback(False)
        raise


def _advice(app_label: str, alias: str) -> str:
    if is_installed(apps.get_app_config(app_label).path):
        return (
            "A package's migration has no hint, and runs where its app is. If it needs another app's tables, list both "
            "apps in the router's app_labels, or neither."
        )
    return f"If it is meant for the other database, give it hints={{'replicated': {not _is_replicated(alias)}}}."


def _run(
    migration: Migration,
    hints: dict[str, Any],
    method: Callable[..., None],
    app_label: str,
    editor: BaseDatabaseSchemaEditor,
    *states: Any,
) -> None:
    with running.set(DataMigration(migration, hints, editor.connection.alias)), ExitStack() as stack:
        for connection in connections.all() if is_beside_default() else ():
            if connection is not editor.connection:
                stack.enter_context(wrapping_queries(connection, _guard_writes, is_outermost=True))
        method(app_label, editor, *states)


def _guard_writes(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]) -> Any:
    if may_write(sql, context["connection"]):
        refuse_write_to(context["connection"].alias)
    return execute(sql, params, many, context)
