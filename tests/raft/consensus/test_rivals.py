"""Two servers that stand for election at the same time."""

import pytest

from raftlog.raft.consensus import request_vote
from raftlog.raft.consensus.extension import Cause
from raftlog.raft.consensus.messages import RequestVote, RequestVoteResponse
from raftlog.raft.consensus.state import Role
from tests.raft.consensus.cluster import ConsensusCluster, with_priorities


def ask_for_pre_votes(cluster, node_ids):
    """The requests cross, because none arrives before all have left."""
    for node_id in node_ids:
        cluster.do(node_id, lambda raft: request_vote.start_pre_vote(raft, cluster.now, "a test"))


def candidates(cluster):
    return {each.sender for each in cluster.sent if isinstance(each, RequestVote) and not each.pre_vote}


@pytest.fixture
def five():
    """Nobody leads."""
    cluster = ConsensusCluster(*"abcde", formed=True)
    cluster.now += 1
    return cluster


@pytest.mark.parametrize("rivals", ["bd", "db", "edcb"])
def test_of_pre_votes_that_cross_only_that_of_the_first_name_starts_an_election(five, rivals):
    ask_for_pre_votes(five, rivals)
    five.settle()
    assert candidates(five) == {five.leader.node_id} == {"b"}


def test_a_higher_priority_counts_before_the_name():
    three = with_priorities({"a": 2, "b": 0, "c": 1})
    three.crash("a")
    three.now += 1
    three.sent.clear()
    ask_for_pre_votes(three, "bc")
    three.settle()
    assert candidates(three) == {three.leader.node_id} == {"c"}


def test_nobody_gives_way_to_a_rival_whose_log_is_older(five):
    five.elect("e")
    five.partition("a", "bcde")
    five.propose("e", "x")
    five.settle()
    five.crash("e")
    five.heal()
    five.now += 1
    ask_for_pre_votes(five, "ab")
    five.settle()
    assert five.leader.node_id == "b"


@pytest.mark.parametrize("sync", [0.0, 2.0])
def test_a_rival_that_cannot_reach_a_majority_does_not_prevent_an_election(five, sync):
    for raft in five.rafts.values():
        raft.observe_delay(Cause.SLOW_DISK, sync, five.now)
    for voter in "cde":
        five.cut("a", voter)
    ask_for_pre_votes(five, "ab")
    five.run(1 + 1.5 * sync)  # those who have granted a pre-vote give its sender time to save a term
    assert five.leader.node_id != "a"


@pytest.mark.parametrize(("refusal_seconds", "vote_seconds"), [(0.0, 0.09), (0.2, 0.35)])
def test_a_refused_candidate_does_not_depose_the_winner_whose_votes_are_on_their_way(
    five, refusal_seconds, vote_seconds
):
    """The voters and the winner itself would grant the loser's next pre-vote until the votes have arrived."""
    for node_id in "ab":
        five.do(node_id, lambda raft: request_vote.start_election(raft, five.now))
    answers = []
    while five.wire:
        five.deliver(five.wire.pop(0))
        answers += [each for each in five.wire if isinstance(each, RequestVoteResponse)]
        five.wire[:] = [each for each in five.wire if not isinstance(each, RequestVoteResponse)]
    term = five.rafts["a"].current_term

    five.now += refusal_seconds
    for answer in answers:
        if answer.recipient == "b":
            five.deliver(answer)
    assert five.rafts["b"].role is Role.FOLLOWER
    assert five.rafts["b"].election_deadline > five.now + vote_seconds - refusal_seconds

    five.now += vote_seconds - refusal_seconds
    five.wire += [answer for answer in answers if answer.recipient == "a"]
    five.run(2)
    assert (five.leader.node_id, five.leader.current_term) == ("a", term)
