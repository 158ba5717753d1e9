"""The access mode belongs to the application, and raftlog works under either (rule: read-only queries)."""

from contextlib import closing

import pytest
from django.db import InternalError, ProgrammingError, transaction
from django.test.utils import CaptureQueriesContext

from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, connect

pytestmark = pytest.mark.postgresql

INSERT = "INSERT INTO worded VALUES ('a', 1)"
TABLES = f"{SCHEMA}; CREATE FUNCTION fill() RETURNS void LANGUAGE sql AS $$ {INSERT} $$"


@pytest.fixture
def cluster(django_db_blocker):
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, TABLES)) as made:
        yield made
        made.assert_equal()


def assert_read_only(host):
    for sql in (INSERT, "SELECT fill()", "SELECT nextval('parent_id_seq')", "CREATE TABLE t ()", "TRUNCATE worded"):
        with pytest.raises(InternalError, match="read-only transaction"):
            host.run(sql)
        with pytest.raises(InternalError, match="read-only transaction"), transaction.atomic(host.alias):
            host.run(sql)
    assert host.run("SHOW transaction_read_only") == [("on",)]
    assert host.run("SELECT count(*) FROM worded FOR READ ONLY") == [(0,)]


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "sql",
    [
        "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY",
        "SET default_transaction_read_only = on",
        "SELECT set_config('default_transaction_read_only', 'on', false)",
        "DO $$ BEGIN SET default_transaction_read_only = on; END $$",
    ],
)
def test_a_session_that_makes_itself_read_only_cannot_write_until_it_resets_that(cluster, sql):
    for host in cluster.hosts:
        host.run(sql)
        assert_read_only(host)
        host.run("RESET ALL")
        host.run(f"{INSERT}; DELETE FROM worded")


def test_a_connection_that_its_options_make_read_only_cannot_write(cluster):
    for host in cluster.hosts:
        host.connection.close()
        host.connection.settings_dict["OPTIONS"] = {"options": "-c default_transaction_read_only=on"}
        assert_read_only(host)


def test_a_followers_read_only_database_stays_read_only_on_the_primary(cluster):
    follower = cluster.hosts[1]
    alter = f"ALTER DATABASE {follower.connection.settings_dict['NAME']}"
    with connect(follower.connection.settings_dict) as admin:
        admin.execute(f"{alter} SET default_transaction_read_only = on")
        try:
            follower.connection.close()
            assert_read_only(follower)
        finally:
            admin.execute(f"{alter} RESET default_transaction_read_only")


def test_an_ordinary_connection_calls_itself_writable(cluster):
    for host in cluster.hosts:
        for name in ("transaction_read_only", "default_transaction_read_only"):
            assert host.run(f"SHOW {name}") == host.run("SELECT current_setting(%s)", name) == [("off",)]


def test_a_read_only_session_may_begin_a_transaction_that_writes(cluster):
    for host in cluster.hosts:
        host.run("SET default_transaction_read_only = on")
        with transaction.atomic(host.alias):
            host.run("SET TRANSACTION READ WRITE")
            host.run("INSERT INTO plain VALUES ('x')")
    assert host.run("SELECT count(*) FROM plain") == [(2,)]


@pytest.mark.parametrize(
    "sql",
    [
        "SET TRANSACTION READ ONLY",
        "SAVEPOINT mine; SET LOCAL transaction_read_only = on",
        "SELECT set_config('transaction_read_only', 'on', true)",
    ],
)
def test_a_transaction_that_becomes_read_only_commits_what_it_has_written(cluster, sql):
    host = cluster.hosts[1]
    with transaction.atomic(host.alias):
        host.run("INSERT INTO parent (name) VALUES ('kept')")
        host.run(sql)
        with pytest.raises(InternalError, match="read-only transaction"), transaction.atomic(host.alias):
            host.run(INSERT)
    assert host.run("SELECT name FROM parent") == [("kept",)]
    assert host.run("SELECT last_value FROM parent_id_seq") == [(1,)]


def test_a_read_only_session_may_notify(cluster):
    with connect(cluster.hosts[0].connection.settings_dict) as listener:
        listener.execute("LISTEN news")
        for host in cluster.hosts:
            host.run("SET default_transaction_read_only = on")
            host.run("SELECT pg_notify('news', %s)", host.name)
        received = [each.payload for each in listener.notifies(timeout=10, stop_after=2)]
    assert received == [host.name for host in cluster.hosts]


def test_a_query_on_this_hosts_copy_shows_nothing_of_its_read_only_transaction(cluster):
    connection = cluster.hosts[1].connection
    with CaptureQueriesContext(connection) as logged, connection.cursor() as cursor:
        cursor.execute("SELECT %s", [7])
        assert (cursor.fetchall(), cursor.statusmessage, cursor.nextset()) == ([(7,)], "SELECT 1", None)
    assert [query["sql"] for query in logged] == ["SELECT 7"]
    with pytest.raises(ProgrammingError, match=r"LINE 1: SELECT missing\n {15}\^"):
        cluster.hosts[1].run("SELECT missing")
