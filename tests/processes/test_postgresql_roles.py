"""A database with forced row security is adopted, and reaches a second server with its owners and privileges."""

import json

import pytest

from tests.hosts import TIMEOUT
from tests.processes.postgresql_hosts import DATABASE, PostgresqlCluster

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios"), pytest.mark.postgresql]

ROLES = f"""
CREATE ROLE shop LOGIN;
CREATE ROLE shop_node LOGIN BYPASSRLS IN ROLE shop;
GRANT SET ON PARAMETER session_replication_role TO shop_node;
ALTER DATABASE {DATABASE} OWNER TO shop"""
NOTES = """
SET ROLE shop;
CREATE TABLE note (id serial PRIMARY KEY, tenant text);
INSERT INTO note (tenant) VALUES ('one'), ('two');
ALTER TABLE note ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON note USING (tenant = 'one')"""
STATEMENT = """
from django.db import connection
try:
    print(connection.cursor().execute({!r}).rowcount)
except Exception as error:
    print(error)"""


def test_a_database_with_forced_row_security_is_adopted_by_a_node_with_its_own_role(tmp_path):
    with PostgresqlCluster(2, tmp_path, options={"DIRECT_CONNECTION": "user=shop_node"}) as cluster:
        a, b = cluster
        for host in cluster:
            host.query(ROLES)
            database = json.loads(host.environment["TEST_POSTGRESQL"]) | {"USER": "shop"}
            host.environment["TEST_POSTGRESQL"] = json.dumps(database)
        a.query(f"CREATE ROLE reader; {NOTES}")
        a.manage("raft", "init", "--adopt", "--noinput")
        cluster.start()
        cluster.wait_for(lambda statuses: all(statuses.values()), TIMEOUT, "both answer")
        a.manage("raft", "add", b.node_id, b.address)

        assert b.shell(STATEMENT.format("UPDATE note SET id = id + 10")) == "1"
        assert 'On b, the role "reader" does not exist' in a.shell(STATEMENT.format("GRANT SELECT ON note TO reader"))
        cluster.wait_all_applied(TIMEOUT)
        for host in cluster:
            owned = "SELECT id, tableowner FROM note, pg_tables WHERE tablename = 'note' ORDER BY id"
            assert host.query(owned) == [(2, "shop"), (11, "shop")]
