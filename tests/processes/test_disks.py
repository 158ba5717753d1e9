"""Disks of leaders that are full, stall or fail, with real processes: another leads on, and the node comes back.

The full disk is a real one: a small tmpfs under the log of one node.
"""

import json
import os
import re
import subprocess

import pytest

from raftlog.testing.processes import leader_of
from raftlog.utils import clock
from tests.hosts import HostCluster
from tests.processes.recipes import follow
from tests.services import missing
from tests.torture.disk_faults import ENVIRONMENT_VARIABLE
from tests.torture.writer import Writer

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

TIMEOUT = 60
TMPFS_BYTES = 2 << 20
SEGMENT_BYTES = 64 << 10
ELECTION_TIMEOUT = 2.0  # long, so that a busy machine elects nobody on its own


@pytest.fixture
def tmpfs(tmp_path):
    """The directory of node a's log, on a file system of two megabytes."""
    directory = tmp_path / "a" / "raft"
    directory.mkdir(parents=True)
    mount = ["mount", "-t", "tmpfs", "-o", f"size={TMPFS_BYTES}", "tmpfs", str(directory)]
    done = subprocess.run(mount, capture_output=True, text=True, check=False)
    if done.returncode:
        missing(f"a small tmpfs cannot be mounted (uid {os.getuid()}): {done.stderr.strip()}")
    yield directory
    subprocess.run(["umount", "--lazy", str(directory)], check=True)


@pytest.fixture
def cluster(tmp_path, tmpfs):
    options = {"SEGMENT_BYTES": SEGMENT_BYTES, "ELECTION_TIMEOUT": ELECTION_TIMEOUT}
    settings = "tests.processes.disk_settings"
    with HostCluster(3, tmp_path, settings_module=settings, options=options) as cluster:
        for node in cluster:
            node.environment[ENVIRONMENT_VARIABLE] = str(tmp_path / f"{node.node_id}.faults.json")
        cluster.begin("--run-syncdb")
        yield cluster


def fault(cluster, node_id, what):
    path = cluster.directory / f"{node_id}.faults.json"
    fresh = path.with_suffix(".new")
    fresh.write_text(json.dumps(what))
    fresh.replace(path)


def problems(found, node_id):
    return "; ".join(each["text"] for each in found[node_id]["problems"]) if found[node_id] else "no answer"


def wait_until_healthy(cluster, node_id):
    cluster.wait_for(lambda found: problems(found, node_id) == "", TIMEOUT, f"{node_id} says that all is well")


def fill(tmpfs):
    with (tmpfs / "filler").open("wb", buffering=0) as filler:
        while True:
            try:
                filler.write(bytes(4096))
            except OSError:
                return


class Load:
    """Writers on the two nodes whose disks are well."""

    def __init__(self, cluster):
        self.writers = {node_id: Writer(cluster[node_id].client(), node_id, pause=0.01) for node_id in ("b", "c")}
        for writer in self.writers.values():
            writer.start()

    def now_comes(self, step):
        for writer in self.writers.values():
            writer.step = step

    def stop(self):
        for node_id, writer in self.writers.items():
            writer.stop()
            print(f"through {node_id}: {writer.shown()}")
            assert not writer.refused
            assert not writer.unknown


def let_lead(cluster, node_id):
    cluster["b"].manage("raft", "transfer", node_id)


def test_a_leader_with_a_full_stalled_or_failing_disk_is_replaced(cluster, tmpfs):
    load = Load(cluster)
    fill_the_disk(cluster, tmpfs, load)
    let_the_disk_hang(cluster, load)
    let_a_sync_fail(cluster, load)
    load.stop()
    cluster.wait_all_applied(TIMEOUT)
    for name, gap in load.writers["b"].gaps.items():
        assert gap < 20, f"{name}: no write for {gap:.1f} s; on an idle machine it is less than two election timeouts"
    for writer in load.writers.values():
        writer.check(node.database for node in cluster)


def fill_the_disk(cluster, tmpfs, load):
    """Node a leads, and has no room for its next segment."""
    let_lead(cluster, "a")
    load.now_comes("full disk")
    fill(tmpfs)
    found = cluster.wait_for(
        lambda found: leader_of(found) not in (None, "a") and "the disk is full" in problems(found, "a"),
        TIMEOUT,
        "leadership is handed over, and a says why",
    )
    assert found["a"]["ineligible"] == "its disk is full"
    assert "the disk is full; this node accepts no entries" in cluster["a"].log_file.read_text()
    status, members = follow("disk-full", cluster)
    assert "the disk is full" in status
    may_lead = {words[0]: words[4] for words in map(str.split, members.splitlines()[2:])}
    assert may_lead == {"a": "no", "b": "yes", "c": "yes"}, members
    writer = load.writers["c"]
    seen = len(writer.acknowledged)
    cluster.wait_for(lambda found: len(writer.acknowledged) > seen + 20, TIMEOUT, "writes continue")
    load.now_comes("room again")
    (tmpfs / "filler").unlink()
    wait_until_healthy(cluster, "a")


def let_the_disk_hang(cluster, load):
    """A leader whose disk hangs continues sending heartbeats, and hands leadership over."""
    let_lead(cluster, "a")
    load.now_comes("stalled disk")
    began = clock.monotonic()
    fault(cluster, "a", {"sync": {"stall": True}})
    cluster.wait_for(lambda found: leader_of(found, ["a"]), TIMEOUT, "another leads")
    took = clock.monotonic() - began
    print(
        f"\nanother leads {took:.2f} s after the disk hung, {took - ELECTION_TIMEOUT:.2f} s after the stall threshold"
    )
    cluster.wait_for(lambda found: "the disk is not responding" in problems(found, "a"), TIMEOUT, "a says why")
    load.now_comes("disk answers")
    fault(cluster, "a", {})
    wait_until_healthy(cluster, "a")


def let_a_sync_fail(cluster, load):
    """A failed sync ends the node's process, whose log says why."""
    let_lead(cluster, "a")
    load.now_comes("failed sync")
    fault(cluster, "a", {"sync": {"errno": "EIO", "match": ".segment"}})
    assert cluster["a"].wait(TIMEOUT) == 2  # the exit code of `raft run` when its disk has failed
    # The next sync is that of a new segment if the open one happens to be full.
    assert re.search(r"\.segment\S* could not be (synced|created).*Input/output error", cluster["a"].output())
    fault(cluster, "a", {})
    cluster["a"].start()
    cluster.wait_for(lambda found: found["a"] is not None, TIMEOUT, "a is up again")


def test_a_follower_whose_every_sync_outlasts_an_election_timeout_asks_for_no_election(tmp_path):
    """Its leader's heartbeats lie unread meanwhile, and the leader is not lost (rule: one disk writer)."""
    options = {"ELECTION_TIMEOUT": 0.5}
    settings = "tests.processes.disk_settings"
    with HostCluster(3, tmp_path, settings_module=settings, options=options) as cluster:
        for node in cluster:
            node.environment[ENVIRONMENT_VARIABLE] = str(tmp_path / f"{node.node_id}.faults.json")
        cluster.start()
        leader = cluster.wait_for_leader(TIMEOUT)
        cluster[leader].manage("migrate", "--run-syncdb", "--verbosity=0")
        cluster.wait_all_applied(TIMEOUT)
        slow = next(node for node in cluster if node.node_id != leader)
        before = slow.log_file.read_text()
        fault(cluster, slow.node_id, {"sync": {"delay": 0.8}})
        writer = Writer(cluster[leader].client(), "writer", pause=0.05)
        writer.start()
        clock.sleep(6.0)
        writer.stop()
        fault(cluster, slow.node_id, {})
        cluster.wait_all_applied(TIMEOUT)
        assert "became pre-candidate" not in slow.log_file.read_text().removeprefix(before)
        assert not writer.refused
        assert not writer.unknown
