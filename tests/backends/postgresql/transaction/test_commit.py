"""Transactions of all hosts run on the primary's server, and commit there through the log (rules: primary, commit)."""

import threading
from contextlib import closing
from unittest.mock import Mock, patch

import psycopg
import pytest
from django.db import OperationalError, connections, transaction

from raftlog.apply.transactions.results import ApplyStatus
from raftlog.apply.transactions.write_set import Abort, decode_write_set
from raftlog.backends.postgresql.catalog import settings
from raftlog.backends.postgresql.gate import gate
from raftlog.exceptions.database import (
    NotReplicable,
    TransactionConflict,
    TransactionNotProposed,
    TransactionOutcomeUnknown,
)
from raftlog.node.divergence.scan import Scanner
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, connect
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql

ADD = "UPDATE worded SET n = n + 1 WHERE word = 'a'"
COUNT = "SELECT n FROM worded WHERE word = 'a' FOR UPDATE NOWAIT"
WAITING = "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
BLOCKED_BY_SESSION = f"{WAITING} AND 0 < ANY(pg_blocking_pids(pid))"  # a prepared transaction has the pid 0
UNPREPARED = "CREATE TEMP TABLE scratch (a int)"


@pytest.fixture
def cluster(django_db_blocker):
    with (
        django_db_blocker.unblock(),
        closing(PostgreSQLBackendCluster(3, f"{SCHEMA}INSERT INTO worded VALUES ('a', 0)")) as made,
    ):
        yield made
        made.assert_equal()
        for host in made.hosts:
            assert not prepared(host)
            assert not host.replica.connection.execute("TABLE raftlog.markers").fetchall()


def prepared(host):
    sql = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
    return [gid for (gid,) in host.replica.connection.execute(sql)]


def in_a_thread(host, sql):
    def run():
        with closing(connections[host.name]) as connection, connection.cursor() as cursor:
            cursor.execute(sql)

    (thread := threading.Thread(target=run, daemon=True)).start()
    return thread


def lose_proposal(host, monkeypatch):
    """Run ADD up to its proposal, which then gets no answer. Returns the entry."""
    bodies = []

    def commit(write_set, body, applier=None, lock=None):
        bodies.append(body)
        raise TransactionOutcomeUnknown("the node gave no answer", "id")

    with monkeypatch.context() as patched:
        patched.setattr(host, "commit", commit)
        with pytest.raises(TransactionOutcomeUnknown):
            host.run(ADD)
    return bodies[0]


def test_writers_on_two_followers_wait_for_each_others_row_lock(cluster):
    primary, one, other = cluster.hosts
    with transaction.atomic(one.name):
        one.run(ADD)
        waiter = in_a_thread(other, ADD)
        wait_until(lambda: primary.replica.connection.execute(WAITING).rowcount, "the second one waits")
    waiter.join(30)
    assert primary.run(COUNT) == [(2,)]


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "where",
    [
        "word = %s",
        "word = lower(%s)",
        pytest.param(
            "word IN (SELECT %s FROM generate_series(1, 50))",
            marks=pytest.mark.xfail(
                raises=AssertionError,
                reason="in PostgreSQL 18, ROLLBACK TO does not wake the waiter of a row locked in a released savepoint",
            ),
        ),
    ],
)
def test_rolling_back_a_savepoint_wakes_the_session_that_waits_for_its_row(cluster, where):
    primary, one, other = cluster.hosts
    with transaction.atomic(one.name):
        one.run("SAVEPOINT attempt")
        one.run(f"UPDATE worded SET n = 5 WHERE {where}", "a")
        waiter = in_a_thread(other, ADD)
        wait_until(lambda: primary.replica.connection.execute(WAITING).rowcount, "the second one waits")
        one.run("ROLLBACK TO attempt")
        is_woken = not primary.replica.connection.execute(BLOCKED_BY_SESSION).rowcount
    waiter.join(30)
    assert is_woken


@pytest.mark.long("variants")
@pytest.mark.parametrize("truncate", ["TRUNCATE worded", "DO 'BEGIN TRUNCATE worded; END'", "SELECT empty()"])
def test_truncate_removes_the_rows_that_its_snapshot_does_not_show(cluster, truncate):
    _, one, other = cluster.hosts
    one.run("CREATE FUNCTION empty() RETURNS void LANGUAGE sql AS 'TRUNCATE worded'")
    one.run("BEGIN ISOLATION LEVEL REPEATABLE READ")
    one.run("TABLE parent")
    other.run(f"{ADD}; INSERT INTO worded VALUES ('b', 0)")
    one.run(truncate)
    one.run("INSERT INTO worded VALUES ('c', 0)")
    one.run("COMMIT")
    for host in cluster.hosts:
        host.catch_up()
        assert host.run("TABLE worded") == [("c", 0)]


def test_truncate_removes_the_rows_that_a_policy_hides(cluster):
    follower = cluster.hosts[1]
    follower.run("ALTER TABLE worded ENABLE ROW LEVEL SECURITY; GRANT ALL ON worded TO pg_monitor")
    follower.run("GRANT USAGE ON SCHEMA public TO pg_monitor")
    follower.run("SET ROLE pg_monitor")  # any role that exists on every server
    assert follower.run("TABLE worded") == []
    follower.run("TRUNCATE worded")
    follower.run("RESET ROLE")
    for host in cluster.hosts:
        host.catch_up()
        assert host.run("TABLE worded") == []


def test_a_host_that_cannot_apply_its_own_commit_does_not_claim_that_nothing_was_changed(django_db_blocker):
    with (
        django_db_blocker.unblock(),
        closing(PostgreSQLBackendCluster(2, f"{SCHEMA}INSERT INTO worded VALUES ('a', 0)")) as cluster,
    ):
        primary, follower = cluster.hosts
        follower.catch_up()
        follower.replica.connection.execute("SET LOCAL raftlog.capture = off; UPDATE worded SET n = 7")
        with pytest.raises(TransactionOutcomeUnknown, match="this host could not apply it"):
            follower.run(ADD)
        primary.catch_up()
        assert primary.run(COUNT) == [(1,)]


def test_a_commit_does_not_wait_for_its_own_table_lock(cluster):
    host = cluster.hosts[1]
    host.run("CREATE TABLE locked (id serial PRIMARY KEY)")
    host.run("SET lock_timeout = '5s'")
    with transaction.atomic(host.name):
        host.run("LOCK locked")
        host.run("INSERT INTO locked DEFAULT VALUES")
    assert host.run("TABLE locked") == [(1,)]


def test_write_skew_at_serializable_fails_before_it_reaches_the_log(cluster):
    _, one, other = cluster.hosts
    for host in (one, other):
        host.run("BEGIN ISOLATION LEVEL SERIALIZABLE")
        host.run("INSERT INTO worded SELECT %s, count(*) FROM worded", host.name)
    one.run("COMMIT")
    with pytest.raises(TransactionConflict) as caught:
        other.run("COMMIT")
    assert (caught.value.__cause__.sqlstate, len(cluster.entries)) == ("40001", 2)


@pytest.mark.parametrize("late", [False, True], ids=["no entry", "a late entry"])
def test_an_abandoned_transaction_keeps_its_locks_until_the_log_aborts_it(cluster, monkeypatch, late):
    primary, follower, _ = cluster.hosts
    body = lose_proposal(follower, monkeypatch)
    with pytest.raises(OperationalError, match="could not obtain lock"):
        primary.run(COUNT)
    with primary.replica.applier.gate() as control:
        assert control.abandoned(60) == []  # its session is still there
        assert control.abandoned(0) == prepared(primary)
    cluster.append(Abort(*prepared(primary)))
    if late:
        assert follower.commit(None, body, None, None).kind is ApplyStatus.ABORTED
    assert primary.run(COUNT) == [(0,)]


def test_an_abort_after_the_entry_changes_nothing(cluster, monkeypatch):
    follower = cluster.hosts[1]
    body = lose_proposal(follower, monkeypatch)
    assert follower.commit(None, body, None, None).kind is ApplyStatus.APPLIED
    cluster.append(Abort(decode_write_set(body).origin.gid))
    assert follower.run(COUNT) == [(1,)]


def test_after_a_crash_the_marker_shows_committed_rows_and_holds_back_snapshots(cluster, monkeypatch):
    primary, follower, _ = cluster.hosts
    body = lose_proposal(follower, monkeypatch)
    primary.replica.connection.execute(f"COMMIT PREPARED '{prepared(primary)[0]}'")
    monkeypatch.setattr(gate, "CONSISTENT_TIMEOUT", 0.05)
    with connect(primary.connection.settings_dict) as raw:
        with pytest.raises(psycopg.OperationalError, match="not finished applying"):
            gate.begin_consistent(raw.execute)
        assert follower.commit(None, body, None, None).kind is ApplyStatus.APPLIED
        gate.begin_consistent(raw.execute)
    assert follower.run(COUNT) == [(1,)]


@pytest.mark.parametrize("setup", ["SELECT", UNPREPARED])
def test_a_transaction_that_was_not_proposed_is_rolled_back_at_once(cluster, monkeypatch, setup):
    def refuse(*entry):
        raise TransactionNotProposed("there is no leader")

    primary, follower, _ = cluster.hosts
    follower.run(setup)
    monkeypatch.setattr(follower, "commit", refuse)
    with pytest.raises(TransactionNotProposed):
        follower.run(ADD)
    assert primary.replica.connection.execute(COUNT.removesuffix("NOWAIT")).fetchall() == [(0,)]


@pytest.mark.parametrize("number", [0, 1], ids=["on the old primary", "on a follower"])
def test_a_change_of_primary_ends_an_open_transaction_but_not_the_connection(cluster, number):
    host = cluster.hosts[number]
    with pytest.raises(TransactionConflict, match="othing was changed"), transaction.atomic(host.name):  # noqa: PT012
        host.run(ADD)
        cluster.elect(cluster.hosts[2])
    host.run(ADD)
    assert host.run(COUNT) == [(1,)]


def test_a_prepared_statement_of_an_old_epoch_is_rejected_and_runs_again_on_the_new_primary(cluster, monkeypatch):
    _, follower, new = cluster.hosts

    def after_election(*entry):
        monkeypatch.undo()
        cluster.elect(new)
        return follower.commit(*entry)

    monkeypatch.setattr(follower, "commit", after_election)
    assert follower.run(ADD) == 1
    assert [result.kind for result in new.apply_results[-2:]] == [ApplyStatus.OLD_EPOCH, ApplyStatus.APPLIED]
    assert follower.run(COUNT) == [(1,)]


def test_draining_waits_for_open_transactions_and_gives_up_without_harming_them(cluster):
    primary, follower, _ = cluster.hosts
    with primary.replica.applier.gate() as control:
        with transaction.atomic(follower.name):
            follower.run(ADD)
            assert not control.drain(0.05)
        assert control.is_open(cluster.epoch)
        assert control.drain(5)
        assert not control.is_open(cluster.epoch)


def test_after_an_unprepared_session_is_lost_only_its_entry_commits_in_that_epoch(cluster, monkeypatch):
    primary, follower, other = cluster.hosts
    follower.run(UNPREPARED)
    [(pid,)] = follower.run("SELECT pg_backend_pid()")
    other.run("BEGIN")

    def after_loss(*entry):
        monkeypatch.undo()
        primary.replica.connection.execute("SELECT pg_terminate_backend(%s, 60000)", [pid])
        other.run(ADD)  # it gets the row without the first one's change
        with pytest.raises(TransactionConflict, match="lost during its commit"):
            other.run("COMMIT")
        return follower.commit(*entry)

    monkeypatch.setattr(follower, "commit", after_loss)
    follower.run(ADD)
    cluster.elect(primary)
    assert other.run(COUNT) == [(1,)]


def test_serializable_is_refused_where_it_cannot_be_prepared(cluster):
    follower = cluster.hosts[1]
    follower.run(UNPREPARED)
    follower.run("BEGIN ISOLATION LEVEL SERIALIZABLE")
    follower.run(ADD)
    with pytest.raises(NotReplicable, match="max_prepared_transactions"):
        follower.run("COMMIT")
    assert follower.run(COUNT) == [(0,)]


def test_a_serializable_transaction_that_holds_its_sessions_advisory_lock_is_refused(cluster):
    _, follower, other = cluster.hosts
    follower.run("SELECT pg_advisory_lock(1)")
    follower.run("BEGIN ISOLATION LEVEL SERIALIZABLE")
    follower.run(f"SELECT pg_advisory_xact_lock(1); {ADD}")
    with pytest.raises(NotReplicable, match="at one of these levels only"):
        follower.run("COMMIT")
    assert other.run(COUNT) == [(0,)]


@pytest.mark.parametrize(("level", "key"), [("READ COMMITTED", 1), ("SERIALIZABLE", 2)])
def test_a_session_and_its_transaction_both_hold_an_advisory_lock(cluster, level, key):
    _, follower, other = cluster.hosts
    follower.run("SELECT pg_advisory_lock(1)")
    follower.run(f"BEGIN ISOLATION LEVEL {level}")
    follower.run(f"SELECT pg_advisory_xact_lock({key}); {ADD}")
    follower.run("COMMIT")
    assert other.run(COUNT) == [(1,)]
    assert other.run("SELECT pg_try_advisory_xact_lock(1), pg_try_advisory_xact_lock(2)") == [(False, True)]


def test_migrations_of_two_hosts_overlap_and_each_entry_describes_only_its_own_tables(cluster):
    _, one, other = cluster.hosts
    with transaction.atomic(one.name):
        one.run("ALTER TABLE worded ADD at timestamptz DEFAULT clock_timestamp()")
        other.run("ALTER TABLE parent RENAME TO ancestor; INSERT INTO ancestor (name) VALUES ('x')")
        one.run("CREATE TABLE copied AS SELECT name FROM ancestor")
    altered = [{each.table for each in decode_write_set(body).altered} for body in cluster.entries[1:]]
    assert altered == [{"parent", "ancestor"}, {"worded", "copied"}]


def test_the_fingerprint_of_a_new_table_does_not_depend_on_the_time_zone(cluster):
    host = cluster.hosts[1]
    host.run("SET timezone = 'Asia/Tokyo'")
    host.run("CREATE TABLE dated AS SELECT timestamptz '2020-01-01 00:00+00' AS at")
    host.replica.assert_fingerprints()


@pytest.mark.parametrize("sql", ["SELECT pg_advisory_xact_lock(1)", "SELECT 1"])
def test_a_deposed_server_that_does_not_know_it_grants_no_advisory_lock_and_no_read(cluster, monkeypatch, sql):
    old, follower, new = cluster.hosts
    follower.run("BEGIN")
    with monkeypatch.context() as patched:
        patched.setattr(old, "catch_up", lambda: None)  # its node is down
        cluster.elect(new)
    with pytest.raises(TransactionConflict, match="has become the primary"):
        follower.run(sql)
    follower.run("ROLLBACK")


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT pg_advisory_xact_lock(1)",
        "DELETE FROM worded WHERE false; COMMIT",
        "WITH deleted AS (DELETE FROM worded WHERE false RETURNING n) SELECT * FROM deleted; COMMIT",
        "SELECT delete_nothing(); COMMIT",
    ],
)
def test_neither_a_lock_nor_a_write_that_changes_nothing_relies_on_a_lease(cluster, monkeypatch, sql):
    old, follower, new = cluster.hosts
    follower.run("CREATE FUNCTION delete_nothing() RETURNS void LANGUAGE sql AS 'DELETE FROM worded WHERE false'")
    follower.run("BEGIN")
    monkeypatch.setattr(follower, "confirm_primary", lambda epoch=cluster.epoch: epoch)  # by a wrong clock
    with monkeypatch.context() as patched:
        patched.setattr(old, "catch_up", lambda: None)  # its node is down
        cluster.elect(new)
    follower.run("SELECT 1")
    with pytest.raises(TransactionConflict, match="has become the primary"):
        follower.run(sql)
    follower.run("ROLLBACK")


TRIGGER = """
CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN SET work_mem = 777; RETURN NEW; END';
CREATE TRIGGER noted BEFORE UPDATE ON worded FOR EACH ROW EXECUTE FUNCTION noted()"""


def test_a_new_connection_does_not_wait_for_an_idle_session_on_a_silent_host(cluster, monkeypatch):
    """The first message on that session copies the connection's settings."""
    _, follower, successor = cluster.hosts
    follower.run(ADD)
    follower.connection.close()
    follower.run("SET lock_timeout = '1h'")

    def stay_silent(source, target, names):
        monkeypatch.undo()
        cluster.elect(successor)
        follower.catch_up()
        target.execute("SELECT pg_sleep(30)")
        pytest.fail("it has waited for the old primary")

    monkeypatch.setattr(settings, "copy_session", stay_silent)
    follower.run(ADD)
    assert successor.run(COUNT) == [(2,)]


@pytest.mark.parametrize(
    "sql", ["SET app.tenant = 1", "SET LOCAL app.tenant = 1", "SELECT set_config('app.tenant', '1', true)"]
)
def test_a_new_connection_does_not_know_the_custom_setting_of_an_earlier_one(cluster, sql):
    follower = cluster.hosts[1]
    with transaction.atomic(follower.alias):
        follower.run(sql)
    follower.connection.close()
    with transaction.atomic(follower.alias):
        assert follower.run("SELECT current_setting('app.tenant', true)") == [(None,)]


def test_a_connection_keeps_a_triggers_settings_if_the_primary_is_lost_after_the_commit(cluster, monkeypatch):
    follower = cluster.hosts[1]
    follower.run(TRIGGER)
    cluster.primary_leads = False
    monkeypatch.setattr(gate, "awaiting_end", lambda gid: "SELECT pg_terminate_backend(pg_backend_pid())")
    assert follower.run(ADD) == 1
    assert follower.run("SELECT n, current_setting('work_mem') FROM worded") == [(1, "777kB")]


def test_a_connection_outlives_a_lost_transaction_that_has_fired_a_trigger(cluster):
    _, follower, new = cluster.hosts
    follower.run(TRIGGER)
    show = "SELECT n, current_setting('work_mem') FROM worded"
    before = follower.run(show)
    with pytest.raises(TransactionConflict, match="othing was changed"), transaction.atomic(follower.name):  # noqa: PT012
        follower.run(ADD)
        cluster.elect(new)
    assert follower.run(show) == before


def test_truncate_at_serializable_does_not_count_as_a_read(cluster):
    _, one, other = cluster.hosts
    one.run("BEGIN ISOLATION LEVEL SERIALIZABLE")
    one.run("TABLE parent")
    other.run("BEGIN ISOLATION LEVEL SERIALIZABLE")
    other.run("TABLE worded")
    other.run(ADD)
    other.run("COMMIT")
    one.run("TRUNCATE worded")
    one.run("COMMIT")
    assert other.run(COUNT) == []


@pytest.mark.parametrize("is_committed", [True, False], ids=["marker", "prepared schema change"])
def test_a_primary_that_crashed_during_a_commit_may_be_replaced_by_a_snapshot(cluster, monkeypatch, is_committed):
    primary, follower, _ = cluster.hosts
    comparison = Mock(open_reader=primary.connection.table_reader, driver_error=psycopg.Error, divergence=None)
    scanner = Scanner(Mock(), Mock(), comparison, None, None)
    monkeypatch.setattr(gate, "CONSISTENT_TIMEOUT", 0.05)
    monkeypatch.setattr(gate, "FINISH_TIMEOUT", 0.05)
    bodies = []

    def crash(write_set, body, *others):
        bodies.append(body)
        raise TransactionOutcomeUnknown("the primary's node has crashed", "")

    with patch.object(follower, "commit", crash), pytest.raises(TransactionOutcomeUnknown):
        follower.run(ADD if is_committed else "ALTER TABLE worded ADD later int")
    if is_committed:
        primary.replica.connection.execute(f"COMMIT PREPARED '{prepared(primary)[0]}'")
    assert scanner.find_edits() == ""
    follower.commit(None, bodies[0], None, None)
    assert scanner.scan(0.0, before_snapshot=True)
