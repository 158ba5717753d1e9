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

from raftlog.client.routing import routing_only
from raftlog.conf import current_settings
from raftlog.contrib.beside_default.moving import new_tables
from raftlog.contrib.beside_default.moving.location import LocalCopy, MoveDirection
from raftlog.contrib.beside_default.moving.returning import following_rows, returning_models
from raftlog.contrib.beside_default.moving.skipped_migrations import refuse_skipped_changes
from raftlog.contrib.beside_default.moving.tables import labels_of
from raftlog.django_internals.handlers import wrapping_queries
from raftlog.django_internals.migrations import database_operations
from raftlog.django_internals.testing import is_testing
from raftlog.sql.writes import may_write


@contextmanager
def around_migrate() -> Iterator[None]:
    """Wrap `migrate` for one database, and prepare the moves that its router calls for.

    The receivers of post_migrate are inside the block, so their rows count as those of migrations.
    """
    with routing_only(), ExitStack() as stack:

        def begin(*, sender: Any, using: str, apps: Apps, plan: list[tuple[Migration, bool]], **kwargs: Any) -> None:
            replicated = current_settings().database
            if sender.label != "raftlog" or is_testing() or using not in (DEFAULT_DB_ALIAS, replicated):
                return
            if using == DEFAULT_DB_ALIAS:
                refuse_skipped_changes(MoveDirection.to(replicated, LocalCopy), plan, apps)
            refuse_skipped_changes(MoveDirection.to(DEFAULT_DB_ALIAS, LocalCopy), plan, apps)
            if using == DEFAULT_DB_ALIAS:
                direction = MoveDirection.to(using, LocalCopy)  # migrating `default` needs no leader
                stack.enter_context(_seeding_once_written(replicated))
            else:
                direction = MoveDirection.to(using)
            stream = (kwargs.get("stdout") or sys.stdout) if kwargs["verbosity"] else None
            stack.enter_context(_preparing(direction, _with_old_table(direction, plan), apps, stream))

        pre_migrate.connect(begin)
        stack.callback(pre_migrate.disconnect, begin)
        yield


@contextmanager
def _seeding_once_written(alias: str) -> Iterator[None]:
    """Count the writes to `alias` as those of migrations, from the first one on.

    A receiver of post_migrate may write there in the run for `default`, which otherwise needs no leader.
    """
    has_written = False

    def begin_at_write(execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        nonlocal has_written
        if not has_written and may_write(sql, connections[alias]):
            has_written = True
            stack.enter_context(
                new_tables.seeding(MoveDirection.to(alias), [])
            )  # only the tables that are marked as waiting
        return execute(sql, *arguments)

    with ExitStack() as stack, wrapping_queries(connections[alias], begin_at_write):
        yield


def _with_old_table(direction: MoveDirection, plan: list[tuple[Migration, bool]]) -> list[type[Model]]:
    """Return the models whose rows are still in the source.

    If the source is down, raise CommandError only for a migration that creates a table, which would be served empty.
    """
    try:
        return direction.left_behind()
    except OperationalError as error:
        alias = direction.target.alias
        for migration, is_backwards in plan:
            if not is_backwards and _creates_table(migration, alias):
                raise CommandError(
                    f"{migration} creates a table in {alias!r} whose rows may still be in {direction.source.alias!r}, "
                    f"which cannot be read ({str(error).strip()}). Run this command again once it can."
                ) from error
        return []


def _creates_table(migration: Migration, alias: str) -> bool:
    return migration.app_label != "raftlog" and any(
        isinstance(each, CreateModel) and router.allow_migrate(alias, migration.app_label, model_name=each.name_lower)
        for each in database_operations(migration.operations)
    )


@contextmanager
def _preparing(
    direction: MoveDirection, old: list[type[Model]], migrated: Apps, stream: TextIO | None
) -> Iterator[None]:
    """Wrap a run of `migrate`, which marks and creates the new tables of the models that have an old one."""
    alias = direction.target.alias
    # On a new database, the migrations create every table, and no process can be using it yet.
    existing = {model._meta.label_lower for model in migrated.get_models(include_auto_created=True)}
    returning = [model for model in returning_models(direction) if model._meta.label_lower in existing] if old else []
    arriving = [model for model in old if model not in returning]
    with new_tables.seeding(direction, arriving) as waiting:
        absent = waiting - {model._meta.db_table for model in returning}
        _notify(stream, new_tables.describe_skipped_sql(alias, new_tables.create_missing(direction, absent, migrated)))
        with following_rows(direction, returning):
            yield
    _notify(stream, _reminder(direction.refreshed(), arriving))
    if returning:
        _notify(
            stream,
            f"The router sends these models to {alias!r}, but they have been moved from there to "
            f"{direction.source.alias!r}: {labels_of(returning)}. If this is the release from before that move, deploy "
            "the new one. To move them back, run `manage.py raft move`.",
        )


def _reminder(direction: MoveDirection, old: list[type[Model]]) -> str:
    """Return the sentence that names the models whose rows remain to be moved, or "".

    Old rows count even if the project has written to the new table, because nothing shows that it copied them.
    """
    waiting = direction.target.records.waiting if old else {}
    found = [
        model for model in old if model._meta.db_table in waiting or direction.source.has_rows(model._meta.db_table)
    ]
    if not found:
        return ""
    return (
        f"The router sends these models to {direction.target.alias!r}, but their tables and rows are still in "
        f"{direction.source.alias!r}, where they are no longer read: {labels_of(found)}. Run `manage.py raft move`."
    )


def _notify(stream: TextIO | None, text: str) -> None:
    if stream is not None and text:
        stream.write(color_style().NOTICE(text) + "\n")
        stream.flush()
