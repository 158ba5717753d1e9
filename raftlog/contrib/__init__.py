"""Batteries: Django apps on top of the log, built only on what `import raftlog` offers to every project.

Put those that you want into INSTALLED_APPS ("raftlog.contrib.locks"), and run `migrate`.
The batteries share the helpers below, which any thread may call.
"""

from __future__ import annotations

import functools
import importlib
from collections.abc import Callable
from typing import Any

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, router

from raftlog.exceptions import NotMigrated


def public_names(package: str, **modules: tuple[str, ...]) -> tuple[list[str], Callable[[str], Any]]:
    """`__all__` and `__getattr__` of a battery: module -> the public names that it has.

    Each name is loaded at its first use, because models cannot be imported before Django's apps are ready.
    """
    module_of = {name: module for module, names in modules.items() for name in names}

    def load(name: str) -> Any:
        if name not in module_of:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        if apps.apps_ready:
            require_app(package)
        return getattr(importlib.import_module(f"{package}.{module_of[name]}"), name)

    return sorted(module_of), load


def require_app(package: str) -> None:
    """Raise ImproperlyConfigured unless the app `package` is in INSTALLED_APPS."""
    if not apps.is_installed(package):
        raise ImproperlyConfigured(f"add {package!r} to INSTALLED_APPS, and run `manage.py migrate`")


def require_tables(label: str) -> None:
    """Raise NotMigrated where this host's database lacks tables of the app with this label.

    A battery calls this where a command may be its first use of the tables. With an ENGINE of Django's own, a command
    on a missing table makes each node wait. In an open transaction nothing is checked: a proposal is refused there.
    """
    model = next(apps.get_app_config(label).get_models())
    connection = connections[router.db_for_write(model)]
    if not connection.in_atomic_block:
        _find_tables(label, connection.alias, str(connection.settings_dict["NAME"]))


@functools.lru_cache(maxsize=32)
def _find_tables(label: str, alias: str, database: str) -> None:
    """Raises NotMigrated. The cache remembers only calls that found all tables, so a later call looks again."""
    wanted = {model._meta.db_table for model in apps.get_app_config(label).get_models()}
    if missing := sorted(wanted - set(connections[alias].introspection.table_names())):
        raise NotMigrated(f"this host's database has no table {missing[0]}: run `manage.py migrate {label}`")
