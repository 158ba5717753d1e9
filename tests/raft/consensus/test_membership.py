"""Changes of the members (paper §6; dissertation §4.2): learners and joint consensus."""

import pytest

from raftlog.exceptions.proposals import ConfigurationChangeRefused, NotLeader
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.events import ChangeAbandoned, RemovedFromCluster
from raftlog.raft.consensus.log_base import Transfer
from raftlog.raft.consensus.settings import RaftSettings
from raftlog.raft.consensus.state import HardState, Role
from tests.raft.consensus.cluster import ConsensusCluster, Disk, add_host, change, cluster_of, members, pulled, target
from tests.raft.consensus.messages import append_entries


def steps(cluster, node_id="a"):
    """The configurations in a log, as (voters, outgoing, learners)."""
    return [
        ("".join(each.voters), "".join(each.outgoing), "".join(each.learners))
        for _, each in cluster.rafts[node_id].log.configurations
    ]


CHANGES = [
    # from, to, the configurations in between
    ("a", "ab", [("a", "", ""), ("a", "", "b"), ("ab", "a", ""), ("ab", "", "")]),
    ("abc", "abcd", [("abc", "", ""), ("abc", "", "d"), ("abcd", "abc", ""), ("abcd", "", "")]),
    ("abc", "abcde", [("abc", "", ""), ("abc", "", "de"), ("abcde", "abc", ""), ("abcde", "", "")]),
    ("abcd", "abc", [("abcd", "", ""), ("abc", "abcd", ""), ("abc", "", "")]),
    ("abcde", "abc", [("abcde", "", ""), ("abc", "abcde", ""), ("abc", "", "")]),
    ("abc", "ade", [("abc", "", ""), ("abc", "", "de"), ("ade", "abc", ""), ("ade", "", "")]),
    ("ab", "a", [("ab", "", ""), ("a", "ab", ""), ("a", "", "")]),
]


@pytest.mark.parametrize(("before", "after", "expected"), CHANGES)
def test_every_change_goes_through_a_joint_configuration(before, after, expected):
    cluster = cluster_of(*before)
    for node_id in set(after) - set(before):
        add_host(cluster, node_id)
    change(cluster, target(*after))
    cluster.run(1)
    assert steps(cluster) == expected
    cluster.propose("a", "one")
    cluster.run(0.3)
    for node_id in after:
        assert cluster.rafts[node_id].commit_index == cluster.leader.log.last_index
        assert cluster.rafts[node_id].configuration == target(*after)
    for node_id in set(before) - set(after):
        assert any(isinstance(event, RemovedFromCluster) for event in cluster.events[node_id])


def test_learners_and_addresses_change_in_one_step():
    cluster = cluster_of(*"abc")
    add_host(cluster, "d")
    change(cluster, target(*"abc", learners="d"))
    cluster.run(0.5)
    assert steps(cluster)[-1] == ("abc", "", "d")
    assert cluster.rafts["d"].commit_index == cluster.leader.commit_index
    moved = target(*"abc", learners="d", address="{}:2")
    change(cluster, moved)
    cluster.run(0.5)
    assert all(raft.configuration == moved for raft in cluster.rafts.values())
    assert len(steps(cluster)) == 3


def test_a_voter_becomes_a_learner_and_a_voter_again():
    cluster = cluster_of(*"abc")
    change(cluster, target("a", "b", learners="c"))
    cluster.run(0.5)
    assert steps(cluster)[1:] == [("ab", "abc", ""), ("ab", "", "c")]
    assert not cluster.rafts["c"].is_removed
    change(cluster, target(*"abc"))
    cluster.run(0.5)
    assert steps(cluster)[-1] == ("abc", "", "")


def test_a_new_server_that_is_down_costs_nothing_and_is_given_up():
    cluster = cluster_of("a")
    cluster.disks["b"] = Disk("b")
    change(cluster, target("a", "b"))
    cluster.propose("a", "one")
    assert cluster.leader.commit_index == cluster.leader.log.last_index  # a learner is not part of the majority
    cluster.run(31)
    assert steps(cluster) == [("a", "", ""), ("a", "", "b"), ("a", "", "")]
    (event,) = [event for event in cluster.events["a"] if isinstance(event, ChangeAbandoned)]
    assert "b made no progress for 30 s" in event.reason


@pytest.mark.slow
def test_a_learner_of_long_standing_is_promoted_at_once():
    cluster = cluster_of(*"abc", learners="d")
    cluster.run(60)
    change(cluster, target(*"abcd"))
    cluster.run(0.5)
    assert steps(cluster)[-1] == ("abcd", "", "")


def test_acknowledgements_of_an_older_directory_do_not_count_for_the_new_one():
    """A server leaves and comes back under its name with an empty directory, while its leader still knows the old
    one."""
    cluster = cluster_of(*"abc")
    cluster.propose("a", "one", "two")
    cluster.settle()
    cluster.crash("c")
    change(cluster, target(*"ab"))
    cluster.settle()
    assert "c" in cluster.rafts["a"].progress
    assert cluster.rafts["a"].progress["c"].match_index
    cluster.disks["c"] = Disk("c")
    cluster.disks["c"].incarnation = "another directory"
    wanted = target(*"ab").with_server("c", Server("c:1", "another directory"), voter=True)
    change(cluster, wanted)
    assert cluster.rafts["a"].progress["c"].match_index == 0
    cluster.restart("c")
    cluster.run(1)
    assert cluster.leader.configuration == wanted
    assert cluster.rafts["c"].log.last_index == cluster.leader.log.last_index


def test_a_change_can_be_given_up_while_its_servers_learn():
    cluster = cluster_of(*"abc", learners="e")
    cluster.disks["d"] = Disk("d")
    change(cluster, target(*"abcd", learners="e"))
    cluster.settle()
    cluster.do("a", lambda raft: raft.abandon_change(cluster.now))
    cluster.settle()
    assert steps(cluster)[-1] == ("abc", "", "e")
    with pytest.raises(ConfigurationChangeRefused, match="no change is under way"):
        cluster.rafts["a"].abandon_change(cluster.now)


def test_a_learner_whose_promotion_is_given_up_stays_a_learner():
    cluster = cluster_of(*"abc", learners="d")
    cluster.crash("d")
    change(cluster, target(*"abcd"))
    cluster.run(0.3)
    assert steps(cluster)[-1] == ("abc", "", "d")
    cluster.do("a", lambda raft: raft.abandon_change(cluster.now))
    cluster.run(0.3)
    assert steps(cluster)[-1] == ("abc", "", "d")
    assert cluster.leader.configuration.goal_voters == ()


def test_a_slow_server_is_promoted_only_after_a_short_round():
    """Dissertation §4.2.1: a round that lasts longer than an election timeout does not count."""
    cluster = cluster_of(*"abc")
    add_host(cluster, "d")
    cluster.cut("a", "d")
    change(cluster, target(*"abcd"))
    cluster.run(0.8)
    cluster.heal()
    while not cluster.rafts["a"].progress["d"].match_index:
        cluster.run(0.01)
    assert not cluster.leader.configuration.is_joint  # the first round took 0.8 s
    cluster.run(0.5)
    assert steps(cluster)[-1] == ("abcd", "", "")


@pytest.mark.parametrize("lost_after", ["learners", "joint"])
def test_a_new_leader_completes_the_change(lost_after):
    cluster = cluster_of(*"abc")
    add_host(cluster, "d")
    if lost_after == "learners":
        cluster.cut("a", "d")
    change(cluster, target(*"abd"))
    while not cluster.rafts["b"].configuration.goal_voters or (
        lost_after == "joint" and not cluster.rafts["b"].configuration.is_joint
    ):
        cluster.deliver(cluster.wire.pop(0)) if cluster.wire else cluster.run(0.01)
    cluster.wire.clear()
    cluster.crash("a")
    cluster.run(2)
    assert cluster.leader.node_id in "bcd"
    cluster.run(2)
    assert cluster.leader.configuration == target(*"abd")
    assert steps(cluster, cluster.leader.node_id)[-2:] == [("abd", "abc", ""), ("abd", "", "")]


def test_a_joint_configuration_commits_only_with_both_majorities():
    cluster = cluster_of(*"abc")
    for node_id in "de":
        add_host(cluster, node_id)
    cluster.run(0.2)
    change(cluster, target(*"ade"))
    while not cluster.leader.configuration.is_joint:
        cluster.deliver(cluster.wire.pop(0)) if cluster.wire else cluster.run(0.01)
    cluster.partition("ade", "bc")
    cluster.wire.clear()
    committed = cluster.leader.commit_index
    cluster.propose("a", "one")
    cluster.settle()
    assert cluster.rafts["a"].commit_index == committed  # a, d and e are not a majority of a, b and c
    cluster.heal()
    cluster.run(2)
    assert cluster.leader.configuration == target(*"ade")


REFUSED = [
    (target("a", "b"), 0, "based on the configuration at index 0, but the one at 1 is in force"),
    (Configuration("d" * 32, target("a").servers, ("a",)), 1, "of cluster 'dddd"),
    (Configuration("c" * 32, {"a": Server("a:1")}, ("a",)), 1, "incarnation of a is unknown"),
    (Configuration("c" * 32, {"a": Server("a:1", "directory-new")}, ("a",)), 1, "remove it first, then add it"),
    (Configuration("c" * 32, target("a").servers, (), (), ("a",)), 1, "must name voters"),
]


@pytest.mark.parametrize(("wanted", "based_on", "words"), REFUSED)
def test_an_impossible_change_is_refused_with_the_reason(wanted, based_on, words):
    cluster = cluster_of(*"abc")
    with pytest.raises(ConfigurationChangeRefused, match=words):
        change(cluster, wanted, based_on)
    assert cluster.leader.configuration_index == 1


def test_a_second_change_is_refused_while_one_is_under_way():
    cluster = cluster_of(*"abc")
    cluster.disks["d"] = Disk("d")
    change(cluster, target(*"abcd"))
    with pytest.raises(ConfigurationChangeRefused, match="not committed yet"):
        change(cluster, target(*"ab"))
    cluster.settle()
    with pytest.raises(ConfigurationChangeRefused, match="another change is under way, to the voters a, b, c, d"):
        change(cluster, target(*"ab"))
    with pytest.raises(NotLeader):
        cluster.rafts["b"].change_configuration(target("a"), 1, cluster.now)


def test_nothing_changes_before_an_entry_of_the_own_term_is_committed():
    """The bug of the dissertation's single-server changes: without it, two majorities may not meet."""
    cluster = ConsensusCluster("a", "b", "c", formed=True)
    raft = cluster.rafts["a"]
    cluster.now = raft.election_deadline
    cluster.do("a", lambda raft: raft.tick(cluster.now))
    while raft.role is not Role.LEADER:
        cluster.deliver(cluster.wire.pop(0))
    with pytest.raises(ConfigurationChangeRefused, match="first entry, is not committed yet"):
        change(cluster, target(*"ab"))
    cluster.settle()
    change(cluster, target(*"ab"))


def test_a_server_that_fell_behind_takes_entries_of_a_leader_that_it_has_never_heard_of():
    """Dissertation §4.1. Seed 52 of the simulation with five nodes: such a member never came back."""
    cluster = cluster_of(*"abc")
    cluster.crash("c")
    add_host(cluster, "d")
    change(cluster, target(*"abcd"))
    cluster.run(1)
    cluster.do("a", lambda raft: raft.transfer_leadership("d", cluster.now))
    cluster.run(1)
    assert cluster.leader.node_id == "d"
    behind = cluster.restart("c")
    assert "d" not in behind.configuration.servers
    assert behind.knows("d", cluster.now)
    # c has no entry 99, so it takes nothing from this message.
    heartbeat = append_entries("d", "c", term=cluster.leader.current_term, prev=(99, 1))
    cluster.deliver(heartbeat)
    assert "d" not in behind.configuration.servers
    assert behind.knows("d", cluster.now)  # it hears that d leads, and has still not got its entries
    assert not behind.knows("nonmember", cluster.now)  # it hears its leader: nobody else is needed
    cluster.run(1)
    assert behind.log.last_index == cluster.leader.log.last_index


@pytest.mark.parametrize(("term", "recovery_id"), [(0, 7), (1, 0)], ids=["repaired", "voted"])
def test_a_first_member_without_a_log_takes_entries_of_a_leader_that_came_later(term, recovery_id):
    """Seeds 2635 and 8107 of the simulation: the member waited for ever for a first member to lead.

    A repair had cut its log away, or it had voted in the first election and never heard of the result.
    """
    cluster = cluster_of(*"abc")
    cluster.crash("c")
    add_host(cluster, "d")
    change(cluster, target(*"abcd"))
    cluster.run(1)
    cluster.do("a", lambda raft: raft.transfer_leadership("d", cluster.now))
    cluster.run(1)
    assert cluster.leader.node_id == "d"
    disk = cluster.disks["c"] = Disk("c")
    disk.hard_state = HardState(current_term=term, recovery_id=recovery_id)
    behind = cluster.restart("c")
    assert behind.first_members is not None
    assert behind.log.is_empty
    assert behind.knows("d", cluster.now)
    cluster.run(1)
    assert behind.log.last_index == cluster.leader.log.last_index
    assert behind.recovery_id == 0


def test_a_first_member_that_has_promised_nothing_hears_first_members_only():
    """The cluster is not formed, so other servers have no reason to send to it."""
    cluster = ConsensusCluster("a", "b", "c")
    assert cluster.rafts["c"].knows("b", cluster.now)
    assert not cluster.rafts["c"].knows("d", cluster.now)


def test_nothing_is_due_for_a_change_whose_first_step_is_not_committed():
    """Seed 621 of the simulation: the deadline lay in the past, and woke the timer's thread without end."""
    cluster = cluster_of(*"abc")
    cluster.partition("a", "bc")
    change(cluster, target(*"abcd"))
    leader = cluster.rafts["a"]
    assert leader.configuration.goal_voters
    assert leader.change_deadline == float("inf")
    cluster.heal()
    cluster.run(0.5)
    assert leader.commit_index >= leader.configuration_index
    assert cluster.now < leader.change_deadline < float("inf")


@pytest.mark.slow
def test_nothing_is_due_for_a_change_while_leadership_is_being_transferred():
    """Seeds 261 and 382 of the simulation: the change's deadline passed while the leader waited for its successor.

    The deadline woke the timer's thread without end until the transfer was over.
    """
    cluster = cluster_of(*"abc")
    change(cluster, target(*"abcd"))
    leader = cluster.rafts["a"]
    cluster.run(0.1)
    change_deadline = leader.change_deadline
    cluster.run(change_deadline - cluster.now - 0.1)
    cluster.partition("ac", "b")
    cluster.do("a", lambda raft: raft.transfer_leadership("b", cluster.now))
    transfer_deadline = leader.leadership.transfer_deadline
    cluster.run(0.2)
    assert change_deadline < cluster.now < transfer_deadline
    assert leader.change_deadline == transfer_deadline
    assert not any(isinstance(event, ChangeAbandoned) for event in cluster.events["a"])
    cluster.run(transfer_deadline - cluster.now + 0.02)
    assert [event.servers for event in cluster.events["a"] if isinstance(event, ChangeAbandoned)] == [("d",)]
    assert leader.change_deadline == float("inf")


# Members that move


def addresses(cluster):
    return {node_id: server.address for node_id, server in cluster.leader.configuration.servers.items()}


def test_a_leader_writes_the_new_addresses_of_its_members_into_the_log():
    cluster = cluster_of(*"abc", learners="d")
    for node_id, address in (("a", "new-a:1"), ("d", "new-d:1")):
        cluster.rafts["a"].note_address(node_id, address)
    cluster.run(0.5)
    assert addresses(cluster) == {"a": "new-a:1", "b": "b:1", "c": "c:1", "d": "new-d:1"}
    assert cluster.rafts["b"].configuration == cluster.leader.configuration
    index = cluster.leader.configuration_index
    cluster.run(0.5)
    assert cluster.leader.configuration_index == index  # one entry did it


def test_a_follower_writes_the_addresses_that_it_found_once_it_leads_unless_the_log_has_newer_ones():
    cluster = cluster_of(*"abc")
    cluster.rafts["b"].note_address("a", "new-a:1")
    cluster.rafts["b"].note_address("c", "old-c:1")
    change(cluster, target(*"abc", address="{}:2"))
    cluster.run(0.5)
    cluster.rafts["b"].note_address("a", "newest-a:1")
    cluster.do("a", lambda raft: raft.transfer_leadership("b", cluster.now))
    cluster.run(0.5)
    assert cluster.leader.node_id == "b"
    assert addresses(cluster) == {"a": "newest-a:1", "b": "b:2", "c": "c:2"}


def test_addresses_wait_for_a_change_that_is_under_way():
    cluster = cluster_of(*"abc")
    change(cluster, target(*"abcd"))  # d never answers, so that the change continues
    cluster.rafts["a"].note_address("b", "new-b:1")
    cluster.run(0.5)
    assert addresses(cluster)["b"] == "b:1"
    cluster.do("a", lambda raft: raft.abandon_change(cluster.now))
    cluster.run(0.5)
    assert addresses(cluster) == {"a": "a:1", "b": "new-b:1", "c": "c:1"}


# Learners that need a snapshot


def joining(*, timeout: float) -> ConsensusCluster:
    """a leads and makes the learner d a voter. The log no longer holds the entries that d needs, so d pulls a snapshot.

    The change is given up once d makes no progress for `timeout` seconds.
    """
    cluster = ConsensusCluster(
        "a",
        "b",
        "c",
        formed=True,
        settings=RaftSettings(catch_up_timeout=timeout),
        first_members=members("a", "b", "c", learners=["d"]),
    )
    cluster.disks["d"].batches.clear()
    cluster.crash("d")
    cluster.elect("a")
    cluster.propose("a", "one", "two", "three")
    cluster.settle()
    cluster.apply("a")
    cluster.compact("a")
    cluster.restart("d")
    current = cluster.rafts["a"].configuration
    servers = {**current.servers, "d": Server("d:1", "directory-d")}
    change(cluster, Configuration(current.cluster_id, servers, ("a", "b", "c", "d")))
    cluster.settle()
    return cluster


def test_a_learner_that_pulls_a_snapshot_makes_progress_and_is_promoted():
    """The transfer takes 8 seconds, more than the 3 that a learner may stand still."""
    cluster = joining(timeout=3.0)
    index = cluster.rafts["a"].log.base.index
    for kilobytes in range(8):
        transfer = Transfer(snapshot_index=index, received_bytes=kilobytes * 1024, total_bytes=8 * 1024)
        cluster.do("d", lambda raft, transfer=transfer: setattr(raft, "transfer", transfer))
        cluster.run(1.0, step=0.05)
    assert cluster.rafts["a"].configuration.goal_voters  # the change is still under way
    pulled(cluster, "d")
    cluster.run(1.0)
    assert cluster.rafts["a"].configuration.voters == ("a", "b", "c", "d")
    assert not cluster.rafts["a"].configuration.goal_voters


def test_a_busy_learner_is_waited_for_as_long_as_it_answers():
    cluster = joining(timeout=3.0)
    cluster.do("d", lambda raft: setattr(raft, "transfer", Transfer(is_busy=True)))
    cluster.run(8.0, step=0.05)
    assert cluster.rafts["a"].configuration.goal_voters
    cluster.crash("d")
    cluster.run(4.0, step=0.05)
    assert any(isinstance(event, ChangeAbandoned) for event in cluster.events["a"])


def test_a_learner_whose_snapshot_does_not_move_is_given_up():
    cluster = joining(timeout=3.0)
    cluster.run(4.0, step=0.05)
    assert any(isinstance(event, ChangeAbandoned) for event in cluster.events["a"])
    assert cluster.rafts["a"].configuration.voters == ("a", "b", "c")
