"""A signal handler may raise at any step of a commit. That leaves no locks, and loses no entry (rule: commit)."""

import gc
import itertools
import sys
from contextlib import closing, contextmanager, suppress

import pytest
from django.db import Error, transaction

from raftlog.apply.transactions.results import ApplyStatus
from raftlog.apply.transactions.write_set import Abort, decode_write_set
from raftlog.backends.postgresql.gate.gate import Gate
from raftlog.backends.postgresql.transaction import interruption
from raftlog.exceptions.database import TransactionNotProposed
from tests.backends.postgresql import SCHEMA, Host, PostgreSQLBackendCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql

TABLES = f"""{SCHEMA}
INSERT INTO worded VALUES ('a', 0);
CREATE FUNCTION own_code() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
GRANT USAGE ON SCHEMA public TO pg_monitor, pg_read_all_stats;
GRANT ALL ON worded TO pg_monitor, pg_read_all_stats"""
ADD = "UPDATE worded SET n = n + 1"
LOCK = "SELECT n FROM worded FOR UPDATE"
PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
# The settings of a session, and then its transaction. Each kind takes another path through the commit.
KINDS = {
    "rows": ("SELECT", ADD),
    "schema": ("SELECT", f"{ADD}; COMMENT ON TABLE worded IS 'changed'"),
    "notification": ("SELECT", f"{LOCK}; NOTIFY somebody"),
    "code under a role": (
        "SET SESSION AUTHORIZATION pg_monitor; SET ROLE pg_read_all_stats",
        f"{LOCK}; SELECT own_code()",
    ),
    "unprepared": ("CREATE TEMP TABLE scratch (a int)", ADD),
}


class TimeLimit(Exception):
    """Like Celery's SoftTimeLimitExceeded."""


class Timeout(BaseException):
    """Like gevent's. psycopg cancels the query only for KeyboardInterrupt and SystemExit."""


@pytest.fixture(scope="module")
def shared(django_db_blocker):
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, TABLES)) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared, monkeypatch):
    monkeypatch.setattr(interruption, "ENTRY_TIMEOUT", 0.001)
    monkeypatch.setattr(Host, "timeout", 600.0)  # so that no lock ends merely because its time is up
    yield shared
    for host in shared.hosts:
        host.connection.close()
    shared.elect(shared.primary)
    shared.assert_equal()


@contextmanager
def raising_at(step, error, is_step):
    """Raise on entering a function or resuming a generator, as a signal handler does. Yields the steps so far."""
    steps = []

    def trace(frame, event, argument):
        if is_step(frame):
            steps.append(frame.f_code.co_qualname)
            if len(steps) > step:
                raise error  # which also ends the tracing

    before = sys.gettrace()
    gc.disable()  # Python ignores an exception in a finalizer
    sys.settrace(trace)
    try:
        yield steps
    finally:
        sys.settrace(before)
        gc.enable()


def is_around_a_wait(frame):
    """Before each query, while it is under way, after it, and before the proposal."""
    return frame.f_code.co_qualname in {
        "Session.run",
        "WatchedConnection._with_watch",
        "Transaction._commit_entry",
    } or (frame.f_code.co_name in {"_check_results", "_await_primary", "_abandon"})


def is_any_call(frame):
    return frame.f_globals.get("__name__", "").startswith(("raftlog.", "psycopg.", "contextlib"))


def interrupt_each_step(cluster, host, kind, error, is_step):
    admin, (setup, sql) = cluster.primary.replica.connection, KINDS[kind]
    commit, is_in_log = host.commit, False

    def propose(write_set, *others):
        """The stand-in for the log is not interrupted, but may be just before and after."""
        nonlocal is_in_log
        trace = sys.gettrace()
        sys.settrace(None)
        result = commit(write_set, *others)
        is_in_log |= write_set.origin is not None
        sys.settrace(trace)
        return result

    def is_unlocked():
        for gid in Gate(admin).abandoned(600):  # as the node does for a session that has ended
            cluster.append(Abort(gid))
        return admin.execute(f"{LOCK} SKIP LOCKED").rowcount

    host.commit = propose
    try:
        for step in itertools.count():
            host.connection.close()
            host.run(setup)
            users, is_in_log = host.run("SELECT session_user, current_user, pg_backend_pid()")[0][:2], False
            [(before,)] = admin.execute("SELECT n FROM worded")
            raw = host.connection.connection
            with suppress(error), transaction.atomic(host.alias):
                host.run(sql)
                with raising_at(step, error, is_step) as steps:
                    raw.commit()
            where = f"at step {step}, {steps[-1]}"
            wait_until(is_unlocked, f"the row is unlocked {where}", timeout=30)
            wait_until(lambda: not admin.execute(PREPARED).fetchall(), f"nothing is prepared {where}", timeout=30)
            assert admin.execute("SELECT n FROM worded").fetchall() == [(before + (is_in_log and ADD in sql),)], where
            if not Gate(admin).is_open(cluster.epoch):
                assert kind == "unprepared", where
                cluster.elect(cluster.primary)
            with suppress(Error):  # it may be closed, but must not have become another role
                if not raw.closed:
                    assert host.run("SELECT session_user, current_user, pg_backend_pid()")[0][:2] == users, where
            if len(steps) <= step:
                assert step > 3
                return
    finally:
        del host.commit


@pytest.mark.long("variants")
@pytest.mark.parametrize(("kind", "error"), [("rows", TimeLimit), ("rows", SystemExit), ("notification", Timeout)])
def test_an_exception_around_any_wait_of_a_commit_leaves_no_lock(cluster, kind, error):
    interrupt_each_step(cluster, cluster.hosts[1], kind, error, is_around_a_wait)


@pytest.mark.long("scenarios")
@pytest.mark.parametrize("number", [0, 1], ids=["on the primary", "on a follower"])
@pytest.mark.parametrize("error", [Timeout, KeyboardInterrupt])
@pytest.mark.parametrize("kind", KINDS)
def test_an_exception_around_any_wait_of_any_kind_of_commit_leaves_no_lock(cluster, kind, error, number):
    interrupt_each_step(cluster, cluster.hosts[number], kind, error, is_around_a_wait)


@pytest.mark.long("scenarios")
def test_an_exception_in_any_call_of_a_commit_leaves_no_lock(cluster):
    interrupt_each_step(cluster, cluster.hosts[1], "rows", TimeLimit, is_any_call)


@pytest.mark.parametrize("is_first", [True, False], ids=["before the abort", "after the abort"])
def test_the_log_decides_about_an_entry_that_is_on_its_way(cluster, monkeypatch, is_first):
    primary, follower = cluster.hosts
    [(before,)], commit, late = follower.run(LOCK), follower.commit, []

    def interrupted(write_set, body, *others):
        if write_set.origin is None:
            return commit(write_set, body, *others)
        (cluster.entries if is_first else late).append(body)
        raise TimeLimit

    monkeypatch.setattr(follower, "commit", interrupted)
    with pytest.raises(TimeLimit):
        follower.run(ADD)
    wait_until(lambda: not primary.replica.connection.execute(PREPARED).fetchall(), "the log has decided")
    for body in late:
        assert commit(None, body, None, None).kind is ApplyStatus.ABORTED
    assert follower.run(LOCK) == [(before + is_first,)]


def test_the_log_aborts_a_transaction_whose_session_behind_a_pooler_is_lost(cluster, monkeypatch):
    primary, follower = cluster.hosts
    commit = follower.commit

    def lose_session(write_set, *others):
        if write_set.origin is None:
            return commit(write_set, *others)
        follower.local_transaction.session.connection.pgconn.finish()
        raise TransactionNotProposed("there is no leader")

    monkeypatch.setattr(follower, "commit", lose_session)
    with pytest.raises(TransactionNotProposed), transaction.atomic(follower.alias):  # noqa: PT012 (one block)
        follower.run(ADD)
        follower.local_transaction.session.pid = 0
    wait_until(lambda: not primary.replica.connection.execute(PREPARED).fetchall(), "it is rolled back")


@pytest.mark.parametrize("local", ["ROLE pg_read_all_stats", "SESSION AUTHORIZATION pg_read_all_stats"])
def test_a_transaction_under_another_session_user_is_not_left_prepared(cluster, local):
    primary, follower = cluster.hosts
    follower.run("SET SESSION AUTHORIZATION pg_monitor")
    with transaction.atomic(follower.alias):
        follower.run(f"SET LOCAL {local}; {LOCK}; SELECT own_code()")
    assert not primary.replica.connection.execute(PREPARED).fetchall()
    assert follower.run("SELECT current_user") == [("pg_monitor",)]


def test_an_interrupted_rollback_does_not_leave_its_rows_to_the_next_transaction(cluster):
    follower = cluster.hosts[1]
    before = follower.run(LOCK)
    follower.run(f"BEGIN; {ADD}")
    raw = follower.connection.connection
    with pytest.raises(TimeLimit), raising_at(0, TimeLimit, lambda frame: frame.f_code.co_qualname == "Session.run"):
        raw.rollback()
    assert follower.run(LOCK) == before


def test_an_interrupted_single_write_leaves_no_lock_and_counts_only_if_it_is_in_the_log(cluster):
    host, admin = cluster.hosts[1], cluster.primary.replica.connection

    def is_step(frame):
        """The stand-in for the log is not interrupted."""
        return is_around_a_wait(frame) and not cluster.lock._is_owned()

    def is_unlocked():
        for gid in Gate(admin).abandoned(600):
            cluster.append(Abort(gid))
        return admin.execute(f"{LOCK} SKIP LOCKED").rowcount

    def commits():
        return sum(decode_write_set(body).origin is not None for body in cluster.entries)

    for step in itertools.count():
        host.connection.close()
        host.run(ADD)
        [(before,)], commits_before = admin.execute("SELECT n FROM worded"), commits()
        with suppress(Timeout), raising_at(step, Timeout, is_step) as steps:
            host.run(ADD)
        wait_until(is_unlocked, f"the row is unlocked after {steps}")
        assert admin.execute("SELECT n FROM worded").fetchall() == [(before + commits() - commits_before,)]
        if len(steps) <= step:
            break
    assert "Session.run" not in steps
