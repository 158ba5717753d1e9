"""Locks that a statement's result and changes do not reveal hold on other hosts as they do on one server."""

from contextlib import ExitStack, closing

import psycopg
import pytest

from raftlog.backends.postgresql.rewriting import restore_definitions
from tests.backends.postgresql import Cluster, connect, settings
from tests.backends.postgresql.test_notifications import results

TABLES = """
CREATE TABLE guarded (id int PRIMARY KEY);
CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN PERFORM pg_advisory_lock(1); PERFORM pg_catalog.pg_advisory_unlock(1); RETURN NEW; END $$;
CREATE TRIGGER guard BEFORE INSERT ON guarded FOR EACH ROW EXECUTE FUNCTION guard();
CREATE FUNCTION try() RETURNS boolean LANGUAGE plpgsql AS $$ BEGIN
    IF pg_try_advisory_lock(1) THEN EXECUTE 'SELECT pg_advisory_unlock(1)'; RETURN true; END IF; RETURN false; END $$;
CREATE FUNCTION share() RETURNS boolean
BEGIN ATOMIC SELECT pg_advisory_lock_shared(-1, 2); SELECT pg_advisory_unlock_shared(-1, 2); END"""
BRIEF = [
    *("INSERT INTO guarded VALUES (1) ON CONFLICT DO NOTHING", "SELECT try()", "SELECT share()"),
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


def test_functions_that_unlock_work_without_raftlog_again(sides):
    with psycopg.connect(sides[1][0].info.dsn, autocommit=True) as raw:
        with raw.transaction():
            restore_definitions(raw.cursor())
            raw.execute("DROP SCHEMA raftlog CASCADE")
        assert results(raw, BRIEF[:3]) == [(1, None), (1, [(True,)]), (1, [(True,)])]
