"""Only a failover raises PrimaryLost. Whatever else ends a transaction acts as on the stock backend (rule: retries)."""

import os
import socket
from contextlib import ExitStack, closing, nullcontext

import pytest
from django.db import Error, transaction
from django.http import HttpResponse
from django.test import Client, override_settings
from django.urls import path

from raftlog import retry_on_conflict
from raftlog.apply.transactions.write_set import Abort
from raftlog.backends.postgresql.gate.gate import Gate
from raftlog.exceptions.database import PrimaryLost
from tests.backends import postgresql
from tests.backends.postgresql import PostgreSQLBackendCluster, Running, connect
from tests.postgresql_server import PostgresqlServer
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql

# The deferred trigger runs the SQL of a row during its commit.
TABLES = """
CREATE TABLE job (sql text NOT NULL DEFAULT 'SELECT');
CREATE FUNCTION run_job() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN EXECUTE NEW.sql; RETURN NULL; END';
CREATE CONSTRAINT TRIGGER run_job AFTER INSERT ON job INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION run_job()"""
WRITE = "INSERT INTO job DEFAULT VALUES"
TERMINATE = "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)"
CANCEL = "SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(60)"
SLEEP = "SELECT pg_sleep(60)"
WAIT_FOR_LOCK = "SELECT pg_advisory_xact_lock(7)"
ON_EACH_HOST = pytest.mark.parametrize("number", [0, 1], ids=["on the primary", "on a follower"])

urlpatterns = [path("", lambda request: request.META["work"]() or HttpResponse())]


@pytest.fixture(scope="module")
def shared(django_db_blocker):
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, TABLES)) as cluster:
        database = postgresql.settings(2, TABLES) | {"ENGINE": "django.db.backends.postgresql"}
        with closing(Running("stock", database, None)) as stock:
            yield cluster, stock


@pytest.fixture
def cluster(shared):
    cluster, stock = shared
    yield cluster
    for each in (*cluster.hosts, stock):
        each.connection.close()
    cluster.elect(cluster.hosts[0])
    cluster.assert_equal()


@pytest.fixture
def stock(shared, cluster):
    return shared[1]


def post(work, middleware):
    """Return the status of a request whose view calls `work`."""
    with override_settings(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=[f"raftlog.middleware.{middleware}"]):
        return Client(raise_request_exception=False).post("/", work=work).status_code


def terminate(admin, pid):
    admin.execute("SELECT pg_terminate_backend(%s)", [pid])
    wait_for_end(admin, pid)


def wait_for_end(admin, pid):
    wait_until(lambda: not admin.execute("SELECT FROM pg_stat_activity WHERE pid = %s", [pid]).rowcount, "it has ended")


# Each of these runs in a transaction or, if it is a single statement, also in autocommit mode.


def in_a_statement(sql, setting="SELECT"):
    return lambda host, admin: host.run(f"{WRITE}; {setting}; {sql}")


def in_the_commit(sql, setting="SELECT"):
    return lambda host, admin: host.run(f"INSERT INTO job VALUES ($${sql}$$); {setting}")


def while_idle(setting, then):
    def work(host, admin):
        host.run(WRITE)
        [(pid,)] = host.run(f"SELECT pg_backend_pid(){f' FROM set_config({setting}, true)' if setting else ''}")
        (wait_for_end if setting else terminate)(admin, pid)
        if then:
            host.run(then)

    return work


IDLE_LIMIT = "'idle_in_transaction_session_timeout', '200'"
STATEMENTS = {
    "terminated": in_a_statement(TERMINATE),
    "cancelled": in_a_statement(CANCEL),
    "statement_timeout": in_a_statement(SLEEP, "SET LOCAL statement_timeout = 50"),
    "lock_timeout": in_a_statement(WAIT_FOR_LOCK, "SET LOCAL lock_timeout = 10"),
    "transaction_timeout": in_a_statement(SLEEP, "SET LOCAL transaction_timeout = 50"),
    "terminated in the commit": in_the_commit(TERMINATE),
    "cancelled in the commit": in_the_commit(CANCEL),
    "lock_timeout in the commit": in_the_commit(WAIT_FOR_LOCK, "SET LOCAL lock_timeout = 10"),
}
PAUSES = {
    "terminated before a statement": while_idle("", WRITE),
    "terminated before the commit": while_idle("", ""),
    "idle before a statement": while_idle(IDLE_LIMIT, WRITE),
    "idle before the commit": while_idle(IDLE_LIMIT, ""),
}


def outcome(host, server, work, *, is_atomic):
    """Return the errors of all attempts at the work, whether its connection survives, and the rows that it leaves."""
    errors = []

    @retry_on_conflict
    def attempt():
        try:
            with transaction.atomic(host.alias) if is_atomic else nullcontext():
                work(host, admin)
        except Error as error:
            errors.append((type(error), type(error.__cause__)))

    host.connection.close()
    host.connection.ensure_connection()
    raw = host.connection.connection
    with connect(server.connection.settings_dict) as admin:
        admin.execute("SELECT pg_advisory_lock(7)")
        count = "SELECT count(*) FROM job"
        [(before,)] = admin.execute(count)
        attempt()
        return errors, raw.closed, admin.execute(count).fetchone()[0] - before


@pytest.mark.long("variants")
@pytest.mark.parametrize(
    ("name", "is_atomic"), [*((name, True) for name in STATEMENTS | PAUSES), *((name, False) for name in STATEMENTS)]
)
def test_work_that_is_ended_on_purpose_fails_as_on_the_stock_backend(cluster, stock, name, is_atomic):
    if name == "transaction_timeout" and stock.connection.pg_version < 170000:
        pytest.skip("PostgreSQL 17 has introduced it")
    work = (STATEMENTS | PAUSES)[name]
    expected = outcome(stock, stock, work, is_atomic=is_atomic)
    assert len(expected[0]) == 1
    for host in cluster.hosts:
        assert outcome(host, cluster.primary, work, is_atomic=is_atomic) == expected


def test_statement_timeout_does_not_limit_deferred_triggers(cluster, stock):
    def work(host, admin):
        host.run("INSERT INTO job VALUES ('SELECT pg_sleep(0.3)')")
        host.run("SET LOCAL statement_timeout = 200")

    expected = outcome(stock, stock, work, is_atomic=True)
    assert outcome(cluster.hosts[1], cluster.primary, work, is_atomic=True) == expected


@ON_EACH_HOST
def test_a_terminated_statement_and_its_request_run_once(cluster, number):
    host, runs = cluster.hosts[number], []

    def work():
        runs.append(None)
        host.run("SELECT nextval('runs'), pg_terminate_backend(pg_backend_pid()), pg_sleep(60)")

    host.run("DROP SEQUENCE IF EXISTS runs; CREATE SEQUENCE runs")
    assert (post(work, "RetryConflictsMiddleware"), len(runs)) == (500, 1)
    assert cluster.primary.replica.connection.execute("SELECT last_value FROM runs").fetchall() == [(1,)]


def test_a_prepared_transaction_that_is_aborted_because_its_session_was_terminated_is_not_retried(cluster, monkeypatch):
    primary, follower = cluster.hosts

    def after_abort(write_set, *others):
        monkeypatch.undo()
        terminate(primary.replica.connection, follower.local_transaction.session.pid)
        cluster.append(Abort(write_set.origin.gid))
        return follower.commit(write_set, *others)

    monkeypatch.setattr(follower, "commit", after_abort)
    errors, is_closed, rows = outcome(follower, primary, lambda host, admin: host.run(WRITE), is_atomic=True)
    assert ([cause.sqlstate for _, cause in errors], is_closed, rows) == (["57P01"], True, 0)


def test_a_session_that_is_terminated_after_its_database_was_locked_is_not_a_failover(cluster):
    primary, follower = cluster.hosts
    allow = f"ALTER DATABASE {primary.connection.settings_dict['NAME']} ALLOW_CONNECTIONS"

    def work(host, admin):
        [(pid,)] = host.run("SELECT pg_backend_pid()")
        outside.execute(f"{allow} false")
        terminate(admin, pid)
        host.run(WRITE)

    with connect(follower.connection.settings_dict) as outside:
        try:
            errors, _, _ = outcome(follower, primary, work, is_atomic=True)
        finally:
            outside.execute(f"{allow} true")
    assert [cause.sqlstate for _, cause in errors] == ["57P01"]


@ON_EACH_HOST
@pytest.mark.parametrize("then", [WRITE, ""], ids=["in a statement", "in the commit"])
@pytest.mark.parametrize(
    ("middleware", "status", "attempts"),
    [("ServiceUnavailableMiddleware", 503, 1), ("RetryConflictsMiddleware", 200, 2)],
)
def test_a_request_that_a_new_primary_ends_is_retried_or_gets_503(cluster, number, then, middleware, status, attempts):
    host, runs = cluster.hosts[number], []

    @transaction.atomic(host.alias)
    def work():
        runs.append(host.run(WRITE))
        if len(runs) == 1:
            cluster.elect(cluster.hosts[1])
        if then:
            host.run(then)

    assert (post(work, middleware), len(runs)) == (status, attempts)


@ON_EACH_HOST
def test_it_is_a_failover_from_when_the_node_begins_to_close_the_gate(cluster, number, monkeypatch):
    """The gate's table still exists, and the log names no new primary yet."""
    host = cluster.hosts[number]
    monkeypatch.setattr(Gate, "drain", lambda self, seconds: False)
    with pytest.raises(PrimaryLost), transaction.atomic(host.alias):  # noqa: PT012 (one block)
        host.run(WRITE)
        with cluster.primary.replica.applier.gate() as gate:
            gate.close()
        host.run(WRITE)


def test_a_failover_that_was_retried_does_not_change_the_status_of_a_later_error(cluster, monkeypatch):
    follower = cluster.hosts[1]

    def after_election(*entry):
        monkeypatch.undo()
        cluster.elect(cluster.primary)
        return follower.commit(*entry)

    def work():
        follower.run(WRITE)
        return HttpResponse("the view's own", status=500)

    monkeypatch.setattr(follower, "commit", after_election)
    middleware = ["raftlog.middleware.ServiceUnavailableMiddleware"]
    with override_settings(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=middleware):
        assert Client().get("/", work=work).content == b"the view's own"


@pytest.mark.long("scenarios")
@pytest.mark.parametrize("fault", ["kill", "stop", "restart", "pause"])
@pytest.mark.parametrize("middleware", ["ServiceUnavailableMiddleware", "RetryConflictsMiddleware"])
def test_a_request_gets_503_if_its_own_hosts_server_fails(django_db_blocker, monkeypatch, fault, middleware):
    """No entry ever names another primary. After a restart, the retry succeeds."""
    with django_db_blocker.unblock(), ExitStack() as stack:
        server = stack.enter_context(PostgresqlServer())
        database = server.create_database("shop")
        with connect(database) as admin:
            admin.execute(TABLES)
        host = stack.enter_context(closing(Running("own", database, postgresql.InlineLog())))
        host.connection.settings_dict["OPTIONS"]["connect_timeout"] = 2
        runs = []

        @transaction.atomic(host.alias)
        def work():
            runs.append(host.run(WRITE))
            if len(runs) == 1:
                getattr(server, fault)()
                if fault == "pause":  # the operating system gives up the connection after a while
                    with socket.socket(fileno=os.dup(host.connection.connection.fileno())) as connected:
                        connected.shutdown(socket.SHUT_RDWR)
            host.run(WRITE)

        is_retried = fault == "restart" and middleware == "RetryConflictsMiddleware"
        assert post(work, middleware) == (200 if is_retried else 503)


@pytest.mark.long("scenarios")
def test_a_query_outside_a_transaction_gets_503_if_its_own_hosts_server_has_stopped(django_db_blocker):
    with (
        django_db_blocker.unblock(),
        PostgresqlServer() as server,
        closing(Running("own", server.create_database("shop"), postgresql.InlineLog())) as host,
    ):
        host.run("SELECT 1")
        server.stop()
        assert post(lambda: host.run("SELECT 1"), "ServiceUnavailableMiddleware") == 503
