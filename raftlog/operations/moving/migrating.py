"""What `migrate` does about the old tables. A test run is left alone, because its other alias may be the real one."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, TextIO

from django.apps.registry import Apps
from django.core.management.color import color_style
from django.db import DEFAULT_DB_ALIAS
from django.db.migrations import Migration
from django.db.models.signals import pre_migrate

from raftlog.conf import load_settings
from raftlog.django_internals.testing import is_testing
from raftlog.operations.moving import guard, new_tables, records
from raftlog.operations.moving.skipped_migrations import refuse_skipped_changes
from raftlog.operations.moving.tables import has_rows, labels_of, left_behind


@contextmanager
def around_migrate() -> Iterator[None]:
    """The receivers of post_migrate are inside the block, so their rows count as those of migrations."""
    with guard.suspended(), ExitStack() as stack:

        def begin(*, sender: Any, using: str, apps: Apps, plan: list[tuple[Migration, bool]], **kwargs: Any) -> None:
            if sender.label != "raftlog" or is_testing():
                return
            alias = load_settings().database
            if using == DEFAULT_DB_ALIAS:
                refuse_skipped_changes(alias, plan, apps)
            elif using == alias:
                stream = (kwargs.get("stdout") or sys.stdout) if kwargs["verbosity"] else None
                stack.enter_context(_preparing(alias, apps, stream))

        pre_migrate.connect(begin)
        stack.callback(pre_migrate.disconnect, begin)
        yield


@contextmanager
def _preparing(alias: str, migrated: Apps, stream: TextIO | None) -> Iterator[None]:
    with new_tables.seeding(alias) as waiting:
        created = new_tables.create_missing(alias, waiting, migrated)
        _notify(stream, new_tables.describe_skipped_sql(alias, created))
        yield
    _notify(stream, _reminder(alias))


def _reminder(alias: str) -> str:
    """Old rows count even if the project has written to the new table, because nothing shows that it copied them."""
    old = {model._meta.db_table: model for model in left_behind(alias)}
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
