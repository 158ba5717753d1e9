"""A disk that lost what it had promised, on one node of three: it does not count until it is whole again.

A flipped byte of the log is refused, and repaired by command. A directory and database that went back are noticed.
"""

import shutil

import pytest

from tests.hosts import HostCluster
from tests.processes.recipes import follow
from tests.torture.writer import Writer, rows

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

TIMEOUT = 60  # seconds, on a machine that is busy


def flip_a_byte(node):
    """Damage the payload of the first record of the newest segment that has one."""
    for path in sorted(node.settings.data_dir.glob("*.segment"), reverse=True):
        with path.open("r+b") as file:
            file.seek(512)
            sector = file.read(512)
            if sector.strip(b"\0"):
                file.seek(512 + 100)
                file.write(bytes([sector[100] ^ 0x10]))
                return path
    raise AssertionError("no segment has a record")


def wait_for_writes(cluster, writer, count):
    seen = len(writer.acknowledged)
    cluster.wait_for(lambda _: len(writer.acknowledged) >= seen + count, TIMEOUT, "writes continue")


def problems_of(status):
    return " ".join(each["text"] for each in status["problems"]) if status else ""


def assert_refuses_to_start(node, segment):
    """The node ends at once, and says what is damaged and what to do."""
    node.start()
    assert node.wait(TIMEOUT) == 1
    said = node.output()
    for part in ("LogDamaged", f"{segment}, offset 512", "checksum", "entries from", "raft repair"):
        assert part in said
    node.stop()  # it has ended: it is not missed from here on


def assert_counts_only_when_repaired(cluster, damaged, other, writer):
    """A node under repair does not count for the majority. A leader that needs it steps down, though it answers."""
    other.kill()
    printed = follow("repair", cluster)
    assert "will vote again once it has fetched the lost entries" in printed[0]

    def stands_still(statuses):
        up = [status for node_id, status in statuses.items() if node_id != other.node_id]
        repairing = "repairing: does not vote" in problems_of(statuses[damaged.node_id])
        return repairing and all(status and status["role"] != "leader" for status in up)

    cluster.wait_for(stands_still, TIMEOUT, "nobody leads with the one that is being repaired")
    acknowledged = len(writer.acknowledged)
    other.start()

    def is_repaired(statuses):
        status = statuses[damaged.node_id]
        return status and status["leader_id"] and "repairing" not in problems_of(status)

    cluster.wait_for(is_repaired, TIMEOUT, "it votes again")
    cluster.wait_for(lambda _: len(writer.acknowledged) > acknowledged, TIMEOUT, "writes continue")


def wait_until_it_has(cluster, node, index):
    cluster.wait_for(
        lambda statuses: statuses[node.node_id] and statuses[node.node_id]["last_applied"] >= index,
        TIMEOUT,
        f"{node.node_id} has applied entry {index}",
    )


def recovers_by_itself_after_it_went_back(cluster, node, copy, writer):
    """Directory and database are put back to a copy from before some hundred writes."""
    node.stop()
    shutil.copytree(node.directory, copy)
    node.start()
    wait_for_writes(cluster, writer, 300)
    wait_until_it_has(cluster, node, len(writer.acknowledged))  # each is an entry
    node.stop()
    shutil.rmtree(node.directory)
    shutil.copytree(copy, node.directory)
    node.start()
    words = f"{node.node_id} has lost acknowledged data"
    cluster.wait_for(lambda _: any(words in each.output() for each in cluster), TIMEOUT, "its leader notices")
    cluster.wait_for(
        lambda statuses: statuses[node.node_id] and "repairing" not in problems_of(statuses[node.node_id]),
        TIMEOUT,
        "it votes again",
    )


def test_a_damaged_node_is_refused_repaired_and_not_counted_meanwhile(tmp_path):
    options = {"SEGMENT_BYTES": 1 << 16}
    bench_site = "benchmarks.site.settings"
    with HostCluster(3, tmp_path, settings_module=bench_site, options=options) as cluster:
        cluster.start()
        cluster.wait_for_leader(TIMEOUT)
        home, other, damaged = cluster
        home.manage("migrate", "--run-syncdb", "--verbosity=0")
        writer = Writer(home.client(), pause=0.002)
        writer.start()
        wait_for_writes(cluster, writer, 100)
        damaged.kill()
        assert_refuses_to_start(damaged, flip_a_byte(damaged))
        wait_for_writes(cluster, writer, 20)
        assert_counts_only_when_repaired(cluster, damaged, other, writer)
        other.kill()  # now it does count
        wait_for_writes(cluster, writer, 20)
        other.start()
        wait_until_it_has(cluster, other, len(writer.acknowledged))
        recovers_by_itself_after_it_went_back(cluster, damaged, tmp_path / "copy", writer)
        wait_for_writes(cluster, writer, 20)
        writer.stop()
        assert not writer.is_alive()
        cluster.wait_all_applied(TIMEOUT)
        damaged.manage("raft", "check-integrity", "--database")
        writer.check(node.database for node in cluster)
        assert rows(home.database) == rows(other.database) == rows(damaged.database)
