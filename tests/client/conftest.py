"""Fixtures: a node without Raft with the warehouse's commands, and a replicated database with an inline log."""

from tests.backends.conftest import database, make_database, no_pause_by_chance
from tests.state_machine.conftest import nails, node, sqlite

__all__ = ["database", "make_database", "nails", "no_pause_by_chance", "node", "sqlite"]
