"""Django's pool, PgBouncer, and a second alias for the replicated database (rule: direct connections)."""

from contextlib import ExitStack, closing
from contextvars import Context

import pytest
from django.db import IntegrityError, transaction

from raftlog import checks
from raftlog.backends.postgresql.host_checks import connection_rows
from raftlog.client.in_command import in_command
from raftlog.client.node_log import log_for
from raftlog.client.transaction_log import InlineLog
from raftlog.conf import load_settings
from raftlog.exceptions.apply import ApplyStopped
from raftlog.exceptions.database import NotReplicable
from raftlog.operations.host_checks import FAILED, OK
from tests import services
from tests.backends.postgresql import Database, NodeLike, Running, connect
from tests.backends.postgresql.pooler import pgbouncer as pgbouncer

pytestmark = pytest.mark.postgresql


@pytest.fixture
def stack(django_db_blocker):
    with django_db_blocker.unblock(), ExitStack() as stack:
        yield stack


@pytest.fixture
def database(stack, settings):
    settings.RAFTLOG = {"DATABASE": "replicated"}
    return stack.enter_context(closing(Database()))


def another(stack, database, log=None, **changes):
    running = Running("another", {**database.connection.settings_dict, **changes}, log or log_for(database.alias))
    stack.callback(lambda: running.connection.close_pool())
    return stack.enter_context(closing(running))


# Django's pool


def test_a_pooled_connection_is_reused_and_its_writes_are_replicated(stack, database):
    pooled = another(stack, database, OPTIONS={"pool": {"min_size": 1, "max_size": 1}}, CONN_HEALTH_CHECKS=True)
    pids = set()
    for number in range(3):
        pooled.run("INSERT INTO worded VALUES (%s, 1)", str(number))
        pids.update(pooled.run("SELECT pg_backend_pid()"))
        pooled.connection.close()
    assert len(pids) == 1
    assert len(database.entries) == 3
    database.assert_equal()


@pytest.mark.parametrize("sql", ["INSERT INTO worded VALUES ('a', 1)", "BEGIN"])
def test_a_transaction_ends_when_its_connection_returns_to_the_pool(stack, database, sql):
    pooled = another(stack, database, OPTIONS={"pool": {"min_size": 1, "max_size": 1}})
    pooled.connection.set_autocommit(sql == "BEGIN")
    pooled.run(sql)
    pooled.connection.close()
    pooled.run("INSERT INTO worded VALUES ('b', 1)")
    assert database.run("SELECT word FROM worded") == [("b",)]


def test_the_connection_that_applies_is_not_from_the_pool(stack, database, settings):
    settings.RAFTLOG = {"DATABASE": "another"}
    pooled = another(stack, database, NodeLike(), OPTIONS={"pool": {"min_size": 1, "max_size": 1}})
    pool = pooled.connection.pool
    stack.callback(lambda: pooled.connection._connection_pools.pop("another").close())
    pooled.connection.ensure_connection()
    with pooled.connection.applying():
        borrowed = pool.getconn(timeout=20)
        assert borrowed is not pooled.connection.connection
        pool.putconn(borrowed)


# PgBouncer


def test_behind_a_pooler_nothing_is_left_in_the_session_and_no_read_writes_on_its_own(stack, database, pgbouncer):
    pooled = another(stack, database, PORT=pgbouncer)
    pooled.run("CREATE FUNCTION make() RETURNS void LANGUAGE sql AS 'CREATE TABLE made (n integer)'")
    pooled.run("CREATE VIEW making AS SELECT make()::text")
    pooled.run("RESET ALL")
    pooled.run("SELECT * FROM making")
    pooled.run("DROP VIEW making")
    with pytest.raises(IntegrityError):
        pooled.run("INSERT INTO worded VALUES ('a', 1), ('a', 1)")
    with transaction.atomic(pooled.alias):
        pooled.run("INSERT INTO made VALUES (1)")
    pooled.run("CREATE FUNCTION run(sql text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; END'")
    pooled.run("SELECT run('SELECT 1')")
    database.assert_equal()
    with connect(pooled.connection.settings_dict) as other_program:
        assert other_program.execute("SHOW client_min_messages").fetchall() == [("notice",)]
        assert other_program.execute("SHOW default_transaction_read_only").fetchall() == [("off",)]


def test_the_node_applies_only_over_a_direct_connection(stack, database, pgbouncer, settings):
    settings.RAFTLOG = {"DATABASE": "another"}
    pooled = another(stack, database, NodeLike(), PORT=pgbouncer)
    with pytest.raises(ApplyStopped, match="DIRECT_CONNECTION"):
        pooled.connection.open_apply_port()
    pooled.connection.close()
    settings.RAFTLOG = {"DATABASE": "another", "DIRECT_CONNECTION": f"port={services.PG_PORT}"}
    with pooled.connection.applying():
        assert pooled.connection.connection.info.port == services.PG_PORT


@pytest.mark.parametrize(
    ("direct", "result", "detail"),
    [
        ("", FAILED, "Set RAFTLOG['DIRECT_CONNECTION']"),
        (f"port={services.PG_PORT}", OK, "reaches the same database"),
        (f"port={services.PG_PORT} dbname=postgres", FAILED, "another database"),
        ("port=1", FAILED, "port 1 failed"),
        ("5432", FAILED, "not a libpq connection string"),
    ],
)
def test_raft_check_names_the_setting(stack, database, pgbouncer, settings, direct, result, detail):
    settings.RAFTLOG = {"DATABASE": "another"} | ({"DIRECT_CONNECTION": direct} if direct else {})
    another(stack, database, PORT=pgbouncer)
    [row] = connection_rows(load_settings())
    assert row[1] == result
    assert detail in row[2]


# A second alias


def test_a_write_through_a_second_alias_is_replicated_and_outlives_a_rollback(stack, database):
    second = another(stack, database, InlineLog())
    assert not [message for message in checks.check_engine(None) if "'another'" in message.msg]
    with transaction.atomic(database.alias):
        database.run("INSERT INTO worded VALUES ('undone', 1)")
        second.run("INSERT INTO worded VALUES ('kept', 1)")
        transaction.set_rollback(True, database.alias)
    assert database.run("SELECT word FROM worded") == [("kept",)]
    database.assert_equal()


def test_a_command_cannot_use_a_second_alias(stack, database):
    second, of_command = another(stack, database), Context()
    of_command.run(in_command.set, True)
    with pytest.raises(NotReplicable, match="second alias 'another'"):
        of_command.run(second.run, "SELECT 1")


def test_a_second_alias_with_a_stock_engine_is_reported(stack, database):
    another(stack, database, ENGINE="django.db.backends.postgresql")
    assert "raftlog.E034" in [message.id for message in checks.check_engine(None)]
