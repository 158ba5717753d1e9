"""Lets the checks that Django runs before a management command work without a node or a leader.

They only print warnings or stop the command, so a stale read is harmless. Django has no hook around them. `migrate`
loads the applied migrations elsewhere, with a fresh read.
"""

import contextlib
import functools

from raftlog.conf.platforms import UnsupportedPlatform
from raftlog.django_internals.management import wrap_checks, wrap_history_check
from raftlog.exceptions.database import DatabaseMissing
from raftlog.utils.staleness import local_reads


@functools.cache
def let_checks_read_locally() -> None:
    """Wrap the system checks, runserver's check for unapplied migrations, and makemigrations' consistency check."""
    wrap_checks(local_reads)
    # A new project runs makemigrations before its first node, which creates the database. Windows never has one.
    wrap_history_check(lambda: contextlib.suppress(DatabaseMissing, UnsupportedPlatform))
