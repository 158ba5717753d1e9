"""Fixtures: a replicated database with an inline log."""

from tests.backends.conftest import database, make_database

__all__ = ["database", "make_database"]
