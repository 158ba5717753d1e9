"""Commits a migration and its row in django_migrations as one log entry.

Django records a migration in a second transaction if the migration has deferred SQL, such as a new foreign key's index,
and always when the migration is unapplied. On one database the second commit follows the first at once. In a cluster a
leader change can come between them, and the next `migrate` would then fail with "duplicate column".
"""

from __future__ import annotations

from functools import partial
from typing import Any

from django.db import connections
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations import Migration
from django.db.migrations.recorder import MigrationRecorder
from django.db.migrations.state import ProjectState

from raftlog.apply.port import BackendPort


def record_with_migrations(*, using: str, plan: list[tuple[Migration, bool]] | None = None, **kwargs: Any) -> None:
    """Receiver of pre_migrate. The plan contains the same objects that `migrate` is about to run."""
    if not isinstance(connections[using], BackendPort):
        return
    for migration, _ in plan or ():
        if migration.atomic:
            migration.apply = partial(_apply, migration)  # type: ignore[method-assign]
            migration.unapply = partial(_unapply, migration)  # type: ignore[method-assign]


def _apply(migration: Migration, state: ProjectState, editor: BaseDatabaseSchemaEditor, **options: Any) -> ProjectState:
    """Without deferred SQL, Django records the migration inside the editor's transaction."""
    state = type(migration).apply(migration, state, editor, **options)
    for sql in editor.deferred_sql:
        editor.execute(sql, None)
    editor.deferred_sql.clear()
    return state


def _unapply(
    migration: Migration, state: ProjectState, editor: BaseDatabaseSchemaEditor, **options: Any
) -> ProjectState:
    """Django's own DELETE follows after the commit, and finds nothing left to delete."""
    state = type(migration).unapply(migration, state, editor, **options)
    recorder = MigrationRecorder(editor.connection)
    for app_label, name in [*migration.replaces, (migration.app_label, migration.name)]:
        recorder.record_unapplied(app_label, name)
    return state
