"""Fixtures: one node without Raft, on SQLite (`node`), or on SQLite and PostgreSQL in turn (`any_node`)."""

import pytest

from raftlog.contrib.feed import reader as reading
from tests.backends import postgresql
from tests.client.one_node import one_node, sqlite_settings
from tests.contrib.feed.models import MODELS
from tests.marks import LONG_POSTGRESQL


@pytest.fixture(autouse=True)
def _models(monkeypatch):
    monkeypatch.setattr(reading, "models_by_table", lambda: {model._meta.db_table: model for model in MODELS})


@pytest.fixture
def node(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), one_node(sqlite_settings(tmp_path), *MODELS) as made:
        yield made


@pytest.fixture(params=["sqlite", LONG_POSTGRESQL])
def any_node(request, tmp_path, django_db_blocker):
    settings = sqlite_settings(tmp_path) if request.param == "sqlite" else postgresql.settings(0)
    with django_db_blocker.unblock(), one_node(settings, *MODELS) as made:
        yield made
