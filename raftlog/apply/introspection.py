"""Checks on the calling thread's Django connection: whether a table exists and whether a transaction is open.

This module has no models, because backends are imported before Django's apps are loaded.
"""

from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.apply.administration import administration_of
from raftlog.django_internals.transactions import blocks_of_project, blocks_of_test_case


def has_table(connection: BaseDatabaseWrapper, name: str) -> bool:
    """Return whether the connection sees a table of this name."""
    return administration_of(connection).has_table(name)


def is_inside_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Return whether an atomic() block is open, other than those that Django's TestCase wraps around each test."""
    if not connection.in_atomic_block:
        return False
    return bool(blocks_of_project(connection)) or not blocks_of_test_case(connection)
