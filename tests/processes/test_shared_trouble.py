"""Hosts stay ready during trouble that affects them all, with the default timeouts."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftlog.exceptions import RaftlogError
from tests.hosts import HostCluster
from tests.processes.http_requests import get
from tests.torture.disks import Disks
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.long("clusters")]

INDEX = """
from django.db import connection
with connection.schema_editor() as editor:
    editor.execute("CREATE INDEX held_data ON django_session (held(session_data))")
"""
WRITE = "from django.contrib.sessions.backends.db import SessionStore; SessionStore().create()"
KEEP_WRITING = f"""
import contextlib, os, time
while not os.path.exists({{stop!r}}):
    with contextlib.suppress(Exception):
        {WRITE}
    time.sleep(0.01)
"""


@pytest.fixture
def disks(tmp_path):
    return Disks(tmp_path, list("abc"))


@pytest.fixture
def cluster(tmp_path, disks):
    with HostCluster(3, tmp_path, settings_module="tests.processes.trouble_settings") as made:
        for host in made:
            host.environment |= disks.environment(host.node_id)
        made.begin()
        made["a"].shell(WRITE)
        wait_until(lambda: not any(problems_of_all(made)), "the hosts are ready")
        yield made


@pytest.fixture
def writes(cluster):
    leader, stop = cluster.leader, cluster.directory / "stop"
    index = leader.status(30)["commit_index"]
    with ThreadPoolExecutor() as pool:
        pool.submit(leader.shell, KEEP_WRITING.format(stop=str(stop)))
        try:
            wait_until(lambda: leader.status(30)["commit_index"] > index + 5, "the writes have begun")
            yield
        finally:
            stop.touch()


def problems(host, probe="readyz"):
    return json.loads(get(f"{host.http_address}/raft/{probe}")[1])["problems"]


def problems_of_all(cluster, probe="readyz"):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda host: problems(host, probe), cluster))


def test_a_long_entry_is_excused_until_one_host_has_applied_it(cluster):
    def is_applying(host):
        threads = host.status(30)["threads"].values()
        return any(each["doing"].startswith("applying") and each["seconds"] > 1 for each in threads)

    for host in cluster:
        (host.directory / "hold").touch()
    with ThreadPoolExecutor() as pool:
        pool.submit(cluster["a"].shell, INDEX)
        try:
            wait_until(lambda: all(map(is_applying, cluster)), "all hosts build the index")
            assert problems_of_all(cluster) == [[], [], []]
            (cluster["a"].directory / "hold").unlink()
            wait_until(lambda: problems_of_all(cluster) == [[], ["read_not_confirmed"], ["read_not_confirmed"]])
        finally:
            for host in cluster:
                (host.directory / "hold").unlink(missing_ok=True)


def test_full_disks_are_excused_only_on_all_hosts_and_excuse_nothing_else(cluster, disks):
    first, second = cluster.followers
    leader = cluster.leader
    disks.fill(first.node_id, also_reserved=True)
    leader.shell(WRITE)
    wait_until(lambda: problems(first) == ["disk_full"])

    for host in (leader, second):
        disks.fill(host.node_id, also_reserved=True)
    with pytest.raises(RaftlogError):
        leader.shell(WRITE)
    wait_until(lambda: all("disk_full" in each for each in problems_of_all(cluster, "healthz")), timeout=30)
    assert problems_of_all(cluster) == [[], [], []]

    filling = first.directory / "db.sqlite3-filling"
    filling.touch()
    assert problems(first) == ["database_unavailable"]
    filling.unlink()
    first.manage("raft", "drain", "--grace=0", "--force")
    assert problems(first) == ["drained"]
    first.kill()
    assert problems(second) == []
    leader.kill()
    assert "disk_full" in problems(second)


@pytest.mark.parametrize("seconds", [0.8, 2.0])
def test_the_probes_pass_while_all_disks_are_slow(cluster, disks, writes, seconds):
    problems_of_all(cluster, "livez")
    for host in cluster:
        disks.slow(host.node_id, seconds)
    wait_until(lambda: all(host.status(30)["timeout_extension"] > seconds for host in cluster))
    for _ in range(8):
        assert problems_of_all(cluster) == problems_of_all(cluster, "livez") == [[], [], []]
    for host in cluster:
        disks.repair(host.node_id, "disk_slow")


def test_the_only_host_with_a_slow_disk_is_not_ready(cluster, disks, writes):
    slow = cluster.followers[0]
    disks.slow(slow.node_id, 1.0)
    wait_until(lambda: slow.status(30)["timeout_extension"] > 1.0)
    wait_until(lambda: problems(slow), timeout=30)
    assert problems(cluster.leader) == []
    disks.repair(slow.node_id, "disk_slow")


def test_a_slow_disk_does_not_excuse_a_missing_majority(cluster, disks):
    (slow, other), leader = cluster.followers, cluster.leader
    disks.slow(slow.node_id, 4.0)
    leader.shell(WRITE)
    disks.repair(slow.node_id, "disk_slow")
    wait_until(lambda: slow.status(30)["timeout_extension"] > 10 and not problems(slow))
    for host in (leader, other):
        host.pause()
    try:
        assert problems(slow) or problems(slow)
    finally:
        for host in (leader, other):
            host.resume()
