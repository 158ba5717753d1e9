"""What `migrate` and `runserver` print about a step that the developer has yet to take."""

from __future__ import annotations

import sys
from typing import Any, TextIO

from django.core.management.color import color_style
from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.backends.creation import is_test_database
from raftlog.conf import SettingsError, load_settings
from raftlog.operations.status.migrations import describe_unapplied, unapplied_migrations
from raftlog.operations.status.unmoved_models import describe_unmoved, unmoved_models


def after_migrate(*, using: str, verbosity: int, plan: object = None, **kwargs: Any) -> None:
    """Receiver of post_migrate, which `flush` sends too, but without a plan."""
    if verbosity and plan is not None and using == _replicated_alias():
        _notify(kwargs.get("stdout") or sys.stdout, describe_unmoved(using, unmoved_models(using)))


def before_serving() -> None:
    """Django itself checks the migrations of the default database."""
    alias = _replicated_alias()
    if alias is not None and alias != DEFAULT_DB_ALIAS:
        _notify(sys.stdout, describe_unapplied(alias, unapplied_migrations(alias)))


def _replicated_alias() -> str | None:
    """Return None in a test, and if the settings are wrong, which a system check reports."""
    try:
        alias = load_settings().database
    except SettingsError:
        return None
    return alias if alias in connections.settings and not is_test_database(alias) else None


def _notify(stream: TextIO, text: str) -> None:
    if text:
        stream.write(color_style().NOTICE(text) + "\n")
        stream.flush()
