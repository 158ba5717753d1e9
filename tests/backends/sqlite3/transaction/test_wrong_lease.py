"""A wrong clock can make a lease outlast its end. That causes stale reads, but loses no write (rule: read leases)."""

from contextlib import closing
from unittest.mock import Mock

import pytest
from django.db import transaction

from raftlog.client.effects import Effects
from raftlog.exceptions.database import TransactionConflict
from raftlog.raft.server.lease_page import ReadLease
from raftlog.utils.staleness import local_reads
from tests.backends.cluster import SQLiteBackendCluster

RESTORE = "UPDATE t SET v = 'old' WHERE id = 1"


@pytest.fixture
def behind(tmp_path, django_db_blocker):
    """A host that lacks an update and an insert, and whose lease marks no table."""
    with django_db_blocker.unblock(), closing(SQLiteBackendCluster(tmp_path, 2)) as cluster:
        host, other = cluster.hosts
        other.run("CREATE TABLE t (id integer PRIMARY KEY, v text)")
        other.run("INSERT INTO t VALUES (1, 'old')")
        other.run("CREATE TABLE u (id integer PRIMARY KEY)")
        host.catch_up()
        other.run("UPDATE t SET v = 'new' WHERE id = 1")
        other.run("INSERT INTO t VALUES (3, 'new')")
        host.read_lease = ReadLease
        yield host


@pytest.mark.parametrize("sql", [RESTORE, "DELETE FROM t WHERE id = 3"])
def test_an_optimistic_write_that_changes_nothing_in_outdated_rows_conflicts(behind, sql):
    with pytest.raises(TransactionConflict), Effects(1), transaction.atomic(using=behind.name):
        behind.run(sql)


def test_allowing_stale_reads_does_not_exempt_such_a_write(behind):
    with pytest.raises(TransactionConflict), local_reads(), Effects(1), transaction.atomic(using=behind.name):
        behind.run("DELETE FROM t WHERE id = 3")


def test_an_optimistic_write_that_changes_nothing_in_current_rows_commits(behind):
    with Effects(1), transaction.atomic(using=behind.name):
        assert behind.run("DELETE FROM u WHERE id = 3") == 0


@pytest.mark.parametrize("statements", [[RESTORE], ["BEGIN IMMEDIATE", RESTORE, "COMMIT"]])
def test_a_write_under_a_lock_that_may_be_from_a_deposed_leader_sees_every_commit(behind, statements):
    held = Mock(loss="", is_fresh=False, claim=Mock(is_schema_lock=False))
    behind.take_write_lock = lambda *arguments, **kind: held
    for sql in statements:
        behind.run(sql)
    behind.catch_up()
    assert behind.run("SELECT v FROM t WHERE id = 1") == [("old",)]
