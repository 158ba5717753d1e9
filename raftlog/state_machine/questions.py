"""Checks on the calling thread's Django connection: whether a table exists and whether a transaction is open.

This module has no models, because backends are imported before Django's apps are loaded.
"""

from __future__ import annotations

from typing import Final

from django.db.backends.base.base import BaseDatabaseWrapper

_HAS_TABLE: Final = {
    "sqlite": "SELECT count(*) FROM sqlite_master WHERE name = %s",
    "postgresql": "SELECT to_regclass(%s) IS NOT NULL",
}


def has_table(connection: BaseDatabaseWrapper, name: str) -> bool:
    """Whether the connection sees a table of this name."""
    with connection.cursor() as cursor:
        cursor.execute(_HAS_TABLE[connection.vendor], [name])
        return bool(cursor.fetchone()[0])


def is_inside_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Whether an atomic() block is open, other than those that Django's TestCase wraps around each test."""
    if not connection.in_atomic_block:
        return False
    blocks = connection.atomic_blocks
    return not blocks or not all(block._from_testcase for block in blocks)  # type: ignore[attr-defined]
