"""A snapshot of PostgreSQL keeps owners and privileges, also where no role is a superuser (rule: roles)."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from raftlog.apply.transactions.write_set import UpkeepStatement
from raftlog.backends.postgresql.connecting import connection_parameters
from raftlog.backends.postgresql.schema.roles import problems_of_this_host
from raftlog.backends.postgresql.snapshot.database import run_upkeep
from raftlog.exceptions.storage import RecoveryError, SnapshotError
from raftlog.operations.recovery.adopt import refuse_unreplicable
from raftlog.snapshots import make as snapshots
from tests import services
from tests.backends import postgresql
from tests.backends.postgresql.ordinary_roles import ACCESS_RULES, ordinary_roles
from tests.backends.postgresql.snapshots import ALIAS, pg_dump_that_edits, set_applied_index, snapshot_of

pytestmark = pytest.mark.postgresql

SCHEMA = """
SET ROLE {site};
CREATE TABLE note (id serial PRIMARY KEY, tenant text);
INSERT INTO note (tenant) VALUES ('one'), ('two');
ALTER TABLE note ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON note TO {reader}, {site} USING (tenant = 'one');
CREATE MATERIALIZED VIEW visible AS TABLE note;
GRANT SELECT (id) ON note TO {reader};
GRANT USAGE ON SEQUENCE note_id_seq TO {reader};
CREATE FUNCTION secret() RETURNS int LANGUAGE sql SECURITY DEFINER AS 'SELECT 1';
REVOKE ALL ON FUNCTION secret FROM PUBLIC;
CREATE SCHEMA reports;
GRANT ALL ON SCHEMA reports TO {clerk};
CREATE TABLE reports.of_clerk ();
ALTER TABLE reports.of_clerk OWNER TO {clerk};
REVOKE CREATE ON SCHEMA reports FROM {clerk};
REVOKE USAGE ON SCHEMA public FROM PUBLIC;
GRANT USAGE ON SCHEMA public TO {clerk};
GRANT INSERT ON note TO {clerk} WITH GRANT OPTION;
ALTER DEFAULT PRIVILEGES IN SCHEMA reports GRANT SELECT ON TABLES TO {reader};
ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
SET ROLE {clerk};
GRANT INSERT ON note TO {reader};
RESET ROLE"""
LATER = """
GRANT ALL ON note TO {reader};
GRANT ALL ON SCHEMA public, reports TO {reader};
ALTER DEFAULT PRIVILEGES FOR ROLE {site} GRANT ALL ON SEQUENCES TO {reader};
ALTER DEFAULT PRIVILEGES FOR ROLE {node} GRANT ALL ON TABLES TO {reader};
ALTER DEFAULT PRIVILEGES FOR ROLE {site} IN SCHEMA public GRANT ALL ON TABLES TO {reader}"""


@pytest.fixture
def host(django_db_blocker, monkeypatch):
    services.program("pg_dump")
    with django_db_blocker.unblock(), ordinary_roles(1) as (names, (settings,), (admin,)):
        node = SimpleNamespace(direct_connection=f"user={names.node}")
        monkeypatch.setattr(connection_parameters, "current_settings", lambda: node)
        log = postgresql.NodeLike()  # so that the node's role is used
        admin.execute(SCHEMA.format(**vars(names)))
        with closing(postgresql.Running(ALIAS, settings, log)) as database:
            set_applied_index(database, 7)
            yield SimpleNamespace(roles=names, admin=admin, database=database, settings=node)


@pytest.mark.parametrize("has_extension", [False, True], ids=["schemas are renamed", "objects are dropped"])
def test_a_snapshot_restores_exactly_its_own_owners_and_privileges(host, tmp_path, has_extension):
    if has_extension:  # an ordinary role cannot move it
        host.admin.execute(f"SET ROLE {host.roles.site}; CREATE EXTENSION unaccent; RESET ROLE")
    expected = host.admin.execute(ACCESS_RULES).fetchall()
    assert snapshot_of(tmp_path / "snapshot").rows["note"] == 2
    host.admin.execute(LATER.format(**vars(host.roles)))
    snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    assert host.admin.execute(ACCESS_RULES).fetchall() == expected
    assert host.admin.execute("SELECT count(*) FROM note UNION ALL SELECT count(*) FROM visible").fetchall() == [
        (2,),
        (1,),
    ]


def test_a_role_that_the_server_lacks_is_named_and_nothing_changes(host, tmp_path, monkeypatch):
    pg_dump_that_edits(f"s/{host.roles.reader}/absent/", tmp_path, monkeypatch)
    snapshot_of(tmp_path / "snapshot")
    expected = host.admin.execute(ACCESS_RULES).fetchall()
    with pytest.raises(SnapshotError, match=r'role "absent" does not exist.*CREATE ROLE'):
        snapshots.install_snapshot(ALIAS, tmp_path / "snapshot")
    assert host.admin.execute(ACCESS_RULES).fetchall() == expected


def test_the_project_never_gets_the_nodes_role(host):
    connection = host.database.connection
    with connection.applying():
        assert connection.connection.info.user == host.roles.node
    connection.ensure_connection()
    assert connection.connection.info.user == host.roles.site
    owners = "SELECT DISTINCT tableowner FROM pg_tables WHERE tablename ~ '^raftlog_'"
    assert host.admin.execute(owners).fetchall() == [(host.roles.site,)]


def test_forced_row_security_is_reported_until_the_node_has_its_own_role(host):
    assert problems_of_this_host(ALIAS) == []
    host.settings.direct_connection = ""
    with pytest.raises(RecoveryError, match=r"table note has FORCE ROW LEVEL SECURITY.*CREATE ROLE .* BYPASSRLS"):
        refuse_unreplicable(ALIAS)


def test_upkeep_runs_as_the_role_that_asked_for_it(host):
    analyzed = "SELECT reltuples >= 0 FROM pg_class WHERE relname = 'note'"
    for role, is_analyzed in ((host.roles.clerk, False), (host.roles.site, True)):
        run_upkeep(ALIAS, UpkeepStatement("ANALYZE note", "public", "a", role), lambda: None)
        assert host.admin.execute(analyzed).fetchall() == [(is_analyzed,)]
