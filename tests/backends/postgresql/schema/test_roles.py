"""Every host gives an object the same owner and privileges, and runs a statement with no more than it had."""

from contextlib import closing
from unittest.mock import Mock

import psycopg
import pytest
from django.db import DatabaseError, transaction
from msgspec.structs import replace

from raftlog.apply.transactions.write_set import Statement
from raftlog.backends.postgresql.apply import confinement
from raftlog.backends.postgresql.schema import role_survey, roles
from raftlog.backends.postgresql.schema.concurrent_index import ConcurrentIndex
from raftlog.backends.postgresql.table_reader import TableReader
from raftlog.exceptions.database import NotReplicable
from raftlog.exceptions.proposals import NodeUnavailable
from raftlog.operations.divergence.table_sums import remainders
from raftlog.raft.server.node_request import answer_locally
from raftlog.sql import large_statements
from tests.backends import postgresql
from tests.backends.postgresql.ordinary_roles import ACCESS_RULES, ordinary_cluster

pytestmark = [pytest.mark.postgresql, pytest.mark.long("integration")]

FORCE = """ALTER TABLE note ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON note USING (tenant = current_setting('app.tenant', true))"""


@pytest.fixture
def cluster(django_db_blocker):
    """Two hosts with a table of two notes."""
    with django_db_blocker.unblock(), ordinary_cluster(2) as made:
        made.hosts[1].run(
            "CREATE TABLE note (id serial PRIMARY KEY, tenant text); INSERT INTO note (tenant) VALUES ('one'), ('two')"
        )
        yield made
        made.assert_equal()
        first, second = (admin.execute(ACCESS_RULES).fetchall() for admin in made.admins)
        assert first == second


def on_follower(cluster, sql):
    cluster.hosts[1].catch_up()
    return cluster.admins[1].execute(sql).fetchall()


def alias_for(cluster, role):
    host = cluster.hosts[1]
    return closing(postgresql.Running("second", {**host.connection.settings_dict, "USER": role}, host))


def pretend(cluster, monkeypatch, change):
    """The hosts of a test share one server, so the follower's answer is changed instead of its roles."""
    servers = cluster.describe_roles()
    servers["pghost1"] = change(servers["pghost1"])
    monkeypatch.setattr(cluster, "describe_roles", lambda: servers)


# Forced row security


def test_forced_row_security_binds_the_site_but_not_the_nodes(cluster):
    host = cluster.hosts[1]
    host.run(f"{FORCE}; SET app.tenant = 'one'")
    host.run("INSERT INTO note (tenant) VALUES ('one')")
    assert host.run("UPDATE note SET id = id + 10") == 2
    with pytest.raises(DatabaseError, match="row-level security"):
        host.run("INSERT INTO note (tenant) VALUES ('two')")
    host.run("ALTER TABLE note ADD plain int DEFAULT 1")
    host.run("ALTER TABLE note ADD token uuid DEFAULT gen_random_uuid()")
    assert on_follower(cluster, "SELECT count(token), bool_and(relforcerowsecurity) FROM note, pg_class c "
                                "WHERE c.oid = note.tableoid") == [(3, True)]  # fmt: skip
    cluster.assert_equal()
    host.run("TRUNCATE note")
    assert on_follower(cluster, "TABLE note") == []


def test_forced_row_security_is_refused_unless_every_node_bypasses_it(cluster, monkeypatch):
    site = cluster.roles.site
    pretend(cluster, monkeypatch, lambda server: replace(server, node_role=site, bypasses_row_security=False))
    with pytest.raises(NotReplicable, match=f'On pghost1, .*note.*ALTER ROLE "{site}_node" BYPASSRLS'):
        cluster.hosts[1].run(FORCE)
    assert cluster.hosts[0].run("SELECT count(*) FROM note") == [(2,)]


def test_a_scan_under_a_policy_fails_instead_of_missing_rows(cluster):
    cluster.hosts[1].run(FORCE)
    info, node = cluster.admins[0].info, cluster.roles.node
    cluster.admins[0].execute(f"ALTER ROLE {node} NOBYPASSRLS")
    reader = TableReader({"host": info.host, "port": info.port, "dbname": info.dbname, "user": node})
    with closing(reader), pytest.raises(psycopg.Error, match="row-level security"):
        list(remainders(reader, lambda: None, ["note"]))
    cluster.admins[0].execute(f"ALTER ROLE {node} BYPASSRLS")


# Owners and privileges


def test_an_object_belongs_to_the_role_that_created_it(cluster):
    host, names = cluster.hosts[1], cluster.roles
    host.run(f"GRANT CREATE ON SCHEMA public TO {names.clerk}")
    host.run(f"ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {names.reader}")
    host.run(f"SELECT 1 AS id INTO of_site; GRANT UPDATE (id) ON of_site TO {names.reader}")
    host.run(f"SET ROLE {names.clerk}; CREATE TABLE under_role (); RESET ROLE")
    with alias_for(cluster, names.clerk) as second:
        second.run("DO $$ BEGIN CREATE TABLE of_alias (id serial); END $$")
        second.run("INSERT INTO of_alias DEFAULT VALUES")
    owners = "SELECT tablename, tableowner FROM pg_tables WHERE tablename ~ '^(of|under)_' ORDER BY 1"
    assert on_follower(cluster, owners) == [
        ("of_alias", names.clerk),
        ("of_site", names.site),
        ("under_role", names.clerk),
    ]
    host.run(f"REASSIGN OWNED BY {names.clerk} TO {names.site}")


def test_an_object_belongs_to_the_session_authorization_that_created_it(cluster):
    with alias_for(cluster, cluster.admins[0].info.user) as superuser:
        superuser.run(f"SET SESSION AUTHORIZATION {cluster.roles.site}")
        superuser.run("CREATE TABLE later ()")
    assert on_follower(cluster, "SELECT tableowner FROM pg_tables WHERE tablename = 'later'") == [(cluster.roles.site,)]


def test_a_statement_with_a_role_that_one_host_lacks_is_refused(cluster, monkeypatch):
    host, reader = cluster.hosts[1], cluster.roles.reader

    def without_reader(server):
        return replace(server, is_member={name: each for name, each in server.is_member.items() if name != reader})

    pretend(cluster, monkeypatch, without_reader)
    for sql in (
        f"GRANT SELECT ON note TO {reader}",
        f"GRANT SELECT (id) ON note TO {reader}",
        f"REVOKE SELECT ON note FROM {reader}",
        f"CREATE POLICY own ON note TO {reader} USING (true)",
        f"ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO {reader}",
        f"DO $$ BEGIN EXECUTE 'GRANT SELECT ON note TO {reader[:4]}' || '{reader[4:]}'; END $$",
    ):
        with pytest.raises(NotReplicable, match=f'On pghost1, .*CREATE ROLE "{reader}"'):
            host.run(sql)
    cluster.admins[0].execute(f"GRANT SELECT ON note TO {reader}")  # by hand, on the primary alone
    with pytest.raises(NotReplicable, match="On pghost1"):
        host.run(f"GRANT INSERT ON note TO {reader}")
    cluster.admins[0].execute(f"REVOKE SELECT ON note FROM {reader}")


def test_a_host_that_has_not_answered_holds_back_only_new_roles(cluster, monkeypatch):
    host, names = cluster.hosts[1], cluster.roles
    host.run(f"GRANT SELECT ON note TO {names.reader}")
    pretend(cluster, monkeypatch, lambda server: None)
    host.run(f"CREATE TABLE later (); GRANT SELECT ON later TO {names.reader}")
    with pytest.raises(NotReplicable, match="On pghost1, the node has not confirmed"):
        host.run(f"GRANT SELECT ON later TO {names.clerk}")


def test_a_member_that_is_down_is_represented_by_its_last_answer(monkeypatch):
    monkeypatch.setattr(role_survey, "describe_server", lambda alias: "own")
    service = Mock()
    service.state.raft.configuration.servers = dict.fromkeys("ab")
    ask = Mock(side_effect=[NodeUnavailable("down"), {"b": "theirs"}, NodeUnavailable("down")])
    survey = role_survey.RoleSurvey(Mock(node_id="a"), service, ask)
    answers = [answer_locally(survey.handlers(), roles.DescribeRoles(everywhere=True))["b"] for _ in range(3)]
    assert answers == [None, "theirs", "theirs"]


def test_what_the_node_could_not_repeat_is_refused_with_the_grant_that_it_needs(cluster):
    host, names = cluster.hosts[1], cluster.roles
    with (
        alias_for(cluster, admin := cluster.admins[0].info.user) as superuser,
        pytest.raises(NotReplicable, match=f'GRANT "{admin}" TO "{names.node}"'),
    ):
        superuser.run("CREATE TABLE later ()")
    with pytest.raises(NotReplicable, match='GRANT "pg_read_all_data"'):
        host.run(f"REVOKE SELECT ON note FROM {names.site}")
    host.run(f"REVOKE DELETE ON note FROM {names.site}")
    with pytest.raises(NotReplicable, match='GRANT "pg_write_all_data"'):
        host.run(f"GRANT DELETE ON note TO {names.reader}")
    host.run("TRUNCATE note")
    assert on_follower(cluster, "TABLE note") == []


def test_truncate_needs_no_privilege_on_a_child_table(cluster):
    host, clerk = cluster.hosts[1], cluster.roles.clerk
    host.run(f"CREATE TABLE child () INHERITS (note); INSERT INTO child TABLE note; GRANT ALL ON note TO {clerk}")
    host.run(f"SET ROLE {clerk}")
    host.run("TRUNCATE note")
    assert on_follower(cluster, "TABLE note") == []


def test_the_site_may_create_a_range_type(cluster):
    cluster.hosts[1].run("CREATE TYPE span AS RANGE (subtype = float8)")


def test_a_setting_that_the_role_may_not_change_is_not_copied_between_its_sessions(cluster):
    host = cluster.hosts[1]
    with pytest.raises(DatabaseError, match="permission denied"):
        host.run("DO $$ BEGIN SET plpgsql.variable_conflict = error; END $$")
    host.run("SET app.tenant = 'one'")
    assert host.run("DELETE FROM note WHERE tenant = current_setting('app.tenant')") == 1


# What the nodes run for an application


def test_a_schema_change_that_depends_on_the_login_is_refused(cluster):
    for sql in ("DO $$ BEGIN RESET ROLE; CREATE TABLE later (); END $$", "GRANT SELECT ON note TO SESSION_USER"):
        with pytest.raises(NotReplicable, match="cannot switch roles"):
            cluster.hosts[1].run(sql)
    cluster.hosts[1].run("DO $$ BEGIN ALTER TABLE note ADD role text; UPDATE note SET role = 'editor'; END $$")


def test_a_repeated_statement_cannot_return_to_the_nodes_role(cluster):
    clerk, node = cluster.roles.clerk, cluster.hosts[1].replica.connection
    step = Statement("RESET ROLE", [], {"role": clerk, "session_authorization": clerk})
    with (
        pytest.raises(psycopg.errors.InsufficientPrivilege, match="security-definer"),
        node.transaction(),
        confinement.runner(node.cursor(), step) as run,
    ):
        run(step.sql)


def test_a_large_statement_of_a_role_that_the_node_cannot_become_is_sent_as_rows(cluster, monkeypatch):
    monkeypatch.setattr(large_statements, "LARGE_ROWS", 1)
    cluster.hosts[1].run(f"GRANT SELECT, UPDATE ON note TO {cluster.roles.reader}")
    with alias_for(cluster, cluster.roles.reader) as second, transaction.atomic("second"):
        assert second.run("UPDATE note SET tenant = 'all'") == 2
    assert on_follower(cluster, "SELECT DISTINCT tenant FROM note") == [("all",)]


def test_the_nodes_build_no_index_for_a_read_only_connection(cluster, monkeypatch):
    monkeypatch.setattr(ConcurrentIndex, "build", Mock(side_effect=AssertionError))
    cluster.hosts[1].run("SET default_transaction_read_only = on")
    with pytest.raises(DatabaseError, match="cannot execute CREATE INDEX in a read-only"):
        cluster.hosts[1].run("CREATE INDEX CONCURRENTLY by_tenant ON note (tenant)")
