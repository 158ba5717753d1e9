"""An idle or slow optimistic transaction gives its host's write lock back. One with the cluster's write lock keeps it.

Rule: host's write lock.
"""

import sqlite3
from math import inf

import pytest
from django.db import IntegrityError, transaction

from raftlog.backends.sqlite3.optimistic.hold_limit import IDLE_LIMIT
from raftlog.backends.transaction import State
from raftlog.client.effects import Effects
from raftlog.client.retry import retry_on_conflict
from raftlog.exceptions.database import NotReplicable, TransactionConflict
from raftlog.utils import clock
from tests.backends.sqlite3.pauses import be_paused, elsewhere
from tests.backends.things import cluster, things
from tests.waiting import wait_until

__all__ = ["cluster"]  # the fixture

COUNT = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %s) SELECT max(i), 0 FROM n"


@pytest.fixture
def short_limit(monkeypatch):
    monkeypatch.setattr("raftlog.backends.sqlite3.optimistic.hold_limit.HOLD_LIMIT", 0.01)


def test_an_idle_transaction_lets_others_on_its_host_commit_and_continues_without_a_lock(cluster, monkeypatch):
    monkeypatch.setattr("raftlog.backends.sqlite3.optimistic.hold_limit.IDLE_LIMIT", IDLE_LIMIT)
    one, two, _ = cluster.hosts
    local = one.connection.local_transaction
    with Effects(), transaction.atomic(one.name):
        for number in range(3):
            one.run("INSERT INTO worded VALUES (%s, 0)", f"mine {number}")
            wait_until(lambda: local.state is State.PAUSED and not one.holds_locks)
            elsewhere(two, f"INSERT INTO worded VALUES ('other {number}', 0)")
            one.catch_up()
        assert local.cluster_lock.is_optimistic
    assert one.run("SELECT count(*) FROM worded") == [(6,)]
    cluster.assert_equal()


def test_an_error_in_a_result_that_a_pause_reads_ahead_is_raised_by_the_next_fetch(cluster):
    host = cluster.hosts[0]
    with Effects(), transaction.atomic(host.name):
        host.run("INSERT INTO plain VALUES (1, 0), (2, 0), (%s, 0)", -(2**63))
        cursor = host.connection.connection.execute("SELECT abs(a) FROM plain")
        be_paused(host)
        with pytest.raises(sqlite3.OperationalError, match="integer overflow"):
            cursor.fetchall()
    assert host.run("SELECT count(*) FROM plain") == [(3,)]


def test_a_transaction_that_cannot_be_paused_is_aborted_and_frees_its_host(cluster, monkeypatch):
    host = cluster.hosts[0]
    local = host.connection.local_transaction
    with Effects(), pytest.raises(TransactionConflict, match="ZeroDivision"), transaction.atomic(host.name):  # noqa: PT012
        host.run("INSERT INTO worded VALUES ('a', 1)")
        monkeypatch.setattr(local.dependencies.read_set, "resolve", lambda: 1 / 0)
        local.hold_watch._limit._used_at = -inf
        local.hold_watch._limit.check()
        assert not host.holds_locks
    assert host.run("SELECT * FROM worded") == []


def test_foreign_keys_stay_deferred_although_sqlite_ends_that_at_each_rollback(cluster):
    host = cluster.hosts[0]
    host.run("CREATE TABLE node (id integer PRIMARY KEY, parent integer REFERENCES node (id))")
    with Effects(), transaction.atomic(host.name):
        host.run("PRAGMA defer_foreign_keys = ON")
        host.run("INSERT INTO node VALUES (1, 2)")
        be_paused(host)
        host.run("INSERT INTO node VALUES (2, NULL)")
    with pytest.raises(IntegrityError), transaction.atomic(host.name):  # noqa: PT012
        host.run("INSERT INTO node VALUES (3, 4)")
        pytest.fail("the setting has outlived its transaction")
    cluster.assert_equal()


@pytest.mark.parametrize("function", ["changes()", "LAST_INSERT_ROWID ()"])
def test_a_function_that_would_report_on_the_redo_causes_a_retry(cluster, function):
    host, results = cluster.hosts[0], []

    @retry_on_conflict
    def work():
        with transaction.atomic(host.name):
            host.run("INSERT INTO worded VALUES ('a', 1), ('b', 2)")
            if host.connection.local_transaction.cluster_lock.is_optimistic:
                be_paused(host)
            results.append(host.run(f"SELECT {function}"))

    work()
    assert results == [[(2,)]]


@pytest.mark.parametrize(("continues", "is_slow"), [(False, True), (True, True), (True, False)])
def test_a_paused_transaction_lets_its_host_apply_and_keeps_its_changes_and_savepoints(cluster, continues, is_slow):
    one, two, _ = cluster.hosts
    with Effects(), transaction.atomic(one.name):
        things(one).create(name="kept")
        savepoint = one.connection.savepoint()
        things(one).create(name="undone" if continues else "also kept")
        be_paused(one, is_slow=is_slow)
        elsewhere(two, "INSERT INTO plain VALUES (1, 1)")
        one.catch_up()
        if continues:
            assert things(one).count() == 2
            assert (
                one.connection.local_transaction.cluster_lock.is_optimistic is not is_slow
            )  # or it would be paused again
            one.connection.savepoint_rollback(savepoint)
    cluster.assert_equal()
    assert things(two).count() == 2 - continues


@pytest.mark.parametrize(
    ("mine", "meanwhile"),
    [
        ("UPDATE worded SET n = 2", "UPDATE worded SET n = 70"),
        ("INSERT INTO worded VALUES ('new', 1)", "INSERT INTO worded VALUES ('new', 2)"),
        ("INSERT INTO parent (name) VALUES ('mine')", "INSERT INTO parent (id, name) VALUES (9, 'higher')"),
        ("INSERT INTO plain VALUES (1, 1)", "ALTER TABLE plain ADD COLUMN c"),
    ],
)
def test_a_conflict_during_a_pause_is_raised_and_noted(cluster, mine, meanwhile):
    """RetryConflictsMiddleware needs the note where a view turns the exception into an error response."""
    one, two, _ = cluster.hosts
    one.run("INSERT INTO worded VALUES ('a', 1)")
    two.catch_up()
    with Effects() as effects, pytest.raises(TransactionConflict), transaction.atomic(one.name):  # noqa: PT012
        one.run(mine)
        be_paused(one)
        elsewhere(two, meanwhile)
        one.catch_up()
        one.run("SELECT 1")
        pytest.fail("the statement has run")
    assert effects.has_conflicted
    cluster.assert_equal()


def test_what_a_trigger_did_before_a_pause_is_not_done_twice(cluster):
    host = cluster.hosts[0]
    host.run("CREATE TRIGGER noted AFTER INSERT ON worded BEGIN INSERT INTO plain VALUES (NEW.n, 0); END")
    with Effects(), transaction.atomic(host.name):
        host.run("INSERT INTO worded VALUES ('a', 7)")
        be_paused(host)
        host.run("INSERT INTO worded VALUES ('b', 8)")
    assert host.run("SELECT a FROM plain ORDER BY a") == [(7,), (8,)]
    cluster.assert_equal()


def test_a_replace_that_cannot_be_captured_is_still_refused_after_a_pause(cluster):
    host = cluster.hosts[0]
    host.run("CREATE TRIGGER noted AFTER INSERT ON worded BEGIN INSERT INTO plain VALUES (NEW.n, 0); END")
    host.run("CREATE TRIGGER gone AFTER DELETE ON worded BEGIN DELETE FROM plain; END")
    with Effects(), transaction.atomic(host.name):
        host.run("INSERT INTO worded VALUES ('a', 7)")
        for _ in range(2):
            be_paused(host)
            with pytest.raises(NotReplicable, match="DELETE trigger 'gone'"):
                host.run("REPLACE INTO worded VALUES ('b', 7)")
        host.run("INSERT INTO worded VALUES ('c', 8)")
    assert host.run("SELECT word FROM worded ORDER BY word") == [("a",), ("c",)]
    cluster.assert_equal()


def test_a_small_transaction_does_not_hold_its_hosts_write_lock_while_it_allocates_keys(cluster):
    host, held = cluster.hosts[0], []
    allocate_keys = host.allocate_keys
    host.allocate_keys = lambda key_request: held.append(host.holds_locks) or allocate_keys(key_request)
    with Effects(), transaction.atomic(host.name):
        for _ in range(3):
            with transaction.atomic(host.name):
                things(host).create()
    assert held == [False] * 3
    assert list(things(host).values_list("pk", flat=True)) == [1, 2, 3]


@pytest.mark.usefixtures("short_limit")
def test_a_transaction_of_many_short_statements_takes_the_clusters_write_lock(cluster):
    host = cluster.hosts[0]
    with Effects(), transaction.atomic(host.name):
        gives_up_at = clock.monotonic() + 60
        while host.connection.local_transaction.cluster_lock.is_optimistic:
            assert clock.monotonic() < gives_up_at
            host.run("INSERT INTO plain VALUES (1, 1)")
    cluster.assert_equal()


@pytest.mark.slow
@pytest.mark.usefixtures("short_limit")
def test_a_long_statement_is_interrupted_only_without_the_clusters_write_lock(cluster, monkeypatch):
    """SQLite interrupts every statement, even ROLLBACK, until the last open statement has ended."""
    host = cluster.hosts[0]
    host.run("INSERT INTO worded VALUES ('a', 1), ('b', 2), ('c', 3)")
    raw, local = host.connection.connection, host.connection.local_transaction
    interrupted = pytest.raises(TransactionConflict, match="long statement")
    with Effects(), interrupted, transaction.atomic(host.name), local.lock:  # the lock keeps a pause from coming first
        host.run("INSERT INTO plain VALUES (1, 1)")
        with local.internal():
            result = raw.cursor()
            result.run("SELECT word FROM worded", ())
            assert result.fetchone()
            # Only now, because on a busy machine the earlier statements would be interrupted too.
            monkeypatch.setattr("raftlog.backends.sqlite3.optimistic.hold_limit.INTERRUPT_AFTER", 0.0)
            local.cursor.execute(COUNT % 10**12)
    with pytest.raises(TransactionConflict):
        result.fetchall()
    host.run(f"INSERT INTO plain {COUNT}", 1_000_000)  # the backend runs it again, with the lock
    assert host.run("SELECT a FROM plain") == [(1_000_000,)]
    cluster.assert_equal()


@pytest.mark.parametrize("fetch", ["fetchone", "fetchmany", "fetchall", "__next__"])
def test_a_fetch_that_has_waited_for_a_pause_gets_the_rows_that_the_pause_read_ahead(cluster, fetch):
    host = cluster.hosts[0]
    local = host.connection.local_transaction

    def pause_first():
        local.lock.__enter__ = local.lock.acquire
        with local.lock:
            if local.state is State.WRITING:
                local.pause()
        return local.lock.acquire()

    with Effects(), transaction.atomic(host.name), local.lock:  # the lock keeps the watchdog from coming first
        things(host).create(name="row")
        cursor = host.connection.connection.execute("SELECT name FROM thing")
        local.lock.__enter__ = pause_first
        assert getattr(cursor, fetch)() in (("row",), [("row",)])
        assert local.state is State.PAUSED
