"""A notification that one server sends, and that raftlog cannot rewrite, is refused."""

from contextlib import closing

import pytest

from raftlog.client.exceptions import NotReplicable
from tests.backends.postgresql import Cluster, settings
from tests.backends.postgresql.test_notifications import LISTEN, listener, received, results

TABLES = """
CREATE EXTENSION tcn;
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE watched (id int PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE);
CREATE TABLE late (id int PRIMARY KEY);
CREATE TABLE quiet (id int PRIMARY KEY);
CREATE TABLE noisy (id int, noted text DEFAULT pg_notify('work', 'default'));
INSERT INTO parent VALUES (1); INSERT INTO watched VALUES (1, 1);
CREATE TRIGGER t AFTER INSERT OR DELETE ON watched FOR EACH ROW EXECUTE FUNCTION triggered_change_notification(work);
CREATE CONSTRAINT TRIGGER t AFTER INSERT ON late INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION triggered_change_notification(work);
CREATE FUNCTION run(command text) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
    RAISE DEBUG 'debug'; RAISE NOTICE 'notice'; RAISE WARNING 'warning'; EXECUTE command; RETURN 1; END $$;
CREATE FUNCTION indirect() RETURNS int RETURN run('NOTIFY work')"""
HIDDEN = [
    *("INSERT INTO watched VALUES (2)", "DELETE FROM parent", "INSERT INTO late VALUES (1)", "SELECT indirect()"),
    *("INSERT INTO noisy VALUES (1)", "COPY watched (id) FROM STDIN", "COPY (SELECT indirect()) TO STDOUT"),
    *("DO $$ BEGIN EXECUTE 'NOT' || 'IFY work'; END $$", "PREPARE p AS SELECT indirect(); EXECUTE p"),
    "INSERT INTO late VALUES (2); SET CONSTRAINTS ALL IMMEDIATE",
]


@pytest.fixture
def host(django_db_blocker):
    with django_db_blocker.unblock(), closing(Cluster(1, TABLES)) as cluster:
        cluster.hosts[0].run(LISTEN)
        yield cluster.hosts[0]


@pytest.fixture
def stock():
    with listener(settings(2, TABLES)) as connection:
        yield connection


def send(connection, *script):
    for sql in script:
        if not sql.startswith("COPY"):
            connection.execute(sql)
            continue
        with connection.cursor().copy(sql) as copy:
            copy.write("3\n") if "STDIN" in sql else list(copy)


def test_it_is_refused_and_nothing_changes(host, stock):
    raw = host.connection.connection
    for sql in HIDDEN:
        send(stock, sql)
        assert [channel for channel, _ in received(stock)] == ["work"]
        for script in ([sql], ["BEGIN", sql, "COMMIT"]):
            with pytest.raises(NotReplicable, match=r"channel 'work'.*Call pg_notify"):
                send(raw, *script)
            send(raw, "COMMIT", "DEALLOCATE ALL")  # an application that ignores the error
    with pytest.raises(NotReplicable, match=r"cursor cannot call run\(\)"), host.connection.chunked_cursor() as cursor:
        cursor.execute("SELECT indirect()")
    assert (host.cluster.entries, received(raw)) == ([], [])


def test_tracing_does_not_show_in_notices_or_settings(host, stock):
    def seen(connection):
        notices, call, show = [], "SELECT run('SELECT 1')", "SHOW client_min_messages"
        connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        script = [call, show, "BEGIN", call, show, "SHOW trace_notify", "SET LOCAL client_min_messages = warning", call]
        script += ["SAVEPOINT s", "SELECT run('wrong')", "ROLLBACK TO s", show, "COMMIT", show]
        script += ["SELECT run('SET client_min_messages = error')", show]
        return results(connection, script), notices

    assert seen(host.connection.connection) == seen(stock)


def test_a_statement_that_every_host_runs_sends_it(host, stock):
    both = host.connection.connection, stock
    for connection in both:
        send(connection, "DO $$ BEGIN CREATE TABLE made (); INSERT INTO watched VALUES (2); END $$")
    found, expected = map(received, both)
    assert found == expected != []


def test_a_statement_that_cannot_reach_opaque_code_is_not_traced(host):
    traced = "current_setting('trace_notify')"
    script = [f"INSERT INTO {row} RETURNING {traced}" for row in ("noisy VALUES (1, '')", "quiet VALUES (1)")]
    script += ["BEGIN", f"SELECT {traced} FROM watched"]
    assert [rows for _, rows in results(host.connection.connection, script)] == [
        [("on",)],
        [("off",)],
        None,
        [("off",)],
    ]
