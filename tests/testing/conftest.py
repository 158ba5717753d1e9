"""Databases with the warehouse's tables."""

from tests.apply.conftest import replicated_sqlite  # noqa: F401
