"""Locks that a statement's result and changes do not reveal hold on other hosts as they do on one server."""

from contextlib import ExitStack, closing

import psycopg
import pytest

from raftlog.backends.postgresql.lock_names import LockNames
from raftlog.backends.postgresql.rewriting import restore_definitions
from raftlog.client.exceptions import TransactionConflict
from tests.backends.postgresql import Cluster, connect, settings
from tests.backends.postgresql.test_notifications import results
from tests.backends.postgresql.test_notify_trace import send

TABLES = """
CREATE TABLE guarded (id int PRIMARY KEY);
CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN PERFORM pg_advisory_lock(1); PERFORM pg_catalog.pg_advisory_unlock(1); RETURN NEW; END $$;
CREATE TRIGGER guard BEFORE INSERT ON guarded FOR EACH ROW EXECUTE FUNCTION guard();
CREATE FUNCTION try() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
    IF pg_try_advisory_lock(1) THEN EXECUTE 'SELECT pg_advisory_unlock(1)'; RETURN true; END IF; RETURN false; END $$;
CREATE FUNCTION sharing() RETURNS boolean
BEGIN ATOMIC SELECT pg_advisory_lock_shared(-1, 2); SELECT pg_advisory_unlock_shared(-1, 2); END;
CREATE TABLE job (id int PRIMARY KEY, n int, tag int);
CREATE TABLE fussy (LIKE job INCLUDING ALL);
INSERT INTO job SELECT generate_series(1, 4), 0; INSERT INTO fussy TABLE job;
CREATE TRIGGER skip BEFORE UPDATE ON fussy FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"""
FIRST = "SELECT id FROM job ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED"
QUEUES = [
    f"UPDATE job SET n = 1 WHERE id IN ({FIRST})",
    'UPDATE "job" SET "n" = 1 WHERE "job"."id" IN (SELECT U0."id" AS "id" FROM "job" U0 WHERE U0."id" < 3 FOR UPDATE)',
    f"DELETE FROM job WHERE id = ANY(ARRAY({FIRST})) RETURNING n",
    f"UPDATE job j SET n = 1 FROM ({FIRST}) AS next WHERE j.id = next.id",
    f"WITH next AS MATERIALIZED ({FIRST}) DELETE FROM job WHERE id IN (SELECT id FROM next)",
    "DO $$ BEGIN WITH next AS (SELECT j.* FROM job AS j WHERE id < 3 FOR NO KEY UPDATE OF j) "
    "UPDATE job SET n = 1 FROM next WHERE job.id = next.id; END $$",
    "UPDATE job SET n = 1 WHERE id = (SELECT id FROM job WHERE n = 7 LIMIT 1 FOR UPDATE)",
]
OTHERS = [
    f"UPDATE job SET n = 1 WHERE id IN ({FIRST}) AND id = 1",
    f"UPDATE job SET n = 1 WHERE id = 1 AND id IN ({FIRST})",
    f"UPDATE job SET n = 1 WHERE id IN ({FIRST.replace('LIMIT', 'OFFSET 1 LIMIT')})",
    f"UPDATE job SET n = 1 WHERE id IN ({FIRST.replace('id FROM', 'id + 1 FROM')})",
    f"UPDATE job SET n = 1 WHERE tag IN ({FIRST.replace('id FROM', 'tag FROM')})",
    f"WITH next AS ({FIRST}) UPDATE job SET n = 1 WHERE id IN (SELECT max(id) FROM next)",
    f"UPDATE fussy SET n = id - 1 WHERE id IN ({FIRST.replace('job', 'fussy')})",
    "DO $$ BEGIN PERFORM FROM job WHERE id = 2 FOR SHARE; UPDATE job SET n = 1 WHERE id = 1; END $$",
    "DO $$ BEGIN EXECUTE format('SELECT * FROM %I WHERE id = 2 FOR UPDATE', 'job'); "
    "DELETE FROM job WHERE id = 1; END $$",
]
BRIEF = [
    *("INSERT INTO guarded VALUES (1) ON CONFLICT DO NOTHING", "SELECT try()", "SELECT sharing()"),
    "SELECT pg_advisory_lock(1), pg_advisory_unlock(1)",
    "DO $$ BEGIN PERFORM pg_advisory_lock(1), pg_advisory_unlock_all(); END $$",
    "DO $$ BEGIN PERFORM pg_advisory_lock(1), pg_advisory_unlock(1), 1 / (random() * 0); "
    "EXCEPTION WHEN division_by_zero THEN END $$",
]


@pytest.fixture
def sides(django_db_blocker):
    """Two connections to one stock database, and one to each of two hosts that share a lock table."""
    with django_db_blocker.unblock(), ExitStack() as stack:
        one, two = stack.enter_context(closing(Cluster(2, TABLES))).hosts
        two._locks = one._locks
        stock = settings(2, TABLES)
        found = (
            [stack.enter_context(connect(stock)) for _ in "ab"],
            [host.interceptor.connection for host in (one, two)],
        )
        for connection in (*found[0], *found[1]):
            connection.execute("SET lock_timeout = 50")
        yield found


def play(side, *steps):
    """Each step is the number of a connection, and its statements."""
    return [results(side[number], script) for number, *script in steps]


def test_an_advisory_lock_that_a_statement_releases_again_waits_for_its_holder(sides):
    taken = "SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(-1, 2)"
    steps = [
        *((0, taken), (1, *BRIEF), (0, "SELECT pg_advisory_unlock_all()")),
        *((1, "BEGIN", *BRIEF), (0, taken, "SELECT try()", BRIEF[3]), (1, "ROLLBACK", "SELECT try()")),
    ]
    expected, found = (play(side, *steps) for side in sides)
    assert expected[1].count("55P03") == 5
    assert found == expected


def test_a_copy_cannot_wait_for_the_advisory_lock_of_its_trigger_and_fails(sides):
    for (one, two), error in zip(sides, (psycopg.errors.LockNotAvailable, TransactionConflict), strict=True):
        one.execute("SELECT pg_advisory_lock(1)")
        for begin in ([], ["BEGIN"]):
            with pytest.raises(error):
                send(two, *begin, "COPY guarded FROM STDIN")
            two.rollback()
        one.execute("SELECT pg_advisory_unlock(1)")
        send(two, "BEGIN", "COPY guarded FROM STDIN")
        assert results(one, ["SELECT try()"]) + results(two, ["TABLE guarded"]) == [(1, [(True,)]), (1, [(3,)])]


def test_functions_that_unlock_work_without_raftlog_again(sides):
    with psycopg.connect(sides[1][0].info.dsn, autocommit=True) as raw:
        with raw.transaction():
            restore_definitions(raw.cursor())
            raw.execute("DROP SCHEMA raftlog CASCADE")
        assert results(raw, BRIEF[:3]) == [(1, None), (1, [(True,)]), (1, [(True,)])]


def test_rows_that_a_write_has_locked_are_locked_even_if_it_leaves_them_unchanged(sides, monkeypatch):
    def spy(self, oid, condition, *arguments):
        scanned.update([sql] if "xmax" in condition else [])
        return of_locked_rows(self, oid, condition, *arguments)

    scanned, of_locked_rows = set(), LockNames.of_locked_rows
    monkeypatch.setattr(LockNames, "of_locked_rows", spy)
    for sql in QUEUES + OTHERS:
        table = "fussy" if "fussy" in sql else "job"
        free = [f"SELECT id FROM {table} ORDER BY id FOR {mode} SKIP LOCKED" for mode in ("UPDATE", "KEY SHARE")]
        expected, found = (play(side, (0, "BEGIN", sql), (1, *free), (0, "ROLLBACK")) for side in sides)
        assert found == expected, sql
    assert scanned == set(OTHERS)


def test_a_statement_that_locks_nothing_new_leaves_weaker_locks_as_they_are(sides):
    hold = "DO $$ BEGIN PERFORM FROM job WHERE id = 2 FOR UPDATE; END $$"
    first = (0, "BEGIN", hold, "SELECT id FROM job WHERE id = 1 FOR SHARE", hold)
    share = (1, "SELECT id FROM job ORDER BY id FOR SHARE SKIP LOCKED")
    expected, found = (play(side, first, share, (0, "ROLLBACK")) for side in sides)
    assert found == expected
