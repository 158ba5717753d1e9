"""The time of the log within and between leaderships."""

import pytest

from raftlog.exceptions import NotProposed
from raftlog.exceptions.proposals import NotLeader
from raftlog.raft.consensus.no_op import stamp_of
from tests.raft.consensus.clocks import DECADE, HOUR, SECOND, set_clock, true_time, with_clocks
from tests.raft.consensus.cluster import ConsensusCluster


def log_time(cluster, node_id):
    """The log time of an entry that this leader appends now."""
    raft = cluster.rafts[node_id]
    time = raft.next_log_time(cluster.now)
    cluster.do(node_id, lambda raft: raft.propose([b"\x03" + bytes(32)], time, cluster.now))
    assert raft.log.last_log_time == time
    return time


@pytest.fixture
def alone():
    """A single voter, whose clock is the majority's."""
    cluster = with_clocks({"a": 0})
    cluster.run(0.1)
    return cluster


def newest_payload(raft):
    return raft.log.slice(raft.log.last_index, raft.log.last_index, 1).payloads[0]


def test_a_transfer_and_the_next_no_op_have_their_own_times_and_do_not_move_log_time():
    cluster = with_clocks({"a": 0, "b": 0, "c": 0})
    cluster.run(5.0)
    old = cluster.leader
    target = next(name for name in "abc" if name != old.node_id)
    written_at = log_time(cluster, old.node_id)
    cluster.run(100.0, step=0.1)
    asked_at = true_time(cluster)
    cluster.do(old.node_id, lambda raft: raft.request_transfer(target, cluster.now, "ada"))
    cluster.run(1.0)

    new, stamp = cluster.leader, stamp_of(newest_payload(cluster.leader))
    assert (new.node_id, new.configuration.transfer_to, new.configuration.changed_by) == (target, target, "ada")
    assert new.configuration.changed_at == pytest.approx(asked_at, abs=SECOND)
    assert (stamp.leader_id, stamp.time) == (target, pytest.approx(asked_at, abs=SECOND))
    assert new.log.last_log_time == written_at


def test_a_leader_appends_a_no_op_on_request(alone):
    before = alone.leader.log.last_index
    alone.do("a", lambda raft: raft.propose_no_op(alone.now))
    assert (alone.leader.log.last_index, stamp_of(newest_payload(alone.leader)).leader_id) == (before + 1, "a")


def test_log_time_follows_a_jump_of_the_clocks_at_a_limited_rate(alone):
    began = log_time(alone, "a")
    assert began == true_time(alone)
    set_clock(alone, "a", DECADE)
    alone.now += 10.0
    assert log_time(alone, "a") == pytest.approx(began + 11 * SECOND, abs=10)
    set_clock(alone, "a", -DECADE)
    alone.now += 10.0
    assert log_time(alone, "a") == pytest.approx(began + 16 * SECOND, abs=10)


@pytest.mark.parametrize(("jump", "new_terms"), [(HOUR, 1), (SECOND, 0)])
def test_a_single_voter_begins_a_new_term_if_its_clock_is_set_far_forward(alone, jump, new_terms):
    began, term = log_time(alone, "a"), alone.leader.current_term
    set_clock(alone, "a", jump)
    assert log_time(alone, "a") == began
    assert alone.leader.estimate_cluster_time(alone.now) == began + jump
    alone.run(20.0, step=0.1)
    assert alone.leader.current_term == term + new_terms
    assert log_time(alone, "a") == pytest.approx(true_time(alone) + jump, abs=1_000)


def test_log_time_that_is_ahead_is_right_again_after_twice_that_time(alone):
    set_clock(alone, "a", 60 * SECOND)
    log_time(alone, "a")
    set_clock(alone, "a", 0)
    for second in range(1, 121):
        alone.now += 1.0
        error = log_time(alone, "a") - true_time(alone)
        assert error == pytest.approx((60 - second / 2) * SECOND, abs=1_000)


def test_log_time_does_not_go_back_with_the_clock(alone):
    set_clock(alone, "a", HOUR)
    ahead = log_time(alone, "a")
    set_clock(alone, "a", 0)
    assert log_time(alone, "a") >= ahead
    alone.restart("a")
    set_clock(alone, "a", 0)
    alone.run(0.1)
    assert log_time(alone, "a") >= ahead


@pytest.mark.slow
@pytest.mark.parametrize("wrong", ["a", "b", "c"])
@pytest.mark.parametrize("error", [DECADE, -HOUR])
def test_one_wrong_clock_does_not_move_log_time(wrong, error):
    cluster = with_clocks({"a": 0, "b": 0, "c": 0})
    cluster.elect("a")
    cluster.run(0.2)
    set_clock(cluster, wrong, error)
    for leader in ("b", "c", "a"):
        cluster.run(20.0, step=0.1)  # nothing is written
        if cluster.leader.node_id != leader:
            cluster.elect(leader)
        # The new leader knows the majority's time at once, from the clocks of its voters.
        assert log_time(cluster, leader) == pytest.approx(true_time(cluster), abs=SECOND / 2)
        cluster.run(1.0)
        assert log_time(cluster, cluster.leader.node_id) == pytest.approx(true_time(cluster), abs=SECOND / 2)


def test_a_new_leader_sets_log_time_right_after_all_clocks_were_set():
    """After a power failure, the clocks of all machines may begin in the past."""
    cluster = with_clocks({"a": -DECADE, "b": -DECADE, "c": -DECADE})
    cluster.elect("a")
    assert log_time(cluster, "a") < true_time(cluster) - HOUR
    for node_id in ("a", "b", "c"):
        set_clock(cluster, node_id, 0)
    cluster.run(1.0)
    assert cluster.leader.node_id != "a"
    [reason] = [event.reason for event in cluster.events["a"] if type(event).__name__ == "TransferStarted"]
    assert reason == "log time is far behind the majority's, which a new leader will correct"
    assert log_time(cluster, cluster.leader.node_id) == pytest.approx(true_time(cluster), abs=SECOND / 2)


def test_an_entry_sets_log_time_back_if_it_is_far_ahead():
    cluster = with_clocks({"a": DECADE, "b": DECADE, "c": DECADE})
    cluster.elect("a")
    ahead = log_time(cluster, "a")
    for node_id in ("a", "b", "c"):
        set_clock(cluster, node_id, 0)
    cluster.run(0.2)
    leader = cluster.leader
    assert leader.log_time_ahead == pytest.approx(DECADE, abs=SECOND)
    assert log_time(cluster, leader.node_id) >= ahead
    by = cluster.do(leader.node_id, lambda raft: raft.set_log_time_back(cluster.now))
    assert by == pytest.approx(DECADE, abs=SECOND)
    assert log_time(cluster, leader.node_id) == pytest.approx(true_time(cluster), abs=SECOND)
    assert cluster.do(leader.node_id, lambda raft: raft.set_log_time_back(cluster.now)) == 0
    cluster.run(0.2)
    assert leader.commit_index == leader.log.last_index
    # All logs have the same time, also after a restart.
    for node_id in ("a", "b", "c"):
        cluster.restart(node_id)
        set_clock(cluster, node_id, 0)
        assert cluster.rafts[node_id].log.last_log_time == leader.log.last_log_time
    cluster.elect("b")
    assert log_time(cluster, "b") == pytest.approx(true_time(cluster), abs=SECOND)


def test_log_time_is_not_set_back_while_the_clocks_disagree():
    cluster = with_clocks({"a": DECADE, "b": DECADE})
    cluster.elect("a")
    log_time(cluster, "a")
    set_clock(cluster, "b", 0)
    cluster.run(0.2)
    with pytest.raises(NotProposed, match="the clocks of a and b disagree"):
        cluster.do("a", lambda raft: raft.set_log_time_back(cluster.now))
    cluster.rafts["a"].resign(cluster.now, "a test")
    with pytest.raises(NotLeader):
        cluster.rafts["a"].set_log_time_back(cluster.now)


def test_a_leader_whose_voters_clocks_are_not_known_continues_from_the_newest_entry():
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    leader = cluster.elect("a")
    assert leader.next_log_time(cluster.now) == leader.log.last_log_time == 0
