"""What a statement locks at the leader, and what is left if locks are lost (rule: statement locks).

tests/differential/concurrent compares the waits on real hosts with those on one server.
"""

import contextlib
import threading

import psycopg
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management.color import no_style
from django.db import DataError, IntegrityError, OperationalError, transaction
from django.test.utils import CaptureQueriesContext

from raftlog.backends.postgresql.used_locks import UsedLocks
from raftlog.client.exceptions import LocksLost, NotReplicable, TransactionConflict, WriteLockLost
from raftlog.client.lock_owner import LockStatus
from tests.backends import postgresql
from tests.backends.postgresql import SCHEMA, Cluster
from tests.backends.test_transaction import Thing, things

ROWS = "INSERT INTO worded VALUES ('a', 1), ('b', 1), ('c', 1); INSERT INTO parent VALUES (1, 'p', 0)"


@pytest.fixture
def hosts(django_db_blocker):
    with django_db_blocker.unblock(), contextlib.closing(Cluster(2, SCHEMA)) as cluster:
        cluster.hosts[0].run(ROWS)
        cluster.hosts[1].catch_up()
        yield cluster.hosts
        cluster.assert_equal()


def held(host):
    return {lock.item or f"{lock.table} {lock.mode.name}" for lock in host.interceptor.locks.owner.held}


def locks_of(host, sql):
    with transaction.atomic(host.name):
        host.run(sql)
        transaction.set_rollback(True, host.name)
        return {lock for lock in host.interceptor.locks.owner.held if lock.item}


def test_a_locking_query_looks_as_it_was_written(hosts):
    host = hosts[0]
    with host.connection.schema_editor() as editor:
        editor.create_model(Thing)
    things(host).create(name="x")
    query = things(host).select_for_update().values_list("name")
    with transaction.atomic(host.name), CaptureQueriesContext(host.connection) as queries:
        assert list(query.iterator()) == [("x",)]
        assert held(host) == {"(1)", "thing ROW_SHARE"}
        assert queries[0]["sql"] == 'SELECT "thing"."name" AS "name" FROM "thing" FOR UPDATE'
        with host.connection.cursor() as cursor:
            cursor.execute("SELECT n FROM worded WHERE word = 'a' FOR SHARE; SELECT 1, 2")
            assert ([column.name for column in cursor.description], cursor.fetchone()) == (["n"], (1,))
            cursor.nextset()
            assert cursor.fetchall() == [(1, 2)]
        with pytest.raises(NotReplicable, match="plain SELECT"):
            host.run("DECLARE c CURSOR FOR SELECT * FROM worded FOR UPDATE")
    assert not held(host)


def test_rows_that_offset_skips_are_locked(hosts):
    locks = locks_of(hosts[0], "SELECT * FROM worded ORDER BY word LIMIT 1 OFFSET 1 FOR UPDATE")
    assert {lock.item for lock in locks} == {"(a)", "(b)"}


def test_a_row_has_the_same_name_however_it_is_reached(hosts):
    host = hosts[0]
    host.run(
        "CREATE TABLE event (at timestamptz, id int, n int, PRIMARY KEY (id, at)) PARTITION BY RANGE (at); "
        "CREATE TABLE rest (n int, id int NOT NULL, at timestamptz NOT NULL); "
        "ALTER TABLE event ATTACH PARTITION rest DEFAULT; "
        "CREATE TABLE remark (id int, at timestamptz, FOREIGN KEY (id, at) REFERENCES event); "
        "CREATE VIEW locked AS SELECT * FROM event FOR UPDATE; INSERT INTO event VALUES ('2020-01-01 00:00Z', 1, 0)"
    )
    host.run("SET timezone = 'Asia/Tokyo'; PREPARE p AS SELECT 1 FROM event FOR SHARE")
    for sql in (
        "UPDATE event SET n = 1",
        "SELECT n FROM event FOR UPDATE",
        "SELECT n FROM rest FOR KEY SHARE",
        "SELECT n FROM locked",
        "EXECUTE p",
        "DO $$ BEGIN PERFORM FROM event FOR UPDATE; END $$",
        "INSERT INTO remark VALUES (1, '2020-01-01 09:00')",
    ):
        assert {lock[:2] for lock in locks_of(host, sql)} == {("event", '("2020-01-01 00:00:00+00",1)')}, sql


@pytest.mark.parametrize(
    ("column", "index", "same", "other"),
    [
        ("numeric", "(v)", ("1.0", "1.00"), "2"),
        ("text", "(lower(v)) WHERE v <> 'free'", ("'Ann'", "'ANN'"), "'free'"),
        ("text COLLATE nocase", "(v)", ("'Ann'", "'ANN'"), "'Bob'"),
        ("int", "(v) NULLS NOT DISTINCT", ("NULL", "NULL"), "1"),
        ("text", "(doubled)", ("repeat('x', 500)",) * 2, "repeat('x', 501)"),
    ],
)
def test_values_that_an_index_takes_for_equal_have_one_lock(hosts, column, index, same, other):
    host = hosts[0]
    host.run(
        "CREATE COLLATION nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false); "
        f"CREATE TABLE t (doubled text GENERATED ALWAYS AS (v::text || v::text) STORED, v {column}); "
        f"CREATE UNIQUE INDEX ON t {index}"
    )
    first, second, third = (locks_of(host, f"INSERT INTO t (v) VALUES ({value})") for value in (*same, other))
    assert first == second != set()
    assert first.isdisjoint(third)


def test_rows_under_an_exclusion_constraint_lock_its_equalities(hosts):
    host = hosts[0]
    host.run("CREATE TABLE stay (room int4range, nights int4range, EXCLUDE USING gist (room WITH =, nights WITH &&))")
    rows = ("'[1,1]', '[1,3]'", "'[1,1]', '[2,4]'", "'[2,2]', '[1,3]'")
    first, second, third = (locks_of(host, f"INSERT INTO stay VALUES ({row})") for row in rows)
    assert first == second != third


def test_many_rows_lock_their_table_and_many_new_values_nothing(hosts, monkeypatch):
    for module in ("locking", "used_locks"):
        monkeypatch.setattr(f"raftlog.backends.postgresql.{module}.MAX_PER_TABLE", 1)
    for sql, is_whole in (
        ("UPDATE worded SET n = 2", True),
        ("SELECT * FROM worded FOR UPDATE", True),
        ("SELECT count(*) FROM (SELECT * FROM worded FOR UPDATE) AS locked", True),
        ("INSERT INTO worded SELECT generate_series(1, 50), 1", False),
    ):
        with transaction.atomic(hosts[0].name):
            hosts[0].run(sql)
            assert ("worded EXCLUSIVE" in held(hosts[0]), len(held(hosts[0])) < 5) == (is_whole, True), sql


def test_an_error_ends_the_locks_since_the_last_savepoint_however_many_statements_took_them(hosts):
    host = hosts[0]
    host.run("BEGIN")
    host.run("UPDATE worded SET n = 2 WHERE word = 'a'")
    host.run("SAVEPOINT mine")
    for number in range(40):
        host.run("INSERT INTO worded VALUES (%s, 1)", f"new {number}")
    host.run("SELECT pg_advisory_lock(1)")
    for sql, error in (("INSERT INTO worded VALUES ('b', 1)", "duplicate"), ("SELECT 1", "aborted")):
        with pytest.raises(Exception, match=error):
            host.run(sql)
    assert held(host) == {"(a)", "worded ROW_EXCLUSIVE", "advisory 1"}
    host.run("ROLLBACK TO mine")
    host.run("COMMIT")
    assert held(host) == {"advisory 1"}
    assert host.run("SELECT sum(n) FROM worded") == [(4,)]
    host.run("DISCARD ALL")
    assert not held(host)


@pytest.mark.parametrize(
    ("mine", "theirs", "error"),
    [
        ("UPDATE worded SET n = n + 1 WHERE word = 'a'", "UPDATE worded SET n = 5 WHERE word = 'b'", None),
        ("SELECT sum(n) FROM worded", "UPDATE worded SET n = 5", None),
        ("UPDATE worded SET n = n + 1", "UPDATE worded SET n = 5 WHERE word = 'a'", "40001"),
        ("SELECT * FROM worded FOR SHARE", "UPDATE worded SET n = 5 WHERE word = 'a'", "40001"),
        ("INSERT INTO worded VALUES ('d', 1)", "INSERT INTO worded VALUES ('d', 2)", "23505"),
        ("INSERT INTO child VALUES (1, 1)", "DELETE FROM parent", "23503"),
    ],
)
def test_without_locks_a_transaction_fails_instead_of_losing_an_update(hosts, mine, theirs, error):
    one, two = hosts
    found = None
    try:
        with transaction.atomic(one.name):
            one.run(mine)
            two.run(theirs)
            one.run("INSERT INTO plain VALUES ('mine')")
    except (TransactionConflict, IntegrityError) as caught:
        found = caught.__cause__.sqlstate
    assert found == error
    assert one.replica.applier.unexplained is None


def test_a_statement_sees_what_its_host_has_applied_and_may_wait_for_a_parent_row(hosts):
    one, two = hosts
    with transaction.atomic(one.name):
        one.run("INSERT INTO child VALUES (1, 2)")
        two.run("UPDATE worded SET n = 5")
        one.catch_up()
        assert one.run("UPDATE worded SET n = n + 1 WHERE word = 'a' RETURNING n") == [(6,)]
        two.run("INSERT INTO parent VALUES (2)")
        one.confirm_reads = lambda max_age: one.catch_up() and float("inf")


def test_a_failed_update_runs_again_if_an_entry_changes_its_row_before_that_is_looked_up(hosts, monkeypatch):
    def after_the_entry(self, sql):
        one.catch_up()
        return of_targets(self, sql)

    (one, two), of_targets = hosts, UsedLocks.of_targets
    monkeypatch.setattr(UsedLocks, "of_targets", after_the_entry)
    with transaction.atomic(one.name):
        one.run("SELECT 1")
        two.run("UPDATE worded SET n = 5 WHERE word = 'a'")
        assert one.run("UPDATE worded SET word = 'b' WHERE word = 'a' AND n = 1 RETURNING n") == []


def test_a_query_that_shares_a_key_sees_the_latest_update_of_its_row(hosts):
    one, two = hosts
    with transaction.atomic(one.name):
        one.run("SELECT 1")
        two.run("UPDATE worded SET n = 5")
        one.confirm_reads = lambda max_age: one.catch_up() and float("inf")
        assert one.run("SELECT n FROM worded WHERE word = 'a' FOR KEY SHARE") == [(5,)]


def test_the_holder_of_a_lost_advisory_lock_loses_its_connection(hosts, monkeypatch):
    def lost():
        raise LocksLost("its host was cut off")

    host = hosts[0]
    with pytest.raises(WriteLockLost, match="cut off"), transaction.atomic(host.name):  # noqa: PT012 (one block)
        host.run("UPDATE worded SET n = 2")
        monkeypatch.setattr(host.interceptor.locks.owner, "check", lost)
    monkeypatch.undo()
    assert host.run("SELECT sum(n), pg_try_advisory_lock(1) FROM worded") == [(3, True)]
    monkeypatch.setattr(host.interceptor.locks.owner, "check", lost)
    raw = host.connection.connection
    with pytest.raises(OperationalError, match="lost its advisory locks"):
        host.run("SELECT 1")
    assert raw.closed


def test_the_isolation_level_is_chosen_as_on_the_stock_backend(django_db_blocker):
    show = "SHOW transaction_isolation"
    strict = psycopg.IsolationLevel.SERIALIZABLE
    with django_db_blocker.unblock(), contextlib.closing(postgresql.Database(isolation_level=strict)) as database:
        with transaction.atomic(database.alias):
            assert database.run(show) == [("serializable",)]
        with transaction.atomic(database.alias):
            database.run("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            assert database.run(show) == [("repeatable read",)]
        for begin, level in (("BEGIN ISOLATION LEVEL SERIALIZABLE", "serializable"), ("BEGIN", "read committed")):
            database.run(begin)
            assert database.run(show) == [(level,)]
            database.run("COMMIT")
        for options in ({"isolation_level": 9}, {"isolation": "snapshot"}):
            other = database.connection.copy()
            other.settings_dict["OPTIONS"] = options
            with pytest.raises(ImproperlyConfigured, match=r"isolation.level"):
                other.ensure_connection()


def test_the_threads_of_a_test_database_wait_for_each_other(django_db_blocker):
    errors = []

    def work(connection):
        connection.inc_thread_sharing()
        try:
            with contextlib.closing(connection), connection.cursor() as cursor:
                for _ in range(5):
                    cursor.execute("BEGIN")
                    cursor.execute("SELECT n FROM worded WHERE word = 'a' FOR UPDATE")
                    cursor.execute("UPDATE worded SET n = %s WHERE word = 'a'", [cursor.fetchone()[0] + 1])
                    cursor.execute("COMMIT")
        except Exception as error:  # noqa: BLE001 (it fails the test, in its own thread)
            errors.append(error)

    with django_db_blocker.unblock(), contextlib.closing(postgresql.Database()) as database:
        database.run(ROWS)
        threads = [threading.Thread(target=work, args=[database.connection.copy()], daemon=True) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
        assert (errors, database.run("SELECT n FROM worded WHERE word = 'a'")) == ([], [(21,)])


@pytest.mark.parametrize("isolation", ["", "serializable"])
def test_loaddata_does_not_conflict_with_writers_on_another_host(django_db_blocker, isolation):
    with django_db_blocker.unblock(), contextlib.closing(Cluster(2, SCHEMA, isolation=isolation)) as cluster:
        first, second = cluster.hosts
        with first.connection.schema_editor() as editor:
            editor.create_model(Thing)
        first.run(f"{ROWS}; ALTER TABLE thing ADD word text DEFAULT 'a' REFERENCES worded INITIALLY DEFERRED")
        second.catch_up()
        with transaction.atomic(first.name):  # the command's own statements
            Thing(pk=50, name="loaded").save(using=first.name)
            if not isolation:  # at SERIALIZABLE, resetting the sequence reads the whole table
                things(second).create(pk=70, name="visitor")
            second.run("UPDATE worded SET n = 2 WHERE word = 'b'")
            first.connection.check_constraints()
            first.confirm_reads = lambda *arguments, **keywords: first.catch_up() and float("inf")
            first.run(*first.connection.ops.sequence_reset_sql(no_style(), [Thing]))
        second.catch_up()
        things(second).create()
        assert sorted(things(second).values_list("pk", flat=True)) == ([50, 51] if isolation else [50, 70, 71])
        cluster.assert_equal()


def test_a_commit_that_has_waited_for_a_parent_row_ends_its_locks(hosts):
    host = hosts[0]
    other, commit = host.lock_owner(), host.commit
    other.try_lock(list(locks_of(host, "SELECT FROM parent FOR UPDATE")), 0, queue=False)

    def commit_and_release(*arguments):
        try:
            return commit(*arguments)
        finally:
            other.forget()

    host.commit = commit_and_release
    with transaction.atomic(host.name):
        host.run("INSERT INTO child VALUES (1, 1)")
    assert host.run("SELECT count(*) FROM child") == [(1,)]
    assert not host._locks._table.owners


@pytest.mark.parametrize(("first", "seen"), [("SHOW lock_timeout", 2), ("SELECT 1", 1)])
def test_a_snapshot_is_taken_after_an_opening_lock_table(hosts, first, seen):
    host, other = hosts
    with transaction.atomic(host.name):
        host.run(f"SET LOCAL lock_timeout = '7s'; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; {first}")
        host.run("LOCK parent IN ACCESS SHARE MODE")
        other.run("UPDATE worded SET n = 2")
        host.catch_up()  # as before a grant
        with transaction.atomic(host.name):
            host.run("LOCK worded")
            assert host.run("SELECT max(n), current_setting('lock_timeout') FROM worded") == [(seen, "7s")]
            assert held(host) == {"parent ACCESS_SHARE", "worded ACCESS_EXCLUSIVE"}
            with pytest.raises(DataError):
                host.run("UPDATE parent SET rank = 1 / rank")
            transaction.set_rollback(True, host.name)
        assert held(host) == {"parent ACCESS_SHARE"}
        host.run("INSERT INTO plain VALUES ('x')")


def test_the_locks_of_an_idle_connection_end_with_its_session(hosts):
    host = hosts[0]
    ((pid, _),) = host.run("SELECT pg_backend_pid(), pg_advisory_lock(1)")
    locks, waiter = list(host.interceptor.locks.owner.held), host.lock_owner()
    assert not host.interceptor.locks.owner.has_hung_up()
    host.replica.connection.execute("SELECT pg_terminate_backend(%s)", (pid,))
    assert waiter.wait(locks, 20.0).status is LockStatus.GRANTED
    waiter.forget()
    with pytest.raises(OperationalError, match="administrator command"):
        host.run("SELECT 1")
