"""Tells ReplicatedRouter what `migrate` knows about the models that have since been deleted, renamed or moved.

A migration does not record that a model derived from ReplicatedModel. If the model has been migrated before, its table
shows where it belongs. Otherwise its new label or its rows do, or its relations suggest it.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextvars import ContextVar
from functools import cache, cached_property
from typing import Any

from django.apps import apps as current_apps
from django.apps.registry import Apps
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations import (
    AddField,
    AlterField,
    AlterModelTable,
    CreateModel,
    DeleteModel,
    RenameModel,
    SeparateDatabaseAndState,
)
from django.db.migrations.operations.base import Operation
from django.db.models import Field, Model
lazy from django.db.migrations.loader import MigrationLoader  # only `migrate` needs it

from raftlog.django_internals.testing import is_testing

# Two models' labels in lower case, such as "shop.item".
type Link = tuple[str, str]
# For each label, those that a link in either direction leads to.
type Neighbors = Mapping[str, set[str]]


class FormerModels:
    """Describes one run of `migrate` for the database `alias`. `migrated` has the models from before that run."""

    def __init__(self, alias: str, migrated: Apps) -> None:
        self.alias = alias
        self.has_rows_in_default = cache(self._has_rows_in_default)  # the router asks for each query of the model
        self._current = {model._meta.label_lower: model for model in current_apps.get_models()}
        former = [model._meta for model in migrated.get_models() if model._meta.label_lower not in self._current]
        tables = connections[alias].introspection.table_names() if former else []
        # A quoted name may include a schema, whose tables Django does not list.
        self._had_table = {each.label_lower: each.db_table in tables for each in former if '"' not in each.db_table}

    def had_table(self, label: str) -> bool | None:
        """Return whether this database had the model's table, or None if the model had not been migrated yet."""
        names = _connected(label, self._by_rename)
        return next((self._had_table[name] for name in names if name in self._had_table), None)

    def _has_rows_in_default(self, label: str) -> bool:
        """Return whether `default` has rows of this deleted model, which a data migration may be about to copy."""
        if is_testing() or self._first_current(label, self._by_rename):  # a test's `default` may still be the real one
            return False
        default = connections[DEFAULT_DB_ALIAS]
        tables = {table for name in _connected(label, self._by_rename) for table in self._tables[name]}
        with default.cursor() as cursor:
            for table in tables.intersection(default.introspection.table_names(cursor)):
                cursor.execute(f"SELECT COUNT(*) FROM {default.ops.quote_name(table)}")
                if cursor.fetchone()[0]:
                    return True
        return False

    def with_tables(self, app_label: str) -> list[str]:
        """Return the labels of the app's former models whose tables this database had."""
        return [label for label, had in self._had_table.items() if had and label.startswith(f"{app_label}.")]

    def closest_models(self, label: str, of_app: list[type[Model]]) -> list[type[Model]]:
        """Return the current models whose database this one shares, if they agree. `of_app` are those of its app."""
        if renamed := self._first_current(label, self._by_rename):
            return [renamed]
        related = self._first_current(label, self._by_rename_or_relation)
        if related is None:
            return of_app
        # Its app may have moved since, and have left the users behind that this model referred to.
        return [related] if related in of_app else [related, *of_app]

    def _first_current(self, label: str, neighbors: Neighbors) -> type[Model] | None:
        return next((self._current[name] for name in _connected(label, neighbors) if name in self._current), None)

    @cached_property
    def _by_rename(self) -> Neighbors:
        return _neighbors(self._renames())

    @cached_property
    def _by_rename_or_relation(self) -> Neighbors:
        return _neighbors([*self._renames(), *self._relations()])

    @cached_property
    def _operations(self) -> list[tuple[str, Operation]]:
        migrations = sorted(MigrationLoader(None).disk_migrations.items())
        return [(app, each) for (app, _), migration in migrations for each in _with_parts(migration.operations)]

    @cached_property
    def _tables(self) -> defaultdict[str, set[str]]:
        """Return every name that each model's table has had."""
        tables = defaultdict(set)
        for app, operation in self._operations:
            if isinstance(operation, CreateModel):
                name, table = operation.name, operation.options.get("db_table")
            elif isinstance(operation, AlterModelTable):
                name, table = operation.name, operation.table
            elif isinstance(operation, RenameModel):
                name, table = operation.new_name, None
            else:
                continue
            tables[_label(app, name)].add(table or f"{app}_{name.lower()}")
        return tables

    def _renames(self) -> Iterator[Link]:
        for app, operation in self._operations:
            if isinstance(operation, RenameModel):
                yield _label(app, operation.old_name), _label(app, operation.new_name)
        yield from self._moves

    @cached_property
    def _moves(self) -> list[Link]:
        """Return the old and the new label of each model that has moved to another app.

        A model moves by being deleted from one app's state and created in another's, with its name or its table.
        """
        tables: dict[str, str | None] = {}
        deleted, created = [], []
        for app, operation in self._operations:
            if isinstance(operation, CreateModel):
                tables[_label(app, operation.name)] = operation.options.get("db_table")
            elif isinstance(operation, AlterModelTable):
                tables[_label(app, operation.name)] = operation.table
            elif isinstance(operation, SeparateDatabaseAndState):
                in_state = operation.state_operations
                deleted += [_label(app, each.name) for each in in_state if isinstance(each, DeleteModel)]
                created += [_label(app, each.name) for each in in_state if isinstance(each, CreateModel)]

        def traits(label: str) -> set[str]:
            return {label.partition(".")[2], tables.get(label) or label.replace(".", "_")}

        return [(old, new) for old in deleted for new in created if traits(old) & traits(new)]

    def _relations(self) -> Iterator[Link]:
        """Yield the two models of each relation that the migrations define.

        A key that ends up without a constraint is left out, because it may cross the databases.
        """
        latest = {
            (_label(app, model_name), name.lower()): (app, field)
            for app, operation in self._operations
            for model_name, name, field in _fields_of(operation)
        }
        for (label, _), (app, field) in latest.items():
            relation = field.remote_field
            if relation is not None and getattr(field, "db_constraint", True) and str(relation.model) != "self":
                yield label, _label(app, relation.model)


running: ContextVar[FormerModels | None] = ContextVar("raftlog_former_models", default=None)


def begin(*, using: str, apps: Apps = current_apps, plan: Any = None, **kwargs: Any) -> None:
    """Make this run's former models known to the router. This is a receiver of pre_migrate."""
    running.set(FormerModels(using, apps) if plan and settings.DATABASE_ROUTERS else None)


def end(**kwargs: Any) -> None:
    """Forget this run's former models. This is a receiver of post_migrate."""
    running.set(None)


def _with_parts(operations: Iterable[Operation]) -> Iterator[Operation]:
    for operation in operations:
        yield operation
        if isinstance(operation, SeparateDatabaseAndState):
            yield from (*operation.database_operations, *operation.state_operations)


def _fields_of(operation: Operation) -> list[tuple[str, str, Field[Any, Any]]]:
    """Return the fields that an operation defines, each after the name of its model and its own."""
    if isinstance(operation, CreateModel):
        return [(operation.name, name, field) for name, field in operation.fields]
    if isinstance(operation, AddField | AlterField):
        return [(operation.model_name, operation.name, operation.field)]
    return []


def _label(app: str, model: str | type[Model]) -> str:
    if not isinstance(model, str):
        return model._meta.label_lower
    other_app, _, name = model.rpartition(".")
    return f"{other_app or app}.{name.lower()}"


def _neighbors(links: Iterable[Link]) -> Neighbors:
    neighbors = defaultdict(set)
    for first, second in links:
        neighbors[first].add(second)
        neighbors[second].add(first)
    return neighbors


def _connected(start: str, neighbors: Neighbors) -> Iterator[str]:
    """Yield `start` and the labels that links lead to, the nearest first."""
    found, seen = [start], {start}
    for label in found:
        yield label
        new = neighbors.get(label, set()) - seen
        found.extend(sorted(new))
        seen |= new
