"""The majority's time, and servers whose clock is wrong."""

import pytest

from raftlog.raft.consensus import clocks
from raftlog.raft.consensus.clocks import MAX_CLOCK_ERROR, learn_clock
from raftlog.raft.consensus.durations import describe_clock_error
from raftlog.raft.consensus.events import ClockJudged, TransferStarted
from tests.raft.consensus.clocks import DECADE, HOUR, SECOND, set_clock, true_time, with_clocks
from tests.raft.consensus.cluster import SETTINGS, ConsensusCluster, with_priorities

STABILIZATION = SETTINGS.stabilization_period
T = SETTINGS.election_timeout


def majority_time(cluster, node_id=""):
    """The majority's time as this leader knows it. The default is the present leader."""
    return clocks.majority_time(cluster.rafts[node_id] if node_id else cluster.leader, cluster.now)


def judged(cluster, node_id):
    return [str(event) for event in cluster.events[node_id] if isinstance(event, ClockJudged)]


@pytest.mark.parametrize("error", [HOUR, DECADE, -HOUR, -DECADE])
def test_a_leader_with_a_wrong_clock_knows_the_majoritys_time_from_its_election_on(error):
    cluster = with_clocks({"a": error, "b": 0, "c": 0})
    cluster.now = max(cluster.now, cluster.rafts["a"].election_deadline)
    cluster.do("a", lambda raft: raft.tick(cluster.now))
    while cluster.rafts["a"].leadership is None:
        cluster.deliver(cluster.wire.pop(0))
    # The votes were of "a" and one more. If "a" is ahead, the other's clock counts, else its own.
    assert majority_time(cluster, "a") == true_time(cluster) + min(error, 0)
    cluster.settle()
    assert majority_time(cluster, "a") == true_time(cluster)


@pytest.mark.parametrize("wrong", ["a", "b"])
@pytest.mark.parametrize("error", [HOUR, -DECADE])
def test_one_wrong_clock_does_not_move_the_majoritys_time(wrong, error):
    cluster = with_clocks({"a": 0, "b": 0, "c": 0})
    cluster.elect("a")
    set_clock(cluster, wrong, error)
    leader = cluster.rafts["a"]
    for _ in range(10):
        cluster.run(0.1)
        if leader.leadership is not None:
            assert majority_time(cluster, "a") == pytest.approx(true_time(cluster), abs=SECOND / 100)
    assert majority_time(cluster) == pytest.approx(true_time(cluster), abs=SECOND / 100)


def test_the_clock_of_a_lost_server_still_counts():
    """Without the lost server's clock, the wrong one would be half of the clocks that count."""
    cluster = with_clocks({"a": 0, "b": -HOUR, "c": 0})
    cluster.elect("a")
    cluster.run(0.2)
    cluster.crash("c")
    cluster.run(5.0)
    assert cluster.leader.node_id == "a"
    assert majority_time(cluster) == pytest.approx(true_time(cluster), abs=SECOND / 100)


def test_answers_bound_a_clock_from_both_sides_until_it_is_set():
    known = {}
    learn_clock(known, "b", 1_000 * SECOND, asked_at=10.0, now=12.0)
    assert known["b"] == (988 * SECOND, 990 * SECOND)
    learn_clock(known, "b", 1_010 * SECOND, asked_at=20.5, now=21.5)
    assert known["b"] == (988.5 * SECOND, 989.5 * SECOND)
    learn_clock(known, "b", 0, asked_at=22.0, now=23.0)  # 0: the answer has no time
    assert known["b"] == (988.5 * SECOND, 989.5 * SECOND)
    learn_clock(known, "b", 5_000 * SECOND, asked_at=30.0, now=30.5)
    assert known["b"] == (4_969.5 * SECOND, 4_970 * SECOND)


def test_a_leader_whose_clock_is_wrong_hands_over_at_once_and_for_good():
    cluster = with_clocks({"a": HOUR, "b": 0, "c": 0})
    cluster.elect("a")
    cluster.run(0.2)
    assert cluster.leader.node_id != "a"
    [event] = [event for event in cluster.events["a"] if isinstance(event, TransferStarted)]
    assert event.reason == "its own clock is 60 minutes ahead of the median of the voters' clocks"
    assert judged(cluster, "a") == [
        "the clock of a is wrong: 60 minutes ahead of the median of the voters' clocks",
    ]
    successor = cluster.leader.node_id
    cluster.run(3 * STABILIZATION)
    assert cluster.leader.node_id == successor
    assert judged(cluster, successor) == judged(cluster, "a")
    set_clock(cluster, "a", 0)
    cluster.run(0.2)
    assert judged(cluster, successor)[-1] == "the clock of a is right again"


def test_priority_gives_no_leadership_to_a_wrong_clock():
    cluster = with_clocks({"a": 0, "b": HOUR, "c": 0}, with_priorities({"a": 0, "b": 5, "c": 0}))
    cluster.elect("a")
    cluster.run(2 * STABILIZATION)
    assert cluster.leader.node_id == "a"
    set_clock(cluster, "b", 0)
    for _ in range(round(2 * STABILIZATION / 0.1)):
        cluster.run(0.1)
        for raft in cluster.rafts.values():
            raft.applied_to(raft.commit_index)
    assert cluster.leader.node_id == "b"


def test_two_servers_whose_clocks_disagree_are_both_named_and_continue_writing():
    cluster = with_clocks({"a": HOUR, "b": 0})
    cluster.elect("a")
    cluster.run(1.0)
    assert cluster.leader.node_id == "a"
    assert judged(cluster, "a") == [
        "the clock of a is wrong: 30 minutes ahead of the median of the voters' clocks",
        "the clock of b is wrong: 30 minutes behind the median of the voters' clocks",
    ]
    for _ in range(20):
        index = cluster.propose("a", "x").index
        cluster.run(0.5)
        assert cluster.leader.commit_index >= index
    assert not [event for event in cluster.events["a"] if isinstance(event, TransferStarted)]
    assert majority_time(cluster) == pytest.approx(true_time(cluster), abs=SECOND / 100)


def test_a_hand_over_that_fails_is_not_tried_again_before_the_stabilization_period_is_over():
    cluster = with_clocks({"a": HOUR, "b": 0, "c": 0})
    leader = cluster.elect("a")
    for peer in ("b", "c"):  # ineligible peers do not stand for election
        cluster.rafts[peer].stop_serving(cluster.now)
    refused = 0
    for _ in range(100):
        cluster.run(STABILIZATION / 100)
        refused += bool(leader.leadership.transfer_to)
    assert leader.leadership is not None
    assert 0 < refused <= 100 * (T + 0.1) / STABILIZATION * 2


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (7 * SECOND, "7 seconds ahead of the median of the voters' clocks"),
        (-HOUR, "60 minutes behind the median of the voters' clocks"),
        (30 * HOUR, "30 hours ahead of the median of the voters' clocks"),
        (DECADE, "10 years ahead of the median of the voters' clocks"),
    ],
)
def test_the_error_of_a_clock_is_given_in_a_fitting_unit(error, words):
    assert describe_clock_error(error) == words


def test_small_differences_of_clocks_change_no_leader():
    cluster = with_clocks({"a": MAX_CLOCK_ERROR - SECOND, "b": 0, "c": 0})
    cluster.elect("a")
    cluster.run(2.0)
    assert cluster.leader.node_id == "a"
    assert judged(cluster, "a") == []


def test_a_server_whose_host_states_no_clock_sends_none():
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    leader = cluster.elect("a")
    assert clocks.own_clock(leader) == 0
    assert leader.leadership.clocks == {}
