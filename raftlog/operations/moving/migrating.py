"""What `migrate` does about the old tables. A test run is left alone, because its other alias may be the real one."""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, TextIO

from django.apps.registry import Apps
from django.core.management.base import CommandError
from django.core.management.color import color_style
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections, router
from django.db.migrations import CreateModel, Migration
from django.db.models import Model
from django.db.models.signals import pre_migrate

from raftlog.conf import current_settings
from raftlog.django_internals.handlers import wrapping_queries
from raftlog.django_internals.migrations import database_operations
from raftlog.django_internals.testing import is_testing
from raftlog.operations.moving import guard, new_tables, records
from raftlog.operations.moving.skipped_migrations import refuse_skipped_changes
from raftlog.operations.moving.tables import has_rows, labels_of, left_behind
from raftlog.sql.writes import may_write


@contextmanager
def around_migrate() -> Iterator[None]:
    """The receivers of post_migrate are inside the block, so their rows count as those of migrations."""
    with guard.suspended(), ExitStack() as stack:

        def begin(*, sender: Any, using: str, apps: Apps, plan: list[tuple[Migration, bool]], **kwargs: Any) -> None:
            if sender.label != "raftlog" or is_testing():
                return
            alias = current_settings().database
            if using == DEFAULT_DB_ALIAS:
                refuse_skipped_changes(alias, plan, apps)
                stack.enter_context(_seeding_once_written(alias))
            elif using == alias:
                stream = (kwargs.get("stdout") or sys.stdout) if kwargs["verbosity"] else None
                stack.enter_context(_preparing(alias, _with_old_table(alias, plan), apps, stream))

        pre_migrate.connect(begin)
        stack.callback(pre_migrate.disconnect, begin)
        yield


@contextmanager
def _seeding_once_written(alias: str) -> Iterator[None]:
    """A receiver of post_migrate may write to `alias` in the run for `default`, which otherwise needs no leader."""
    has_written = False

    def begin_at_write(execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        nonlocal has_written
        if not has_written and may_write(sql, connections[alias]):
            has_written = True
            stack.enter_context(new_tables.seeding(alias, []))  # only the tables that are recorded as waiting
        return execute(sql, *arguments)

    with ExitStack() as stack, wrapping_queries(connections[alias], begin_at_write):
        yield


def _with_old_table(alias: str, plan: list[tuple[Migration, bool]]) -> list[type[Model]]:
    """Only a new table needs `default`, because it would be served without its old rows. Raises CommandError."""
    try:
        return left_behind(alias)
    except OperationalError as error:
        for migration, is_backwards in plan:
            if not is_backwards and _creates_table(migration, alias):
                raise CommandError(
                    f"{migration} creates a table in {alias!r} whose rows may still be in 'default', which cannot be "
                    f"read ({str(error).strip()}). Run this command again once it can."
                ) from error
        return []


def _creates_table(migration: Migration, alias: str) -> bool:
    return migration.app_label != "raftlog" and any(
        isinstance(each, CreateModel) and router.allow_migrate(alias, migration.app_label, model_name=each.name_lower)
        for each in database_operations(migration.operations)
    )


@contextmanager
def _preparing(alias: str, old: list[type[Model]], migrated: Apps, stream: TextIO | None) -> Iterator[None]:
    with new_tables.seeding(alias, old) as waiting:
        created = new_tables.create_missing(alias, waiting, migrated)
        _notify(stream, new_tables.describe_skipped_sql(alias, created))
        yield
    _notify(stream, _reminder(alias, old))


def _reminder(alias: str, models: list[type[Model]]) -> str:
    """Old rows count even if the project has written to the new table, because nothing shows that it copied them."""
    old = {model._meta.db_table: model for model in models}
    waiting = {table for table, each in records.read(alias).items() if each.state == records.WAITING} if old else set()
    found = [model for table, model in old.items() if table in waiting or has_rows(DEFAULT_DB_ALIAS, table)]
    if not found:
        return ""
    return (
        f"These models are now replicated in {alias!r}, but their tables and rows are still in 'default', where they "
        f"are no longer read: {labels_of(found)}. Run `manage.py raft move`."
    )


def _notify(stream: TextIO | None, text: str) -> None:
    if stream is not None and text:
        stream.write(color_style().NOTICE(text) + "\n")
        stream.flush()
