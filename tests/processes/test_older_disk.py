"""A follower gets back the disk that it had a thousand writes ago, and its leader is killed. Nothing is lost.

In test_repair.py the leader stays.
"""

import shutil

import pytest

from raftlog.operations.ask import fetch_status
from raftlog.operations.status.collect import collect
from raftlog.operations.status.sentences import health
from raftlog.utils import clock
from tests.hosts import HostCluster
from tests.torture.writer import Writer

pytestmark = pytest.mark.long("scenarios")

TIMEOUT = 60  # seconds, on a machine that is busy
WRITES = 1_000


def health_seen_by(node):
    """The sentence of `raft status`."""
    return health(collect(node.settings, lambda target: fetch_status(node.settings, target)))


def put_back(cluster, node, writer):
    """The node runs on a copy that is older than the last writes."""
    node.stop()
    copy = node.directory.with_name("copy")
    shutil.copytree(node.directory, copy)
    node.start()
    seen = len(writer.acknowledged)
    cluster.wait_for(lambda _: len(writer.acknowledged) >= seen + WRITES, TIMEOUT, f"{WRITES} writes")
    cluster.wait_for(
        lambda found: found[node.node_id] and found[node.node_id]["last_applied"] >= seen + WRITES,
        TIMEOUT,
        "the follower has them",
    )
    node.stop()
    shutil.rmtree(node.directory)
    copy.rename(node.directory)
    node.start()


def is_whole(statuses, node):
    status = statuses[node.node_id]
    newest = max(found["commit_index"] for found in statuses.values() if found)
    return status and status["leader_id"] and not status["problems"] and status["last_applied"] >= newest - 50


def test_it_becomes_whole_by_itself(tmp_path):
    with HostCluster(3, tmp_path, settings_module="benchmarks.site.settings") as cluster:
        cluster.start()
        leader = cluster[cluster.wait_for_leader(TIMEOUT)]
        leader.manage("migrate", "--run-syncdb", "--verbosity=0")
        node, other = (each for each in cluster if each is not leader)
        writer = Writer(other.client())
        writer.start()
        put_back(cluster, node, writer)
        began, seen = clock.monotonic(), set()

        def has_noticed(_):
            seen.add(health_seen_by(other))
            return f"{node.node_id} has lost acknowledged data" in leader.output()

        cluster.wait_for(has_noticed, TIMEOUT, "its leader notices")
        leader.kill()
        clock.sleep(3)  # longer than an election would take, if the two that are left could hold one
        leader.start()
        while not is_whole(cluster.statuses(), node):
            assert clock.monotonic() < began + TIMEOUT, cluster.describe(cluster.statuses())
            seen.add(health_seen_by(other))
        print(f"whole after {clock.monotonic() - began:.1f} s; meanwhile status said {sorted(seen)}")
        assert "2 of 3 up; none may fail." in seen
        writer.stop()
        cluster.wait_all_applied(TIMEOUT)
        writer.check(each.database for each in cluster)
