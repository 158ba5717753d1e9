"""Commits a migration and its row in django_migrations as one log entry.

Django records a migration in a second transaction if the migration has deferred SQL, such as a new foreign key's index,
and always when the migration is unapplied. On one database the second commit follows the first at once. In a cluster a
leader change can come between them, and the next `migrate` would then fail with "duplicate column".
"""

from typing import Any

from django.db import connections
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations import Migration
from django.db.migrations.recorder import MigrationRecorder

from raftlog.apply.port import BackendPort
from raftlog.django_internals.migrations import call_after, run_deferred_sql


def record_with_migrations(*, using: str, plan: list[tuple[Migration, bool]] | None = None, **kwargs: Any) -> None:
    """Make each atomic migration of the plan record itself in its own transaction.

    This receives pre_migrate, whose plan contains the same objects that `migrate` is about to run.
    """
    if not isinstance(connections[using], BackendPort):
        return
    for migration, _ in plan or ():
        if migration.atomic:
            call_after(migration, applied=_finish_applying, unapplied=_record_unapplied)


def _finish_applying(migration: Migration, editor: BaseDatabaseSchemaEditor) -> None:
    """Run the editor's deferred SQL now, so that Django records the migration inside the editor's transaction."""
    run_deferred_sql(editor)


def _record_unapplied(migration: Migration, editor: BaseDatabaseSchemaEditor) -> None:
    """Delete the migration's rows from django_migrations inside the editor's transaction.

    Django's own DELETE follows after the commit, and finds nothing left to delete.
    """
    recorder = MigrationRecorder(editor.connection)
    for app_label, name in [*migration.replaces, (migration.app_label, migration.name)]:
        recorder.record_unapplied(app_label, name)
