"""Finds those of raftlog's tables that this release cannot read, for example between an upgrade and `migrate`."""

import threading
from collections.abc import Iterator
from concurrent.futures import Future
from functools import partial
from typing import Final, NamedTuple

from django.apps import apps
from django.db import DatabaseError, connections

from raftlog import parts
from raftlog.apply.administration import administration_of
from raftlog.apply.failures import is_damage, is_refusal
from raftlog.apply.metadata.tables import METADATA_TABLES
from raftlog.operations.status.conditions import HAS_LEADER, describe_condition
from raftlog.operations.status.migrations import UNREADABLE, applied_migrations
from raftlog.operations.status.report import ClusterReport
from raftlog.raft.server.threads import in_background
from raftlog.utils import clock, forks
from raftlog.utils.redaction import error_without_values

CONDITION: Final = "unreadable_table"


class TableCheck(NamedTuple):
    """One call of unreadable_tables() in another thread."""

    tables: Future[list[str]]
    began_at: float  # by clock.monotonic()


_checks: dict[str, TableCheck] = {}  # the latest one for each alias
_lock = threading.Lock()  # protects `_checks`


def _forked() -> None:
    global _checks, _lock
    _checks, _lock = {}, threading.Lock()


forks.in_child(_forked)


def begin_check(alias: str) -> TableCheck:
    """Start a check, or return the one that is still running.

    A check waits for as long as a table is locked. If each report started another, a dashboard or a scraper would use
    up the connections of PostgreSQL's server.
    """
    forks.notice()
    with _lock:
        if alias not in _checks or _checks[alias].tables.done():
            tables = in_background("reads-tables", partial(unreadable_tables, alias))
            _checks[alias] = TableCheck(tables, clock.monotonic())
        return _checks[alias]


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


def add_condition(report: ClusterReport, check: TableCheck, timeout: float) -> None:
    """Add the result to the report, unless this host is down or the check takes more than `timeout` seconds in all."""
    if not any(row.up and row.node_id == report.here for row in report.members):
        return
    try:
        found = check.tables.result(max(0.0, check.began_at + timeout - clock.monotonic()))
    except (TimeoutError, *UNREADABLE):  # the node reports a database that fails as a whole
        return
    if not found:
        return
    condition = describe_condition(CONDITION, report.here, detail=", ".join(found))
    report.conditions.append(condition)
    if report.exit_code == HAS_LEADER:
        report.exit_code = condition.exit_code
