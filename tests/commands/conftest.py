"""Fixtures: a replicated database, and a node without Raft with the warehouse's commands."""

from tests.apply.conftest import database, nails, node, project_database, replicated_sqlite, sqlite
from tests.backends.conftest import make_database, no_pause_by_chance

__all__ = [
    "database",
    "make_database",
    "nails",
    "no_pause_by_chance",
    "node",
    "project_database",
    "replicated_sqlite",
    "sqlite",
]
