"""System checks for migrations that break the previous release of the code (W010, W011).

Hosts are deployed one after another, but a migration changes the database on all hosts at once, so old code keeps
running until its host is restarted. That code selects every column it knows, and the old code's INSERTs omit all other
columns.
"""

from collections.abc import Iterator
from typing import Any, Final

from django.apps import apps
from django.db import router
from django.db.migrations import Migration, operations
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ModelState
from django.db.models import Field

from raftlog.conf.locations import is_installed
from raftlog.django_internals.migrations import database_operations
from raftlog.operations.status.migrations import (
    BROKEN_MIGRATIONS,
    UNREADABLE,
    Applied,
    applied_migrations,
    may_have_unapplied,
)

# You cannot change the migrations of an installed package.
_STOP_FIRST: Final = (
    "The migration belongs to an installed package. Stop the application on all hosts while you migrate, and start "
    "only the new release afterwards. The nodes can keep running."
)

# Id, message and hint of a system check (raftlog.checks).
type Found = tuple[str, str, str]
type OldModels = dict[tuple[str, str], ModelState]


def find_breaking(alias: str) -> list[Found]:
    """Return a warning for each operation in the unapplied migrations that would break older code."""
    try:
        applied = applied_migrations(alias)
    except UNREADABLE:
        applied = None
    labels = sorted(
        app.label
        for app in apps.get_app_configs()
        if app.label != "raftlog"
        if applied is not None or not is_installed(app.path)  # or a package's latest migration may be years old
        if may_have_unapplied(app.label, applied or set())
    )
    if not labels:
        return []
    try:
        loader = MigrationLoader(None, ignore_no_migrations=True)
        found: list[Found] = []
        for label in labels:
            is_package = is_installed(apps.get_app_config(label).path)
            for code, text, hint in _messages(loader, alias, label, applied):
                found.append((code, text, _STOP_FIRST if is_package else hint))
        return found
    except BROKEN_MIGRATIONS:
        return []  # `migrate` and `makemigrations` report these errors


def _messages(loader: MigrationLoader, alias: str, label: str, applied: Applied | None) -> Iterator[Found]:
    unapplied = list(_unapplied(loader, label, applied))
    if not unapplied:
        return
    state = loader.project_state((label, unapplied[0].name), at_end=False)
    old = {
        (app, name): model
        for (app, name), model in state.models.items()
        if app == label and router.allow_migrate(alias, app, model_name=name)
    }
    for migration in unapplied:
        for operation in database_operations(migration.operations):
            if column := _required_column(operation, label, old):
                yield (
                    "W010",
                    f"{migration} adds {column}, which is NOT NULL and has no db_default. Once it is applied, hosts "
                    "that still run the previous code cannot insert rows into that table.",
                    "Give the field a db_default, or null=True.",
                )
            if gone := _removed_name(operation, label, old):
                yield (
                    "W011",
                    f"{migration} removes or renames {gone}. Once it is applied, hosts that still run the previous "
                    "code can neither read nor write that table.",
                    "Remove it from the code first, and from the database in a later release.",
                )


def _unapplied(loader: MigrationLoader, label: str, applied: Applied | None) -> Iterator[Migration]:
    """Yield the unapplied migrations in order or, if the applied ones are unknown, the latest migrations."""
    leaves = loader.graph.leaf_nodes(label)
    if applied is None:
        yield from (loader.graph.nodes[leaf] for leaf in leaves)
        return
    if not any(app == label for app, _ in applied):
        return  # no deployed code uses its tables yet
    plan = dict.fromkeys(key for leaf in leaves for key in loader.graph.forwards_plan(leaf) if key[0] == label)
    for key in plan:
        migration = loader.graph.nodes[key]
        if key not in applied and not (migration.replaces and applied.issuperset(map(tuple, migration.replaces))):
            yield migration


def _required_column(operation: Operation, label: str, old: OldModels) -> str:
    """Return the required column that the operation adds to a table that older code uses, or ""."""
    if not isinstance(operation, operations.AddField) or (label, operation.model_name_lower) not in old:
        return ""
    field: Any = operation.field
    is_optional = field.null or field.has_db_default() or field.generated or field.many_to_many
    return "" if is_optional else f"{operation.model_name}.{operation.name}"


def _removed_name(operation: Operation, label: str, old: OldModels) -> str:
    """Describe the column or table that older code uses and that the operation renames or removes, or return ""."""
    is_removed = isinstance(operation, (operations.RemoveField, operations.DeleteModel))
    name: str = getattr(operation, "old_name", "") or getattr(operation, "name", "")
    if isinstance(operation, (operations.RemoveField, operations.RenameField)):
        model = old.get((label, operation.model_name_lower))
        field: Field[Any, Any] | None = model.fields.get(name) if model is not None else None
        if field is None or getattr(field.remote_field, "through", None):  # a `through` model keeps its table
            return ""
        what, option = ("the table of", "db_table") if field.many_to_many else ("the column", "db_column")
        return f"{what} {operation.model_name}.{name}" if is_removed or not getattr(field, option) else ""
    if isinstance(operation, (operations.DeleteModel, operations.RenameModel, operations.AlterModelTable)):
        model = old.get((label, name.lower()))
        options = model.options if model is not None else {"proxy": True}
        has_table = options.get("managed", True) and not options.get("proxy")
        is_gone = is_removed or not options.get("db_table")
        if isinstance(operation, operations.AlterModelTable):
            default = f"{label}_{name.lower()}"
            is_gone = (operation.table or default) != (options.get("db_table") or default)
        return f"the table of {name}" if has_table and is_gone else ""
    return ""
