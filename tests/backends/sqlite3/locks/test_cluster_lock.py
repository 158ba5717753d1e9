"""A holder that has lost the cluster's write lock without noticing cannot commit (rule: cluster's write lock)."""

from contextlib import closing
from unittest.mock import Mock

import pytest

from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.exceptions.database import WriteLockLost
from tests.backends.cluster import SQLiteBackendCluster


def test_two_holders_do_not_both_commit_even_if_their_rows_differ(tmp_path, django_db_blocker):
    with django_db_blocker.unblock(), closing(SQLiteBackendCluster(tmp_path, 2)) as cluster:
        cut_off, other = cluster.hosts
        cut_off.run("CREATE TABLE t (a integer PRIMARY KEY)")
        cut_off.run("CREATE TABLE u (a integer PRIMARY KEY)")
        other.catch_up()
        for host, table in ((cut_off, "t"), (other, "u")):
            host.take_write_lock = lambda *arguments, **kind: Mock(loss="", claim=Mock(is_schema_lock=False))
            host.run("BEGIN IMMEDIATE")
            host.run(f"INSERT INTO {table} VALUES (1)")
        other.run("COMMIT")
        with pytest.raises(WriteLockLost):
            cut_off.run("COMMIT")
        assert cut_off.run("SELECT a FROM t") == []
        cluster.assert_equal()


def test_a_schema_editor_that_loses_the_lock_after_its_commit_succeeds(tmp_path, django_db_blocker):
    """The editor switches foreign keys on again after its commit, while it still counts as the holder."""
    with django_db_blocker.unblock(), closing(SQLiteBackendCluster(tmp_path, 1)) as cluster:
        (host,) = cluster.hosts
        held = Mock(loss="", claim=Mock(is_schema_lock=True))
        host.take_write_lock = lambda *arguments, **kind: held
        with host.connection.schema_editor() as editor:
            editor.execute("CREATE TABLE t (a integer PRIMARY KEY)")
            host.connection.on_commit(lambda: held.check.configure_mock(side_effect=WriteLockLost("lost")))
        assert host.run("PRAGMA foreign_keys") == [(1,)]
        assert host.run("SELECT a FROM t") == []


@pytest.mark.parametrize(
    ("begin", "is_schema_lock", "has_read_set"),
    [("IMMEDIATE", False, False), ("EXCLUSIVE", False, False), ("IMMEDIATE", True, True), ("DEFERRED", False, True)],
)
def test_only_a_transaction_that_is_certified_against_all_rows_has_no_read_set(
    tmp_path, django_db_blocker, begin, is_schema_lock, has_read_set
):
    with django_db_blocker.unblock(), closing(SQLiteBackendCluster(tmp_path, 2)) as cluster:
        host, other = cluster.hosts
        host.run("CREATE TABLE t (a integer PRIMARY KEY)")
        host.run("CREATE TABLE u (a integer PRIMARY KEY)")
        other.catch_up()
        host.take_write_lock = lambda *arguments, **kind: Mock(loss="", claim=Mock(is_schema_lock=is_schema_lock))
        for sql in (f"BEGIN {begin}", "SELECT count(*) FROM u", "INSERT INTO t VALUES (1)"):
            host.run(sql)
        assert bool(host.connection.local_transaction.dependencies.read_set) is has_read_set
        other.run("INSERT INTO u VALUES (1)")
        with pytest.raises(WriteLockLost):
            host.run("COMMIT")
        assert ("u" in decode_write_set(cluster.entries[-1]).read_tables) is has_read_set
        for sql in ("BEGIN", "SELECT count(*) FROM u", "INSERT INTO t VALUES (1)", "COMMIT"):
            host.run(sql)
        assert "u" in decode_write_set(cluster.entries[-1]).read_tables
