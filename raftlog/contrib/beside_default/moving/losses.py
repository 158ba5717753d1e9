"""Finds the definitions of an old table that the new one lacks, and says how to resolve each (rule: moving models).

A `RunSQL` or an administrator may have added them. A new table also misses the migrations that run while the router
names the other database.

Within one engine, the definitions' texts are compared. Between engines they cannot be, so the same name or the same
columns count as the same definition. Before the new table exists, the model stands for it.
"""

import inspect
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Final

from django.db import connections
from django.db.migrations import RunSQL
from django.db.migrations.loader import MigrationLoader
from django.db.models import Model

from raftlog.contrib.beside_default.moving.definitions import declared, postgresql, sqlite
from raftlog.contrib.beside_default.moving.definitions.definition import Definition, Importance, referenced_table
from raftlog.contrib.beside_default.moving.location import MoveDirection
from raftlog.contrib.beside_default.moving.returning import returning_models
from raftlog.contrib.beside_default.moving.tables import fetch
from raftlog.django_internals.migrations import database_operations

_DECLARATIVE_OPERATIONS: Final = ("django.db.migrations.operations.models", "django.db.migrations.operations.fields")
_KEYS: Final = ("primary key", "unique constraint")
_FIRST_KINDS: Final = (
    "type of the column",
    "collation of the column",
    "NOT NULL constraint of the column",
    *_KEYS,
    "index",
)
# The kinds that both engines have, and that can be written again in the other one's SQL under the same name.
_PORTABLE_KINDS: Final = (*declared.NAMED_KINDS, "trigger", "default of the column", "expression of the column")


@dataclass(frozen=True)
class Loss:
    """What stays on an old table, under one name."""

    label: str  # for --leave-behind
    problem: str
    is_essential: bool  # as in Importance
    advice: str  # on keeping it, followed by `create_sql`
    create_sql: tuple[str, ...]  # for the target
    drop_sql: tuple[str, ...]  # for the source


def find_losses(direction: MoveDirection, models: Iterable[type[Model]]) -> Iterator[Loss]:
    """Yield what the old tables of these models have and the new ones lack. Both engines must be known."""
    comparison = _Comparison(direction)
    for model in models:
        if old_table := direction.source.table_with_rows(model._meta.db_table):
            yield from comparison.losses_of(model, old_table)


def _read(alias: str, table: str) -> list[Definition]:
    read = sqlite.read if connections[alias].vendor == "sqlite" else postgresql.read
    return read(alias, table)


class _Comparison:
    def __init__(self, direction: MoveDirection) -> None:
        self._direction = direction
        self._source, self._target = direction
        self._is_one_engine = len({connections[database.alias].vendor for database in direction}) == 1

    def losses_of(self, model: type[Model], old_table: str) -> Iterator[Loss]:
        table = model._meta.db_table
        new = _read(self._target.alias, table) if table in self._target.tables else None
        lost: defaultdict[tuple[str, str], list[Definition]] = defaultdict(list)  # a role may have several privileges
        for old in map(self._with_former_names, _read(self._source.alias, old_table)):
            if not _is_given_up(old, model, self._staying_tables) and not self._is_kept(old, model, new):
                lost[old.kind, old.name].append(old)
        # Between engines, the only SQL is that which drops, and that must run in the opposite order.
        for key in sorted(lost, key=_order_of_creation, reverse=not self._is_one_engine):
            yield self._describe(model, lost[key], new)

    def _with_former_names(self, definition: Definition) -> Definition:
        """Undo the renaming of an interrupted move in all but the statements for the source."""
        if not self._former_names:
            return definition
        restore = partial(self._retired_name.sub, lambda found: self._former_names[found[0]])
        return replace(definition, text=restore(definition.text), create_sql=tuple(map(restore, definition.create_sql)))

    @cached_property
    def _former_names(self) -> dict[str, str]:
        """The tables that an interrupted move has renamed, by their present names."""
        return {self._source.retired_name(leaving): table for table, leaving in self._source.records.leaving.items()}

    @cached_property
    def _retired_name(self) -> re.Pattern[str]:
        longest_first = sorted(self._former_names, key=len, reverse=True)
        return re.compile(rf"\b(?:{'|'.join(map(re.escape, longest_first))})\b")

    @cached_property
    def _staying_tables(self) -> set[str]:
        return {model._meta.db_table for model in MoveDirection(self._target, self._source).routed_models()}

    # Comparing

    def _is_kept(self, old: Definition, model: type[Model], new: list[Definition] | None) -> bool:
        if any(self._is_equivalent(old, each) for each in (self._of_any_new_table if new is None else new)):
            return True
        if new is not None and self._can_compare(old, model):
            return False
        return declared.is_declared(old, model, self._source.alias)

    def _can_compare(self, old: Definition, model: type[Model]) -> bool:
        """Return whether this definition of the old table can be compared with those of the new table.

        It cannot if it is one that each engine writes in its own way, such as a column's identity or serial default.
        """
        if old.kind == "identity of the column" or declared.is_serial(old, declared.field_of(old, model)):
            return False
        if self._is_one_engine or old.kind in _KEYS:
            return True
        return declared.is_in_meta(old, model)

    def _is_equivalent(self, old: Definition, new: Definition) -> bool:
        if old.columns and old.kind in _KEYS and new.kind in _KEYS and set(old.columns) == set(new.columns):
            return True
        if old.columns and old.kind == "index" and new.kind in (*_KEYS, "index") and old.columns == new.columns:
            return True
        if old.kind != new.kind:
            return False
        if self._is_one_engine or old.kind == "foreign key":
            return old.text == new.text and (old.name == new.name or not old.kind.endswith(" of the column"))
        return old.kind in _PORTABLE_KINDS and old.name == new.name

    @cached_property
    def _of_any_new_table(self) -> list[Definition]:
        alias = self._target.alias
        return postgresql.of_any_new_table(alias) if connections[alias].vendor == "postgresql" else []

    # Describing

    def _describe(self, model: type[Model], lost: list[Definition], new: list[Definition] | None) -> Loss:
        first, table, target = lost[0], model._meta.db_table, self._target.alias
        namesakes = [each for each in new or () if (each.kind, each.name) == (first.kind, first.name)]
        differs = bool(namesakes) and self._is_one_engine and first.kind not in ("grant to the role", "row security")
        is_declared = declared.is_declared(first, model, self._source.alias)
        subject = " ".join(filter(None, ["The", first.kind, first.name, "of", table]))
        problem = f"{subject} {'differs' if differs else 'is missing'} in {target!r}"
        # If the new table has what the model declares, the model has decided.
        is_essential = any(each.importance is Importance.ESSENTIAL for each in lost) and not (is_declared and differs)
        if migration := self._unapplied_migration_with(first, table):
            problem, is_essential = f"{problem}, unless {migration} creates it there", False
        create_sql = self._create_sql(lost, namesakes if differs else [])
        return Loss(
            label=f"{table}.{first.name or first.kind.replace(' ', '_')}",
            problem=f"{problem}.",
            is_essential=is_essential,
            advice=self._advice(model, first, has_sql=bool(create_sql), is_declared=is_declared and not differs),
            create_sql=create_sql,
            drop_sql=() if is_declared else tuple(sql for each in lost for sql in each.drop_sql),
        )

    def _create_sql(self, lost: list[Definition], replaced: list[Definition]) -> tuple[str, ...]:
        if not self._is_one_engine or not all(each.create_sql for each in lost):
            return ()
        statements = [sql for each in replaced for sql in each.drop_sql]
        statements += [sql for each in lost for sql in each.create_sql]
        if lost[0].kind == "publication" and not self._is_first_of_publication(lost[0].name):
            statements = [sql for sql in statements if not sql.startswith("CREATE PUBLICATION")]
        return tuple(statements)

    def _is_first_of_publication(self, name: str) -> bool:
        """Return whether the target lacks this publication, and no earlier advice has created it."""
        is_first = name not in self._publications
        self._publications.add(name)
        return is_first

    @cached_property
    def _publications(self) -> set[str]:
        if not self._target.tables:
            return set()
        return {name for (name,) in fetch(self._target.alias, "SELECT pubname FROM pg_publication")}

    def _advice(self, model: type[Model], lost: Definition, *, has_sql: bool, is_declared: bool) -> str:
        target = self._target.alias
        when = ""
        if model._meta.db_table not in self._target.tables:
            command = "raft move" if model in self._returning else "migrate"
            when = f", once `manage.py {command}` has created the table"
        if has_sql:
            return f"To keep it, run this in {target!r}{when}:"
        if is_declared:
            return (
                "The new table has missed a migration. If it has none of your rows, drop it, and run "
                "`manage.py migrate` and `manage.py raft move` again."
            )
        if lost.kind in (*declared.NAMED_KINDS, "trigger") and not self._is_one_engine:
            return (
                f"To keep it, create one of that name in {target!r}{when}, or declare it in the model in an earlier "
                "release."
            )
        if lost.columns or lost.kind == "check constraint":
            return "To keep it, declare it in the model in an earlier release."
        if self._is_one_engine:
            return f"To keep it, give the new table the same definition{when}."
        return "To keep it, use the same engine for both databases."

    @cached_property
    def _returning(self) -> list[type[Model]]:
        return returning_models(self._direction)

    def _unapplied_migration_with(self, definition: Definition, table: str) -> str:
        """Name a migration that the target has yet to run, and whose code mentions this definition, or return ""."""
        if definition.kind.endswith(" of the column"):  # every CreateModel mentions the column
            words, texts = [table, definition.name], self._unapplied_sql
        elif definition.name:
            words, texts = [definition.name], self._unapplied_code
        else:
            words, texts = [table, *definition.kind.split()], self._unapplied_code
        patterns = [re.compile(rf"\b{re.escape(word)}\b", re.IGNORECASE) for word in words]
        return next((name for name, text in texts.items() if all(each.search(text) for each in patterns)), "")

    @cached_property
    def _unapplied_sql(self) -> dict[str, str]:
        """The SQL of each unapplied migration's RunSQL operations, by the migration's name."""
        return {name: sql for name, sql, _ in self._unapplied}

    @cached_property
    def _unapplied_code(self) -> dict[str, str]:
        """The code of each unapplied migration, by the migration's name.

        That is its SQL and, if it has operations other than Django's declarative ones, its source.
        """
        return {name: f"{sql} {source}" for name, sql, source in self._unapplied}

    @cached_property
    def _unapplied(self) -> list[tuple[str, str, str]]:
        loader = MigrationLoader(connections[self._target.alias] if self._target.tables else None)
        found = []
        for key, migration in sorted(loader.graph.nodes.items()):
            if key in (loader.applied_migrations or ()):
                continue
            operations = list(database_operations(migration.operations))
            sql, source = " ".join(_text_of(each.sql) for each in operations if isinstance(each, RunSQL)), ""
            if not all(type(each).__module__ in _DECLARATIVE_OPERATIONS for each in operations):
                with suppress(OSError):  # a project may be deployed without its source
                    source = inspect.getsource(inspect.getmodule(migration) or type(migration))
            found.append((str(migration), sql, source))
        return found


def _text_of(sql: object) -> str:
    """Flatten the `sql` of a RunSQL, which may be a list of statements with their parameters."""
    return " ".join(map(_text_of, sql)) if isinstance(sql, list | tuple) else str(sql)


def _order_of_creation(key: tuple[str, str]) -> tuple[int, str, str]:
    """Sort a kind and a name so that each definition comes after those that it may need."""
    kind, name = key
    return _FIRST_KINDS.index(kind) if kind in _FIRST_KINDS else len(_FIRST_KINDS), kind, name


def _is_given_up(old: Definition, model: type[Model], staying_tables: set[str]) -> bool:
    """Return whether nobody needs to be told that this definition stays behind."""
    field = declared.field_of(old, model)
    if old.kind == "foreign key":
        # E018 asks for a relation without a constraint, or for a plain field. That migration skips the old table.
        if field is not None and field.is_relation:
            return not field.db_constraint
        return old.is_deferred and referenced_table(old) in staying_tables  # Django's own keys are deferred
    if old.kind.endswith(" of the column") and field is None:  # refusals.py names the column itself
        return True
    return old.importance is Importance.IMPLICIT
