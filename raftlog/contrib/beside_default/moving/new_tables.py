"""Prepares the new tables: marks them as waiting, creates the missing ones, and notes what migrations put in them."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.apps import apps
from django.apps.registry import Apps
from django.db import connections
from django.db.migrations import RunSQL
from django.db.migrations.loader import MigrationLoader
from django.db.models import Model

from raftlog.contrib.beside_default.moving import old_tables, records
from raftlog.contrib.beside_default.moving.digest import count_in, digest_of_table
from raftlog.contrib.beside_default.moving.location import DatabaseView, MoveDirection
from raftlog.contrib.beside_default.moving.records import MIGRATING, Record, State
from raftlog.contrib.beside_default.moving.tables import owner_of
from raftlog.django_internals.migrations import database_operations


@contextmanager
def seeding(direction: MoveDirection, with_old_table: list[type[Model]]) -> Iterator[set[str]]:
    """Count what the block writes to the waiting tables as the rows of migrations. Yields the names of those tables."""
    old = {model._meta.db_table for model in with_old_table}
    marks = _mark_waiting(direction, old)
    try:
        yield {mark.table for mark in marks}
    finally:
        if marks:
            _note_seeds(direction.refreshed(), marks, old)


def _note_seeds(direction: MoveDirection, marks: list[Record], old: set[str]) -> None:
    source, target = direction
    # A move on another host may have finished meanwhile.
    created = [mark for mark in marks if mark.table in target.tables and mark.table in target.records.waiting]
    seeded = [mark._replace(detail=digest_of_table(target.alias, mark.table)) for mark in created]

    def is_needed(mark: Record) -> bool:
        """Return whether the mark must stay. Nobody needs to wait for a table that has never had a row."""
        table = mark.table
        return (
            bool(count_in(mark.detail)) or table not in old or source.was_used(table) or direction.is_forgotten(table)
        )

    records.replace(target.alias, {mark.table for mark in seeded}, [State.WAITING], list(filter(is_needed, seeded)))


def _mark_waiting(direction: MoveDirection, old: set[str]) -> list[Record]:
    """Mark the tables that wait for a move, and return the marks.

    The earlier marks count too, because another host's `default` may have an old table that this host's lacks.
    """
    target = direction.target
    tables = sorted((old | target.records.waiting.keys()) - target.records.leaving.keys())
    marks = [
        Record(State.WAITING, target.records.number_of(table) + 1, MIGRATING, table)
        for table in tables
        if target.is_waiting(table) or (table in old and _begins_to_wait(direction, table))
    ]
    departures = _forgotten_departures(direction, old.intersection(tables) - {mark.table for mark in marks})
    # A mark that the project's rows have ended goes, or the table would wait again once the project has emptied it.
    records.replace(target.alias, tables, [State.WAITING], [*marks, *departures])
    return marks


def _forgotten_departures(direction: MoveDirection, tables: set[str]) -> list[Record]:
    """Return the moves that a restored target lacks. Without them, the guard would serve its outdated rows."""
    source, target = direction
    return [
        latest
        for table in sorted(tables)
        if (latest := direction.latest_move(table)) and latest.has_arrived_in(source.alias)
        if target.records.number_of(table) < latest.number
    ]


def _begins_to_wait(direction: MoveDirection, table: str) -> bool:
    source, target = direction
    if table not in target.tables:
        return True
    if table in target.records.waiting or not (
        direction.database_with_rows(table) is source or direction.is_forgotten(table)
    ):
        return False
    # Without a move on record, the project may have used the new table and emptied it.
    return not (target.has_rows(table) if direction.latest_move(table) else target.was_used(table))


def create_missing(direction: MoveDirection, waiting: set[str], migrated: Apps) -> list[type[Model]]:
    """Create the tables that the applied migrations, whose models `migrated` has, skipped. Return their models."""
    alias = direction.target.alias
    if not waiting or not (absent := waiting - DatabaseView(alias).tables):
        return []
    unmigrated = MigrationLoader(None).unmigrated_apps  # `migrated` has their models without the relations
    missing = [
        apps.get_model(model._meta.label) if model._meta.app_label in unmigrated else model
        for model in migrated.get_models()  # each creates its many-to-many tables
        if model._meta.db_table in absent and model._meta.managed and not model._meta.proxy
    ]
    if missing:
        # A model that was renamed since its last move is on record under its former table.
        current = {model._meta.db_table for model in migrated.get_models(include_auto_created=True)}
        former = {table for database in direction for table in database.records.finished} - current
        with connections[alias].schema_editor() as editor:
            old_tables.free_names(direction, absent | former, migrated)
            for model in missing:
                editor.create_model(model)
    return missing


def drop_unused(alias: str, created: list[type[Model]]) -> None:
    """Undo create_missing() for a move that was refused or not confirmed."""
    if not created:
        return
    labels = {model._meta.label for model in created}  # these are the migrations' models
    models = apps.get_models(include_auto_created=True)
    tables = {model._meta.db_table for model in models if owner_of(model)._meta.label in labels}
    with connections[alias].schema_editor() as editor:
        for model in created:
            editor.delete_model(model)
    records.replace(alias, tables, [State.WAITING])


def describe_skipped_sql(alias: str, created: list[type[Model]]) -> str:
    """Name the applied migrations whose RunSQL the created tables may lack, or return ""."""
    if not created:
        return ""
    loader, labels = MigrationLoader(connections[alias]), {model._meta.app_label for model in created}
    names = [
        str(migration)
        for key, migration in sorted(loader.graph.nodes.items())
        if key in loader.applied_migrations and migration.app_label in labels
        if any(isinstance(each, RunSQL) for each in database_operations(migration.operations))
    ]
    if not names:
        return ""
    return (
        f"The new tables in {alias!r} were created from their models, without the RunSQL of {', '.join(names)}. "
        "`manage.py raft move` names what they lack of that, such as indexes or triggers, with the SQL that adds it."
    )
