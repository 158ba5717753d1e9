"""Checks that this app is installed and migrated, with errors that name the remedy. Thread-safe."""

import functools
import math
from typing import Final

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router

import raftlog
from raftlog.exceptions.commands import NotMigrated
from raftlog.utils.program import migrate_command

APP: Final = "raftlog.contrib.locks"


def require_app() -> None:
    """Raise ImproperlyConfigured unless this app is in INSTALLED_APPS."""
    if not apps.is_installed(APP):
        raise ImproperlyConfigured(f"add {APP!r} to INSTALLED_APPS, and run the `migrate` command")


def require_tables(label: str) -> None:
    """Raise NotMigrated if this host's database lacks any table of the app with this label.

    Call this wherever a command may be the first use of the tables, so that the error names the remedy and nothing is
    proposed. Nothing is checked in an open transaction, where a proposal is rejected anyway.
    """
    model = next(apps.get_app_config(label).get_models())
    connection = connections[router.db_for_write(model)]
    if not connection.in_atomic_block:
        _find_tables(label, connection.alias, str(connection.settings_dict["NAME"]))


@functools.lru_cache(maxsize=32)
def _find_tables(label: str, alias: str, database: str) -> None:
    """Raise NotMigrated if a table of the app is missing.

    Only successful calls are cached, so a failed check is repeated next time.
    """
    wanted = {model._meta.db_table for model in apps.get_app_config(label).get_models()}
    with raftlog.max_staleness(math.inf):  # tables that exist need no leader
        if not _missing(alias, wanted):
            return
    if missing := _missing(alias, wanted):
        advice = f"run `{migrate_command(alias, label)}`"
        raise NotMigrated(f"this host's database has no table {missing[0]}: {advice}")


def _missing(alias: str, tables: set[str]) -> list[str]:
    """Return those of `tables` that the database lacks.

    On PostgreSQL, unlisted tables are looked up again by name, because django-tenants lists only the tables of the
    current tenant, although queries also find the shared ones.
    """
    connection = connections[alias]
    unlisted = sorted(tables - set(connection.introspection.table_names()))
    if not unlisted or connection.vendor != "postgresql":
        return unlisted
    with connection.cursor() as cursor:
        cursor.execute("SELECT name FROM unnest(%s::text[]) AS name WHERE to_regclass(name) IS NULL", [unlisted])
        return [name for (name,) in cursor.fetchall()]
