"""Lets the checks that Django runs before a management command work without a node or a leader.

They only print warnings or stop the command, so a stale read is harmless. Django has no hook around them. `migrate`
loads the applied migrations elsewhere, with a fresh read.
"""

from __future__ import annotations

import contextlib
import functools
from typing import Any

from django.core.management.base import BaseCommand
from django.db.migrations.loader import MigrationLoader

from raftlog.conf.platforms import UnsupportedPlatform
from raftlog.exceptions.database import DatabaseMissing
from raftlog.utils.staleness import local_reads


@functools.cache
def let_checks_read_locally() -> None:
    """Wrap the system checks, runserver's check for unapplied migrations, and makemigrations' consistency check."""
    for owner, name in (
        (BaseCommand, "check"),
        (BaseCommand, "check_migrations"),
        (MigrationLoader, "check_consistent_history"),
    ):
        setattr(owner, name, local_reads()(getattr(owner, name)))
    check_history = MigrationLoader.check_consistent_history

    @functools.wraps(check_history)
    def check_history_if_any(loader: MigrationLoader, connection: Any) -> None:
        # A new project runs makemigrations before its first node, which creates the database. Windows never has one.
        with contextlib.suppress(DatabaseMissing, UnsupportedPlatform):
            check_history(loader, connection)

    MigrationLoader.check_consistent_history = check_history_if_any  # type: ignore[method-assign,assignment]
