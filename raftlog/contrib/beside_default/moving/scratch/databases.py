"""Names, creates and removes the scratch databases, and keeps the worker's aliases away from the real ones."""

import copy
import shutil
from pathlib import Path
from typing import Any, Final, NamedTuple, NoReturn

from django.db import DEFAULT_DB_ALIAS, Error, connections
from django.db.backends.dummy.base import DatabaseWrapper as DummyWrapper

from raftlog.backends.creation import InlineTestDatabases
from raftlog.conf import current_settings
from raftlog.conf.aliases import is_second_alias
from raftlog.contrib.beside_default.django_internals.maintenance import maintenance_cursor

VENDORS: Final = ("postgresql", "sqlite")


class OutsideScratch(Exception):
    """The worker was about to reach something real. The message says what, and continues "because it"."""


def migrated_aliases() -> tuple[str, str]:
    return DEFAULT_DB_ALIAS, current_settings().database


class ScratchDatabases(NamedTuple):
    directory: Path  # private to this run
    token: str  # random

    def name_for(self, alias: str) -> str:
        name = f"raftlog_dry_run_{self.token}_{migrated_aliases().index(alias)}"
        return str(self.directory / f"{name}.sqlite3") if connections[alias].vendor == "sqlite" else name

    def create(self, alias: str) -> None:
        """Create the alias's empty database. SQLite does so when it connects."""
        connection = connections[alias]
        if connection.vendor == "postgresql":
            with maintenance_cursor(connection) as cursor:
                cursor.execute(
                    f"CREATE DATABASE {self.name_for(alias)} {connection.creation.sql_table_creation_suffix()}"
                )

    def redirect_aliases(self) -> None:
        """Point the two aliases and their mirrors at the scratch databases, and all other aliases at nothing."""
        primaries = {alias: _primary_of(alias) for alias in connections if alias not in migrated_aliases()}
        disconnect()
        for alias in migrated_aliases():
            self._redirect(alias)
        for alias, primary in primaries.items():
            _replace(alias, primary)
        for connection in connections.all():
            if isinstance(connection.creation, InlineTestDatabases):
                connection.creation.isolate()

    def _redirect(self, alias: str) -> None:
        name = self.name_for(alias)
        for database in (connections.settings[alias], connections[alias].settings_dict):
            test = database["TEST"] | {"NAME": name, "MIRROR": None}
            if "DEPENDENCIES" in test:
                test["DEPENDENCIES"] = [each for each in test["DEPENDENCIES"] if each in migrated_aliases()]
            # These options would take precedence over NAME.
            options = {key: value for key, value in database["OPTIONS"].items() if key not in ("dbname", "database")}
            database.update(NAME=name, TEST=test, OPTIONS=options)

    def verify(self, alias: str) -> None:
        """Raise OutsideScratch unless the alias reaches its scratch database. A pooler may map any name to another."""
        connection = connections[alias]
        if connection.vendor == "postgresql":
            with connection.cursor() as cursor:
                cursor.execute("SELECT current_database()")
                [reached] = cursor.fetchone()
            if reached != self.name_for(alias):
                raise OutsideScratch(f"a connection to {self.name_for(alias)} reaches {reached}")

    def remove(self, aliases: list[str]) -> list[str]:
        """Remove the directory and these aliases' databases. Return a sentence for each database that may remain."""
        remaining = []
        for alias in aliases:
            if connections[alias].vendor != "postgresql":
                continue
            drop = f"DROP DATABASE IF EXISTS {self.name_for(alias)} WITH (FORCE)"
            try:
                with maintenance_cursor(connections[alias]) as cursor:
                    cursor.execute(drop)
            except Error as error:
                remaining.append(
                    f"A scratch database may remain on the server of {alias!r} ({str(error).strip()}). Run: {drop};"
                )
        shutil.rmtree(self.directory, ignore_errors=True)
        return remaining


def disconnect() -> None:
    for connection in connections.all(initialized_only=True):
        connection.close()
        if connection.settings_dict["OPTIONS"].get("pool") and hasattr(connection, "close_pool"):
            connection.close_pool()


def _primary_of(alias: str) -> str | None:
    """Return the migrated alias whose database this alias uses in a test run, if any."""
    mirrored = connections.settings[alias]["TEST"]["MIRROR"]
    return next((each for each in migrated_aliases() if each == mirrored or is_second_alias(alias, each)), None)


def _replace(alias: str, primary: str | None) -> None:
    """Change the alias's settings in place, because the project may hold its connection, or open one in a thread."""
    if primary is None:
        changes = {"ENGINE": "django.db.backends.dummy", "NAME": "", "OPTIONS": {}}
    else:
        changes = copy.copy(connections.settings[primary])
    test = connections.settings[alias]["TEST"] | {"MIRROR": primary}
    for database in (connections.settings[alias], connections[alias].settings_dict):
        database.update(changes, TEST=test)
    del connections[alias]
    if primary is None:
        connections[alias] = _OtherDatabase(connections.settings[alias], alias)


class _OtherDatabase(DummyWrapper):
    """A stub for a database that the move does not concern, and on whose server nothing is created."""

    def _refuse(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise OutsideScratch(f"uses DATABASES[{self.alias!r}], which has no scratch database")

    cursor = ensure_connection = schema_editor = _refuse
