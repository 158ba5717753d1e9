"""Finds those of raftlog's tables that this release cannot read, for example between an upgrade and `migrate`."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future
from typing import Final

from django.apps import apps
from django.db import DatabaseError, connections

from raftlog import parts
from raftlog.apply.administration import administration_of
from raftlog.apply.failures import is_damage, is_refusal
from raftlog.apply.metadata.tables import METADATA_TABLES
from raftlog.operations.status.conditions import HAS_LEADER, describe_condition
from raftlog.operations.status.migrations import UNREADABLE, applied_migrations
from raftlog.operations.status.report import ClusterReport
from raftlog.utils.redaction import error_without_values

CONDITION: Final = "unreadable_table"


def unreadable_tables(alias: str) -> list[str]:
    """Return the name of each such table, with the error. Reads this host's copy. Raises UNREADABLE."""
    applied = applied_migrations(alias)
    if not applied:
        return []
    connection, found = connections[alias], []
    with administration_of(connection).querying() as query:
        for table, sql in _queries({label for label, _ in applied}):
            try:
                with connection.wrap_database_errors:
                    query(sql)
            except DatabaseError as error:
                if not (is_refusal(error) or is_damage(error)):
                    raise
                found.append(f"{table} ({error_without_values(str(error))})")
    return found


def _queries(migrated_apps: set[str]) -> Iterator[tuple[str, str]]:
    """Yield each table that should exist by now, with a query that needs all of a model's columns."""
    for table in METADATA_TABLES:
        yield table, f"SELECT * FROM {table} LIMIT 1"
    for app in [apps.get_app_config("raftlog"), *parts.installed_apps()]:
        for model in app.get_models():
            if app.label in migrated_apps and model._meta.managed and not model._meta.proxy:
                table = model._meta.db_table
                # Without the table's name, SQLite would take a missing column for a string.
                columns = ", ".join(f'{table}."{field.column}"' for field in model._meta.local_concrete_fields)
                yield table, f"SELECT {columns} FROM {table} LIMIT 1"


def add_condition(report: ClusterReport, tables: Future[list[str]], timeout: float) -> None:
    """Add the result of unreadable_tables() to the report, unless this host is down for another reason."""
    if not any(row.up and row.node_id == report.here for row in report.members):
        return
    try:
        found = tables.result(timeout)
    except (TimeoutError, *UNREADABLE):  # the node reports a database that fails as a whole
        return
    if not found:
        return
    condition = describe_condition(CONDITION, report.here, detail=", ".join(found))
    report.conditions.append(condition)
    if report.exit_code == HAS_LEADER:
        report.exit_code = condition.exit_code
