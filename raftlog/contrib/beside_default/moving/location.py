"""Decides which of the two databases has a table's rows.

The latest finished move decides, whichever database has recorded it. A table that has never moved has its rows where
it exists and, if it exists in both, where it is not empty.
"""

from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

from django.apps import apps
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections, router
from django.db.backends.utils import truncate_name
from django.db.models import Model

from raftlog.apply.administration import administration_of
from raftlog.conf import current_settings
from raftlog.conf.aliases import is_second_alias
from raftlog.contrib.beside_default.migrating.tables import is_elsewhere
from raftlog.contrib.beside_default.moving import records
from raftlog.contrib.beside_default.moving.digest import count_in, digest_of_table
from raftlog.contrib.beside_default.moving.records import MIGRATING, Record, Records
from raftlog.contrib.beside_default.moving.tables import count_rows, has_rows, is_movable, owner_of
from raftlog.operations.key_sequences import last_key
from raftlog.utils.staleness import local_reads

CONNECT_TIMEOUT: Final = 3  # seconds for which the first query of a local model may wait for the replicated server
_NO_ENGINE: Final = "django.db.backends.dummy"  # Django allows an empty DATABASES["default"]


class DatabaseView:
    """One of the two databases, as it was when it was first asked. Make a new one after a change."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self._is_waiting: dict[str, bool] = {}

    @cached_property
    def _contents(self) -> tuple[Records, set[str]]:
        """Read the move records, and then the table names.

        The order matters. Suppose that move 1 finishes between the two reads, and `migrate` then marks the table as
        waiting. With the old records, the mark gets number 1 and is ignored, because that move has finished. In the
        other order it would get number 2, and the filled table would wait for a move again.
        """
        if not _exists(self.alias):
            return Records(), set()
        return records.read(self.alias), set(connections[self.alias].introspection.table_names())

    @property
    def records(self) -> Records:
        return self._contents[0]

    @property
    def tables(self) -> set[str]:
        return self._contents[1]

    def is_waiting(self, table: str) -> bool:
        """Return whether the table is marked as waiting, and has no rows but those of migrations."""
        if table not in self._is_waiting:
            mark = self.records.waiting.get(table)
            self._is_waiting[table] = mark is not None and (table not in self.tables or self._is_as_marked(mark))
        return self._is_waiting[table]

    def _is_as_marked(self, mark: Record) -> bool:
        return mark.detail == MIGRATING or (
            count_in(mark.detail) == count_rows(self.alias, mark.table)  # avoids the digest of a large table
            and mark.detail == digest_of_table(self.alias, mark.table)
        )

    def table_with_rows(self, table: str) -> str | None:
        """Return the name under which this database may have the project's rows. An unfinished move has changed it."""
        if leaving := self.records.leaving.get(table):
            table = self.retired_name(leaving)
        return table if table in self.tables and not self.is_waiting(table) else None

    def retired_name(self, leaving: Record) -> str:
        suffix = leaving.detail.partition(".")[0]
        return truncate_name(f"{leaving.table}_{suffix}", connections[self.alias].ops.max_name_length())

    def has_rows(self, table: str) -> bool:
        name = self.table_with_rows(table)
        return name is not None and has_rows(self.alias, name)

    def was_used(self, table: str) -> bool:
        """Return whether the project has rows in the table, or has deleted some whose keys must not be issued again."""
        name = self.table_with_rows(table)
        return name is not None and (has_rows(self.alias, name) or bool(last_key(self.alias, name)))


class LocalCopy(DatabaseView):
    """This host's copy of the replicated database, which needs no leader. It is empty if it cannot be read."""

    @cached_property
    def _contents(self) -> tuple[Records, set[str]]:
        """Read both over a separate connection, which creates no file and leaves the caller's transaction as it is."""
        administration = administration_of(connections[self.alias])
        try:
            with administration.querying(connect_timeout=CONNECT_TIMEOUT) as query:
                names = query(f"SELECT name FROM django_migrations WHERE app = '{records.APP}' ORDER BY id")
                return Records(name for (name,) in names), {name for _, name in administration.project_tables(query)}
        except DatabaseError:
            return Records(), set()

    def _is_as_marked(self, mark: Record) -> bool:
        with local_reads():
            return super()._is_as_marked(mark)

    def has_rows(self, table: str) -> bool:
        with local_reads():
            return super().has_rows(table)

    def was_used(self, table: str) -> bool:
        with local_reads():
            return super().was_used(table)


def _exists(alias: str) -> bool:
    """Return whether the database exists. `default` may be missing, or be a second alias of the replicated one."""
    if alias != DEFAULT_DB_ALIAS:
        return True
    default = connections[alias]
    if default.settings_dict["ENGINE"] == _NO_ENGINE or is_second_alias(alias, current_settings().database):
        return False
    name = str(default.settings_dict["NAME"])
    return default.vendor != "sqlite" or name.startswith("file:") or Path(name).exists()  # connecting would create it


class MoveDirection(NamedTuple):
    """The direction of a move."""

    source: DatabaseView
    target: DatabaseView

    @classmethod
    def to(cls, alias: str, replicated: type[DatabaseView] = DatabaseView) -> MoveDirection:
        """Return the direction to `alias`. `replicated` is the class that reads the replicated database."""
        sides = DatabaseView(DEFAULT_DB_ALIAS), replicated(current_settings().database)
        return cls(*reversed(sides)) if alias == DEFAULT_DB_ALIAS else cls(*sides)

    def refreshed(self) -> MoveDirection:
        return MoveDirection(*(type(database)(database.alias) for database in self))

    def database_with_rows(self, table: str) -> DatabaseView | None:
        """Return the database that has the table's rows, or None if nothing tells."""
        present = [database for database in self if database.table_with_rows(table)]
        if latest := self.latest_move(table):
            # The record has outlived its table if the model was deleted, or if that database was restored.
            present = [database for database in present if latest.has_arrived_in(database.alias)] or present
        if len(present) > 1:
            present = [database for database in present if database.has_rows(table)]
        return present[0] if len(present) == 1 else None

    def latest_move(self, table: str) -> Record | None:
        moves = [database.records.finished[table] for database in self if table in database.records.finished]
        return max(moves, key=lambda record: record.number, default=None)

    def next_number(self, table: str) -> int:
        """Return the number of the table's next move. Either database may have been restored."""
        return max(database.records.number_of(table) for database in self) + 1

    def routed_models(self) -> list[type[Model]]:
        """Return the models that the routers send to the target, sorted by label."""
        models = filter(is_movable, apps.get_models(include_auto_created=True))
        return sorted((model for model in models if target_of(model) == self.target.alias), key=_label)

    def left_behind(self) -> list[type[Model]]:
        """Return the target's models that still have an old table, or whose move the target has forgotten."""
        return [
            model
            for model in self.routed_models()
            if self.has_old_table(model._meta.db_table) or self.is_forgotten(model._meta.db_table)
        ]

    def is_forgotten(self, table: str) -> bool:
        """Return whether only the source records the latest move to the target, which must have been restored since."""
        latest = self.latest_move(table)
        has_arrived = latest is not None and latest.has_arrived_in(self.target.alias)
        return has_arrived and self.target.records.number_of(table) < self.source.records.number_of(table)

    def has_old_table(self, table: str) -> bool:
        """Return whether the source has a table that a move must retire.

        Its mere existence is not enough, because `migrate` without the router may have given the replicated database a
        table of each local model.
        """
        if not self.source.table_with_rows(table):
            return False
        is_known = self.source.alias == DEFAULT_DB_ALIAS or table in self.source.records.leaving
        return is_known or self.latest_move(table) is not None or self.database_with_rows(table) is self.source


def target_of(model: type[Model]) -> str | None:
    """Return the alias in which the routers want the model's table, or None if that is a third one."""
    if is_elsewhere(model, DEFAULT_DB_ALIAS):
        return current_settings().database
    is_local = router.allow_migrate_model(DEFAULT_DB_ALIAS, owner_of(model))
    return DEFAULT_DB_ALIAS if is_local else None


def _label(model: type[Model]) -> str:
    return model._meta.label
