"""For the tests of locks: a database with their tables, and a node of one server whose log time goes with real time."""

import contextlib

import pytest

from raftlog.client import propose
from raftlog.client.node_log import NodeLog, log_replaced
from raftlog.contrib.locks import models, renew, requirements
from raftlog.utils import clock
from tests.apply.conftest import postgresql_database, sqlite_database
from tests.apply.log import START
from tests.apply.node import OneNode
from tests.waiting import wait_until

MODELS = (models.LockClock, models.Claim, models.NewestToken, models.Done)


class LiveNode(OneNode):
    """A node whose log time is real time, `rate` times as fast."""

    rate = 1.0

    @property
    def log_time(self) -> int:
        return START + int((clock.monotonic() - self._began) * self.rate * 1e6)

    @log_time.setter
    def log_time(self, value: int) -> None:
        self._began = clock.monotonic()


@contextlib.contextmanager
def lock_tables(vendor, directory):
    opened = sqlite_database(directory, MODELS) if vendor == "sqlite" else postgresql_database(MODELS)
    requirements._find_tables.cache_clear()
    with opened:
        yield
    requirements._find_tables.cache_clear()


@contextlib.contextmanager
def live_node():
    before = propose._process.factory
    with log_replaced("default", NodeLog()):
        node = LiveNode()
        propose.set_proposer_factory(lambda: node)
        try:
            yield node
        finally:
            node.stop()
            propose.set_proposer_factory(before)


@pytest.fixture(scope="module")
def one_lock_node(tmp_path_factory, django_db_blocker):
    with django_db_blocker.unblock(), lock_tables("sqlite", tmp_path_factory.mktemp("locks")), live_node() as made:
        yield made


@pytest.fixture
def lock_node(one_lock_node, django_db_blocker):
    """The node of this module. Afterwards it has no locks, and answers as usual."""
    with django_db_blocker.unblock():
        yield one_lock_node
        one_lock_node.unavailable, one_lock_node.refuse = False, lambda payloads: ""
        one_lock_node.lose_answer = lambda payloads: False
        wait_until(lambda: not renew.renewer._given_up)
        assert not renew.renewer._kept, "a test has left a lock behind"
        for model in MODELS:
            model.objects.all().delete()
