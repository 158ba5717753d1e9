"""A server that was removed from the cluster learns it, and disturbs nobody (dissertation §4.2.2)."""

import pytest

from raftlog.raft.consensus.messages import AppendEntries
from raftlog.raft.consensus.state import Role
from tests.raft.consensus.cluster import ConsensusCluster, add_host, change, cluster_of, target


def test_servers_that_leave_learn_so_only_when_it_is_committed():
    """Found by the simulation: a was alone, and lost power before its own disk had Cnew.

    b and c had it. So they stood for no election, and refused their votes because their logs were newer.
    """
    cluster = cluster_of(*"abc")
    change(cluster, target("a"))
    cluster.run(1)
    assert cluster.leader.configuration == target("a")
    index = cluster.leader.configuration_index
    carriers = [
        message
        for message in cluster.sent
        if isinstance(message, AppendEntries) and message.entries.first_index <= index <= message.entries.last_index
    ]
    assert {message.recipient for message in carriers} == {"b", "c"}
    assert all(message.leader_commit >= index for message in carriers)


def test_a_leader_that_removes_itself_hands_over_first():
    cluster = cluster_of(*"abc")
    change(cluster, target("b", "c"))
    cluster.run(1)
    assert cluster.leader.node_id in "bc"
    assert cluster.leader.configuration == target("b", "c")
    assert cluster.rafts["a"].role is Role.FOLLOWER
    cluster.run(3)
    assert cluster.rafts["a"].is_removed
    term = cluster.leader.current_term
    cluster.run(3)
    assert cluster.leader.current_term == term  # a removed server disturbs nobody


def test_a_server_that_was_away_learns_from_a_voter_that_it_was_removed():
    cluster = cluster_of(*"abcd")
    cluster.crash("d")
    change(cluster, target(*"abc"))
    cluster.run(3)
    cluster.restart("d")
    cluster.run(3)
    assert cluster.rafts["d"].is_removed
    assert cluster.leader.current_term == 2


@pytest.mark.parametrize("restarts", [False, True])
def test_a_server_that_is_added_again_continues_with_its_log(restarts):
    """Its log says first that it was added, then that it was removed, and later that it was added again."""
    cluster = cluster_of(*"abc", max_append_entries=1)
    add_host(cluster, "d")
    change(cluster, target(*"abc", learners="d"))
    cluster.run(0.5)
    cluster.crash("d")
    change(cluster, target(*"abc"))
    cluster.run(3)
    cluster.restart("d")  # a learner asks for no votes, so that nobody tells it of its removal
    removed_index = cluster.leader.configuration_index
    change(cluster, target(*"abcd"))
    while cluster.rafts["d"].commit_index < removed_index:
        cluster.run(0.01)
    if restarts:
        cluster.restart("d")
    cluster.run(2)
    assert not cluster.rafts["d"].is_removed
    assert cluster.rafts["d"].configuration == target(*"abcd")


@pytest.mark.slow
def test_a_server_that_was_out_of_reach_when_it_was_added_can_be_added_again():
    cluster = cluster_of(*"abc", max_append_entries=1)
    add_host(cluster, "d")
    cluster.partition("abc", "d")
    change(cluster, target(*"abcd"))
    cluster.run(cluster.settings.catch_up_timeout + 3)
    assert cluster.leader.configuration == target(*"abc")  # the change was given up
    cluster.heal()
    change(cluster, target(*"abcd"))
    cluster.run(2)
    assert not cluster.rafts["d"].is_removed
    assert cluster.leader.configuration == target(*"abcd")


def test_a_new_server_is_not_fooled_by_configurations_of_before_it_came():
    cluster = cluster_of(*"abc")
    change(cluster, target(*"ab"))
    cluster.run(0.5)
    add_host(cluster, "d")
    change(cluster, target(*"abd"))
    cluster.run(1)
    assert not cluster.rafts["d"].is_removed
    assert cluster.leader.configuration == target(*"abd")


def test_heartbeats_name_the_incarnation_of_a_server_that_leaves():
    cluster = cluster_of(*"abcd")
    cluster.sent.clear()
    change(cluster, target(*"abc"))
    cluster.run(0.2)
    sent = [each for each in cluster.sent if isinstance(each, AppendEntries) and each.recipient == "d"]
    assert {each.recipient_incarnation for each in sent} == {"directory-d"}


def test_a_server_that_was_removed_learns_so_though_the_log_no_longer_says_that_it_was_a_member():
    """It was away, and the others have compacted the configurations that have it."""
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    cluster.elect("a")
    cluster.settle()
    cluster.partition("ab", "c")
    target = cluster.rafts["a"].configuration.without("c")
    cluster.do("a", lambda raft: raft.change_configuration(target, raft.configuration_index, cluster.now))
    cluster.run(2.0)
    for node_id in "ab":
        cluster.apply(node_id)
        cluster.compact(node_id)
    assert [set(each.servers) for _, each in cluster.rafts["b"].log.configurations] == [{"a", "b"}]
    assert cluster.rafts["b"].knows("c", cluster.now)
    cluster.heal()
    cluster.run(3.0)
    assert cluster.rafts["c"].is_removed
    assert not cluster.rafts["a"].is_removed
    assert cluster.leader.current_term == cluster.rafts["b"].current_term
