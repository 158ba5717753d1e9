"""What `runserver` prints about a step that the developer has yet to take."""

import sys

from django.core.management.color import color_style
from django.db import DEFAULT_DB_ALIAS, connections

from raftlog.backends.creation import is_test_database
from raftlog.conf import SettingsError, current_settings
from raftlog.operations.status.migrations import describe_unapplied, unapplied_migrations


def before_serving() -> None:
    """Print a notice if the replicated database has unapplied migrations.

    Nothing is printed for `default`, whose migrations Django checks itself.
    """
    alias = _replicated_alias()
    if alias is None or alias == DEFAULT_DB_ALIAS:
        return
    if text := describe_unapplied(alias, unapplied_migrations(alias)):
        sys.stdout.write(color_style().NOTICE(text) + "\n")
        sys.stdout.flush()


def _replicated_alias() -> str | None:
    """Return the replicated alias, or None in a test or if the settings are wrong, which a system check reports."""
    try:
        alias = current_settings().database
    except SettingsError:
        return None
    return alias if alias in connections.settings and not is_test_database(alias) else None
