"""No follower applies an entry before a leader that is PostgreSQL's primary shows it (rule: primary first)."""

import pytest

from raftlog.raft.consensus.messages import AppendEntries
from raftlog.raft.coordinator.reads import Reads
from tests.raft.consensus.cluster import ConsensusCluster

EPOCH = 2


@pytest.fixture
def three():
    """a leads, and entry 3 is committed on all. No server is the primary yet."""
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    cluster.elect("a")
    cluster.propose("a", "one")
    cluster.settle()
    return cluster


def show(cluster, node_id, index, epoch=EPOCH):
    cluster.do(node_id, lambda raft: raft.note_visible(index, epoch))
    cluster.run(cluster.rafts[node_id].settings.heartbeat_interval * 2)


def epochs(cluster):
    return [raft.leader_epoch for raft in cluster.rafts.values()]


def test_followers_commit_an_entry_but_apply_it_only_once_the_primary_shows_it(three):
    show(three, "a", 3)
    three.propose("a", "two")
    show(three, "a", 3)
    assert [(raft.commit_index, raft.applicable_index) for raft in three.rafts.values()] == [(4, 4), (4, 3), (4, 3)]
    three.do("a", lambda raft: raft.note_visible(4, EPOCH))
    three.settle()
    assert three.rafts["b"].applicable_index == 4


def test_the_answer_to_a_read_does_not_lift_the_limit(three):
    show(three, "a", 3)
    three.propose("a", "two")
    three.settle()
    three.do("b", lambda raft: raft.request_read(1, three.now))
    three.settle()
    assert (three.reads["b"], three.rafts["b"].applicable_index) == ([(1, 4)], 3)


def test_a_leader_states_its_epoch_once_it_shows_what_followers_may_have_applied_without_a_limit(three):
    show(three, "a", 2)
    assert epochs(three) == [0, 0, 0]
    show(three, "a", 3)
    assert epochs(three) == [EPOCH] * 3


def test_a_primary_that_is_elected_states_its_epoch_once_it_shows_the_entries_of_earlier_leaders(three):
    show(three, "b", 2)
    three.do("a", lambda raft: raft.transfer_leadership("b", three.now))
    show(three, "b", 3)
    assert (three.leader.node_id, epochs(three)) == ("b", [0, 0, 0])
    show(three, "b", 4)
    assert epochs(three) == [EPOCH] * 3


def test_a_leader_that_is_not_the_primary_sets_no_limit(three):
    show(three, "a", 3)
    three.do("a", lambda raft: raft.transfer_leadership("b", three.now))
    show(three, "a", 3)
    assert [(raft.leader_epoch, raft.applicable_index) for raft in three.rafts.values()] == [(0, 4)] * 3


def test_a_delayed_message_without_a_limit_releases_no_later_entry(three):
    delayed = [each for each in three.sent if isinstance(each, AppendEntries) and each.recipient == "b"][-1]
    show(three, "a", 3)
    three.propose("a", "two")
    show(three, "a", 3)
    three.rafts["b"].step(delayed, three.now)
    assert three.rafts["b"].applicable_index == 3


def test_a_primary_whose_database_was_replaced_no_longer_states_its_epoch(three):
    show(three, "a", 3)
    three.rafts["a"].machine_is_at(1)
    assert (three.rafts["a"].visible_index, three.rafts["a"].leader_epoch) == (1, 0)


def test_confirming_the_primary_does_not_wait_for_this_hosts_rows(three):
    show(three, "a", 3)
    follower = three.rafts["b"]
    follower.machine_is_at(0)
    reads = Reads(follower)
    reads.request(three.now + 1, print, three.now, is_for_primary=True)
    assert reads.confirmed([(1, 3)], three.now) == [(print, EPOCH, "")]
