"""Writes the apps of the measured project."""

from pathlib import Path
from typing import Final

MIGRATING_APPS: Final = [f"history{number}" for number in range(10)]
LOCAL_TABLES: Final = 20
MIGRATION: Final = """
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = {dependencies}
    operations = [migrations.{operation}]
"""
MODEL: Final = """
class Model{number}(Base):
    text = models.TextField()
"""
BASE: Final = """
from django.conf import settings
from django.db import models

Base = models.Model
if "raftlog" in settings.INSTALLED_APPS and __package__ in settings.REPLICATED_APPS:
    from raftlog.models import ReplicatedModel as Base
"""


def write_migrating_apps(project: Path, migrations: int) -> list[str]:
    """Write apps that have about this many migrations in total, and return their names.

    Each migration follows its namesake in the previous app, so the databases have to wait for each other.
    """
    for position, app in enumerate(MIGRATING_APPS):
        _write_app(project / app, models=1)
        package = project / app / "migrations"
        package.mkdir()
        (package / "__init__.py").touch()
        for number in range(migrations // len(MIGRATING_APPS) + 1):
            dependencies = [(app, f"step{number - 1}")] if number else []
            if number and position:
                dependencies.append((MIGRATING_APPS[position - 1], f"step{number}"))
            text = MIGRATION.format(dependencies=dependencies, operation=_operation(number))
            (package / f"step{number}.py").write_text(text)
    return MIGRATING_APPS


def write_tested_apps(project: Path, tables: int) -> list[str]:
    _write_app(project / "large_app", tables)
    _write_app(project / "small_app", LOCAL_TABLES)
    return ["large_app", "small_app"]


def _write_app(directory: Path, models: int) -> None:
    directory.mkdir(parents=True)
    (directory / "__init__.py").touch()
    (directory / "models.py").write_text(BASE + "".join(MODEL.format(number=number) for number in range(models)))


def _operation(number: int) -> str:
    if number == 0:
        return "CreateModel('Model0', [('id', models.BigAutoField(primary_key=True)), ('text', models.TextField())])"
    if number % 9 == 1:
        return "RunPython(lambda apps, editor: None)"
    if number % 3 == 0:
        return f"RemoveField('Model0', 'number{number - 1}')"
    return f"AddField('Model0', 'number{number}', models.IntegerField(null=True))"
