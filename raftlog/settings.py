"""A settings module that adds raftlog to another one, for applications whose settings you cannot edit.

    DJANGO_SETTINGS_MODULE=raftlog.settings
    RAFTLOG_WRAPPED_SETTINGS=the.application.settings

This module makes the changes that the README describes. See docs/howto/packaged-applications.md.
"""

import os
import sys
from importlib import import_module
from typing import Any

from django.conf import LazySettings
from django.core.exceptions import AppRegistryNotReady, ImproperlyConfigured
from django.db.utils import load_backend

from raftlog.backends import ENGINES, RETRY_CONFLICTS, SERVICE_UNAVAILABLE
from raftlog.conf.aliases import same_database
from raftlog.conf.engines import ENGINE_BASE_SETTINGS
from raftlog.django_internals.handlers import forget_database_settings
from raftlog.parts import available_apps

_APPS = ("raftlog", *available_apps())  # so that all subcommands work
_POSTGIS = "django.contrib.gis.db.backends.postgis"


def _wrap(name: str) -> dict[str, Any]:
    if name in ("", __name__):
        raise ImproperlyConfigured(
            f"DJANGO_SETTINGS_MODULE is {__name__}, so set RAFTLOG_WRAPPED_SETTINGS to the application's own module."
        )
    module = import_module(name)
    found = {key: getattr(module, key) for key in dir(module) if key.isupper()}
    globals().update(found)  # a backend may read settings while the backend is imported
    apps = list(found.get("INSTALLED_APPS", []))
    for wanted in _APPS:
        if not any(app == wanted or app.startswith(f"{wanted}.apps.") for app in apps):
            apps.append(wanted)
    found["INSTALLED_APPS"] = apps
    middleware = list(found.get("MIDDLEWARE", []))
    retries = os.environ.get("RAFTLOG_RETRY_CONFLICTS", "").lower() in ("true", "yes", "on", "1")
    first = RETRY_CONFLICTS if retries or RETRY_CONFLICTS in middleware else SERVICE_UNAVAILABLE
    found["MIDDLEWARE"] = [first, *(name for name in middleware if name not in (first, SERVICE_UNAVAILABLE))]
    alias = os.environ.get("RAFTLOG_DATABASE") or found.get("RAFTLOG", {}).get("DATABASE", "default")
    databases = found.get("DATABASES", {})
    if alias not in databases:
        raise ImproperlyConfigured(f"{name} has no DATABASES[{alias!r}]. Set RAFTLOG_DATABASE to one of its aliases.")
    engine = databases[alias].get("ENGINE", "")
    if base_setting := ENGINE_BASE_SETTINGS.get(engine):
        found["RAFTLOG_WRAPPED_ENGINE"] = base = found.get(base_setting, "django.db.backends.postgresql")
        found[base_setting] = _replicated(base)
    else:
        found["RAFTLOG_WRAPPED_ENGINE"] = engine
        found["DATABASES"] = {
            name: {**each, "ENGINE": _replicated(engine)}
            if name == alias or (each.get("ENGINE") == engine and same_database(each, databases[alias]))
            else each
            for name, each in databases.items()
        }
    if silenced := os.environ.get("RAFTLOG_SILENCED_SYSTEM_CHECKS", "").replace(",", " ").split():
        found["SILENCED_SYSTEM_CHECKS"] = [*found.get("SILENCED_SYSTEM_CHECKS", []), *silenced]
    _change_replaced_settings(name, found, alias)
    return found


def _change_replaced_settings(name: str, found: dict[str, Any], alias: str) -> None:
    """Copy raftlog's settings into an object that has replaced django.conf.settings.

    Dynaconf puts its own object in the place of django.conf.settings, which never reads this module.
    """
    settings = sys.modules["django.conf"].settings
    if type(settings) is LazySettings:
        return
    for key in (
        "INSTALLED_APPS",
        "MIDDLEWARE",
        "DATABASES",
        "SILENCED_SYSTEM_CHECKS",
        "RAFTLOG_WRAPPED_ENGINE",
        *ENGINE_BASE_SETTINGS.values(),
    ):
        if key in found and hasattr(settings, "set"):
            settings.set(key, found[key], merge=False)
    if (engine := settings.DATABASES[alias]["ENGINE"]) != (wanted := found["DATABASES"][alias]["ENGINE"]):
        raise ImproperlyConfigured(
            f"{name} replaces django.conf.settings, and keeps the ENGINE {engine!r}, so nothing would be replicated. "
            f"Set ENGINE to {wanted!r} and add 'raftlog' to INSTALLED_APPS in the application's own configuration."
        )


def _replicated(engine: str) -> str:
    """Return the raftlog ENGINE that replaces `engine`. Raises ImproperlyConfigured if it cannot be replicated."""
    if engine in ENGINES or engine in ENGINES.values():
        return ENGINES.get(engine, engine)
    try:
        wrapper = load_backend(engine).DatabaseWrapper
    except AppRegistryNotReady:  # PostGIS's backend defines models, so it cannot be imported yet
        if _POSTGIS not in sys.modules:
            raise
        return f"{ENGINES[_POSTGIS]}.wrapped"
    finally:  # the backend may have read DATABASES through this object, which would keep the old ENGINE
        forget_database_settings()
    packages = [base.__module__.removesuffix(".base") for base in wrapper.__mro__]
    if set(packages) & set(ENGINES.values()):
        return engine
    stock = next((package for package in packages if package.startswith("django.")), engine)
    if stock not in ("django.db.backends.sqlite3", "django.db.backends.postgresql"):
        raise ImproperlyConfigured(
            f"ENGINE {engine!r} cannot be replicated. Configure the application to use SQLite or PostgreSQL."
        )
    return f"{ENGINES[stock]}.wrapped"


_wrapped = os.environ.get("RAFTLOG_WRAPPED_SETTINGS", "")
if _wrapped or os.environ.get("DJANGO_SETTINGS_MODULE") == __name__:  # tools may import this module to inspect it
    globals().update(_wrap(_wrapped))
