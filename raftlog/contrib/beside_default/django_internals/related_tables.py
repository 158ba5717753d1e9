"""Lets a migration run although the two ends of a relation are in different databases.

Django asks the routers only about an operation's own model, and assumes that all related tables are beside it. The
migration's state is left as it is, so that a constraint which was created before a model moved is still dropped.
"""

import copy
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, Final

from django.db.backends.base import schema
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor as SQLiteSchemaEditor
from django.db.migrations import AlterField, RenameModel
from django.db.migrations.state import StateApps
from django.db.models import Model

from raftlog.django_internals.transactions import replacing_methods
from raftlog.utils.upstream import require

require(BaseDatabaseSchemaEditor, "table_sql", "_alter_field", "_alter_many_to_many")
require(SQLiteSchemaEditor, "_remake_table")
require(schema, "_related_non_m2m_objects")
require(RenameModel, "allow_migrate_model")

# Whether a model's table is in another database than the one with this alias.
type IsElsewhere = Callable[[type[Model], str], bool]

# While AlterField runs, the alias of its database.
_altered_alias: Final[ContextVar[str | None]] = ContextVar("raftlog_altered_alias", default=None)


def confine_to_own_tables(is_elsewhere: IsElsewhere) -> None:
    """Keep the schema editor and the migration operations to the tables of their own database. Call this once."""
    _omit_constraints(is_elsewhere)
    _split_alter_field(is_elsewhere)
    _split_rename_model(is_elsewhere)


def _omit_constraints(is_elsewhere: IsElsewhere) -> None:
    editor_class: Any = BaseDatabaseSchemaEditor
    table_sql, add_field, alter_field = editor_class.table_sql, editor_class.add_field, editor_class._alter_field

    @contextmanager
    def unconstrained(editor: Any, fields: Iterable[Any]) -> Iterator[None]:
        alias = editor.connection.alias
        across = [field for field in fields if _is_old_constraint(field) and is_elsewhere(field.related_model, alias)]
        for field in across:
            field.db_constraint = False
        try:
            yield
        finally:
            for field in across:
                field.db_constraint = True

    @wraps(table_sql)
    def table_sql_within_database(editor: Any, model: Any) -> Any:
        with unconstrained(editor, model._meta.local_fields):
            return table_sql(editor, model)

    @wraps(add_field)
    def add_field_within_database(editor: Any, model: Any, field: Any) -> Any:
        with unconstrained(editor, [field]):
            return add_field(editor, model, field)

    @wraps(alter_field)
    def alter_field_within_database(editor: Any, model: Any, old: Any, new: Any, *args: Any, **kwargs: Any) -> Any:
        with unconstrained(editor, [new]):
            return alter_field(editor, model, old, new, *args, **kwargs)

    editor_class.table_sql = table_sql_within_database
    editor_class.add_field = add_field_within_database
    editor_class._alter_field = alter_field_within_database


def _is_old_constraint(field: Any) -> bool:
    """Return whether this is a historical model's foreign key with a constraint. E018 covers the current models."""
    return getattr(field, "db_constraint", False) and isinstance(field.related_model._meta.apps, StateApps)


def _split_alter_field(is_elsewhere: IsElsewhere) -> None:
    """Make each database alter only its own referring columns when AlterField changes the type of a key."""
    forwards = AlterField.database_forwards  # the other direction calls it too
    find_referring = schema._related_non_m2m_objects  # type: ignore[attr-defined]

    @wraps(find_referring)
    def referring_within_database(old_field: Any, new_field: Any) -> Iterator[tuple[Any, Any]]:
        alias = _altered_alias.get()
        for old, new in find_referring(old_field, new_field):
            if alias is None or not is_elsewhere(new.related_model, alias):
                yield old, new

    @wraps(forwards)
    def forwards_within_database(operation: Any, app_label: str, editor: Any, from_state: Any, to_state: Any) -> None:
        alias = editor.connection.alias
        old_model, new_model = (each.apps.get_model(app_label, operation.model_name) for each in (from_state, to_state))
        with _altered_alias.set(alias):
            with _skipping_tables_elsewhere(editor, is_elsewhere, "_remake_table"):
                forwards(operation, app_label, editor, from_state, to_state)
            if is_elsewhere(new_model, alias) and new_model._meta.can_migrate(alias):
                old_field, new_field = (model._meta.get_field(operation.name) for model in (old_model, new_model))
                for old, new in referring_within_database(old_field, new_field):
                    if is_elsewhere(new.model, alias):  # the editor follows the keys within this database
                        _change_type(editor, old.field, new.field)

    schema._related_non_m2m_objects = referring_within_database  # type: ignore[attr-defined]
    AlterField.database_forwards = forwards_within_database  # type: ignore[method-assign,assignment]


def _change_type(editor: Any, old: Any, new: Any) -> None:
    """Give a foreign key's column the new type of its target.

    alter_field() would do nothing, because the definition of the foreign key itself has not changed.
    """
    before, after = old.db_parameters(editor.connection), new.db_parameters(editor.connection)
    if before != after:
        editor._alter_field(new.model, old, new, before["type"], after["type"], before, after)


def _split_rename_model(is_elsewhere: IsElsewhere) -> None:
    """Make both databases run RenameModel, each for its own tables. A many-to-many table has the model's name in it."""
    forwards = RenameModel.database_forwards  # the other direction calls it too

    @wraps(forwards)
    def forwards_within_database(operation: Any, app_label: str, editor: Any, from_state: Any, to_state: Any) -> None:
        alias = editor.connection.alias
        if is_elsewhere(to_state.apps.get_model(app_label, operation.new_name), alias):
            operation = copy.copy(operation)
            operation.allow_migrate_model = lambda alias, model: model._meta.can_migrate(alias)
        with _skipping_tables_elsewhere(editor, is_elsewhere, "alter_db_table", "alter_field", "_alter_many_to_many"):
            forwards(operation, app_label, editor, from_state, to_state)

    RenameModel.database_forwards = forwards_within_database  # type: ignore[method-assign,assignment]


@contextmanager
def _skipping_tables_elsewhere(editor: Any, is_elsewhere: IsElsewhere, *names: str) -> Iterator[None]:
    """Make the editor's methods with these names do nothing for a model of the other database."""

    def call_unless_elsewhere(method: Callable[..., None], model: Any, *args: Any, **kwargs: Any) -> None:
        is_temporary = not isinstance(model._meta.apps, StateApps)  # SQLite's copy of a table that it rebuilds
        if is_temporary or not is_elsewhere(model, editor.connection.alias):
            method(model, *args, **kwargs)

    methods = {name: partial(call_unless_elsewhere, getattr(editor, name)) for name in names if hasattr(editor, name)}
    with replacing_methods(editor, **methods):
        yield
