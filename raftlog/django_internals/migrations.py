"""The migrations that `migrate` is about to run. Django has no hook around one migration or one operation."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.migrations import Migration, RunPython, RunSQL, SeparateDatabaseAndState
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ProjectState
lazy from django.db.migrations.executor import MigrationExecutor  # most processes make no plan

from raftlog.utils.upstream import require

require(Migration, "apply", "unapply")
require(RunPython, "database_forwards", "database_backwards")
require(RunSQL, "database_forwards", "database_backwards")
require(BaseDatabaseSchemaEditor, "deferred_sql")

type AfterMigration = Callable[[Migration, BaseDatabaseSchemaEditor], None]


def migration_plan(connection: BaseDatabaseWrapper) -> list[tuple[Migration, bool]]:
    """Return the migrations that a plain `migrate` would run on this database, each with whether it runs backwards."""
    executor = MigrationExecutor(connection)
    return executor.migration_plan(executor.loader.graph.leaf_nodes())


def call_after(migration: Migration, *, applied: AfterMigration, unapplied: AfterMigration) -> None:
    """Call one of the functions after the migration's operations, while its schema editor is still open."""
    migration.apply = partial(_run_and_call, migration, type(migration).apply, applied)  # type: ignore[method-assign]
    migration.unapply = partial(_run_and_call, migration, type(migration).unapply, unapplied)  # type: ignore[method-assign]


def _run_and_call(
    migration: Migration,
    method: Callable[..., ProjectState],
    after: AfterMigration,
    state: ProjectState,
    editor: BaseDatabaseSchemaEditor,
    **options: Any,
) -> ProjectState:
    state = method(migration, state, editor, **options)
    after(migration, editor)
    return state


def call_before(migration: Migration, function: Callable[[], None]) -> None:
    """Call the function before the migration's operations, in either direction. Use this after call_after()."""
    for name in ("apply", "unapply"):
        setattr(migration, name, partial(_call_and_run, function, getattr(migration, name)))


def _call_and_run(function: Callable[[], None], method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    function()
    return method(*args, **kwargs)


def database_operations(operations: Iterable[Operation]) -> Iterator[Operation]:
    """Yield the operations that reach the database, including those inside a SeparateDatabaseAndState."""
    for operation in operations:
        if isinstance(operation, SeparateDatabaseAndState):
            yield from database_operations(operation.database_operations)
        else:
            yield operation


def renames_content_type(operation: RunPython) -> bool:
    """Return whether contenttypes has added the operation behind a RenameModel."""
    return type(operation).__module__ == "django.contrib.contenttypes.management"


def run_deferred_sql(editor: BaseDatabaseSchemaEditor) -> None:
    """Run now what the editor would run when it is closed, such as the index of a new foreign key."""
    for sql in editor.deferred_sql:
        editor.execute(sql, None)
    editor.deferred_sql.clear()


def wrap_operation(operation: RunPython | RunSQL, wrapper: Callable[..., None]) -> None:
    """Call `wrapper(method, app_label, editor, from_state, to_state)` instead of the method of either direction."""
    for name in ("database_forwards", "database_backwards"):
        setattr(operation, name, partial(wrapper, getattr(operation, name)))
