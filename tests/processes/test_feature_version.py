"""A cluster is upgraded, host by host, to a release of raftlog that certifies differently (rule: feature version)."""

import contextlib
import sqlite3

import pytest

from raftlog.apply.features import SUPPORTED as OLD
from raftlog.exceptions import RaftlogError
from tests.hosts import HostCluster
from tests.waiting import wait_until

pytestmark = pytest.mark.long("scenarios")

NEW = OLD + 1
RELEASES = {OLD: "raftlog.testing.node_settings", NEW: "tests.processes.next_release_settings"}
BOUND = 120.0  # seconds for anything
WRITE_ONCE = (
    "from django.contrib.sessions.models import Session; Session(pk='x', expire_date='2030-01-01 00:00Z').save()"
)
TOO_OLD = f"requires feature version {NEW}, but the raftlog on this host supports only {OLD}"


def install(node, release):
    node.environment["DJANGO_SETTINGS_MODULE"] = RELEASES[release]


def restart(node, release):
    node.stop(BOUND)
    install(node, release)
    node.start()


def wait_for_version(cluster, version):
    def reached(found):
        return all((found[node.node_id] or {}).get("feature_version") == version for node in cluster.running)

    cluster.wait_for(reached, BOUND, f"feature version {version} everywhere")


def tried(node, *arguments):
    """The command's output, or "" if it fails, as it may during an election."""
    with contextlib.suppress(RaftlogError):
        return node.manage(*arguments)
    return ""


def stored(node):
    """The feature version, the running hash and the number of sessions in the node's database."""
    with contextlib.closing(sqlite3.connect(f"file:{node.database}?mode=ro", uri=True)) as raw:
        sessions = "SELECT count(*) FROM django_session"
        return raw.execute(f"SELECT feature_version, fingerprint, ({sessions}) FROM raftlog_appliedindex").fetchone()


def test_new_behaviour_begins_everywhere_once_the_last_member_is_upgraded_and_old_code_is_refused(tmp_path):
    with HostCluster(3, tmp_path) as cluster:
        a, b, c = cluster
        install(a, NEW)
        install(b, NEW)
        cluster.begin()
        if cluster.wait_for_leader(BOUND) == "c":  # it would never propose a version that it lacks
            tried(a, "raft", "transfer", "a")
        a.shell(WRITE_ONCE)
        line = f"Feature version {OLD}. It rises to {NEW} once these run the newer raftlog: c."
        wait_until(lambda: line in tried(a, "raft", "status", "--verbosity=2"), line)
        cluster.wait_all_applied(BOUND)
        assert stored(a) == stored(b) == stored(c)
        assert stored(c)[::2] == (OLD, 1)

        restart(c, NEW)
        wait_for_version(cluster, NEW)
        with pytest.raises(RaftlogError, match="the next release refuses sessions"):
            c.shell(WRITE_ONCE.replace("'x'", "'y'"))
        cluster.wait_all_applied(BOUND)
        assert stored(a) == stored(b) == stored(c)
        assert stored(c)[::2] == (NEW, 1)
        assert f"\nraftlog_feature_version {NEW}.0\n" in b.manage("raft", "metrics")

        restart(c, OLD)
        assert c.wait(BOUND) == 1
        assert TOO_OLD in " ".join(c.output().split())
        restart(c, NEW)

        d = cluster.new_node("d")
        restart(d, OLD)
        cluster.wait_for(lambda found: found["d"], BOUND, "d answers")
        with pytest.raises(RaftlogError, match=f"has feature version {NEW}, but raftlog .* on d supports only {OLD}"):
            a.manage("raft", "add", "d", d.address)
        d.stop(BOUND)

        backup = str(tmp_path / "backup.raftlog")
        a.manage("raft", "backup", backup)
        backed_up = stored(a)
        cluster.kill("abc")
        with pytest.raises(RaftlogError, match=TOO_OLD):
            d.manage("raft", "restore", backup, "--replace", "--yes")
        install(d, NEW)
        d.manage("raft", "restore", backup, "--replace", "--yes")
        assert stored(d) == backed_up
