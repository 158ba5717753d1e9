"""Finds what a move would break. Each function yields sentences that name the object and the fix, and changes nothing.

They need neither a leader nor the new tables, so that `raft move --dry-run` works before `migrate`.
"""

from collections.abc import Collection, Iterator
from itertools import islice
from typing import Any, Final

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations import RunPython, RunSQL
from django.db.migrations.loader import MigrationLoader
from django.db.models import ForeignKey, Model
from django.db.models.deletion import DatabaseOnDelete

from raftlog.contrib.beside_default.moving.columns import column_for
from raftlog.contrib.beside_default.moving.definitions.postgresql import hides_rows
from raftlog.contrib.beside_default.moving.location import DatabaseView, MoveDirection
from raftlog.contrib.beside_default.moving.rows import TableRows
from raftlog.contrib.beside_default.moving.tables import differing_columns, fetch, has_rows, is_movable, quoted
from raftlog.django_internals.migrations import database_operations
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import sqlite_tokens
from raftlog.utils.staleness import local_reads

ENGINES: Final = ("sqlite", "postgresql")
SHOWN_VALUES: Final = 10  # of each table
_SQL: Final = load_sql(__name__)
_COPY_YOURSELF: Final = "Copy the rows with a script of your own, and name the model after --keep"
# Django's warnings that a database does not create a constraint.
_UNENFORCED: Final = frozenset(f"models.W0{number}" for number in (27, 36, 38, 39, 44, 47))


def of_engines(direction: MoveDirection) -> Iterator[str]:
    if (default := connections[DEFAULT_DB_ALIAS]).vendor not in ENGINES:
        yield (
            f"'default' is {default.display_name}, whose counters and rules of comparison raftlog does not know. "
            f"Deleted keys could be issued again, and unique texts could differ only in case. {_COPY_YOURSELF}."
        )


def of_model(direction: MoveDirection, model: type[Model]) -> Iterator[str]:
    """Name what the target's engine cannot store or enforce."""
    source, target = (connections[database.alias] for database in direction)
    if source.vendor == target.vendor:
        return
    label, lacks = model._meta.label, f"{target.display_name} in {target.alias!r}"
    if not model._meta.can_migrate(target):
        yield f"{label} requires another engine than {lacks}. Change its Meta."
    for field in model._meta.local_concrete_fields:
        if not field.generated and column_for(field, source, target) is None:
            yield f"{label}.{field.name} has a type that cannot be converted for {lacks}. {_COPY_YOURSELF}."
        elif getattr(field, "db_collation", None):
            yield f"{label}.{field.name} has a collation that {lacks} lacks. Remove it in an earlier release."
    for constraint in model._meta.constraints:
        if not _is_enforced(constraint, model, target):
            yield (
                f"{lacks} cannot enforce the constraint {constraint.name} of {label}. Replace it with one that it "
                "can, or use the same engine for both databases."
            )


def _is_enforced(constraint: Any, model: type[Model], connection: Any) -> bool:
    is_of_postgresql = any(kind.__module__.startswith("django.contrib.postgres") for kind in type(constraint).__mro__)
    if is_of_postgresql:
        return bool(connection.vendor == "postgresql")
    return not any(message.id in _UNENFORCED for message in constraint.check(model, connection))


def of_columns(direction: MoveDirection, model: type[Model]) -> Iterator[str]:
    """Name the columns that only the model has, or only one of its two tables."""
    table = model._meta.db_table
    for database, name in ((direction.source, direction.source.table_with_rows(table)), (direction.target, table)):
        if name in database.tables and (differing := differing_columns(database.alias, name, model)):
            fix = (
                "Alter it to match the model"
                if database is direction.source
                else "If it has none of your rows, drop it, and run `manage.py migrate` and `manage.py raft move` again"
            )
            columns = ", ".join(differing)
            yield f"The table {name} in {database.alias!r} differs from {model._meta.label} in {columns}. {fix}."


def of_row_security(direction: MoveDirection, tables: Collection[str]) -> Iterator[str]:
    """Name the old tables of which Django's role sees only some rows. The copy would lack the others."""
    source = direction.source
    if connections[source.alias].vendor != "postgresql":
        return
    for name in filter(None, map(source.table_with_rows, tables)):
        if hides_rows(source.alias, name):
            yield (
                f"Row security may hide rows of {name} in {source.alias!r} from this command. Connect as a role with "
                "BYPASSRLS. Or connect as the table's owner, run the following there once the site is stopped, and "
                "force row security on the new table after the move:\n"
                f"    ALTER TABLE {quoted(source.alias, name)} NO FORCE ROW LEVEL SECURITY;"
            )


def of_dependents(direction: MoveDirection, tables: Collection[str]) -> Iterator[str]:
    """Name what stays in the source, and would follow an old table to its new name or fail without it."""
    alias = direction.source.alias
    if (vendor := connections[alias].vendor) not in ENGINES:
        return
    old = {name.lower() for table in tables if (name := direction.source.table_with_rows(table))}
    # E018 makes a model drop its constraint to the other database, in a migration that may not have run yet.
    of_models = {model._meta.db_table for model in apps.get_models(include_auto_created=True) if is_movable(model)}
    found = _dependents_on_sqlite(alias) if vendor == "sqlite" else fetch(alias, _SQL["postgresql_dependents"])
    for kind, name, own_table, used, drop_sql in sorted(set(found)):
        is_expected = kind == "foreign key" and own_table in of_models
        if used.lower() in old and own_table.lower() not in old and not is_expected:
            yield (
                f"The {kind} {name} in {alias!r} uses {used}, which will no longer have the rows. Create it in "
                f"{direction.target.alias!r} if you need it, and drop it in {alias!r}"
                + (f":\n    {drop_sql};" if drop_sql else ", by rebuilding its table.")
            )


def _dependents_on_sqlite(alias: str) -> list[tuple[Any, ...]]:
    in_code = [
        (kind, name, own_table, token.text.lower(), f"DROP {kind.upper()} {quoted(alias, name)}")
        for kind, name, own_table, sql in fetch(alias, _SQL["sqlite_views_and_triggers"])
        for token in sqlite_tokens(sql)
    ]
    return [*in_code, *fetch(alias, _SQL["sqlite_foreign_keys"])]


def of_cascades(direction: MoveDirection, replaced: Collection[type[Model]]) -> Iterator[str]:
    """Yield a refusal for each other model whose rows the move would change through a database-level `on_delete`.

    That can happen when the move deletes the rows that data migrations have put in the `replaced` models' tables.
    """
    for model in replaced:
        for relation in model._meta.get_fields(include_hidden=True):
            child: Any = relation.related_model
            is_outside = isinstance(getattr(relation, "on_delete", None), DatabaseOnDelete) and child not in replaced
            if is_outside and _may_have_rows(direction, model) and _may_have_rows(direction, child):
                yield (
                    f"Replacing the rows that migrations have put in {model._meta.label} would change "
                    f"{child._meta.label}, whose on_delete runs in the database. Fill that model in a later release."
                )


def _may_have_rows(direction: MoveDirection, model: type[Model]) -> bool:
    target, table = direction.target, model._meta.db_table
    with local_reads():
        return (table in target.tables and has_rows(target.alias, table)) or _has_code_to_run(target, model)


def _has_code_to_run(target: DatabaseView, model: type[Model]) -> bool:
    """Return whether `migrate` has yet to run a data migration of the model's app, which may do anything."""
    loader = MigrationLoader(connections[target.alias] if target.tables else None)
    return any(
        isinstance(operation, RunPython | RunSQL)
        for key, migration in loader.graph.nodes.items()
        if migration.app_label == model._meta.app_label and key not in (loader.applied_migrations or ())
        for operation in database_operations(migration.operations)
    )


def of_values(direction: MoveDirection, model: type[Model]) -> Iterator[str]:
    """Name the first values that the target would refuse or change. This reads all rows."""
    rows = TableRows(model, direction.source.alias, direction.target.alias)
    table = direction.source.table_with_rows(model._meta.db_table)
    assert table is not None
    for text in islice(rows.refused_values(direction.source.alias, table), SHOWN_VALUES):
        yield f"{text}. Correct it in {direction.source.alias!r}."


def of_keys(direction: MoveDirection, model: type[Model], moving: Collection[type[Model]]) -> Iterator[str]:
    """Name the first foreign keys whose rows are gone. Across the databases they had no constraint to prevent that."""
    source, target = direction
    rows, table = TableRows(model, source.alias, target.alias), source.table_with_rows(model._meta.db_table)
    assert table is not None
    there = target.tables - {each._meta.db_table for each in moving}
    keys: list[Any] = [field for field in model._meta.local_concrete_fields if isinstance(field, ForeignKey)]
    for field in keys:
        if field.db_constraint and field.target_field.model._meta.db_table in there:
            for text in islice(rows.dangling_keys(source.alias, table, field), SHOWN_VALUES):
                yield f"{text}. Correct it in {source.alias!r}."
