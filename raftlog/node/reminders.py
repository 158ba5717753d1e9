"""What `migrate` and `runserver` print about a step that the developer has yet to take."""

from __future__ import annotations

import sys
from typing import Any, TextIO

from django.core.management.color import color_style
from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.backends.creation import is_test_database
from raftlog.conf import SettingsError, load_settings
from raftlog.operations.status.migrations import describe_unapplied, unapplied_migrations


def after_migrate(*, using: str, verbosity: int, plan: object = None, **kwargs: Any) -> None:
    """Receiver of post_migrate, which `flush` sends too, but without a plan."""
    if verbosity and plan is not None:
        _name_unapplied(kwargs.get("stdout") or sys.stdout, handled_alias=using)


def before_serving() -> None:
    """Django itself checks the migrations of the default database."""
    _name_unapplied(sys.stdout, handled_alias=DEFAULT_DB_ALIAS)


def _name_unapplied(stream: TextIO, handled_alias: str) -> None:
    try:
        alias = load_settings().database
    except SettingsError:
        return  # a system check reports that
    if alias == handled_alias or alias not in connections.settings or is_test_database(alias):
        return
    if text := describe_unapplied(alias, unapplied_migrations(alias)):
        stream.write(color_style().NOTICE(text) + "\n")
        stream.flush()
