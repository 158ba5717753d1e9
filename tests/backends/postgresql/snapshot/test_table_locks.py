"""On the primary, a snapshot makes TRUNCATE and rewrites wait, and never makes them fail."""

import gzip
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db import connection, transaction

from raftlog.backends.postgresql.snapshot import database, table_locks
from raftlog.snapshots.progress import ignore_progress
from tests import services
from tests.backends import postgresql
from tests.client.one_node import one_node
from tests.waiting import wait_until

pytestmark = [pytest.mark.postgresql, pytest.mark.long("integration")]


def commit(*statements):
    try:
        with transaction.atomic(), connection.cursor() as cursor:
            for sql in statements:
                cursor.execute(sql)
    finally:
        connection.close()


@pytest.fixture
def start_waiting(django_db_blocker):
    """A function that starts a transaction on a primary, and returns its future once it waits for a lock."""
    services.program("pg_dump")
    waiting = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"

    def start(*statements):
        future = pool.submit(commit, *statements)
        with postgresql.connect(connection.settings_dict) as raw:
            wait_until(lambda: future.done() or raw.execute(waiting).rowcount)
        assert not future.done()
        return future

    with django_db_blocker.unblock(), one_node(postgresql.settings(0)), ThreadPoolExecutor() as pool:
        commit("CREATE TABLE item (n int)", "CREATE TABLE sale (n int)", "INSERT INTO item VALUES (4711)")
        yield start


@pytest.mark.parametrize("sql", ["TRUNCATE sale, item", "ALTER TABLE item ALTER n TYPE bigint", "DROP TABLE item"])
def test_a_rewrite_waits_for_the_snapshot_while_other_writes_commit(start_waiting, tmp_path, sql):
    futures = []

    def started(position):
        futures.append(start_waiting(sql))
        commit("INSERT INTO sale VALUES (1)")

    rows, _ = database.make("default", tmp_path / "dump", started, ignore_progress)
    assert [future.result() for future in futures] == [None]
    assert (rows["item"], rows["sale"]) == (1, 0)
    assert b"\n4711\n" in gzip.decompress((tmp_path / "dump").read_bytes())


@pytest.mark.parametrize(
    "statements", [["DO $$ BEGIN TRUNCATE sale, item; END $$"], ["LOCK sale", "TRUNCATE item"]], ids=["code", "lock"]
)
def test_the_snapshot_starts_again_if_pg_dump_is_queued_behind_a_transaction(start_waiting, tmp_path, statements):
    futures = []

    def started(position):
        if not futures:
            futures.append(start_waiting(*statements))

    rows, _ = database.make("default", tmp_path / "dump", started, ignore_progress)
    futures[0].result()
    assert rows["item"] == 0
    assert gzip.decompress((tmp_path / "dump").read_bytes()).count(b"CREATE TABLE public.item ") == 1


def test_the_snapshot_does_not_wait_for_a_table_while_it_holds_others(start_waiting):
    settings = connection.settings_dict
    with postgresql.connect(settings) as application, postgresql.connect(settings) as backup:
        application.execute("BEGIN; LOCK sale")
        with pytest.raises(table_locks.LockConflict), table_locks.locked_snapshot(backup, lambda: None):
            pass
        application.execute("LOCK item NOWAIT; ROLLBACK")
