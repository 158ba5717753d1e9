"""Fixtures: a node without Raft with the warehouse's commands, and a replicated database with an inline log."""

from tests.apply.conftest import nails, node, sqlite
from tests.backends.conftest import database, make_database, no_pause_by_chance

__all__ = ["database", "make_database", "nails", "no_pause_by_chance", "node", "sqlite"]
