"""Three hosts with an earlier format than the last release's are upgraded together, as the changelog describes."""

import pytest

from tests.upgrade.builds import EARLIER_COMMITS, extract_release
from tests.upgrade.cluster import MixedCluster, parse_result
from tests.waiting import wait_until

pytestmark = [pytest.mark.processes, pytest.mark.parts, pytest.mark.long("upgrade"), pytest.mark.timeout(600)]

ADD_NOTE = "from tests.upgrade.project.commands import add_note; add_note.propose(text={!r})"
NOTES = "from tests.upgrade.project.models import Note; print(*(note.text for note in Note.objects.order_by('pk')))"
WAYS_TO_UPGRADE = ("one at a time through each release (0.2.0 to 0.3.0 first)", "or stop all nodes")


@pytest.fixture
def cluster(engine, stored_format, tmp_path, tmp_path_factory):
    """A running cluster of the earlier build, with one note."""
    build = extract_release(tmp_path_factory.mktemp("release"), commit=EARLIER_COMMITS[stored_format])
    with MixedCluster(tmp_path, engine, build) as cluster:
        cluster.start()
        cluster.wait_for_status(cluster["a"], lambda report: report["can_write"], "the cluster has formed")
        cluster["a"].manage("migrate")
        cluster["a"].shell(ADD_NOTE.format("old"))
        yield cluster


@pytest.mark.parametrize("engine", ["sqlite3", pytest.param("postgresql", marks=pytest.mark.postgresql)])
@pytest.mark.parametrize("stored_format", EARLIER_COMMITS)
def test_the_rows_are_kept_and_every_host_writes(cluster):
    for host in cluster:
        assert host.stop(timeout=60) == 0
    for host in cluster:
        host.install(cluster.new)
        host.start()
    first = cluster["a"]
    wait_until(lambda: parse_result(first.run("raft", "status", "--json").stdout)["can_write"], "there is a leader")
    first.manage("migrate")
    for host in cluster:
        host.shell(ADD_NOTE.format(host.node_id))

    assert [host.shell(NOTES) for host in cluster] == ["old a b c"] * 3
    assert first.raft("check-replicas")["identical"] == ["a", "b", "c"]


@pytest.mark.parametrize(("engine", "stored_format"), [("sqlite3", "format 1"), ("sqlite3", "format 2")])
def test_a_host_that_is_upgraded_alone_logs_the_ways_to_upgrade_and_the_others_continue(cluster):
    a, _, c = cluster
    assert c.stop(timeout=60) == 0
    c.install(cluster.new)
    c.start()

    def refusals():
        return [line for line in c.log().splitlines() if "[connection_refused]" in line and "wrong version" in line]

    assert all(way in wait_until(refusals, "an old node is refused")[0] for way in WAYS_TO_UPGRADE)
    a.shell(ADD_NOTE.format("later"))
    assert a.shell(NOTES) == "old later"
