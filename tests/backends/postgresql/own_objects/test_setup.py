"""raftlog's own functions, tables and sequences give no role more than PostgreSQL gave it (rule: least privilege)."""

import os
from contextlib import closing

import pytest
from django.db import ProgrammingError, transaction
from psycopg.errors import InsufficientPrivilege

from tests.backends.postgresql import SCHEMA, PostgreSQLBackendCluster, connect, settings

pytestmark = pytest.mark.postgresql

ROLE = f"raftlog_test_{os.getpid()}_visitor"
TABLES = f"""{SCHEMA};
GRANT USAGE ON SCHEMA public TO {ROLE};
GRANT SELECT ON worded TO {ROLE};
CREATE SEQUENCE ticket;
CREATE FUNCTION next_ticket() RETURNS bigint SECURITY DEFINER RETURN nextval('ticket');
CREATE FUNCTION sign(text) RETURNS void LANGUAGE sql SECURITY DEFINER AS 'INSERT INTO public.worded VALUES ($1, 1)';
CREATE FUNCTION nothing() RETURNS void LANGUAGE plpgsql AS 'BEGIN END'"""


@pytest.fixture
def cluster(django_db_blocker):
    with django_db_blocker.unblock(), connect(settings(0)) as admin:
        admin.execute(f"CREATE ROLE {ROLE} LOGIN")
        try:
            with closing(PostgreSQLBackendCluster(2, TABLES)) as made:
                yield made
                made.assert_equal()
                assert not admin.execute("SELECT FROM pg_prepared_xacts WHERE database = current_database()").rowcount
        finally:
            for number in range(2):
                settings(number)  # drops the objects on which it has privileges
            admin.execute(f"DROP ROLE {ROLE}")


@pytest.fixture
def visitor(cluster):
    """The follower, whose application has logged in as a role that may only read one table."""
    host = cluster.hosts[1]
    host.connection.close()
    host.connection.settings_dict["USER"] = ROLE
    return host


def names(cluster, sql):
    return {name for (name,) in cluster.primary.replica.connection.execute(sql)}


def test_every_security_definer_function_has_a_fixed_path_that_ends_in_pg_temp(cluster):
    definers = "SELECT proname FROM pg_proc WHERE pronamespace = 'raftlog'::regnamespace AND prosecdef"
    assert "await_applied" in names(cluster, definers)
    assert not names(cluster, f"{definers} AND NOT 'search_path=pg_catalog, pg_temp' = ANY (proconfig)")


def test_other_roles_have_only_the_privileges_that_a_transaction_needs(cluster):
    functions = f"SELECT proname FROM pg_proc p WHERE has_function_privilege('{ROLE}', p.oid, 'EXECUTE')"
    assert names(cluster, f"{functions} AND pronamespace = 'raftlog'::regnamespace AND prosecdef") == {
        "admit",
        "await_release",
        "await_applied",
        "mark",
        "probe",
        "require_open",
        "schema_version",
        "transaction_effects",
    }
    granted = """
        SELECT concat_ws(' ', relname, privilege_type) FROM pg_class, aclexplode(relacl)
        WHERE (relnamespace = 'raftlog'::regnamespace OR relname ~ '^raftlog_') AND grantee <> relowner"""
    assert names(cluster, granted) == {"gate_1 SELECT", "no_rows INSERT", "no_rows DELETE"}


def test_a_role_that_can_only_read_gets_no_marker(cluster, visitor):
    with (
        connect(visitor.connection.settings_dict) as raw,
        pytest.raises(InsufficientPrivilege, match="written no rows"),
    ):
        raw.execute("BEGIN; SELECT raftlog.mark('harmless', true); ROLLBACK")


def test_a_role_that_can_only_read_may_do_what_postgresql_allows_it(cluster, visitor):
    with transaction.atomic(visitor.alias):
        assert visitor.run("SELECT next_ticket()") == [(1,)]
        visitor.run("NOTIFY news")
    assert visitor.replica.connection.execute("SELECT last_value, is_called FROM ticket").fetchall() == [(1, True)]
    with pytest.raises(ProgrammingError, match="permission denied"):
        visitor.run("DELETE FROM worded")


def test_a_failed_nextval_reveals_no_position(cluster, visitor):
    cluster.primary.run("SELECT nextval('ticket')")
    with transaction.atomic(visitor.alias):
        with pytest.raises(ProgrammingError, match="permission denied"), transaction.atomic(visitor.alias):
            visitor.run("SELECT nextval('ticket')")
        assert visitor.run("SELECT sequences FROM raftlog.transaction_effects()") == [(None,)]


def test_a_role_that_can_only_read_may_write_through_a_security_definer_function(cluster, visitor):
    visitor.run("SELECT public.sign('ada'::text)")
    assert visitor.run("SELECT word FROM worded") == [("ada",)]


def test_no_prepared_transaction_is_left_behind_after_set_role(cluster):
    for host in cluster.hosts:
        host.run(f"SET ROLE {ROLE}")
        host.run("SELECT nothing()")
        host.run("SELECT next_ticket()")
        assert host.run("SELECT current_user") == [(ROLE,)]
