"""A connection behaves as one session: it keeps all of its state, or fails until it is closed (rule: sessions)."""

import inspect
import signal
import threading
import traceback
from contextlib import closing, contextmanager

import pytest
from django.db import OperationalError, connections, transaction
from django.db.backends.signals import connection_created
from psycopg import ClientCursor
from psycopg import sql as composition

from raftlog.backends.postgresql.gate import gate
from raftlog.exceptions.database import ReadNotConfirmed, TransactionConflict
from tests.backends import postgresql
from tests.backends.postgresql import PostgreSQLBackendCluster, Running
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql

LONG = pytest.mark.long("scenarios")
TABLES = """
CREATE TABLE item (n int); CREATE TABLE audited (n int); CREATE SEQUENCE numbers CACHE 20;
CREATE FUNCTION take() RETURNS bool STABLE LANGUAGE sql AS 'SELECT pg_try_advisory_lock(7)';
CREATE FUNCTION choose() RETURNS void LANGUAGE plpgsql AS $$BEGIN SET shop.tenant = 'ann'; END$$;
CREATE FUNCTION log_in() RETURNS void LANGUAGE sql AS 'SELECT choose()';
CREATE FUNCTION fixed() RETURNS text IMMUTABLE LANGUAGE sql AS $$SELECT set_config('shop.tenant', 'ann', false)$$;
CREATE FUNCTION parsed() RETURNS text LANGUAGE sql RETURN set_config('shop.tenant', 'ann', false);
CREATE FUNCTION put(key text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE format('SET shop.%I = ann', key); END$$;
CREATE FUNCTION run(command text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE command; END';
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM log_in(); RETURN NEW; END';
CREATE TRIGGER audit BEFORE INSERT ON audited FOR EACH ROW EXECUTE FUNCTION audit()"""
WRITE = "INSERT INTO item VALUES (1)"
LOCK = "SELECT pg_advisory_lock(7)"
# Other test processes take the same lock in their own databases.
IS_LOCKED = "SELECT FROM pg_locks, pg_database WHERE oid = database AND objid = 7 AND datname = current_database()"
SLOW = "SELECT count(*) FROM generate_series(1, 100000) AS a, generate_series(1, 100000) AS b"


@pytest.fixture(scope="module")
def shared(django_db_blocker):
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, TABLES)) as made:
        yield made


@pytest.fixture
def cluster(shared, django_db_blocker):
    with django_db_blocker.unblock():
        if shared.primary is not shared.hosts[0]:
            shared.elect(shared.hosts[0])
        yield shared
        for host in shared.hosts:
            host.connection.close()
        wait_until(lambda: not directly(shared, IS_LOCKED), "the lock is released")


@pytest.fixture
def follower(cluster):
    return cluster.hosts[1]


@pytest.fixture(params=["primary", "follower"])
def host(cluster, request):
    return cluster.hosts[request.param == "follower"]


def directly(cluster, sql, *parameters):
    return cluster.hosts[0].replica.connection.execute(sql, parameters or None).fetchall()


def terminate(cluster, pid):
    directly(cluster, "SELECT pg_terminate_backend(%s, 60000)", pid)


@contextmanager
def configured(host, **settings):
    """Yield another alias for the host's database."""
    with closing(Running("configured", host.connection.settings_dict | settings, host)) as running:
        try:
            yield running
        finally:
            running.connection.close()
            running.connection.close_pool()


def assert_fails_until_closed(host):
    for sql in ("SELECT 1", "SET work_mem = 999", WRITE, "LISTEN news", "SELECT 1"):
        with pytest.raises(OperationalError) as caught:
            host.run(sql)
        assert type(caught.value) is OperationalError
    for _ in range(2):
        with pytest.raises(OperationalError), transaction.atomic(host.alias):
            pytest.fail("the block has begun")
    host.connection.close()
    assert host.run(WRITE) == 1


# Lost state

PINNING = [
    LOCK,
    pytest.param("SELECT take()", marks=LONG),
    pytest.param(f"BEGIN; {LOCK}; ROLLBACK", marks=LONG),
    pytest.param("CREATE TEMP TABLE scratch (n int)", marks=LONG),
    pytest.param("PREPARE one AS SELECT 1", marks=LONG),
    pytest.param("DECLARE held CURSOR WITH HOLD FOR SELECT 1", marks=LONG),
    pytest.param("SELECT setseed(0.5)", marks=LONG),
    "SELECT set_config('shop.' || 'tenant', 'ann', false)",
]


@pytest.mark.parametrize("sql", PINNING)
def test_state_that_cannot_be_copied_is_lost_with_the_primary(cluster, host, sql):
    host.run(sql)
    cluster.elect(cluster.hosts[1])
    assert_fails_until_closed(host)


@pytest.mark.parametrize("first", ["SET work_mem = 999", "LISTEN news", "ANALYZE item"])
def test_no_statement_succeeds_once_the_lock_is_lost(cluster, host, first, monkeypatch):
    monkeypatch.setattr(gate.Gate, "end_advisory_locks", lambda self: None)  # as if its node were down
    host.run(LOCK)
    cluster.elect(cluster.hosts[1])
    with pytest.raises(OperationalError):
        host.run(first)


def test_a_connection_is_usable_while_no_read_can_be_confirmed(follower, monkeypatch):
    """Django asks that at the end of a request in which a query has failed."""

    def confirm_reads(max_age):
        raise ReadNotConfirmed("the node is down")

    follower.run("SELECT 1")
    monkeypatch.setattr(follower, "confirm_reads", confirm_reads)
    with pytest.raises(ReadNotConfirmed):
        follower.run("SELECT 1")
    assert follower.connection.is_usable()


def test_an_unlock_is_not_repeated_on_the_next_primary(cluster, follower, monkeypatch):
    """It would return false there, on a connection that works."""
    monkeypatch.setattr(gate.Gate, "close", lambda self: None)  # as if the old primary's node were cut off
    follower.run(LOCK)

    def read_index():
        if cluster.primary is not follower and not directly(cluster, IS_LOCKED):
            cluster.elect(follower)
        return 0

    cluster.primary_leads = False
    monkeypatch.setattr(follower, "read_index", read_index)
    with pytest.raises(OperationalError, match="has lost a database session"):
        follower.run("SELECT pg_advisory_unlock(7)")
    assert_fails_until_closed(follower)


def test_a_lock_is_lost_although_its_server_becomes_the_primary_again(cluster, host, monkeypatch):
    monkeypatch.setattr(gate.Gate, "end_advisory_locks", lambda self: None)
    host.run(LOCK)
    cluster.elect(cluster.hosts[1])
    cluster.elect(cluster.hosts[0])
    assert_fails_until_closed(host)


@pytest.mark.parametrize(
    "sql", [LOCK, pytest.param("SELECT take()", marks=LONG), pytest.param("PREPARE one AS SELECT 1", marks=LONG)]
)
def test_what_outlasts_a_rollback_is_lost_with_an_open_transaction(cluster, host, sql):
    host.run("BEGIN")
    host.run(sql)
    cluster.elect(cluster.hosts[1])
    with pytest.raises(OperationalError) as caught:
        host.run("SELECT 1")
    assert not isinstance(caught.value, TransactionConflict), "a retry would run without it"
    assert_fails_until_closed(host)


@pytest.mark.parametrize(
    ("before", "sql"), [(LOCK, WRITE), ("", f"{WRITE}; SELECT take()"), ("", f"{WRITE}; SET a.b = 1")]
)
def test_a_commit_succeeds_but_the_next_statement_reports_the_lost_session(cluster, follower, monkeypatch, before, sql):
    def commit_and_lose(*entry):
        monkeypatch.undo()
        result = follower.commit(*entry)
        terminate(cluster, follower.local_transaction.session.pid)
        return result

    follower.run(before)
    monkeypatch.setitem(follower.connection.settings_dict, "CONN_MAX_AGE", None)
    follower.connection.close_at = None
    monkeypatch.setattr(follower, "commit", commit_and_lose)
    with transaction.atomic(follower.alias):
        follower.run(sql)
    follower.connection.close_if_unusable_or_obsolete()
    assert_fails_until_closed(follower)


@pytest.mark.parametrize(
    "sql", ["SET shop.tenant = 'ann'", "LISTEN news", "BEGIN; LISTEN news; COMMIT", "SELECT log_in()"]
)
def test_the_old_primarys_own_connection_loses_its_settings_with_its_transaction(cluster, sql):
    host = cluster.primary
    host.run(sql)
    host.run(f"BEGIN; {WRITE}")
    cluster.elect(cluster.hosts[1])
    with pytest.raises(OperationalError):
        host.run("COMMIT")
    assert_fails_until_closed(host)


def test_a_connection_without_state_continues_after_a_failover(cluster, host):
    host.run(f"{LOCK}; SELECT pg_advisory_unlock(7), set_config('shop.tenant', 'ann', true)")
    host.run("BEGIN; INSERT INTO audited VALUES (1); SET work_mem = 999")
    cluster.elect(cluster.hosts[1])
    with pytest.raises(TransactionConflict):
        host.run("COMMIT")
    assert host.run(WRITE) == 1


def test_a_followers_settings_outlast_a_failover(cluster, follower):
    follower.run("SELECT log_in()")
    cluster.elect(follower)
    assert follower.run("SELECT current_setting('shop.tenant'), now() IS NULL") == [("ann", False)]


@pytest.mark.parametrize("sql", ["", LOCK])
def test_a_terminated_connection_fails_until_it_is_closed(cluster, host, sql):
    host.run(sql)
    terminate(cluster, host.run("SELECT pg_backend_pid()")[0][0])
    assert_fails_until_closed(host)


def test_so_does_one_of_the_stock_backend(cluster):
    database = postgresql.settings(2, TABLES) | {"ENGINE": "django.db.backends.postgresql"}
    with closing(Running("stock", database, None)) as stock:
        terminate(cluster, stock.run("SELECT pg_backend_pid()")[0][0])
        assert_fails_until_closed(stock)


def test_a_function_gets_no_lock_from_a_deposed_server(cluster, follower, monkeypatch):
    follower.run("BEGIN")
    monkeypatch.setattr(follower, "confirm_primary", lambda epoch=cluster.epoch: epoch)  # by a wrong clock
    with monkeypatch.context() as patched:
        patched.setattr(cluster.primary, "catch_up", lambda: None)  # its node is down
        cluster.elect(follower)
    with pytest.raises(OperationalError):
        follower.run("SELECT take()")


def test_a_connection_that_loses_its_local_session_releases_its_lock(cluster, follower):
    follower.run(LOCK)
    terminate(cluster, follower.local_transaction.local.pid)
    with pytest.raises(OperationalError):
        follower.run("LISTEN news")
    assert_fails_until_closed(follower)


@pytest.mark.parametrize("options", [{}, {"pool": {"min_size": 1, "max_size": 1}}], ids=["persistent", "pool"])
@pytest.mark.parametrize("sql", ["", LOCK])
def test_a_health_check_replaces_a_lost_connection_between_requests(cluster, follower, options, sql):
    with configured(follower, CONN_HEALTH_CHECKS=True, CONN_MAX_AGE=0 if options else None, OPTIONS=options) as site:
        site.run(sql)
        [(pid,)] = site.run("SELECT pg_backend_pid()")
        site.connection.close_if_unusable_or_obsolete()
        terminate(cluster, pid)
        assert site.run(WRITE) == 1


@pytest.mark.parametrize("has_pooler", [False, True])
def test_cached_values_of_a_sequence_do_not_outlast_their_epoch(cluster, monkeypatch, has_pooler):
    first, second = cluster.hosts
    monkeypatch.setattr(first.local_transaction.connection, "has_pooler", has_pooler)
    take = "SELECT nextval('numbers') FROM generate_series(1, 3)"
    first.run(f"BEGIN; {take}; ROLLBACK")
    cluster.elect(second)
    values = second.run(take)
    cluster.elect(first)
    values += first.run(take)
    assert len(set(values)) == 6
    assert first.run("SELECT currval('numbers')") == values[-1:]


# Settings


@pytest.mark.parametrize(
    ("name", "sql"),
    [
        ("shop.tenant", """SET "Shop"."Tenant" = 'ann'"""),
        ("shop.tenant", """SET SESSION shop /* a comment */ . tenant TO 'ann'"""),
        ("shop.eu.tenant$", "SET shop.eu.tenant$ = 'ann'"),
        ("läden.Ämter", "SET läden.Ämter = 'ann'"),
        ("shop.tenant", r"""SET U&"shop.t\0065nant" = 'ann'"""),
        ("shop.tenant", r"SELECT set_config(E'shop.t\145nant', 'ann', false)"),
        ("shop.tenant", """SELECT pg_catalog."set_config"('shop.tenant'::text, 'ann', false)"""),
        ("shop.tenant", "SELECT set_config('shop.' || key, 'ann', false) FROM (VALUES ('tenant')) AS given (key)"),
        ("shop.tenant", composition.SQL("SET {} = {}").format(composition.Identifier("shop", "tenant"), "ann")),
        ("shop.tenant", "DO $$ BEGIN EXECUTE 'SET shop.' || 'tenant = ann'; END $$"),
        ("shop.tenant", "DO $$ BEGIN PERFORM log_in(); END $$"),
        ("shop.tenant", "SELECT log_in()"),
        ("shop.tenant", "SELECT fixed()"),
        ("shop.tenant", "SELECT run('SET shop.tenant = ann')"),
        ("shop.tenant", "DO $$ DECLARE command text := 'SET shop.tenant = ann'; BEGIN EXECUTE command; END $$"),
        ("shop.tenant", "SELECT parsed()"),
        ("shop.tenant", "SELECT put('tenant')"),
        ("shop.tenant", "INSERT INTO audited VALUES (1)"),
    ],
    ids=lambda value: str(value)[:40],
)
def test_a_custom_setting_reaches_both_sessions(follower, name, sql):
    follower.run(sql)
    assert_set(follower, name)


def assert_set(host, name, value="ann"):
    assert host.run("SELECT current_setting(%s, true)", name) == [(value,)]
    with transaction.atomic(host.alias):
        assert host.run("SELECT current_setting(%s, true)", name) == [(value,)]


def test_the_name_of_a_setting_may_be_a_parameter(follower):
    follower.run("SELECT set_config(%s, %s, false)", "shop.a.b", "ann")
    assert_set(follower, "shop.a.b")
    assert not follower.local_transaction.router.is_pinned
    with follower.connection.cursor() as cursor:
        cursor.executemany("SELECT set_config(%s, %s, false)", [("shop.one", "ann"), ("shop.two", "ann")])
    assert_set(follower, "shop.two")


def test_a_function_may_get_the_statement_as_a_parameter(follower):
    follower.run("SELECT run(%s)", "SELECT 1")
    assert not follower.local_transaction.router.is_pinned
    follower.run("SELECT run(%s)", "SET shop.tenant = ann")
    assert_set(follower, "shop.tenant")


def test_a_setting_of_the_connections_options_reaches_both_sessions(follower):
    with configured(follower, OPTIONS={"options": "-c shop.tenant=ann"}) as site:
        site.run("SET work_mem = 999")
        assert_set(site, "shop.tenant")


def test_a_setting_is_empty_in_both_sessions_after_set_local(follower):
    with transaction.atomic(follower.alias):
        follower.run("SET LOCAL shop.tenant = 'ann'")
    assert_set(follower, "shop.tenant", "")


def test_a_seed_applies_to_the_next_random_number(follower):
    follower.run("SET seed = 0.5")
    first = follower.run("SELECT random()")
    follower.run("SELECT setseed(0.5)")
    assert follower.run("SELECT random()") == first


# Cancellation


@contextmanager
def once_running(cluster, action):
    """Call `action` in another thread once SLOW runs."""

    def run():
        active = "SELECT FROM pg_stat_activity WHERE state = 'active' AND query ~ '100000. AS b$' AND datname = ANY(%s)"
        names = [host.connection.settings_dict["NAME"] for host in cluster.hosts]
        wait_until(lambda: directly(cluster, active, names), "the query runs")
        action()
        for host in cluster.hosts:
            connections[host.alias].close()

    (thread := threading.Thread(target=run, daemon=True)).start()
    yield
    thread.join(30)


@pytest.mark.parametrize("method", ["cancel", "cancel_safe"])
@pytest.mark.parametrize("before", ["", "BEGIN", LOCK])
def test_psycopg_cancels_the_session_that_runs_the_query(cluster, follower, method, before):
    follower.run("SET statement_timeout = '20s'")
    follower.run(before)
    cancel = getattr(follower.connection.connection, method)
    with once_running(cluster, cancel), pytest.raises(OperationalError, match="user request"):
        follower.run(SLOW)


@contextmanager
def ctrl_c():
    """Yield a function with which another thread interrupts this one while it waits for the server.

    A signal that arrives inside a generator, psycopg's or WatchedConnection's, is sent again. That case has a test of
    its own, which is expected to fail.
    """
    main = threading.get_ident()
    interrupted = threading.Event()

    def interrupt(signum, frame):
        is_in_generator = any(each.f_code.co_flags & inspect.CO_GENERATOR for each, _ in traceback.walk_stack(frame))
        if not is_in_generator and not interrupted.is_set():
            interrupted.set()
            raise KeyboardInterrupt

    def press():
        while not interrupted.is_set():
            signal.pthread_kill(main, signal.SIGINT)
            interrupted.wait(1)

    handler = signal.signal(signal.SIGINT, interrupt)
    try:
        yield press
    finally:
        interrupted.set()
        signal.signal(signal.SIGINT, handler)


@pytest.mark.parametrize("before", ["", LOCK])
def test_ctrl_c_cancels_the_query_and_leaves_the_connection_usable(cluster, follower, before):
    follower.run("SET statement_timeout = '20s'")
    follower.run(before)
    with ctrl_c() as press, once_running(cluster, press), pytest.raises(KeyboardInterrupt):
        follower.run(SLOW)
    assert follower.run(WRITE) == 1


@pytest.mark.xfail(
    raises=OperationalError,
    strict=True,
    reason="with or without raftlog, psycopg 3.3 cannot read the result once the interrupt has ended its generator",
)
def test_ctrl_c_inside_psycopgs_generator_leaves_the_connection_usable(follower, monkeypatch):
    send = ClientCursor._execute_send

    def send_and_interrupt(cursor, query, **options):
        send(cursor, query, **options)
        if SLOW.encode() in query.query:
            raise KeyboardInterrupt

    follower.run("SET statement_timeout = '20s'")
    monkeypatch.setattr(ClientCursor, "_execute_send", send_and_interrupt)
    with pytest.raises(KeyboardInterrupt):
        follower.run(SLOW)
    assert follower.run(WRITE) == 1


@pytest.mark.parametrize("source", ["function", "info"])
def test_the_process_id_that_the_application_sees_cancels_its_query(cluster, follower, source):
    def cancel():
        with connections[cluster.primary.alias].cursor() as cursor:
            cursor.execute("SELECT pg_cancel_backend(%s)", [pid])

    follower.run("SET statement_timeout = '20s'")
    raw = follower.connection.connection
    pid = raw.info.backend_pid if source == "info" else follower.run("SELECT pg_backend_pid()")[0][0]
    with once_running(cluster, cancel), pytest.raises(OperationalError, match="user request"):
        follower.run(SLOW)
    assert follower.run("SELECT pg_backend_pid()") == [(pid,)] == [(raw.info.backend_pid,)]


def test_the_process_id_may_be_noted_when_the_connection_is_created(follower, request):
    def note(connection, **others):
        pids.append(connection.connection.info.backend_pid)

    pids = []
    connection_created.connect(note)
    request.addfinalizer(lambda: connection_created.disconnect(note))
    assert follower.run("SELECT current_database()") != [(follower.connection.settings_dict["NAME"],)]
    assert follower.run("SELECT pg_backend_pid()") == [(pids[0],)]


@LONG
def test_a_cancellation_ends_the_wait_for_a_primary(cluster, follower, monkeypatch):
    follower.run("SELECT 1")
    cluster.primary_leads = False
    monkeypatch.setattr(follower, "read_index", lambda: 1_000_000)
    monkeypatch.setattr(follower, "wake_node", follower.connection.connection.cancel)
    with pytest.raises(OperationalError, match="user request"):
        follower.run(WRITE)


# idle_session_timeout


@LONG
@pytest.mark.parametrize("source", ["options", "SET"])
def test_only_a_connection_that_is_idle_in_both_sessions_times_out(cluster, follower, source):
    with configured(follower, OPTIONS={"options": "-c idle_session_timeout=2s"} if source == "options" else {}) as site:
        site.run("SET idle_session_timeout = '2s'" if source == "SET" else "")
        value = site.run("SELECT nextval('numbers'), pg_sleep(2.5)")[0][0]
        idle_for = "SELECT now() - %s > interval '2.5 s'"
        [(start,)] = directly(cluster, "SELECT now()")
        while not directly(cluster, idle_for, start)[0][0]:
            assert site.run("SHOW idle_session_timeout") == [("2s",)]
        assert site.run("SELECT currval('numbers')") == [(value,)]

        pids = [site.local_transaction.local.pid, site.local_transaction.router.last.pid]
        alive = "SELECT FROM pg_stat_activity WHERE pid = ANY(%s)"
        wait_until(lambda: not directly(cluster, alive, pids), "both sessions have timed out", timeout=30)
        assert_fails_until_closed(site)
