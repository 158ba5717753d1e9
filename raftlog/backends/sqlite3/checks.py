"""Finds the errors that are specific to SQLite, for raftlog.checks."""

import re
import sqlite3
from collections.abc import Iterator
from typing import Final, NamedTuple

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.sqlite3.features import DatabaseFeatures

from raftlog.apply.administration import administration_of
from raftlog.backends.sqlite3.sql import pragmas

# Few databases have a trigger or a virtual table.
lazy from raftlog.backends.sqlite3.schema import table_schema, virtual_tables

PRAGMA_SETTING: Final = re.compile(r"""\bPRAGMA\s+(?:\w+\.)?(\w+)\s*[=(]\s*['"]?([\w-]+)""", re.IGNORECASE)
# A single migration may switch these, but init_command would also switch them for the node's connection.
CONNECTION_DEFAULTS: Final = {"foreign_keys": pragmas.ON, "legacy_alter_table": pragmas.OFF}


class CheckFailure(NamedTuple):
    code: str  # such as "E016"
    message: str
    hint: str


def find_in_options(connection: BaseDatabaseWrapper) -> Iterator[CheckFailure]:
    """Yield the errors in the database's OPTIONS (E016) and in the version of SQLite (E017)."""
    alias, options = connection.alias, connection.settings_dict["OPTIONS"]
    for name, value in PRAGMA_SETTING.findall(str(options.get("init_command", "")).lower()):
        changes_default = name in CONNECTION_DEFAULTS and value not in CONNECTION_DEFAULTS[name]
        if pragmas.refusal(name, value) or changes_default:
            message = f"DATABASES[{alias!r}]['OPTIONS']['init_command'] sets PRAGMA {name} to {value}."
            yield CheckFailure("E016", message, "Remove that statement, because replication depends on this setting.")
    oldest = DatabaseFeatures.minimum_database_version
    if oldest and sqlite3.sqlite_version_info < oldest:
        needed = ".".join(map(str, oldest))
        message = f"This Python uses SQLite {sqlite3.sqlite_version}, but Django requires {needed} or newer."
        yield CheckFailure("E017", message, "Use a Python that is linked to a newer SQLite.")


def find_in_schema(connection: BaseDatabaseWrapper) -> Iterator[CheckFailure]:
    """Yield an error for each table whose triggers cannot be replicated (E019)."""
    alias = connection.alias
    # A replicated connection would load the whole engine, for every management command.
    with administration_of(connection).querying() as query:
        found = query(
            "SELECT 1 FROM main.sqlite_master WHERE type = 'trigger' OR sql LIKE 'CREATE VIRTUAL TABLE%' LIMIT 1"
        )
        refused = virtual_tables.read_virtual_tables(query).refused if found else {}
    for reason in refused.values():
        yield CheckFailure(
            "E019", f"In DATABASES[{alias!r}], {reason}. It cannot be replicated.", table_schema.FILL_OTHERWISE
        )
