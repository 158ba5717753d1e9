"""Raises the counters of the tables that `migrate` has created after a restore, once it has completed.

Rule: used keys. Until then, a repeated data migration gives its rows the same keys as before the restore.
"""

from contextvars import ContextVar
from typing import Any, Final

from django.apps import apps
from django.db import connections
from django.db.migrations import Migration
from django.db.migrations.operations.base import OperationCategory
from django.db.models.signals import post_migrate

from raftlog.apply.port import BackendPort
lazy from raftlog.backends.used_keys import raise_new_tables, read_new_tables  # only `migrate` needs these
lazy from raftlog.django_internals.migrations import migration_plan

# The categories of the operations that insert no rows. A project's own operation may have none.
_SCHEMA_ONLY: Final = (OperationCategory.ADDITION, OperationCategory.REMOVAL, OperationCategory.ALTERATION)

# The alias that is being migrated. It remains after a failure, which Django does not signal.
_migrating: ContextVar[str] = ContextVar("raftlog_migrating", default="")


def is_migrating(connection: Any) -> bool:
    """Return whether a `migrate` of this database has begun in this thread, and has not completed."""
    return bool(_migrating.get() == connection.alias)


def begin(*, using: str, **kwargs: Any) -> None:
    """Note that `migrate` has begun, and make _end() the last receiver of post_migrate.

    This receives pre_migrate. _end() must come last because the other receivers may insert rows.
    """
    if not isinstance(connections[using], BackendPort):
        return
    _migrating.set(using)
    last_app = [app for app in apps.get_app_configs() if app.models_module is not None][-1]
    post_migrate.disconnect(_end, sender=last_app)
    post_migrate.connect(_end, sender=last_app)


def _end(*, using: str, verbosity: int = 1, stdout: Any = None, **kwargs: Any) -> None:
    """Raise the counters of the new tables, or print a warning if a data migration is still unapplied.

    This receives post_migrate. `flush` sends that signal too, and is ignored.
    """
    connection = connections[using]
    if not is_migrating(connection):
        return
    _migrating.set("")
    if not (tables := read_new_tables(connection)):
        return
    if (unapplied := _unapplied_data_migration(connection)) is None:
        with connection.schema_editor():
            raise_new_tables(connection)
    elif verbosity and stdout is not None:
        stdout.write(
            f"New rows of {', '.join(sorted(tables))} may get keys that were in use before `raft restore`, because "
            f"the data migration {unapplied} is not applied. Run `manage.py migrate` before the site writes to them."
        )


def _unapplied_data_migration(connection: Any) -> Migration | None:
    """Return a migration that a later `migrate` will apply, and that may insert rows."""
    for migration, _ in migration_plan(connection):
        if any(operation.category not in _SCHEMA_ONLY for operation in migration.operations):
            return migration
    return None
