"""Fixtures for the tests of cache and sequences: a replicated database, and a node that applies commands to it."""

import pytest
from django.db import connection, connections

from raftlog.client import propose
from raftlog.client.node_log import NodeLog, log_replaced, use_log
from raftlog.client.transaction_log import InlineLog
from tests.apply.conftest import default_database
from tests.apply.node import OneNode
from tests.backends import postgresql as databases


def make_tables(*models):
    with connection.schema_editor() as editor:
        for model in models:
            editor.create_model(model)


@pytest.fixture
def node_file(tmp_path, django_db_blocker):
    """A file whose entries go to a node, such as a OneNode."""
    settings = {"ENGINE": "raftlog.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
    with django_db_blocker.unblock(), log_replaced("default", NodeLog()), default_database(settings):
        yield


@pytest.fixture
def inline(tmp_path, django_db_blocker):
    """raftlog's own backend on a file, with a log that applies at once."""
    settings = {"ENGINE": "raftlog.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
    settings["OPTIONS"] = {"init_command": "PRAGMA synchronous = OFF"}
    with django_db_blocker.unblock():
        use_log("default", InlineLog())
        with default_database(settings):
            yield
            connections.close_all()


@pytest.fixture
def postgresql(django_db_blocker):
    """raftlog's own backend on PostgreSQL, with a log that applies at once."""
    with django_db_blocker.unblock():
        use_log("default", InlineLog())
        with default_database(databases.settings(0)):
            yield
            connections.close_all()


@pytest.fixture
def node(node_file, monkeypatch):
    """A node without Raft. One thread applies each proposal of this process at once."""
    monkeypatch.setattr(propose, "ANSWER_GRACE", 0.0)
    before = propose._process.factory
    made = OneNode()
    propose.set_proposer_factory(lambda: made)
    yield made
    made.stop()
    propose.set_proposer_factory(before)
