"""A session that the node may not terminate does not stop a change of primary, and cannot commit (rule: primary)."""

from contextlib import closing

import pytest
from django.db import transaction

from raftlog.backends.postgresql.gate.gate import Gate, table_of
from raftlog.exceptions.database import PrimaryLost
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, connect

pytestmark = pytest.mark.postgresql

WRITE = "INSERT INTO plain VALUES ('a')"


@pytest.fixture
def cluster(django_db_blocker):
    """The first host's node closes its gate as a role that may terminate only its own sessions, if any."""
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, SCHEMA)) as cluster:
        old = cluster.primary
        old.replica.connection.execute(
            f"GRANT ALL ON SCHEMA raftlog TO pg_monitor; GRANT ALL ON ALL SEQUENCES IN SCHEMA raftlog TO pg_monitor; "
            f"ALTER TABLE {table_of(cluster.epoch)} OWNER TO pg_monitor"
        )
        with old.replica.applier.gate() as gate:
            gate.connection.execute("SET SESSION AUTHORIZATION pg_monitor")
        yield cluster
        cluster.assert_equal()


@pytest.fixture
def other_session(cluster):
    with connect(cluster.primary.connection.settings_dict) as raw:
        yield raw


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT pg_advisory_lock(1)",
        "BEGIN; LOCK raftlog.gate_1 IN ACCESS SHARE MODE",  # as pg_dump does
        "BEGIN; LOCK raftlog.gate_1 IN ACCESS SHARE MODE; SELECT pg_advisory_xact_lock(1); "
        "PREPARE TRANSACTION 'raftlog-1-of-another-role'",
    ],
    ids=["advisory lock", "gate", "prepared"],
)
def test_the_old_primary_follows_although_it_cannot_end_a_session(cluster, other_session, caplog, sql):
    old, new = cluster.hosts
    old.run("SELECT FROM plain FOR UPDATE")  # so that this process remembers the old primary
    other_session.execute(sql)
    cluster.elect(new)
    for host in cluster.hosts:
        host.run(WRITE)
        assert host.run("SELECT current_database() FROM plain LIMIT 1 FOR UPDATE") == [
            (new.replica.connection.info.dbname,)
        ]
    assert ("pg_signal_backend" in caplog.text) == ("PREPARE" not in sql)


@pytest.mark.parametrize("number", [0, 1], ids=["on the old primary", "on a follower"])
def test_a_transaction_that_was_not_terminated_cannot_commit(cluster, number):
    host, entries = cluster.hosts[number], len(cluster.entries)
    with pytest.raises(PrimaryLost), transaction.atomic(host.alias):  # noqa: PT012 (one block)
        host.run(WRITE)
        cluster.elect(cluster.hosts[1])
    assert len(cluster.entries) == entries + 1


def test_a_transaction_that_was_not_terminated_gets_no_advisory_lock(cluster):
    old, new = cluster.hosts
    old.replica.connection.execute(
        "ALTER FUNCTION raftlog.await_applied OWNER TO pg_monitor"
    )  # as the node's role would
    old.replica.connection.execute("GRANT ALL ON ALL FUNCTIONS IN SCHEMA raftlog TO pg_monitor")
    old.replica.connection.execute("GRANT USAGE ON SCHEMA public TO pg_monitor")
    old.run("BEGIN")
    cluster.elect(new)
    with pytest.raises(PrimaryLost):
        old.run("SELECT pg_advisory_xact_lock(1)")
    old.run("ROLLBACK")


def test_a_gate_that_could_not_be_dropped_is_closed_and_is_dropped_later(cluster, other_session):
    old, new = cluster.hosts
    other_session.execute("BEGIN; LOCK raftlog.gate_1 IN ACCESS SHARE MODE")
    cluster.elect(new)
    assert not Gate(old.replica.connection).is_open(1)
    other_session.execute("ROLLBACK")
    cluster.elect(old)
    assert other_session.execute("SELECT to_regclass('raftlog.gate_1')").fetchall() == [(None,)]
