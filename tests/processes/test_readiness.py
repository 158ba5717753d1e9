"""/raft/readyz says whether a request would succeed, and `raft drain` takes a host out of service."""

import fcntl
import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftlog.exceptions import RaftlogError
from raftlog.raft.log.markers import REQUESTS
from tests.backends.postgresql import connect
from tests.hosts import HostCluster
from tests.processes.http_requests import get
from tests.processes.postgresql_databases import cluster_of, node_databases
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

DRAIN = ("raft", "drain", "--grace=0")
BIG_ROWS = """
import os
from demo_site.bank.models import Account
Account.objects.bulk_create(Account(name=os.urandom(25).hex(), balance=1, paid_in=1) for _ in range(5000))
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with HostCluster(3, tmp_path_factory.mktemp("ready"), settings_module="tests.processes.orm_settings") as made:
        made.begin()
        yield made


def problems(node):
    """What a balancer learns, which sends no valid Host header."""
    status, text = get(f"{node.http_address}/raft/readyz", Host="not allowed")
    found = json.loads(text)["problems"]
    assert status == (503 if found else 200)
    return found


def wait_until_ready(*nodes):
    wait_until(lambda: all(node.status() and not problems(node) for node in nodes), "the nodes are ready")


def test_a_drained_host_gives_up_leadership_waits_for_requests_and_stays_drained_until_undone(cluster):
    wait_until_ready(*cluster)
    node = cluster[cluster.wait_for_leader()]
    with (node.settings.data_dir / REQUESTS).open() as request:
        fcntl.flock(request, fcntl.LOCK_SH)
        with ThreadPoolExecutor() as pool:
            draining = pool.submit(node.manage, *DRAIN, "--timeout=120", timeout=180)
            wait_until(lambda: draining.done() or cluster.wait_for_leader() != node.node_id)
            assert (problems(node), draining.done()) == (["drained"], False)
            with pytest.raises(RaftlogError, match="requests are still running"):
                node.manage(*DRAIN, "--timeout=0.1", "--force")
            fcntl.flock(request, fcntl.LOCK_UN)
            assert "is drained" in draining.result()

    other = next(each for each in cluster if each is not node)
    wait_until_ready(other)
    with pytest.raises(RaftlogError, match=f"a majority is 2. .*{node.node_id} is drained"):
        other.manage(*DRAIN, "--timeout=0")
    assert "raft drain --undo" in other.manage("raft", "status")

    assert node.stop(60) == 0
    with pytest.raises(RaftlogError, match="not ready"):
        node.manage(*DRAIN, "--undo", "--timeout=0")
    node.manage(*DRAIN)
    node.start()
    wait_until(node.status)
    assert problems(node) == ["drained"]
    assert json.loads(node.manage(*DRAIN, "--undo", "--json")) == {"node_id": node.node_id, "drained": False}
    wait_until_ready(node)


def test_a_new_host_is_not_ready_before_it_has_the_data(cluster):
    cluster["a"].shell(BIG_ROWS)
    wait_until_ready(*cluster)
    cluster["a"].manage("raft", "compact", "--noinput")
    wanted = cluster["a"].status()["last_applied"]
    new = cluster.new_node("d")
    new.options["SNAPSHOT_BYTES_PER_SECOND"] = 200_000
    new.environment["RAFTLOG_OPTIONS"] = json.dumps(new.options)
    new.start()
    wait_until(new.status)
    assert problems(new) == ["not_a_member"]
    with ThreadPoolExecutor() as pool:
        adding = pool.submit(cluster["a"].manage, "raft", "add", "d", new.address, timeout=180)
        wait_until_ready(new)
        assert new.status(30)["last_applied"] >= wanted
        adding.result()


def test_a_host_whose_postgresql_refuses_connections_is_not_ready(tmp_path):
    with node_databases() as server, cluster_of(server, tmp_path) as cluster:
        cluster.start()
        wait_until_ready(*cluster)
        with connect({**server[0], "NAME": "postgres"}) as admin:
            # The node keeps its own connection and notices nothing, but a request would need a new one.
            admin.execute(f"ALTER DATABASE {server[1]}_b ALLOW_CONNECTIONS false")
            wait_until(lambda: problems(cluster["b"]) == ["database_unavailable"])
            admin.execute(f"ALTER DATABASE {server[1]}_b ALLOW_CONNECTIONS true")
        wait_until_ready(cluster["b"])
