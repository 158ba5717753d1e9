"""Recognizes a second alias for the replicated database, such as one whose writes outlive a rollback on the first."""

import os
from collections.abc import Mapping
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections


def same_database(one: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    """Return whether two items of DATABASES, for the same vendor, are certain to name the same database."""
    is_named = bool(one.get("NAME") or one.get("OPTIONS")) and "memory:" not in str(one.get("NAME"))
    return is_named and _location(one) == _location(other)


def _location(database: Mapping[str, Any]) -> tuple[str, ...]:
    name, options = str(database.get("NAME") or ""), database.get("OPTIONS") or {}
    parts = [database.get("HOST"), database.get("PORT"), *map(options.get, ("service", "host", "port", "dbname"))]
    return (os.path.normpath(name), *(str(part or "") for part in parts))


def is_second_alias(alias: str, replicated: str) -> bool:
    """Return whether `alias` is another name for the database of the alias `replicated`."""
    if alias == replicated or not {alias, replicated} <= connections.settings.keys():
        return False
    if not same_database(connections.settings[alias], connections.settings[replicated]):
        return False
    own, first = connections[alias], connections[replicated]  # a test may have pointed these elsewhere
    return own.vendor == first.vendor and same_database(own.settings_dict, first.settings_dict)


def other_databases(replicated: str) -> list[str]:
    """Return the aliases of the project's databases that are not replicated. An alias may be left empty."""
    return [
        alias
        for alias, database in connections.settings.items()
        if alias != replicated
        and database["ENGINE"] != "django.db.backends.dummy"
        and not is_second_alias(alias, replicated)
    ]


def describe_databases(aliases: list[str]) -> str:
    """Return a phrase such as "DATABASES['default'] and DATABASES['logs']"."""
    return " and ".join(f"DATABASES[{alias!r}]" for alias in aliases)


def non_atomic_decorator(alias: str) -> str:
    """Return the decorator that exempts a view from ATOMIC_REQUESTS on this alias, for a message."""
    arguments = "" if alias == DEFAULT_DB_ALIAS else f"(using={alias!r})"
    return f"@transaction.non_atomic_requests{arguments}"
