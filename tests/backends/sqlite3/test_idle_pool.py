"""Django's close() leaves the raw connection to the next one that is opened, which must find it as a new one."""

import os
import sqlite3
import threading

import pytest
from django.db import ProgrammingError, connections, transaction
from django.db.backends.signals import connection_created

from raftlog.backends.sqlite3 import idle_pool
from tests.backends.cluster import SQLiteBackendCluster
from tests.backends.conftest import SCHEMA, contents
from tests.backends.sqlite3.files import replace


@pytest.fixture
def hosts(tmp_path, django_db_blocker):
    with django_db_blocker.unblock():
        cluster = SQLiteBackendCluster(tmp_path, 2)
        with cluster.hosts[0].connection.cursor() as cursor:
            cursor.executescript(SCHEMA)
        cluster.assert_equal()
        # The first transaction makes the triggers, the second one finds them.
        for word in ("first", "second"):
            cluster.hosts[0].run("INSERT INTO worded VALUES (%s, 1)", word)
        yield cluster.hosts
        cluster.assert_equal()  # so every write of every test was captured
        cluster.close()
        idle_pool.close_all()


@pytest.fixture
def host(hosts):
    return hosts[0]


def reopened(host):
    """Close Django's connection, open a new one, and tell whether it has the same raw connection."""
    host.connection.ensure_connection()
    before = host.connection.connection
    host.connection.close()
    assert host.connection.connection is None
    host.connection.ensure_connection()
    return host.connection.connection is before


def words(host):
    return [word for (word,) in host.run("SELECT word FROM worded ORDER BY word")]


def test_the_next_connection_writes_without_new_triggers(host):
    numbers = host.connection.local_transaction.capture.installed
    assert reopened(host)
    host.run("INSERT INTO worded VALUES ('third', 1)")
    assert host.connection.local_transaction.capture.installed is numbers


def test_a_pooled_connection_is_used_by_only_one_thread(host):
    pooled = host.connection.connection
    host.connection.close()
    both_open, raw = threading.Barrier(2), []

    def open_one():
        connections[host.name].ensure_connection()
        both_open.wait(60)
        raw.append(connections[host.name].connection)
        connections[host.name].close()

    threads = [threading.Thread(target=open_one) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert raw.count(pooled) == 1
    assert len(raw) == 2


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE worded ADD COLUMN more text",
        "CREATE TRIGGER copies AFTER INSERT ON worded BEGIN INSERT INTO plain VALUES (NEW.word, 0); END",
        "DROP TABLE worded; CREATE TABLE worded (n integer, word text NOT NULL PRIMARY KEY)",
    ],
    ids=["a column", "a trigger", "a new table"],
)
def test_a_migration_of_another_host_between_two_connections_is_noticed(hosts, change):
    host, other = hosts
    host.connection.close()
    with other.connection.cursor() as cursor:
        cursor.executescript(change)
    host.catch_up()
    host.run("INSERT INTO worded (word, n) VALUES ('after', 5)")
    host.connection.close()
    host.run("UPDATE worded SET n = 6 WHERE word = 'after'")
    assert host.run("SELECT n FROM worded WHERE word = 'after'") == [(6,)]


def test_another_file_at_the_path_gets_a_connection_of_its_own(host, tmp_path):
    host.run("DELETE FROM worded WHERE word = 'second'")
    host.connection.close()
    replace(tmp_path / "0.sqlite3")
    assert words(host) == ["new"]


def test_another_alias_gets_another_connection(hosts):
    for host in hosts:
        host.connection.close()
    for host in reversed(hosts):
        host.connection.ensure_connection()
        assert host.connection.local_transaction.file.path == host.connection.settings_dict["NAME"]


def test_changed_options_need_a_new_connection(host):
    assert reopened(host)
    host.connection.settings_dict["OPTIONS"]["timeout"] = 7
    assert not reopened(host)
    assert host.run("PRAGMA busy_timeout") == [(7000,)]


def test_settings_of_one_request_do_not_reach_the_next(host):
    assert reopened(host)
    host.run("PRAGMA query_only = ON")
    assert not reopened(host)
    assert host.run("PRAGMA query_only") == [(0,)]


def test_a_connection_is_pooled_although_a_signal_receiver_changes_its_settings(host):
    def set_up(connection, **_):
        connection.cursor().execute("PRAGMA cache_size = 100")

    connection_created.connect(set_up)
    try:
        reopened(host)
        assert reopened(host)
        assert host.run("PRAGMA cache_size") == [(100,)]
    finally:
        connection_created.disconnect(set_up)


def test_what_was_set_on_the_raw_connection_is_rolled_back(host):
    raw = host.connection.connection
    raw.row_factory, raw.text_factory = sqlite3.Row, bytes
    raw.set_progress_handler(lambda: 1, 1)  # interrupts every statement
    assert reopened(host)
    assert words(host) == ["first", "second"]


def test_old_cursors_are_closed_and_pin_no_snapshot(host):
    cursor = host.connection.cursor()
    cursor.execute("SELECT word FROM worded")
    assert cursor.fetchone() == ("first",)
    assert reopened(host)
    with pytest.raises(ProgrammingError, match="closed"):
        cursor.fetchone()
    host.run("INSERT INTO worded VALUES ('third', 1)")
    assert host.raw.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0] == 0


def test_a_connection_closed_in_a_transaction_is_closed_for_good(host):
    raw = host.connection.connection
    with transaction.atomic(using=host.name):
        host.run("INSERT INTO worded VALUES ('lost', 1)")
        host.connection.close()
    host.connection.ensure_connection()
    assert host.connection.connection is not raw
    assert words(host) == ["first", "second"]


def test_a_connection_whose_lock_was_never_released_is_closed_for_good(host):
    """A task's time limit can strike just before a release. The next thread would wait for that lock forever."""
    lock = host.connection.local_transaction.lock
    lock.acquire()
    try:
        assert not reopened(host)
    finally:
        lock.release()


def test_a_transaction_without_atomic_ends_with_its_connection(host):
    host.connection.set_autocommit(False)
    host.run("INSERT INTO worded VALUES ('lost', 1)")
    assert reopened(host)
    assert host.connection.get_autocommit()
    assert words(host) == ["first", "second"]
    assert not host.connection.local_transaction.write_lock.held


def test_the_oldest_are_closed_when_there_are_too_many(host, monkeypatch):
    monkeypatch.setattr(idle_pool, "MAX_IDLE", 1)
    first, second = (connections.create_connection(host.name) for _ in range(2))
    for connection in (first, second):
        connection.ensure_connection()
    raw = first.connection
    first.close()
    second.close()
    with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
        raw.total_changes  # noqa: B018 (it asks SQLite)


def test_a_test_database_is_closed_for_good(make_database):
    """Django removes its file next."""
    raw = make_database().connection
    closed = raw.connection
    raw.close()
    with pytest.raises(sqlite3.ProgrammingError, match="closed database"):
        closed.total_changes  # noqa: B018 (it asks SQLite)


def test_a_forked_child_opens_connections_of_its_own(host):
    host.connection.close()
    child = os.fork()
    if child == 0:
        os._exit(0 if idle_pool.take(host.connection._opened_with) is None else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert reopened(host)
    assert contents(host.raw)["worded"]


def test_a_connection_outlives_the_log_of_a_test_cluster(host):
    """raftlog.testing takes its clusters away, and another test may be the one that closes their last connections."""
    raw, local = host.connection.connection, host.connection.local_transaction
    host.connection.close()
    local.log = None
    idle_pool.close_all()
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        sqlite3.Connection.execute(raw, "SELECT 1")
