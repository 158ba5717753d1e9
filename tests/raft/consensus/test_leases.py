"""A leader with a lease reads without asking, and nobody else is elected before the lease ends (rule: leases)."""

from dataclasses import replace

import pytest

from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.leases import CLOCK_DRIFT, holds_votes
from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, TimeoutNow
from raftlog.raft.consensus.state import HardState, Role
from tests.raft.consensus.cluster import SETTINGS, ConsensusCluster, members
from tests.raft.consensus.messages import append_entries

LEASES = replace(SETTINGS, read_lease=True)
TIMEOUT = LEASES.election_timeout
LEASE = TIMEOUT * (1 - CLOCK_DRIFT)


def make(settings=LEASES, nodes="abc"):
    cluster = ConsensusCluster(*nodes, formed=True, settings=settings)
    cluster.elect("a")
    cluster.propose("a", "one")
    cluster.settle()
    cluster.run(0.2)
    cluster.sent.clear()
    return cluster


@pytest.fixture
def three():
    return make()


def read(cluster, node_id, request_id):
    """Ask for a read, on a host that wants a read lease."""
    cluster.do(node_id, lambda raft: raft.want_lease(True))
    cluster.do(node_id, lambda raft: raft.request_read(request_id, cluster.now, accepts_lease=True))


def lose_connections_to_a(cluster):
    for node_id in cluster.rafts.keys() - {"a"}:
        cluster.do(node_id, lambda raft: raft.suspect_leader("a", cluster.now))


def test_a_leader_with_a_lease_answers_without_asking_anybody(three):
    three.partition(["a"], ["b", "c"])
    read(three, "a", 1)
    assert three.reads["a"] == [(1, three.rafts["a"].commit_index)]
    assert not [each for each in three.sent if isinstance(each, AppendEntries)]


def test_the_lease_counts_from_the_start_of_the_round_and_is_shorter_than_the_promise(three):
    began_at = three.rafts["a"].leadership.quorum_acked_at
    three.partition(["a"], ["b", "c"])
    three.now = began_at + LEASE - 0.001
    read(three, "a", 1)
    assert len(three.reads["a"]) == 1
    three.now = began_at + LEASE
    read(three, "a", 2)
    assert len(three.reads["a"]) == 1  # the read waits for a round that nobody answers


def test_a_read_that_accepts_no_lease_waits_for_the_followers(three):
    three.do("a", lambda raft: raft.want_lease(True))
    three.partition(["a"], ["b", "c"])
    three.do("a", lambda raft: raft.request_read(1, three.now))
    assert three.reads["a"] == []
    three.heal()
    three.run(0.2)
    assert three.reads["a"] == [(1, three.rafts["a"].commit_index)]


def test_a_followers_read_costs_one_question(three):
    three.do("b", lambda raft: raft.request_read(7, three.now))
    three.settle()
    assert three.reads["b"] == [(7, three.rafts["a"].commit_index)]
    assert not [each for each in three.sent if isinstance(each, AppendEntries)]


def test_a_leader_without_leases_cannot_read_without_its_followers():
    cluster = make(SETTINGS)
    cluster.partition(["a"], ["b", "c"])
    read(cluster, "a", 1)
    assert cluster.reads["a"] == []


def test_a_follower_that_promises_nothing_does_not_count():
    """Here both followers run without leases. So the leader, which has them switched on, must ask before it reads."""
    cluster = make()
    for node_id in "bc":
        cluster.settings = SETTINGS
        cluster.restart(node_id)
    cluster.run(TIMEOUT + 0.2)
    assert cluster.rafts["a"].role is Role.LEADER
    read(cluster, "a", 1)
    assert cluster.reads["a"] == []
    cluster.settle()
    assert len(cluster.reads["a"]) == 1


def test_a_lost_connection_never_shortens_the_refusal_of_votes(three):
    heard_at = max(three.rafts[node_id].last_heard_at for node_id in "bc")
    three.partition(["a"], ["b", "c"])
    lose_connections_to_a(three)
    while three.now < heard_at + TIMEOUT - 0.02:
        three.run(0.01)
        assert three.rafts["b"].current_term == three.rafts["c"].current_term == 2
    read(three, "a", 1)
    assert three.reads["a"] == []  # the lease has ended before the others elect a leader
    three.run(2 * TIMEOUT)
    assert three.leader.node_id in "bc"


def test_a_lost_connection_shortens_the_refusal_of_votes_without_leases():
    cluster = make(SETTINGS)
    cluster.partition(["a"], ["b", "c"])
    lose_connections_to_a(cluster)
    cluster.run(0.2)
    assert max(cluster.rafts[node_id].current_term for node_id in "bc") == 3


def test_timeout_now_ends_the_lease_for_the_rest_of_the_term(three):
    three.partition(["a"], ["b", "c"])
    three.do("a", lambda raft: raft.transfer_leadership("b", three.now))
    (message,) = [each for each in three.sent if isinstance(each, TimeoutNow)]
    read(three, "a", 1)
    assert three.reads["a"] == []
    three.heal()
    three.run(TIMEOUT + 0.1)  # the transfer times out, and everybody hears the leader again
    assert three.rafts["a"].role is Role.LEADER
    assert three.reads["a"]
    three.reads["a"].clear()
    three.partition(["a"], ["b", "c"])
    three.deliver_anyway(message)  # the message comes late, and still counts
    three.settle()
    assert three.rafts["b"].role is Role.LEADER
    read(three, "a", 2)
    assert three.reads["a"] == []


def test_a_planned_hand_over_waits_for_no_promise(three):
    three.do("a", lambda raft: raft.transfer_leadership("b", three.now))
    three.settle()
    assert three.leader.node_id == "b"


def test_a_server_that_was_restarted_keeps_its_promise(three):
    three.partition(["a"], ["b", "c"])
    began_at = three.now
    for node_id in "bc":
        three.restart(node_id)
        three.do(node_id, lambda raft: None)
        three.rafts[node_id].election_deadline = three.now  # as after suspect_leader()
    while three.now < began_at + TIMEOUT - 0.02:
        three.run(0.01)
        assert three.rafts["b"].current_term == three.rafts["c"].current_term == 2
    three.run(2 * TIMEOUT)
    assert three.leader.node_id in "bc"


def test_a_new_leader_has_no_lease_before_an_entry_of_its_term_is_committed():
    cluster = make()
    cluster.full_disks |= {"b", "c"}
    cluster.now += TIMEOUT
    cluster.partition(["a"], ["b", "c"])
    cluster.run(3 * TIMEOUT)
    leader = cluster.leader.node_id
    assert leader != "a"
    read(cluster, leader, 1)
    assert cluster.reads[leader] == []


def test_a_single_voter_leads_and_reads_at_once_however_often_it_starts():
    """In a cluster of one without a node process, each process that writes is the node for a moment."""
    cluster = ConsensusCluster("a", formed=True, settings=LEASES)
    cluster.run(TIMEOUT + 0.1)  # the voter has not voted yet
    cluster.restart("a")
    for request_id in (1, 2, 3):
        began_at = cluster.now
        cluster.run(0.01)
        read(cluster, "a", request_id)
        assert cluster.reads["a"][-1] == (request_id, cluster.rafts["a"].commit_index)
        assert cluster.now - began_at < TIMEOUT / 2
        cluster.restart("a")


@pytest.mark.parametrize(
    ("voted_for", "waits"), [("a", False), ("", True), ("b", True)], ids=["itself", "nobody", "another"]
)
def test_a_single_voter_waits_if_it_may_have_voted_for_another_server(voted_for, waits):
    """An entry that added another voter was not synced here, and got lost. The other voter had received it."""
    cluster = ConsensusCluster("a", formed=True, settings=LEASES)
    cluster.disks["a"].hard_state = HardState(current_term=2, voted_for=voted_for)
    cluster.restart("a")
    cluster.run(TIMEOUT / 2)
    assert (cluster.rafts["a"].role is not Role.LEADER) is waits
    cluster.run(TIMEOUT)
    assert cluster.leader.node_id == "a"


def test_the_only_voter_that_is_left_waits_until_it_knows_that_the_others_were_removed(three):
    target = three.rafts["a"].configuration.without("a").without("b")
    three.do("a", lambda raft: raft.change_configuration(target, raft.configuration_index, three.now))
    three.run(3 * TIMEOUT)
    assert three.leader.node_id == "c"
    three.restart("c")
    began_at = three.now
    while three.rafts["c"].role is not Role.LEADER:
        three.run(0.01)
    assert three.now - began_at >= TIMEOUT
    three.propose("c", "two")
    three.settle()
    three.apply("c")
    three.restart("c")
    three.run(0.01)
    assert three.rafts["c"].role is Role.LEADER


def test_acknowledgements_of_entries_carry_the_promise(three):
    three.propose("a", "two", "three")
    three.settle()
    answers = [each for each in three.sent if isinstance(each, AppendEntriesResponse)]
    assert answers
    assert {each.vote_hold for each in answers} == {TIMEOUT}


def test_an_answer_for_an_earlier_directory_has_no_promise(three):
    """When the answer comes, the leader may record this directory."""
    three.partition(["a"], ["b", "c"])
    raft = three.rafts["b"]
    raft.election_deadline = float("inf")
    three.now += 2 * TIMEOUT
    three.sent.clear()
    three.deliver_anyway(append_entries("a", "b", term=raft.current_term, incarnation="an older one"))
    (answer,) = [each for each in three.sent if isinstance(each, AppendEntriesResponse)]
    assert not holds_votes(raft, three.now)
    assert (answer.term, answer.incarnation, answer.vote_hold) == (raft.current_term, raft.incarnation, 0)


def test_when_promises_end_the_voter_of_higher_priority_goes_first():
    winners = []
    for seed in range(10):
        cluster = ConsensusCluster("a", "b", "c", settings=LEASES, seed=seed)
        made = members("a", "b", "c", incarnations=True)
        servers = {
            name: Server(server.address, server.incarnation, 0 if name == "c" else 10)
            for name, server in made.servers.items()
        }
        cluster.form(Configuration(made.cluster_id, servers, made.voters, (), ()))
        for node_id in "abc":
            cluster.restart(node_id)
        cluster.now += TIMEOUT
        cluster.elect("a")
        cluster.run(0.2)
        cluster.partition(["a"], ["b", "c"])
        lose_connections_to_a(cluster)
        cluster.run(2 * TIMEOUT)
        winners.append(cluster.leader.node_id)
    assert winners.count("b") >= 8  # b goes first, with few exceptions
