"""`raft status` and the Cluster page say how many voters are up, and how many more may fail.

The last tests are about the latencies that the Cluster page shows.
"""

import pytest

from raftlog.admin.diagram import picture
from raftlog.node.live import group, quantiles
from raftlog.operations.status.report import ClusterReport, MemberReport
from raftlog.operations.status.sections import ConfigurationStatus
from raftlog.operations.status.sentences import health
from raftlog.operations.status.summary import kind_of
from raftlog.raft.server.measures import BUCKETS, Histogram, StageTimer


@pytest.mark.parametrize(
    ("voters", "up", "leader", "text"),
    [
        (3, 3, "a", "3 of 3 up; one more may fail."),
        (5, 3, "a", "3 of 5 up; none may fail."),
        (5, 5, "a", "5 of 5 up; 2 more may fail."),
        (3, 2, None, "2 of 3 up, and an election is in progress."),
        (3, 1, None, "1 of 3 up: no majority, nothing can be written; bring one more back."),
        (5, 1, "a", "1 of 5 up: no majority, nothing can be written; bring 2 more back."),
        (1, 1, "a", "1 of 1 up; it is the only one: nothing is replicated."),
        (3, 0, None, "No voter can be reached."),
    ],
)
def test_health_says_how_much_more_may_fail(voters, up, leader, text):
    assert health(ClusterReport(voters=voters, voters_answering=up, voters_up=up, leader_id=leader)) == text


@pytest.mark.parametrize(
    ("node_id", "kind"), [("a", "voter"), ("c", "leaving"), ("d", "joining"), ("e", "learner"), ("x", "waiting")]
)
def test_each_member_has_a_kind_while_one_replaces_another(node_id, kind):
    configuration = ConfigurationStatus(voters=["a", "b", "c"], goal_voters=["a", "b", "d"], learners=["e"])
    assert kind_of(node_id, configuration) == kind


def row(node_id, **changes):
    about = {"node_id": node_id, "reachable": True, "up": True, "role": "follower", "kind": "voter", "silent": False}
    return MemberReport(**about | changes)


def test_a_link_that_only_one_side_has_is_down():
    rows = [row("a", links={"b": True}), row("b", links={"a": False}), row("c", reachable=False, up=False)]
    drawn = picture(ClusterReport(members=rows, leader_id="a"))
    assert [link["kind"] for link in drawn["links"]] == ["down", "down", "down"]
    assert [node["state"] for node in drawn["nodes"]] == ["follower", "follower", "down"]


def test_a_link_over_which_the_leader_hears_nothing_is_down():
    links = {"a": True, "b": True, "c": True}
    rows = [row("a", links=links), row("b", links=links, silent=True), row("c", links=links)]
    drawn = picture(ClusterReport(members=rows, leader_id="a"))
    assert [link["kind"] for link in drawn["links"]] == ["down", "leads", "peers"]


def test_labels_are_drawn_away_from_the_links():
    drawn = picture(ClusterReport(members=[row("a"), row("b"), row("c")], leader_id="a"))
    assert [node["label_y"] < 0 for node in drawn["nodes"]] == [True, False, False]


def test_marks_count_every_entry_of_a_batch_once():
    timer = StageTimer()
    timer.reached(after=10, index=13, now=1.0)  # entries 11 to 13
    timer.reached(after=13, index=14, now=2.0)
    timer.passed(index=13, now=1.5)
    assert (sum(timer.histogram.counts), round(timer.histogram.total, 3)) == (3, 1.5)
    timer.passed(index=20, now=2.25)
    assert sum(timer.histogram.counts) == 4


def test_entries_that_take_truncated_indices_are_counted():
    timer = StageTimer()
    timer.reached(after=10, index=20, now=1.0)
    timer.passed(index=20, now=1.5)
    timer.forget()  # leadership was lost, and the log cut to 12
    timer.reached(after=12, index=16, now=2.0)
    timer.passed(index=16, now=2.5)
    assert sum(timer.histogram.counts) == 10 + 4


def test_quantiles_lie_within_the_bucket():
    histogram = Histogram()
    for _ in range(99):
        histogram.observe(0.0015)
    histogram.observe(20.0)  # above the last bound
    low, high, last = quantiles(histogram.counts, (0.5, 0.99, 1.0))
    assert 0.001 < low <= high <= 0.002
    assert last == BUCKETS[-1]
    assert quantiles([0, 0], (0.5,)) == [None]


def test_group_names_are_valid_for_channel_layers():
    assert group("my shop/é", "a") == "raftlog.my_shop___a"
