"""The tables of the programs. They are few and small, so that clients often meet."""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from django.apps.registry import Apps
from django.db import connection, models, transaction
from django.db.migrations.state import ModelState, ProjectState

from tests.differential.steps import APP

_FIELDS: Final[dict[str, dict[str, models.Field]]] = {
    "Item": {"name": models.TextField(unique=True), "count": models.IntegerField(default=0)},
    "Note": {"item": models.ForeignKey(f"{APP}.Item", models.CASCADE)},
    "Event": {"text": models.TextField()},
    "Sale": {"amount": models.IntegerField()},
}
_RAW: Final = (
    "CREATE TABLE plain (id INTEGER PRIMARY KEY, value INTEGER)",  # without AUTOINCREMENT, SQLite reuses keys
    "CREATE TRIGGER sold AFTER INSERT ON sale BEGIN INSERT INTO event (text) VALUES ('sale ' || NEW.id); END",
)
TABLES: Final = ("note", "item", "event", "sale", "plain")


def _registry() -> Apps:
    """A registry of their own keeps the models out of the test project."""
    state = ProjectState()
    for name, fields in _FIELDS.items():
        key = ("id", models.BigAutoField(primary_key=True))
        state.add_model(ModelState(APP, name, [key, *fields.items()], {"db_table": name.lower()}))
    return state.apps


def values(instance: models.Model) -> str:
    return repr(tuple(getattr(instance, field.attname) for field in instance._meta.concrete_fields))


def saved(instance: models.Model, **changes: Any) -> models.Model:
    for name, value in changes.items():
        setattr(instance, name, value)
    instance.save()
    return instance


def atomically(function: Any) -> Any:
    with transaction.atomic():
        return function()


_apps = _registry()
MODELS: Final = {name: _apps.get_model(APP, name) for name in _FIELDS}
for _model in MODELS.values():
    _model.__repr__ = values
NAMES: Final = MODELS | {"F": models.F, "atomic": transaction.atomic, "atomically": atomically, "saved": saved}


def create() -> None:
    with connection.schema_editor() as editor:
        for model in MODELS.values():
            editor.create_model(model)
        for statement in _RAW:
            editor.execute(statement)


def reset() -> None:
    """Restore the rows and counters that every program starts with."""
    with transaction.atomic(), connection.cursor() as cursor:
        for table in TABLES:
            cursor.execute(f"DELETE FROM {table}")
            cursor.execute("DELETE FROM sqlite_sequence WHERE name = %s", [table])
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO item (id, name, count) VALUES (1, 'a', 0), (2, 'b', 0)")


def contents(path: Path) -> tuple[str, ...]:
    """The rows of each table, and the counter from which it takes its next key."""
    with closing(sqlite3.connect(path)) as raw:
        counters = dict(raw.execute("SELECT name, seq FROM sqlite_sequence"))
        return tuple(
            f"{table} has {raw.execute(f'SELECT * FROM {table} ORDER BY id').fetchall()}, "
            f"counter {counters.get(table, 0)}"
            for table in TABLES
        )
