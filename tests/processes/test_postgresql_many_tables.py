"""Restores and snapshots of many tables, on servers with the documented settings (rule: replaced schemas)."""

import json

import pytest

from tests import fork_server
from tests.backends.postgresql import many_tables
from tests.processes.postgresql_hosts import DATABASE, PostgresqlCluster, run_sql
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.postgresql, pytest.mark.long("scenarios"), pytest.mark.timeout(900)]

TIMEOUT = 300
TABLES = "SELECT count(*) FROM pg_tables WHERE tablename ~ '^t[0-9]+$'"
NAMES = "SELECT name FROM tenant39.t24"


def raft(host, *arguments):
    return fork_server.run([*host.command, "raft", *arguments], host.environment, timeout=TIMEOUT)


def succeed(host, *arguments):
    done = raft(host, *arguments)
    assert done.returncode == 0, done.stdout
    return done.stdout


def fill(host, statements):
    with host.server.connect(DATABASE) as admin:
        for statement in statements:
            admin.execute(statement)


def test_a_thousand_tables_are_restored_over_themselves_and_copied_to_a_follower(tmp_path):
    with PostgresqlCluster(2, tmp_path, options={"ELECTION_TIMEOUT": 6.0, "PROPOSAL_TIMEOUT": 90.0}) as cluster:
        a, b = cluster
        backup = str(tmp_path / "backup.snapshot")
        fill(a, many_tables.in_tenants(1000))
        succeed(a, "init", "--adopt", "--noinput")
        succeed(a, "backup", backup)
        assert "Raise max_locks_per_transaction" not in " ".join(raft(a, "check-host").stdout.split())
        succeed(a, "restore", backup, "--replace", "--move-aside", "all", "--noinput")
        assert a.query(TABLES) == [(1000,)]

        cluster.start()
        cluster.wait_for(lambda found: all(found.values()), TIMEOUT, "both answer")
        succeed(a, "add", b.node_id, b.address)
        cluster.wait_for(lambda found: (found["b"] or {}).get("last_applied"), TIMEOUT, "b has a snapshot")
        assert b.query(TABLES) == [(1000,)]
        assert b.query(NAMES) == [("first",)]

        # A follower that gets another result replaces its thousand tables with the primary's.
        primary = cluster.wait_for_primary()
        (follower,) = cluster.followers
        run_sql(
            primary,
            "DO $$ BEGIN EXECUTE format('CREATE TABLE port_%s (n int)', inet_server_port()); END $$",
            "UPDATE tenant39.t24 SET name = 'second'",
        )
        wait_until(lambda: follower.query(f"SELECT to_regclass('port_{primary.server.port}')")[0][0], timeout=TIMEOUT)
        cluster.wait_all_applied(TIMEOUT)
        assert follower.query(TABLES) == [(1000,)]
        assert follower.query(NAMES) == [("second",)]


def test_the_status_names_the_setting_near_the_limit(tmp_path):
    with PostgresqlCluster(1, tmp_path) as cluster:
        (host,) = cluster
        host.server.stop()
        host.server.configure("max_locks_per_transaction = 10")
        host.server.start()
        fill(host, many_tables.in_tenants(200))
        succeed(host, "init", "--adopt", "--noinput")
        assert raft(host, "check-host").returncode == 1
        host.start()
        cluster.wait_for(lambda found: "max_locks" in str(found[host.node_id]), TIMEOUT, "the node has counted")
        conditions = {each["name"]: each for each in json.loads(raft(host, "status", "--json").stdout)["conditions"]}
        assert "Raise max_locks_per_transaction from 10" in conditions["too_few_locks"]["text"]
