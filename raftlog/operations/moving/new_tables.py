"""Prepares the new tables: records that they wait, creates the missing ones, and notes what migrations put in them."""

from collections.abc import Iterator
from contextlib import contextmanager

from django.apps import apps
from django.apps.registry import Apps
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.migrations import RunSQL
from django.db.migrations.loader import MigrationLoader
from django.db.models import Model

from raftlog.django_internals.migrations import database_operations
from raftlog.operations.moving import records
from raftlog.operations.moving.digest import digest_of_table
from raftlog.operations.moving.records import MIGRATING, WAITING, Record
from raftlog.operations.moving.sequences import last_key
from raftlog.operations.moving.tables import has_rows, tables_of


@contextmanager
def seeding(alias: str, with_old_table: list[type[Model]]) -> Iterator[set[str]]:
    """Count what the block writes to the waiting tables as the rows of migrations. Yields the names of those tables."""
    old = {model._meta.db_table for model in with_old_table}
    waiting = _mark_waiting(alias, old)
    try:
        yield waiting
    finally:
        for table in sorted(waiting & tables_of(alias)) if waiting else ():
            if table in old and not has_rows(alias, table) and _was_never_used(table):
                records.delete(alias, table)
            else:
                records.write(alias, Record(WAITING, digest_of_table(alias, table), table))


def _mark_waiting(alias: str, old: set[str]) -> set[str]:
    """Another host's `default` may have an old table that this host's lacks, so the records count too."""
    recorded, waiting = records.read(alias), set()
    for table in sorted(old | recorded.keys()):
        record = recorded.get(table)
        if not records.is_waiting(alias, table, record):
            if record is not None and record.state == WAITING:
                records.delete(alias, table)  # or the table would wait again once the project has emptied it
        elif record is not None or table not in tables_of(alias) or has_rows(DEFAULT_DB_ALIAS, table):
            records.write(alias, Record(WAITING, MIGRATING, table))
            waiting.add(table)
    return waiting


def _was_never_used(old_table: str) -> bool:
    return not has_rows(DEFAULT_DB_ALIAS, old_table) and not last_key(DEFAULT_DB_ALIAS, old_table)


def create_missing(alias: str, tables: set[str], migrated: Apps) -> list[type[Model]]:
    """Create the tables that the applied migrations, whose models `migrated` has, skipped. Returns their models."""
    if not tables or not (absent := tables - tables_of(alias)):
        return []
    unmigrated = MigrationLoader(None).unmigrated_apps  # `migrated` has their models without the relations
    missing = [
        apps.get_model(model._meta.label) if model._meta.app_label in unmigrated else model
        for model in migrated.get_models()  # each creates its many-to-many tables
        if model._meta.db_table in absent and model._meta.managed and not model._meta.proxy
    ]
    if missing:
        with connections[alias].schema_editor() as editor:
            for model in missing:
                editor.create_model(model)
    return missing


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
        "Repeat in a new migration what they need of that, such as indexes or triggers."
    )
