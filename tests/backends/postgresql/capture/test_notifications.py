"""Listeners on every host receive what a listener on one PostgreSQL server does."""

from contextlib import ExitStack

import psycopg
import pytest
from django.db import transaction

from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.backends.postgresql.sql.rewriting import restore_definitions, rewritten
from raftlog.exceptions.database import NotReplicable, TransactionConflict
from tests.backends.postgresql import PostgreSQLBackendCluster, connect, settings
from tests.backends.postgresql.outcomes import outcome

pytestmark = pytest.mark.postgresql

# These exist before raftlog comes, as in a database that is adopted.
TABLES = """
CREATE TABLE job (id int PRIMARY KEY);
CREATE FUNCTION wake() RETURNS trigger LANGUAGE plpgsql AS
$$ BEGIN PERFORM pg_catalog.pg_notify('work', NEW.id::text); NOTIFY "Other", 'it''s 100%'; RETURN NULL; END $$;
CREATE TRIGGER wake AFTER INSERT ON job FOR EACH ROW EXECUTE FUNCTION wake();
CREATE VIEW waking AS SELECT pg_notify('work', 'view')::text;
CREATE TABLE ruled (id int PRIMARY KEY);
CREATE RULE old AS ON UPDATE TO ruled DO ALSO NOTIFY "Other", 'it''s; (old)'"""
LISTEN = 'LISTEN work; LISTEN "Other"; LISTEN done'
SCRIPTS = {
    "statements": [
        *("NOTIFY Work", "NOTIFY work", "SELECT pg_notify('work', NULL)", "NOTIFY \"Other\", E'a\\\\b\\n'"),
        *(
            "SELECT pg_notify('work', n::text) FROM generate_series(1, 700) n",
            "SELECT pg_notify('work', repeat('é', 3999))",
        ),
        *("SELECT pg_notify('', 'a')", "SELECT pg_notify('work', repeat('é', 4000))", "NOTIFY", "TABLE waking"),
        "PREPARE p AS SELECT pg_notify('work', 'prepared'); EXECUTE p",
    ],
    "transactions": [
        *("BEGIN", "NOTIFY work, 'a'", "INSERT INTO job VALUES (1), (2)", "NOTIFY work, 'a'", "SAVEPOINT s"),
        *("INSERT INTO job VALUES (3)", "NOTIFY work, 'b'", "ROLLBACK TO s", "NOTIFY work, 'c'", "COMMIT"),
        *("BEGIN", "NOTIFY work, 'd'", "ROLLBACK", "INSERT INTO job VALUES (4), (1)", "INSERT INTO job VALUES (5)"),
    ],
    "functions": [
        "CREATE FUNCTION a() RETURNS void LANGUAGE sql AS $$ NOTIFY work; SELECT pg_notify('work', 'sql') $$",
        "CREATE FUNCTION b() RETURNS void BEGIN ATOMIC SELECT pg_notify('work', 'atomic'); END",
        "CREATE FUNCTION c(name text) RETURNS void LANGUAGE plpgsql AS $$ DECLARE a int; notify text; BEGIN "
        "EXECUTE 'NOTIFY ' || name; EXECUTE format('notify %I, %L;', 'Other', 'a, ''b'';'); "
        "EXECUTE 'SELECT pg_notify($1, $1)' INTO notify USING lower(name); "
        "BEGIN NOTIFY work, 'undone'; RAISE 'no'; EXCEPTION WHEN OTHERS THEN NOTIFY work, 'caught'; END; END $$",
        *("SELECT a()", "SELECT b()", "SELECT c('WORK')", "DO 'BEGIN NOTIFY work, ''do''; END'"),
        "DO $$ BEGIN CREATE TABLE made (n int); INSERT INTO job VALUES (1); NOTIFY work, 'made'; END $$",
        "CREATE RULE r AS ON DELETE TO job DO ALSO SELECT pg_notify('work', 'rule ' || OLD.id)",
        "DELETE FROM job",
        "CREATE CONSTRAINT TRIGGER late AFTER UPDATE ON job INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wake()",
        *("INSERT INTO job VALUES (2)", "UPDATE job SET id = id"),
    ],
    "rules": [
        "CREATE RULE new AS ON INSERT TO ruled DO ALSO NOTIFY Work",
        *("INSERT INTO ruled VALUES (1), (2)", "INSERT INTO ruled SELECT 1 WHERE false", "UPDATE ruled SET id = -id"),
        *("UPDATE ruled SET id = 0 WHERE false", "UPDATE ruled SET id = id RETURNING id", "UPDATE ruled SET id = 1"),
        "CREATE VIEW jobs AS TABLE job",
        "CREATE RULE i AS ON INSERT TO jobs DO INSTEAD (INSERT INTO job VALUES (NEW.id); NOTIFY a, 'a'; NOTIFY work)",
        "CREATE RULE d AS ON DELETE TO jobs DO INSTEAD NOTIFY work, 'kept'",
        *("INSERT INTO jobs VALUES (1), (2)", "DELETE FROM jobs", "TABLE job"),
        *("CREATE SEQUENCE s", "INSERT INTO ruled SELECT nextval('s') FROM job", "SELECT nextval('s')"),
        *("BEGIN", "UPDATE ruled SET id = id", "ROLLBACK"),
    ],
}


@pytest.fixture
def cluster(django_db_blocker):
    with django_db_blocker.unblock():
        made = PostgreSQLBackendCluster(2, TABLES)
        yield made
        made.close()


def listener(database):
    connection = connect(database)
    connection.execute(LISTEN)
    return connection


def received(connection):
    """Notifications arrive in order, so a last one shows that all others have arrived."""
    with psycopg.connect(connection.info.dsn, autocommit=True) as other:
        other.execute("NOTIFY done")
    found = []
    for each in connection.notifies(timeout=60):
        if each.channel == "done":
            return found
        found.append((each.channel, each.payload))
    raise AssertionError("the last notification has not arrived")


def results(connection, script):
    def run(sql):
        cursor = connection.execute(sql)
        return cursor.rowcount, cursor.description and cursor.fetchall()

    return [outcome(run, sql) for sql in script]


@pytest.mark.long("variants")
@pytest.mark.parametrize("name", SCRIPTS)
def test_every_host_sends_what_one_server_sends(cluster, name):
    databases = [settings(2, TABLES), *(host.connection.settings_dict for host in cluster.hosts)]
    with ExitStack() as stack:
        listeners = [stack.enter_context(listener(database)) for database in databases]
        cluster.hosts[0].connection.ensure_connection()
        stock = stack.enter_context(connect(databases[0]))
        assert results(cluster.hosts[0].connection.connection, SCRIPTS[name]) == results(stock, SCRIPTS[name])
        cluster.hosts[1].catch_up()
        expected, *found = map(received, listeners)
    assert len(expected) > 5
    assert found == [expected, expected]
    sources = "SELECT prosrc FROM pg_proc WHERE pronamespace = 'public'::regnamespace ORDER BY proname"
    assert cluster.hosts[0].run(sources) == cluster.hosts[1].run(sources)


def test_a_transaction_that_listens_receives_its_own_notifications_unless_it_fails(cluster, monkeypatch):
    host = cluster.hosts[0]
    with transaction.atomic(host.name):
        host.run("LISTEN work; LISTEN done; NOTIFY work, %s", "own")
        host.run("SELECT pg_notify(%s, '100%%')", "work")
    assert received(host.connection.connection) == [("work", "own"), ("work", "100%")]
    monkeypatch.setattr(host, "commit", lambda *entry: ApplyResult(ApplyStatus.ABORTED, "its commit took too long"))
    with pytest.raises(TransactionConflict), transaction.atomic(host.name):
        host.run("UNLISTEN work; LISTEN more; NOTIFY work")
    assert sorted(host.run("SELECT pg_listening_channels()")) == [("done",), ("work",)]


def test_the_definitions_work_without_raftlog_again(cluster):
    host = cluster.hosts[0]
    script = "; ".join([SCRIPTS["functions"][2], *(sql for sql in SCRIPTS["rules"] if sql.startswith("CREATE"))])
    rules = "SELECT definition FROM pg_rules WHERE schemaname = 'public' ORDER BY rulename"
    host.run(script)
    with listener(host.connection.settings_dict) as raw, connect(settings(2, f"{TABLES}; {script}")) as stock:
        with raw.transaction():
            restore_definitions(raw.cursor())
            raw.execute("DROP SCHEMA raftlog CASCADE")
        raw.execute("INSERT INTO job VALUES (1); TABLE waking; SELECT c('work')")
        assert len(received(raw)) == 7
        assert raw.execute(rules).fetchall() == stock.execute(rules).fetchall()


@pytest.mark.parametrize(
    "body",
    [
        "DECLARE n int; notify boolean; BEGIN notify := true; UPDATE t SET notify = notify; END",
        "BEGIN PERFORM mine.pg_notify('a', 'b'); -- NOTIFY a;\n EXECUTE 'SELECT 1'; END",
        rewritten("BEGIN EXECUTE 'NOTIFY a'; NOTIFY b; PERFORM pg_notify('c', ''); END", "plpgsql"),
    ],
)
def test_other_code_is_left_alone(body):
    assert rewritten(body, "plpgsql") == body


def test_a_notification_that_cannot_be_rewritten_is_refused(cluster):
    host = cluster.hosts[1]
    host.run("CREATE FUNCTION run(sql text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; END'")
    for sql in ("SELECT run('NOTIFY work')", "INSERT INTO ruled SELECT 1 FROM run('NOTIFY work')"):
        with pytest.raises(NotReplicable, match="cannot rewrite"):
            host.run(sql)
    assert host.run("TABLE ruled") == []
