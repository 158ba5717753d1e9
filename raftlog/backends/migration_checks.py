"""System check of migrations that break the code from before them (W010, W011).

Hosts get new code one after the other, while a migration changes the database of all hosts at once. So older code goes
on until its host is restarted. When it reads, it names all columns that it knows. When it inserts, it leaves out
columns that it does not know.

Checks run on the thread that asks Django for them, usually the main thread of a command.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from django.apps import apps
from django.db import DatabaseError
from django.db.migrations import Migration, operations
from django.db.migrations.exceptions import BadMigrationError, CircularDependencyError, NodeNotFoundError
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ModelState
from django.db.models import Field

from raftlog.snapshots.unreplicated import querying

INSTALLED: Final = {"site-packages", "dist-packages"}  # folders of apps that are not the project's own

# Id, message and hint of a system check (raftlog.checks).
Found = tuple[str, str, str]
Applied = set[tuple[str, str]]
OldModels = dict[tuple[str, str], ModelState]


def find_breaking(alias: str) -> list[Found]:
    """A warning for each operation that older code does not survive, in the project's own unapplied migrations."""
    applied = _applied(alias)
    try:
        loader = MigrationLoader(None, ignore_no_migrations=True)
        return [message for label in _own_apps(loader) for message in _messages(loader, label, applied)]
    except (BadMigrationError, CircularDependencyError, NodeNotFoundError):
        return []  # `migrate` and `makemigrations` say what is wrong


def _applied(alias: str) -> Applied | None:
    """The migrations that are applied. None: the database cannot tell, as before the node has made it."""
    try:
        with querying(alias) as query:
            has_answer = query("SELECT count(*) FROM django_migrations")  # none without a database file
            return set(query("SELECT app, name FROM django_migrations")) if has_answer else None
    except DatabaseError:
        return None


def _own_apps(loader: MigrationLoader) -> list[str]:
    return sorted(
        label
        for label in loader.migrated_apps
        if label != "raftlog" and not INSTALLED & set(Path(apps.get_app_config(label).path).parts)
    )


def _messages(loader: MigrationLoader, label: str, applied: Applied | None) -> Iterator[Found]:
    coming = list(_coming(loader, label, applied))
    if not coming:
        return
    old: OldModels = loader.project_state((label, coming[0].name), at_end=False).models
    for migration in coming:
        for operation in _on_the_database(migration.operations):
            if column := _demanded_column(operation, label, old):
                yield (
                    "W010",
                    f"{migration} adds {column}, which is NOT NULL and has no db_default: once it is applied, hosts "
                    "that run the code from before it can insert no such row.",
                    "Give the field a db_default, or null=True.",
                )
            if gone := _taken_away(operation, label, old):
                yield (
                    "W011",
                    f"{migration} takes away {gone}: once it is applied, hosts that run the code from before it can "
                    "neither read nor write that table.",
                    "Take it out of the code first, and out of the database with a later release.",
                )


def _coming(loader: MigrationLoader, label: str, applied: Applied | None) -> Iterator[Migration]:
    """The migrations that are not applied yet, in order; where that is not known, the newest ones."""
    leaves = loader.graph.leaf_nodes(label)
    if applied is None:
        yield from (loader.graph.nodes[leaf] for leaf in leaves)
        return
    if not any(app == label for app, _ in applied):
        return  # no code works with its tables yet
    plan = dict.fromkeys(key for leaf in leaves for key in loader.graph.forwards_plan(leaf) if key[0] == label)
    for key in plan:
        migration = loader.graph.nodes[key]
        if key not in applied and not (migration.replaces and applied.issuperset(map(tuple, migration.replaces))):
            yield migration


def _on_the_database(given: Iterable[Operation]) -> Iterator[Operation]:
    for operation in given:
        if isinstance(operation, operations.SeparateDatabaseAndState):
            yield from _on_the_database(operation.database_operations)
        else:
            yield operation


def _demanded_column(operation: Operation, label: str, old: OldModels) -> str:
    """The column that an INSERT must name from now on, in a table that older code knows; "" for none."""
    if not isinstance(operation, operations.AddField) or (label, operation.model_name_lower) not in old:
        return ""
    field: Any = operation.field
    is_optional = field.null or field.has_db_default() or field.generated or field.many_to_many
    return "" if is_optional else f"{operation.model_name}.{operation.name}"


def _taken_away(operation: Operation, label: str, old: OldModels) -> str:
    """The column or table of older code that has another name from now on, or is gone; "" for none."""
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
