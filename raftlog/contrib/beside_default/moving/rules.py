"""Finds the constraints and triggers of an old table that the new one lacks.

A `RunSQL` or an administrator may have added them. A new table also misses the migrations that run while the router
names the other database.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, Self

from django.db import connections
from django.db.models import Model, UniqueConstraint

from raftlog.contrib.beside_default.moving.location import MoveDirection
from raftlog.contrib.beside_default.moving.refusals import has_code_to_run
from raftlog.contrib.beside_default.moving.tables import fetch, quoted
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)
_UNNAMED: Final = "__unnamed_constraint_"  # how Django lists the check of a column on SQLite

type Columns = frozenset[str]


@dataclass(frozen=True)
class Rules:
    """What a table enforces, by name. The primary key and the checks that come with a field are left out."""

    unique: dict[str, Columns]  # one with an expression has no columns
    checks: set[str]
    triggers: set[str]

    @classmethod
    def of_table(cls, alias: str, table: str, model: type[Model]) -> Self:
        vendor = connections[alias].vendor
        parameters = [table if vendor == "sqlite" else quoted(alias, table)]
        indexes: dict[str, list[str | None]] = {}
        for name, column in fetch(alias, _SQL[f"{vendor}_unique"], parameters):
            indexes.setdefault(name, []).append(column)
        return cls(
            unique={name: frozenset(() if None in each else map(str, each)) for name, each in indexes.items()},
            checks=_checks(alias, table, model),
            triggers={name for (name,) in fetch(alias, _SQL[f"{vendor}_triggers"], parameters)},
        )

    @classmethod
    def of_model(cls, model: type[Model]) -> Self:
        meta: Any = model._meta
        groups = [*meta.unique_together, *([field.name] for field in meta.local_concrete_fields if field.unique)]
        fields = {repr(group): group for group in groups}  # their names are generated
        fields |= {each.name: each.fields if isinstance(each, UniqueConstraint) else () for each in meta.constraints}
        unique = {name: frozenset(meta.get_field(each).column for each in group) for name, group in fields.items()}
        return cls(unique=unique, checks=_declared(model), triggers=set())


def missing(direction: MoveDirection, model: type[Model]) -> Iterator[str]:
    """The new table must exist."""
    return _compare(direction, model, Rules.of_table(direction.target.alias, model._meta.db_table, model))


def missing_after_migrate(direction: MoveDirection, model: type[Model]) -> Iterator[str]:
    """Foresee what missing() will find. Nothing can be foreseen if a data migration has yet to run."""
    if model._meta.db_table in direction.target.tables:
        found = missing(direction, model)
    else:
        found = _compare(direction, model, Rules.of_model(model))
    if (reasons := list(found)) and not has_code_to_run(direction.target, model):
        yield from reasons


def _compare(direction: MoveDirection, model: type[Model], new: Rules) -> Iterator[str]:
    source, target, table = direction.source.alias, direction.target.alias, model._meta.db_table
    old = Rules.of_table(source, direction.source.table_with_rows(table) or table, model)
    create = f"Create it there after `migrate`, or drop it in {source!r}"
    for name, columns in old.unique.items():
        if name not in new.unique and not (columns and columns in new.unique.values()):
            yield f"The unique constraint {name} of {table} is missing in {target!r}. {create}."
    for name in sorted(old.checks - new.checks):
        fix = "Drop that table, and run `manage.py migrate`" if name in _declared(model) else create
        yield f"The check constraint {name} of {table} is missing in {target!r}. {fix}."
    for name in sorted(old.triggers - new.triggers):
        yield f"The trigger {name} of {table} is missing in {target!r}. {create}."


def _checks(alias: str, table: str, model: type[Model]) -> set[str]:
    connection = connections[alias]
    of_fields = [[field.column] for field in model._meta.local_concrete_fields if field.db_check(connection)]
    with connection.cursor() as cursor:
        found = connection.introspection.get_constraints(cursor, table)
    named = {name: each for name, each in found.items() if each["check"] and not name.startswith(_UNNAMED)}
    return {name for name, each in named.items() if name in _declared(model) or each["columns"] not in of_fields}


def _declared(model: type[Model]) -> set[str]:
    return {constraint.name for constraint in model._meta.constraints}
