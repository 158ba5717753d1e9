"""The primary's server has transactions whose entries are committed, but which its node has not applied yet."""

import time
from contextlib import closing

import pytest

from raftlog.apply.transactions.results import ResultOnPrimary
from raftlog.backends.postgresql.snapshot.database import vacuum
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, require_prepared_transactions

pytestmark = pytest.mark.postgresql

ADD = "INSERT INTO plain (a) VALUES ('once')"
PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"


@pytest.fixture
def paused(django_db_blocker):
    """A cluster in which the second host's entries commit, while the primary's node applies nothing."""
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, f"{SCHEMA}CREATE SEQUENCE s")) as cluster:
        primary, other = cluster.hosts
        require_prepared_transactions(primary.replica.connection)

        def commit(write_set, body, applier=None, lock=None):
            cluster.entries.append(body)
            return ResultOnPrimary(*other.catch_up())

        other.commit = commit
        yield cluster


def test_a_vacuum_does_not_wait_for_a_transaction_that_only_its_own_thread_could_commit(paused):
    primary, other = paused.hosts
    other.run(ADD)
    assert primary.replica.connection.execute(PREPARED).rowcount == 1
    deadline = time.monotonic() + 15

    def on_progress(done, total):
        assert time.monotonic() < deadline, "the vacuum waits for a prepared transaction"

    vacuum(primary.name, on_progress)
    paused.assert_equal()


def test_a_restarted_primary_does_not_write_committed_rows_again_after_an_entry_without_rows(paused):
    primary, other = paused.hosts
    raw = primary.replica.connection
    other.run("SELECT nextval('s')")
    other.run(ADD)
    [(gid,)] = raw.execute(PREPARED).fetchall()
    raw.execute(f"COMMIT PREPARED '{gid}'")  # the node got this far in its batch, and was killed
    primary.catch_up()
    assert raw.execute("SELECT a FROM plain").fetchall() == [("once",)]
    assert not raw.execute("TABLE raftlog.markers").rowcount
