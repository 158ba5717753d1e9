"""Each row is captured as it is written, and a transaction whose capture is incomplete never commits."""

from contextlib import closing

import psycopg
import pytest
from django.db import transaction

from raftlog.backends.postgresql.capture.changes import Capture
from raftlog.backends.postgresql.capture.stack import ChangeStack
from raftlog.backends.postgresql.capture.triggers import BUFFER_BYTES
from raftlog.backends.postgresql.transaction import commit
from raftlog.client.transaction_log import InlineLog
from raftlog.exceptions.database import NotReplicable
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, Replica, Running, connect, settings

pytestmark = pytest.mark.postgresql

WORDS = "SELECT * FROM worded ORDER BY 1"


@pytest.fixture
def cluster(django_db_blocker):
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, SCHEMA)) as made:
        yield made
        made.assert_equal()
        with connect(made.primary.connection.settings_dict) as raw:
            assert not raw.execute("SELECT FROM pg_prepared_xacts WHERE database = current_database()").rowcount


@pytest.fixture
def host(cluster):
    """The follower. The hosts are compared after the test."""
    return cluster.hosts[1]


def create_trigger(host, name, when, body):
    host.run(f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NEW; END $$")
    host.run(f"CREATE TRIGGER {name} {when} EXECUTE FUNCTION {name}()")


# The order of changes


@pytest.mark.parametrize("name", ["a_cap", "z_cap"])
def test_a_trigger_may_update_the_row_that_has_fired_it(host, name):
    cap = "UPDATE worded SET n = 10 WHERE word = NEW.word AND n > 10"
    create_trigger(host, name, "AFTER INSERT OR UPDATE ON worded FOR EACH ROW", cap)
    host.run("INSERT INTO worded VALUES ('a', 50), ('b', 5)")
    host.run("UPDATE worded SET n = 60 WHERE word = 'b'")
    assert host.run(WORDS) == [("a", 10), ("b", 10)]


def test_a_row_that_a_trigger_writes_just_before_a_truncation_is_removed_on_every_host(host):
    create_trigger(host, "z_fill", "BEFORE TRUNCATE ON worded", "INSERT INTO worded VALUES ('late', 1)")
    host.run("TRUNCATE worded")
    assert host.run(WORDS) == []


@pytest.mark.long("integration")
def test_a_copy_that_exceeds_the_socket_buffers_is_captured_while_it_is_sent(host):
    with host.connection.cursor() as cursor, cursor.copy("COPY plain (a) FROM STDIN") as copy:
        for number in range(150):
            copy.write_row([f"{number:0100000}"])
    assert host.run("SELECT count(*) FROM plain") == [(150,)]


# Buffered rows

FILL = "INSERT INTO worded SELECT {} || g, g FROM generate_series(1, {}) AS g"


@pytest.mark.parametrize("sql", ["UPDATE worded SET n = -n", "DELETE FROM worded", "TRUNCATE worded"])
def test_the_rows_of_a_statement_share_messages(host, monkeypatch, sql):
    messages, push = [], ChangeStack.push
    monkeypatch.setattr(ChangeStack, "push", lambda self, change: messages.append(change) or push(self, change))
    with transaction.atomic(host.alias):
        host.run(FILL.format("'a'", 2_000))
        host.run(sql)
    assert len(messages) < 20
    assert max(len(each.content) for each in messages) < BUFFER_BYTES + 100


@pytest.mark.parametrize("undone", [1, 3, 2_000], ids=["one", "buffered", "sent"])
def test_a_rollback_keeps_the_buffered_rows_from_before_its_savepoint(host, undone):
    failing = f"{FILL.format('chr(120)', undone)}; PERFORM 1 / 0"
    with transaction.atomic(host.alias):
        host.run(FILL.format("'a'", 3))
        host.run(f"SAVEPOINT s; {FILL.format('chr(120)', undone)}; ROLLBACK TO s")
        host.run(FILL.format("'b'", 3))
        host.run(f"DO $$ BEGIN {failing}; EXCEPTION WHEN division_by_zero THEN END $$")
    assert [word for word, _ in host.run(WORDS)] == ["a1", "a2", "a3", "b1", "b2", "b3"]


def test_buffered_rows_keep_the_columns_that_their_table_had(host):
    with transaction.atomic(host.alias):
        host.run(FILL.format("'a'", 3))
        host.run("ALTER TABLE worded ADD extra int DEFAULT 7")
        host.run(FILL.format("'b'", 3))
        host.run("RESET ALL")
        host.run(FILL.format("'c'", 3))
    assert host.run("SELECT count(*), sum(extra) FROM worded") == [(9, 63)]


def test_buffered_rows_have_the_same_text_under_any_settings(host):
    host.run("CREATE TABLE odd (at timestamptz, span interval, real float8, data bytea, name regclass, note text)")
    with transaction.atomic(host.alias):
        host.run(
            "SET LOCAL timezone = 'Asia/Tokyo'; SET LOCAL datestyle = German; SET LOCAL intervalstyle = sql_standard; "
            "SET LOCAL extra_float_digits = -3; SET LOCAL bytea_output = escape; SET LOCAL client_encoding = LATIN1"
        )
        host.run(
            "INSERT INTO odd SELECT now(), '-1 day +2 hours', 1 / 3.0, 'abc', 'worded', "
            "chr(8364) || ')' || chr(92) || '(' FROM generate_series(1, 3)"
        )
    assert host.run("DELETE FROM odd") == 3  # the other host finds the old rows by their text


def test_buffered_rows_that_are_never_sent_roll_the_transaction_back(host, monkeypatch):
    without_flush = commit.FINAL_STATE.replace("raftlog.flush()", "current_setting('raftlog.capture')")
    monkeypatch.setattr(commit, "FINAL_STATE", without_flush)
    with pytest.raises(NotReplicable, match="has not captured all of its changes"):
        host.run(FILL.format("'a'", 3))
    assert host.run(WORDS) == []


# Ways to miss a row


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO worded VALUES ('a', 0); RESET ALL; UPDATE worded SET n = 1",
        "INSERT INTO worded VALUES ('a', 1); SAVEPOINT s; DELETE FROM worded; RESET ALL; ROLLBACK TO s",
        "DO $$ BEGIN SET LOCAL session_replication_role = replica; INSERT INTO worded VALUES ('a', 1); END $$",
        "ALTER TABLE worded DISABLE TRIGGER ALL; INSERT INTO worded VALUES ('a', 1)",
        "DO $$ BEGIN DROP TRIGGER raftlog_insert ON worded; END $$; INSERT INTO worded VALUES ('a', 1)",
        "ALTER TRIGGER raftlog_insert ON worded RENAME TO other; INSERT INTO worded VALUES ('a', 1)",
    ],
)
def test_rows_are_captured_whatever_has_happened_to_the_triggers_and_settings(host, sql):
    with transaction.atomic(host.alias):
        host.run(sql)
    assert host.run(WORDS) == [("a", 1)]


@pytest.mark.parametrize(
    "body",
    [
        "INSERT INTO worded VALUES ('a', 1); RESET ALL",
        "INSERT INTO worded VALUES ('a', 1), ('b', 1); RESET ALL",
        "INSERT INTO worded VALUES ('a', 1); RESET raftlog.capture; INSERT INTO worded VALUES ('b', 1)",
        "RESET ALL; INSERT INTO worded VALUES ('a', 1)",
        "SET LOCAL raftlog.capture = off; INSERT INTO worded VALUES ('a', 1)",
    ],
)
def test_stored_code_that_resets_the_capture_is_rolled_back(host, body):
    with pytest.raises(NotReplicable, match="RESET ALL"):
        host.run(f"DO $$ BEGIN {body}; END $$")
    assert host.run(WORDS) == []


@pytest.mark.parametrize("lost", [{"(a,1)"}, {"(b,1)"}, {"(a,1)", "(b,1)"}])
def test_a_lost_message_rolls_the_transaction_back(host, monkeypatch, lost):
    push = ChangeStack.push
    monkeypatch.setattr(ChangeStack, "push", lambda self, change: change.content in lost or push(self, change))
    with pytest.raises(NotReplicable, match="has not captured all of its changes"):
        host.run("INSERT INTO worded VALUES ('a', 1), ('b', 1)")
    assert host.run(WORDS) == []


def test_an_exception_from_a_signal_handler_during_the_capture_is_not_swallowed(host, monkeypatch):
    def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(Capture, "_add", interrupted)
    with pytest.raises(KeyboardInterrupt):
        host.run("INSERT INTO worded VALUES ('a', 1)")
    assert host.run(WORDS) == []


@pytest.mark.parametrize("sql", ["INSERT INTO worded VALUES ('a', 1)", "TRUNCATE worded"])
def test_another_program_cannot_write_in_the_role_of_a_subscription(host, sql):
    with connect(host.connection.settings_dict) as raw, pytest.raises(psycopg.Error, match="replicated by raftlog"):
        raw.execute(f"SET session_replication_role = replica; {sql}")


def test_rows_that_the_server_has_not_counted_are_refused(host):
    """Without statistics, a row cannot be told from one that a role has only claimed to have written."""
    host.run("SET track_counts = off")
    with pytest.raises(NotReplicable, match=r"table worded \(1\) than PostgreSQL has counted \(0\)"):
        host.run("INSERT INTO worded VALUES ('a', 1)")
    assert host.run(WORDS) == []


def test_each_row_of_a_message_is_compared_with_the_servers_count(host):
    forged = "EXECUTE 'SELECT raft' || 'log.add($1, $2)' USING 'I ' || 'worded'::regclass::oid, '(b,1)\\(c,1)'"
    with pytest.raises(NotReplicable, match=r"table worded \(4\) than PostgreSQL has counted \(2\)"):
        host.run(f"DO $$ BEGIN INSERT INTO worded VALUES ('a', 1), ('z', 1); {forged}; END $$")
    assert host.run(WORDS) == []


# What the application sees


def test_lastval_and_notices_are_the_applications_own(cluster):
    for expected, host in enumerate(cluster.hosts, 1):
        notices = []
        host.local_transaction.connection.add_notice_handler(
            lambda notice, to=notices: to.append(notice.message_primary)
        )
        with transaction.atomic(host.alias):
            host.run("INSERT INTO child (note) VALUES (repeat('x', 10000))")
            host.run("DO $$ BEGIN RAISE NOTICE 'mine'; END $$")
            assert host.run("SELECT lastval()") == [(expected,)]
        assert notices == ["mine"]


def test_a_row_may_have_characters_that_the_sessions_encoding_lacks(host):
    host.run("SET client_encoding = LATIN1")
    host.run("INSERT INTO worded VALUES (chr(8364) || 'é', 1)")
    assert host.run("SELECT ascii(word), right(word, 1) FROM worded") == [(8364, "é")]


def test_a_database_in_the_encoding_sql_ascii_is_replicated(django_db_blocker):
    server = settings(0)
    origin, other = (server | {"NAME": f"{server['NAME']}_ascii_{number}"} for number in (0, 1))
    with django_db_blocker.unblock(), connect(server) as admin:
        try:
            for database in (origin, other):
                admin.execute(f"CREATE DATABASE {database['NAME']} ENCODING SQL_ASCII LOCALE 'C' TEMPLATE template0")
            admin.execute(f"ALTER DATABASE {other['NAME']} SET client_encoding = UTF8")  # as Django does
            log = InlineLog()
            with closing(Replica(other)) as replica, closing(Running("ascii", origin, log)) as running:
                log.observers.append(lambda index, body, _: replica.applier.apply_and_commit(index, body))
                running.run("CREATE TABLE worded (word text PRIMARY KEY)")
                running.run("INSERT INTO worded VALUES ('café'), ('tea')")
                assert replica.connection.execute(WORDS).fetchall() == [("café",), ("tea",)]
                replica.assert_fingerprints()
        finally:
            for database in (origin, other):
                admin.execute(f"DROP DATABASE IF EXISTS {database['NAME']} WITH (FORCE)")
