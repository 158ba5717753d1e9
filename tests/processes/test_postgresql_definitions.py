"""The primary's result is final, and definitions that differ are named. Each host has a server of its own."""

import json
import subprocess
import sys

import pytest

from tests import fork_server
from tests.hosts import TIMEOUT
from tests.processes.postgresql_hosts import PostgresqlCluster, run_sql
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.postgresql, pytest.mark.long("clusters")]

SNAPSHOT = "replaced the database"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with PostgresqlCluster(3, tmp_path_factory.mktemp("definitions")) as cluster:
        cluster.start()
        run_sql(cluster.wait_for_primary(), "CREATE TABLE item (n int PRIMARY KEY)")
        yield cluster


@pytest.fixture
def cluster(running):
    running.restart_stopped()
    running.wait_for_primary()
    return running


def raft(host, *arguments):
    return fork_server.run([*host.command, "raft", *arguments], host.environment, timeout=TIMEOUT)


def test_followers_that_get_another_result_take_the_primarys(cluster):
    primary, followers = cluster.leader, cluster.followers
    port = primary.server.port
    run_sql(
        primary,
        "CREATE MATERIALIZED VIEW made AS SELECT clock_timestamp()::text",
        # Both followers get the same result, so they are a majority.
        f"DO $$ BEGIN EXECUTE format('CREATE TABLE is_primary_%s (n int)', inet_server_port() = {port}); END $$",
        "INSERT INTO is_primary_t VALUES (1)",
    )
    for host in followers:
        wait_until(lambda host=host: SNAPSHOT in host.log_file.read_text(), f"{host.node_id} installs a snapshot")
    cluster.wait_all_applied(TIMEOUT)
    for host in cluster:
        assert host.query("TABLE is_primary_t") == [(1,)]
        assert host.query("TABLE made") == primary.query("TABLE made")
    assert any("table public.is_primary_t is missing here" in host.log_file.read_text() for host in followers)
    assert SNAPSHOT not in primary.log_file.read_text()
    assert raft(primary, "check-replicas").returncode == 0


def test_digest_and_check_name_a_definition_that_was_changed_by_hand(cluster):
    primary, host = cluster.leader, cluster.followers[0]
    host.query("CREATE INDEX by_hand ON item ((n + 1))")
    sentence = f"definitions on {host.node_id} differ from the other hosts': index public.by_hand exists only there"
    for subcommand in ("check-replicas", "check-host"):
        done = raft(primary, subcommand)
        assert done.returncode == 1
        assert "".join(sentence.split()) in "".join(done.stdout.split())
    found = json.loads(raft(primary, "check-replicas", "--json").stdout)["definitions"]
    assert found == [{"node": host.node_id, "object": "index public.by_hand", "how": "extra"}]

    host.query("DROP INDEX by_hand")
    assert raft(primary, "check-replicas").returncode == 0


@pytest.mark.long("scenarios")
def test_the_status_names_an_index_of_the_primary_alone_within_a_minute(cluster):
    primary, follower = cluster.leader, cluster.followers[0]
    primary.query("CREATE INDEX in_an_emergency ON item ((n + 2))")
    sentence = f"on {primary.node_id} differ from the other hosts': index public.in_an_emergency exists only there"
    cluster.wait_for(lambda found: sentence in str(found[primary.node_id]["warnings"]), 60, "the leader warns")
    assert cluster.leader is primary
    assert sentence in " ".join(raft(follower, "status").stdout.split())
    primary.query("DROP INDEX in_an_emergency")


@pytest.mark.long("scenarios")
def test_the_status_names_a_definition_that_was_changed_by_hand(cluster):
    primary, host = cluster.leader, cluster.followers[0]
    host.query("ALTER TABLE item ALTER n SET DEFAULT 7")
    sentence = f"definitions on {host.node_id} differ from the other hosts': default of public.item.n exists only there"
    cluster.wait_for(lambda found: sentence in str(found[primary.node_id]["warnings"]), 300, "the leader warns")
    assert sentence in " ".join(raft(host, "status").stdout.split())

    host.query("ALTER TABLE item ALTER n DROP DEFAULT")
    cluster.wait_for(lambda found: "definitions" not in str(found[primary.node_id]["warnings"]), 300, "it is gone")


@pytest.mark.long("scenarios")
def test_a_host_catches_up_from_a_base_backup_with_a_prepared_transaction(tmp_path):
    with PostgresqlCluster(3, tmp_path, options={"ELECTION_TIMEOUT": 6.0, "PROPOSAL_TIMEOUT": 90.0}) as cluster:
        cluster.start()
        primary, followers = cluster.wait_for_primary(), cluster.followers
        run_sql(primary, "CREATE TABLE item AS SELECT 0 AS n")
        code = "from django.db import connection, transaction as t\nwith t.atomic(): "
        code += "connection.cursor().execute('UPDATE item SET n = n + 1'); print(flush=True); input()"
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "env": primary.environment}
        with subprocess.Popen([sys.executable, "-m", "django", "shell", "-v0", "-c", code], **pipes) as writer:
            writer.stdout.readline()
            for host in followers:
                host.pause()
            print(file=writer.stdin, flush=True)
            wait_until(lambda: primary.query("TABLE pg_prepared_xacts"), "the transaction is prepared")
            backup = primary.server.base_backup()
            for host in followers:
                host.resume()
        assert writer.returncode == 0
        assert list((backup / "pg_twophase").iterdir())

        restored = followers[0]
        restored.kill()
        run_sql(cluster.wait_for_primary(other_than=restored), "UPDATE item SET n = n + 1")
        restored.server.restore(backup)
        restored.start()
        wait_until(lambda: restored.query("TABLE item") == [(2,)], "it has caught up")
        assert restored.query("TABLE pg_prepared_xacts") == []
