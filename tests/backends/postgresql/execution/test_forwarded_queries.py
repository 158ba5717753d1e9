"""A query runs on the primary while its own host is slow to catch up (rule: forwarded queries)."""

from contextlib import closing

import psycopg
import pytest
from django.db import OperationalError

from raftlog.backends.postgresql.sessions import router
from raftlog.utils import staleness
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster

pytestmark = pytest.mark.postgresql

WORDS = "SELECT word FROM worded"


@pytest.fixture
def cluster(django_db_blocker):
    tables = f"{SCHEMA} CREATE VIEW words AS {WORDS}"
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, tables)) as made:
        yield made
        made.assert_equal()


@pytest.fixture
def follower(cluster):
    """A host that lacks the primary's only word, and never catches up. A query that stays there returns no rows."""
    primary, follower = cluster.hosts
    follower.run("SELECT 1")
    primary.run("INSERT INTO worded VALUES ('new', 1)")
    follower.is_slow = True
    return follower


def test_a_forwarded_query_has_the_connections_settings_and_leaves_no_state(cluster, follower):
    follower.run("SET shop.tenant = 'ann'")
    assert follower.run("SELECT word, current_setting('shop.tenant') FROM worded") == [("new", "ann")]
    assert follower.local_transaction.in_autocommit
    follower.is_slow = False
    assert follower.run(WORDS) == []
    cluster.elect(follower)
    assert follower.run("SELECT word, current_setting('shop.tenant') FROM worded") == [("new", "ann")]


def test_only_a_query_of_replicated_tables_is_forwarded(cluster, follower):
    there, here = (host.connection.settings_dict["NAME"] for host in cluster.hosts)

    def where(relations):
        return follower.run(f"SELECT current_database(), count(*) FROM {relations}")[0][0]

    assert where("worded, parent") == there
    for other in ("words", "pg_type", "information_schema.tables", "raftlog_appliedindex"):
        assert where(f"worded, {other}") == here, other
    assert follower.run("SELECT current_database()") == [(here,)]


def test_a_server_side_cursor_is_not_forwarded(follower):
    with follower.connection.chunked_cursor() as cursor:
        cursor.execute(WORDS)
        assert cursor.fetchall() == []


def test_a_query_that_may_be_stale_is_not_forwarded(follower):
    staleness.enter(5.0)
    try:
        assert follower.run(WORDS) == []
    finally:
        staleness.leave()


def test_a_query_stays_here_unless_the_leader_states_the_epoch_that_this_host_knows(cluster, follower):
    cluster.epoch += 1
    assert follower.run(WORDS) == []


def test_a_query_stays_here_if_the_primary_refuses_the_connection(follower, monkeypatch):
    attempts = []

    def open_remote(*arguments):
        attempts.append(arguments)
        raise psycopg.OperationalError("sorry, too many clients already")

    with monkeypatch.context() as patched:
        patched.setattr(router, "open_remote", open_remote)
        assert follower.run(WORDS) == []
    assert len(attempts) == 1
    assert follower.run(WORDS) == [("new",)]


def test_a_query_stays_here_if_the_idle_session_on_the_primary_was_lost(cluster, follower):
    assert follower.run(WORDS) == [("new",)]
    pid = follower.local_transaction.router.last.pid
    cluster.primary.replica.connection.execute("SELECT pg_terminate_backend(%s, 10000)", [pid])
    assert follower.run(WORDS) == []
    assert follower.run(WORDS) == [("new",)]


def test_a_query_can_be_cancelled_while_it_connects_to_the_primary(follower, monkeypatch):
    def open_remote(*arguments):
        follower.connection.connection.cancel()
        raise psycopg.OperationalError("connection timeout expired")

    monkeypatch.setattr(router, "open_remote", open_remote)
    with pytest.raises(OperationalError, match="canceling statement"):
        follower.run(WORDS)
