"""Lets the checks that Django runs before a management command work without a node or a leader.

They only print warnings or stop the command, so a stale read is harmless. Django has no hook around them. `migrate`
loads the applied migrations elsewhere, with a fresh read.
"""

from __future__ import annotations

import functools

from django.core.management.base import BaseCommand
from django.db.migrations.loader import MigrationLoader

from raftlog.runtime.staleness import local_reads


@functools.cache
def let_checks_read_locally() -> None:
    """Wrap the system checks, runserver's check for unapplied migrations, and makemigrations' consistency check."""
    for owner, name in (
        (BaseCommand, "check"),
        (BaseCommand, "check_migrations"),
        (MigrationLoader, "check_consistent_history"),
    ):
        setattr(owner, name, local_reads()(getattr(owner, name)))
