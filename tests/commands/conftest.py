"""Fixtures: a replicated database, and a node without Raft with the warehouse's commands."""

import itertools

import pytest

import raftlog
from raftlog.apply.metadata.tables import IdempotencyKey
from raftlog.commands.registry import registry
from raftlog.commands.running import group
from tests.apply.conftest import database, nails, node, project_database, replicated_sqlite, sqlite
from tests.apply.warehouse.models import MODELS
from tests.backends import postgresql
from tests.backends.conftest import make_database, no_pause_by_chance
from tests.client.one_node import one_node, sqlite_settings
from tests.commands.caller import Caller
from tests.marks import LONG_POSTGRESQL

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


@pytest.fixture(params=["sqlite", LONG_POSTGRESQL])
def leader(request, tmp_path, django_db_blocker, monkeypatch):
    """A OneNode on each engine. A slow machine does not end its groups early.

    It has the newest feature version, unless the test also requests `older_hosts`.
    """
    monkeypatch.setattr(group, "GROUP_TIME", 60)
    settings = sqlite_settings(tmp_path) if request.param == "sqlite" else postgresql.settings(0)
    with django_db_blocker.unblock(), one_node(settings, *MODELS, IdempotencyKey) as made:
        if "older_hosts" not in request.fixturenames:
            made.raise_feature_version()
        yield made


@pytest.fixture
def older_hosts():
    """Keeps `leader` at the first feature version."""


@pytest.fixture
def caller(leader):
    return Caller(leader)


@pytest.fixture
def declare():
    """A replacement for `@command`, whose commands exist until the end of the test."""
    declared, numbers = [], itertools.count()

    def declaring(function, cron=None, **options):
        declared.append(raftlog.command(**{"name": f"test.{next(numbers)}"} | options)(function))
        declared[-1].cron = cron  # `@command` refuses it once Django has been set up
        return declared[-1]

    yield declaring
    for each in declared:
        registry.remove(each)
