"""For tests of client and middleware: one node without Raft over a replicated database.

The test's process is its application.
"""

import contextlib

from django.db import connections

from raftlog.client import propose
from raftlog.client.node_log import NodeLog, use_log
from tests.apply.conftest import default_database
from tests.apply.node import OneNode


def sqlite_settings(directory):
    return {
        "ENGINE": "raftlog.backends.sqlite3",
        "NAME": str(directory / "db.sqlite3"),
        "OPTIONS": {"init_command": "PRAGMA synchronous = OFF"},
    }


@contextlib.contextmanager
def one_node(settings, *models, **options):
    """Make the tables of these models, and yield the node."""
    use_log("default", NodeLog())
    with default_database(settings):
        made = OneNode(**options)
        propose.set_proposer_factory(lambda: made)
        try:
            if connections["default"].vendor == "postgresql":
                made.become_primary()
            with connections["default"].schema_editor() as editor:
                for model in models:
                    editor.create_model(model)
            made.settle()
            yield made
        finally:
            propose.set_proposer_factory(None)
            made.stop()
