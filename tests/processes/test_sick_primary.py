"""A primary that runs but cannot commit is replaced, unless no other server would do better (rule: primary health)."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.operations.status.requests import GetMetrics
from tests import server_faults, services
from tests.processes.http_requests import get
from tests.processes.postgresql_application import Application, statements_of
from tests.processes.postgresql_hosts import PostgresqlCluster
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("scenarios"), pytest.mark.timeout(600)]

PASSWORD = "known to a and b"


class FaultyCluster(PostgresqlCluster):
    server_class = server_faults.FaultyServer


@pytest.fixture
def cluster(tmp_path):
    """Host a is the primary. Each test has a cluster of its own, because the nodes remember the moves."""
    with FaultyCluster(3, tmp_path, options={"ELECTION_TIMEOUT": 1.0}) as made, ExitStack() as stack:
        for host in made:
            host.environment["PGPASSWORD"] = PASSWORD if host.node_id != "c" else "another"
            with host.server.connect() as admin:
                admin.execute(f"ALTER ROLE postgres PASSWORD '{PASSWORD}'")
        made.begin("bank")
        if made.wait_for_primary() is not made["a"]:
            made["a"].manage("raft", "transfer", "a")
        for host in made:
            host.application = Application(host)
            stack.callback(host.application.kill)
            host.application.write()
        yield made


def probe(host):
    return json.loads(get(f"{host.http_address}/raft/readyz")[1])["problems"]


def status(host):
    """Return the report of `raft status`, whatever its exit code."""
    try:
        return json.loads(host.manage("raft", "status", "--json"))
    except RaftlogError as error:
        return json.loads(str(error).partition("\n")[2])


def conditions(host):
    return {each["name"]: f"{each['node_id']} {each['text']}" for each in status(host)["conditions"]}


def write_on(host):
    """Its connection may have been lost with the old primary."""
    statements = statements_of("autocommit", f"after the fault on {host.node_id}")
    wait_until(lambda: "error" not in host.application.ask(*statements), f"{host.node_id} writes", timeout=60)


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        (server_faults.unreachable, "pg_hba.conf rejects connection"),
        (server_faults.disk_full, "No space left on device"),
        (server_faults.no_connections, "too many clients"),
        (server_faults.no_prepared_transactions, "all 100 of max_prepared_transactions are in use"),
        (server_faults.commits_hang, ""),
    ],
)
def test_a_sick_primary_is_replaced_and_stays_ineligible_until_it_has_recovered(cluster, fault, error):
    if fault is server_faults.disk_full and not server_faults.can_mount():
        services.missing("filling a disk needs root, to mount a tmpfs")
    a, b, c = cluster
    a.application.run("BEGIN", "SELECT 1")  # a planned move would wait a minute for this transaction
    with fault(a.server):
        wait_until(lambda: b.status()["primary"]["node_id"] != "a", "another primary", timeout=40)
        write_on(b)
        write_on(c)
        assert "a may not be the primary" in (text := conditions(b)["cannot_be_primary"])
        assert error in text
        assert probe(b) == probe(c) == []
    wait_until(lambda: not a.status()["ineligible"], "a is eligible")
    a.manage("raft", "transfer", "a")
    cluster.wait_all_applied(60)
    a.manage("raft", "check-replicas")


def test_a_leader_that_was_elected_for_another_reason_does_not_wait_for_a_sick_primary(cluster):
    a, b, c = cluster
    a.application.run("BEGIN", "SELECT 1")  # the next leader would wait a minute for this transaction
    with ThreadPoolExecutor() as executor:
        transfer = executor.submit(a.manage, "raft", "transfer", "b", timeout=120)  # it waits for the primary to move
        cluster.wait_for_leader(60, other_than=["a"])
        assert b.status()["primary"]["node_id"] == "a"
        with server_faults.no_prepared_transactions(a.server):
            wait_until(lambda: b.status()["primary"]["node_id"] == "b", "the leader is the primary", timeout=40)
            write_on(c)
        transfer.result()


def test_a_single_host_that_cannot_commit_fails_its_readiness_probe(cluster):
    a, b, c = cluster
    term = a.status()["current_term"]
    with server_faults.tcp_needs(a.server, "scram-sha-256"):
        wait_until(lambda: probe(c) == ["cannot_commit"], "c is not ready")
        assert probe(a) == probe(b) == []
        assert "c cannot commit on the primary, a: " in conditions(b)["cannot_commit"]
        assert 'raftlog_commit_failure{cause="unreachable",primary="a"} 1.0' in c.client().send(GetMetrics())
    wait_until(lambda: probe(c) == [], "c is ready again")
    assert a.status()["current_term"] == term


@pytest.mark.parametrize(
    ("fault", "not_ready"), [(server_faults.unreachable, "bc"), (server_faults.no_prepared_transactions, "")]
)
def test_a_fault_of_all_servers_moves_nothing_until_one_has_recovered(cluster, fault, not_ready):
    a, b, c = cluster
    term = a.status()["current_term"]
    with ExitStack() as of_b:
        of_b.enter_context(fault(b.server))
        with fault(c.server), fault(a.server):
            wait_until(lambda: "primary_fails" in conditions(b), "the primary is blamed")
            wait_until(lambda: "".join(host.node_id for host in cluster if probe(host)) == not_ready)
            assert status(b)["exit_code"] == 1
            assert a.status()["current_term"] == term
            of_b.close()
            wait_until(lambda: c.status()["primary"]["node_id"] == "b", "b is the primary", timeout=40)
            write_on(c)


def test_priority_does_not_bring_leadership_back_at_once(cluster):
    a, b, _ = cluster
    a.manage("raft", "update", "a", "--priority", "5")
    with server_faults.no_prepared_transactions(a.server):
        wait_until(lambda: b.status()["primary"]["node_id"] != "a", "another primary", timeout=40)
    wait_until(lambda: "must work for" in a.status()["ineligible"], "a has recovered, and waits")
    wait_until(lambda: b.status()["primary"]["node_id"] == "a", "a is the primary again")
