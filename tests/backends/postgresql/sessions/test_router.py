"""A connection on a follower has two sessions, and its application sees one (rule: primary)."""

from contextlib import closing, nullcontext

import pytest
from django.db import InternalError, OperationalError, transaction
from psycopg.types import TypeInfo
from psycopg.types.hstore import register_hstore

from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.exceptions.database import NotReplicable
from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.postgresql

TABLES = f"""{SCHEMA}
CREATE VIEW words AS SELECT upper(word) FROM worded; CREATE VIEW clock AS SELECT now() IS NULL AS is_stopped;
CREATE VIEW indirect AS TABLE clock;
CREATE FUNCTION today() RETURNS date STABLE LANGUAGE sql AS 'SELECT current_date'"""


@pytest.fixture
def cluster(django_db_blocker):
    with django_db_blocker.unblock(), closing(PostgreSQLBackendCluster(2, TABLES)) as made:
        yield made
        made.assert_equal()


@pytest.fixture
def follower(cluster):
    return cluster.hosts[1]


def test_only_a_plain_query_outside_a_transaction_reads_this_hosts_copy(cluster, follower):
    there, here = (host.connection.settings_dict["NAME"] for host in cluster.hosts)

    def where(sql):
        return follower.run(f"SELECT current_database() FROM (SELECT count(*) FROM ({sql}) AS q) AS counted")[0][0]

    for sql in ("TABLE worded", "TABLE words", "SELECT lower('now')"):
        assert where(sql) == here, sql
    for sql in (
        *("SELECT now()", "SELECT current_timestamp", "TABLE indirect", "SELECT today()", "TABLE pg_locks"),
        *("SELECT * FROM worded FOR SHARE", "TABLE parent_id_seq", "SELECT pg_try_advisory_xact_lock(1)"),
    ):
        assert where(sql) == there, sql
    with transaction.atomic(follower.name):
        assert where("TABLE worded") == there
        assert follower.connection.connection.info.transaction_status.name == "INTRANS"


def test_settings_follow_the_connection_in_both_directions_and_end_with_it(follower):
    show = "SELECT current_setting('search_path'), current_setting('shop.tenant', true), current_user::text"
    before = follower.run(show)[0]
    follower.run("SET search_path = tenant, public"), follower.run("SET shop.tenant = 'ann'")
    with transaction.atomic(follower.name):
        assert follower.run(show) == [("tenant, public", "ann", before[2])]
        follower.run("SET ROLE pg_read_all_data; SET LOCAL shop.tenant = 'bob'")
    assert follower.run(show) == [("tenant, public", "ann", "pg_read_all_data")]
    follower.connection.close()
    with transaction.atomic(follower.name):
        assert follower.run(show) == [before]


def test_a_new_connection_has_a_new_session_on_the_primary(cluster, follower):
    show = "SELECT current_setting('search_path'), current_user::text, current_setting('shop.tenant', true)"
    with transaction.atomic(follower.name):
        before, ((pid,),) = follower.run(show), follower.run("SELECT pg_backend_pid()")
        follower.run("SET search_path = tenant, public; SET shop.tenant = 7; SET ROLE pg_read_all_data")
    follower.connection.close()
    wait_until(lambda: not cluster.primary.run("SELECT FROM pg_stat_activity WHERE pid = %s", pid), "it has ended")
    with transaction.atomic(follower.name):
        assert follower.run(show) == before


def test_a_new_connection_inherits_no_plan_and_no_seed(follower):
    follower.connection.close()
    follower.connection.settings_dict["OPTIONS"] |= {"server_side_binding": True, "prepare_threshold": 0}
    plans = "SELECT FROM pg_prepared_statements WHERE statement = 'TABLE worded'"
    with transaction.atomic(follower.name):
        follower.run("TABLE worded")
        assert follower.run(plans)
        follower.run("SELECT setseed(0.5)")
        seeded = follower.run("SELECT random()")
        follower.run("SELECT setseed(0.5)")
    follower.connection.close()
    with transaction.atomic(follower.name):
        assert not follower.run(plans)
        assert follower.run("SELECT random()") != seeded


def test_an_advisory_lock_excludes_other_hosts_and_its_holder_learns_of_a_change_of_primary(cluster, follower):
    first = cluster.hosts[0]
    follower.run("SELECT pg_advisory_lock(7)")
    assert first.run("SELECT pg_try_advisory_lock(7)") == [(False,)]
    cluster.elect(follower)
    assert first.run("SELECT pg_try_advisory_lock(7)") == [(True,)]
    with pytest.raises(OperationalError):
        follower.run("TABLE worded")


def test_a_connection_that_has_released_its_lock_outlives_a_change_of_primary(cluster, follower):
    follower.run("SELECT pg_advisory_lock(7)"), follower.run("SELECT pg_advisory_unlock(7)")
    cluster.elect(follower)
    assert follower.run("INSERT INTO worded VALUES ('a', 1)") == 1


def test_prepared_statements_cursors_copy_and_notices_work_on_the_primary(follower):
    notices = []
    follower.run("PREPARE add AS INSERT INTO worded VALUES ($1, 1)"), follower.run("EXECUTE add('a')")
    follower.run("DEALLOCATE add")
    follower.connection.connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    follower.run("DO $$ BEGIN RAISE NOTICE 'hello'; END $$")
    with follower.connection.cursor() as cursor, cursor.copy("COPY worded FROM STDIN") as copy:
        copy.write_row(["b", 2])
    with follower.connection.chunked_cursor() as cursor:
        cursor.execute("SELECT word FROM worded WHERE random() < 2 ORDER BY word")
        assert cursor.fetchone() == ("a",)
        assert follower.run("SELECT count(*) FROM worded") == [(2,)]
        assert cursor.fetchall() == [("b",)]
    assert notices == ["hello"]


def test_a_type_is_adapted_on_both_servers_although_its_oids_differ(follower):
    with transaction.atomic(follower.name):  # as in a migration, which registers the primary's OIDs
        follower.run("CREATE EXTENSION hstore")
        [oids] = follower.run("SELECT oid, typarray FROM pg_type WHERE typname = 'hstore'")
        register_hstore(TypeInfo("hstore", *oids), follower.connection.connection)
        assert follower.run("SELECT 'a=>1'::hstore") == [({"a": "1"},)]
    assert follower.run("SELECT oid, typarray FROM pg_type WHERE typname = 'hstore'") != [oids]
    assert follower.run("SELECT 'a=>1'::hstore, ARRAY[%s::hstore]", {"b": "2"}) == [({"a": "1"}, [{"b": "2"}])]


def test_an_array_type_may_be_registered_without_the_oid_of_its_elements(follower):
    follower.run("CREATE EXTENSION citext")
    [(oid,)] = follower.run("SELECT typarray FROM pg_type WHERE typname = 'citext'")
    TypeInfo("citext", 0, oid).register(follower.connection.connection)  # as django.contrib.postgres does
    with transaction.atomic(follower.name):
        assert follower.run("SELECT ARRAY['a'::citext]") == [(["a"],)]


def test_a_transaction_may_choose_its_modes_after_it_has_begun(follower):
    with pytest.raises(InternalError, match="read-only"), transaction.atomic(follower.name):  # noqa: PT012
        follower.run("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY")
        assert follower.run("SHOW transaction_isolation") == [("repeatable read",)]
        follower.run("INSERT INTO worded VALUES ('a', 1)")


def test_raftlogs_own_queries_are_not_compiled_whatever_the_session_has_set(follower):
    follower.run("SET jit = on")
    local = follower.local_transaction
    with transaction.atomic(follower.name):
        follower.run("SELECT 1")
        with local.internal():
            assert query(local.session.cursor, "SELECT current_setting('jit')") == [("off",)]
        assert follower.run("SHOW jit") == [("on",)]


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_write_that_no_name_in_the_query_reveals_is_replicated(cluster, follower, in_transaction):
    follower.run(
        "CREATE FUNCTION noted(int, int) RETURNS int LANGUAGE sql AS $$INSERT INTO plain VALUES ('a'); SELECT 1$$; "
        "CREATE OPERATOR <+> (FUNCTION = noted, LEFTARG = int, RIGHTARG = int)"
    )
    with transaction.atomic(follower.name) if in_transaction else nullcontext():
        follower.run("SELECT 1 <+> 2")
    assert follower.run("SELECT a FROM plain") == [("a",)]


def test_a_materialized_view_is_refreshed_concurrently(cluster, follower):
    follower.run("CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM worded")
    follower.run("CREATE UNIQUE INDEX ON counted (count)")
    follower.run("INSERT INTO worded VALUES ('a', 1)")
    follower.run("REFRESH MATERIALIZED VIEW CONCURRENTLY counted")
    assert [host.run("TABLE counted") for host in cluster.hosts] == [[(1,)]] * 2


def iterate(host, sql):
    """Run a query as QuerySet.iterator() does, which holds its cursor unless it is in a transaction."""
    with host.connection.chunked_cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchall()


@pytest.mark.parametrize("number", [0, 1], ids=["primary", "follower"])
def test_an_iterator_may_call_a_volatile_function_and_does_not_pin_its_connection(cluster, number):
    host = cluster.hosts[number]
    host.run("CREATE FUNCTION one() RETURNS int VOLATILE LANGUAGE sql AS 'SELECT 1'")
    assert iterate(host, "SELECT one()") == [(1,)]
    assert iterate(host, "TABLE clock") == [(False,)]
    assert not host.local_transaction.router.is_pinned


@pytest.mark.parametrize("call", ["add()", "nextval('parent_id_seq')"])
def test_a_held_cursor_cannot_write_because_its_query_would_run_after_the_capture(follower, call):
    follower.run("CREATE FUNCTION add() RETURNS int LANGUAGE sql AS $$INSERT INTO worded VALUES ('a', 1) RETURNING n$$")
    with pytest.raises(NotReplicable, match="inside atomic"):
        iterate(follower, f"SELECT {call}")
    with pytest.raises(NotReplicable, match="without HOLD"):
        follower.run(f"DECLARE held CURSOR WITH HOLD FOR SELECT {call}")
    with transaction.atomic(follower.name):
        assert iterate(follower, f"SELECT {call}") == [(1,)]


@pytest.mark.long("variants")
@pytest.mark.parametrize("sql", ["SELECT add()", "SELECT nextval('parent_id_seq')", "TABLE adding"])
def test_a_held_cursor_that_may_write_is_refused_before_the_other_changes_commit(cluster, follower, sql):
    follower.run("CREATE FUNCTION add() RETURNS int LANGUAGE sql AS $$INSERT INTO worded VALUES ('a', 1) RETURNING n$$")
    follower.run("CREATE VIEW adding AS SELECT add()")
    with pytest.raises(NotReplicable, match="close it"):
        follower.run(f"INSERT INTO worded VALUES ('b', 2); DECLARE held CURSOR WITH HOLD FOR {sql}")
    assert [host.run("TABLE worded") for host in cluster.hosts] == [[]] * 2

    with transaction.atomic(follower.name):
        follower.run(f"DECLARE held CURSOR WITH HOLD FOR {sql}")
        follower.run("FETCH ALL FROM held")
        follower.run("CLOSE held")
        follower.run("INSERT INTO worded VALUES ('b', 2)")
        follower.run("DECLARE reading CURSOR WITH HOLD FOR SELECT max(n) FROM worded WHERE now() IS NOT NULL")
    assert follower.run("FETCH ALL FROM reading") == [(2,)]
    follower.run("DROP VIEW adding")  # the fixture reads every view


def test_vacuum_on_a_pinned_connection_runs_on_the_primary_and_then_on_its_own_host(cluster, follower):
    follower.run("SELECT pg_advisory_lock(7)")
    follower.run("VACUUM worded")
    (statement,) = decode_write_set(cluster.entries[-1]).steps
    assert (statement.sql, statement.origin) == ("VACUUM worded", cluster.primary.node_id)


def test_a_connection_that_is_lost_while_the_primary_is_behind_raises_an_operational_error(cluster, monkeypatch):
    host = cluster.primary
    router = host.local_transaction.router
    cluster.primary_leads = False
    monkeypatch.setattr(host, "read_index", lambda: 1_000_000)
    monkeypatch.setattr(router, "roll_back", router.local.connection.close)
    with pytest.raises(OperationalError, match="closed while it waited for the primary"):
        host.run("DELETE FROM worded")
