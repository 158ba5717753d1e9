"""Finds the migrations that the replicated database lacks.

These functions read this host's copy, and so need no node.
"""

import importlib.util
import pkgutil
from typing import Final

from django.apps import apps
from django.db import DatabaseError, connections, router
from django.db.migrations.exceptions import BadMigrationError, CircularDependencyError, NodeNotFoundError
from django.db.migrations.loader import MigrationLoader

from raftlog.apply.administration import administration_of
from raftlog.apply.failures import lacks_schema
from raftlog.conf.platforms import UnsupportedPlatform
from raftlog.utils.program import migrate_command

SHOWN: Final = 5  # migrations in a message
UNREADABLE: Final = (DatabaseError, UnsupportedPlatform)
BROKEN_MIGRATIONS: Final = (BadMigrationError, CircularDependencyError, NodeNotFoundError)  # `migrate` reports these

type Applied = set[tuple[str, str]]


def applied_migrations(alias: str) -> Applied | None:
    """Return the app and name of each applied migration, or None if `migrate` has never run. Raises UNREADABLE."""
    try:
        with administration_of(connections[alias]).querying() as query:
            has_answer = query("SELECT count(*) FROM django_migrations")  # none without a database file
            return set(query("SELECT app, name FROM django_migrations")) if has_answer else None
    except DatabaseError as error:
        if lacks_schema(error):
            return None
        raise


def may_have_unapplied(label: str, applied: Applied) -> bool:
    """Return whether the app has a migration file that is not among the applied migrations.

    Only the files' names are read, because importing all migrations of a project takes long.
    """
    package, _ = MigrationLoader.migrations_module(label)
    try:
        spec = importlib.util.find_spec(package) if package else None
    except ModuleNotFoundError:  # a parent package is missing, which `migrate` reports
        return False
    directories = (spec and spec.submodule_search_locations) or []
    return any((label, module.name) not in applied for module in pkgutil.iter_modules(directories))


def unapplied_migrations(alias: str) -> list[str]:
    """Return the names of the unapplied migrations, or [] if the database or the migrations cannot be read."""
    try:
        return find_unapplied(alias)
    except (*UNREADABLE, *BROKEN_MIGRATIONS):
        return []


def find_unapplied(alias: str) -> list[str]:
    """Return names such as "shop.0002_flag", first those of the apps that have tables there.

    Raises UNREADABLE and BROKEN_MIGRATIONS.
    """
    applied = applied_migrations(alias) or set()
    if not any(may_have_unapplied(app.label, applied) for app in apps.get_app_configs()):
        return []
    migrations = MigrationLoader(None, ignore_no_migrations=True).graph.nodes
    missing = [
        key
        for key, migration in migrations.items()
        if key not in applied and not (migration.replaces and applied.issuperset(map(tuple, migration.replaces)))
    ]
    return [".".join(key) for key in sorted(missing, key=lambda key: (not _has_tables(key[0], alias), key))]


def _has_tables(label: str, alias: str) -> bool:
    return any(router.allow_migrate_model(alias, model) for model in apps.get_app_config(label).get_models())


def describe_unapplied(alias: str, names: list[str]) -> str:
    """Name the migrations and the command that applies them, or return "" if there are none."""
    if not names:
        return ""
    count = "1 unapplied migration" if len(names) == 1 else f"{len(names)} unapplied migrations"
    listed = ", ".join(names[:SHOWN]) + (f" and {len(names) - SHOWN} more" if len(names) > SHOWN else "")
    return f"The replicated database has {count}: {listed}. Run `{migrate_command(alias)}`."
