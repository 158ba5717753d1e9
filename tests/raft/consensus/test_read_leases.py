"""A holder's log has every committed entry, and commits wait only for hosts that read (rule: read leases)."""

from dataclasses import replace

import pytest

from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, ReadIndexRequest, TimeoutNow
from raftlog.raft.consensus.read_leases import (
    follower_lease_state,
    holds_lease,
    last_expiry,
    lease_expiry,
    own_lease_state,
)
from raftlog.raft.consensus.state import Role
from tests.raft.consensus.cluster import LEASES, SETTINGS, ConsensusCluster

HOLD = LEASES.vote_hold


def make(holders="abc", nodes="abc", settings=LEASES, **options):
    cluster = ConsensusCluster(*nodes, formed=True, settings=settings, **options)
    cluster.now += HOLD  # each server may have made a promise before it started
    cluster.elect("a")
    for node_id in holders:
        want(cluster, node_id)
    cluster.run(0.35)
    cluster.sent.clear()
    return cluster


def want(cluster, node_id, is_wanted=True):
    cluster.do(node_id, lambda raft: raft.want_lease(is_wanted))


def holders(cluster):
    return "".join(sorted(node_id for node_id, raft in cluster.rafts.items() if holds_lease(raft, cluster.now)))


def commit_time(cluster, limit=2.0):
    """Propose an entry, and return the seconds until the leader has committed it."""
    began_at, leader = cluster.now, cluster.leader
    index = cluster.propose(leader.node_id, "x").index
    cluster.settle()
    while leader.commit_index < index and cluster.now < began_at + limit:
        assert all(cluster.rafts[node_id].log.last_index >= leader.commit_index for node_id in holders(cluster))
        cluster.run(0.005, step=0.005)
    assert leader.commit_index >= index
    assert all(cluster.rafts[node_id].log.last_index >= index for node_id in holders(cluster))
    return cluster.now - began_at


def last_sent(cluster, kind, **fields):
    found = [each for each in cluster.sent if isinstance(each, kind)]
    return [each for each in found if all(getattr(each, name) == value for name, value in fields.items())][-1]


@pytest.fixture
def three():
    return make()


def test_every_host_that_wants_a_lease_keeps_it_without_a_gap(three):
    for _ in range(100):
        three.run(0.02)
        assert holders(three) == "abc"


def test_a_learner_gets_a_lease_too():
    assert holders(make("d", learners="d")) == "d"


def test_commits_do_not_wait_for_a_host_that_wants_no_lease():
    cluster = make("ab")
    assert holders(cluster) == "ab"
    cluster.crash("c")
    assert commit_time(cluster) == 0


def test_there_are_no_leases_if_they_are_switched_off():
    assert holders(make(settings=SETTINGS)) == ""


def test_a_holder_that_is_cut_off_delays_commits_once_until_its_lease_has_ended(three):
    three.partition(["a", "b"], ["c"])
    assert 0.2 < commit_time(three) < HOLD
    assert holders(three) == "ab"
    assert commit_time(three) == 0


def test_a_long_election_timeout_does_not_lengthen_that_delay():
    cluster = make(settings=replace(LEASES, election_timeout=5.0))
    cluster.crash("c")
    assert 0.2 < commit_time(cluster) < 0.5


def test_a_lease_ends_for_its_holder_first_however_late_the_grant_arrives(three):
    three.partition(["a", "b"], ["c"])
    three.run(0.1)
    late = last_sent(three, AppendEntries, recipient="c")
    ends_at = three.rafts["a"].leadership.granted_leases["c", three.rafts["c"].run_id].until
    three.run(0.2)
    three.deliver_anyway(late)
    assert three.now < lease_expiry(three.rafts["c"]) < ends_at - 0.03


def test_a_message_that_lacks_committed_entries_has_no_grant():
    cluster = make("", settings=replace(LEASES, max_append_entries=1))
    cluster.partition(["a", "b"], ["c"])
    cluster.propose("a", "one", "two", "three")
    cluster.settle()
    want(cluster, "c")
    cluster.heal()
    cluster.run(1.0)
    granting = [each for each in cluster.sent if isinstance(each, AppendEntries) and each.lease]
    assert min(each.entries.last_index for each in granting) == cluster.rafts["a"].commit_index


def test_a_restarted_holder_does_not_acknowledge_for_its_earlier_process(three):
    """Applications may still be reading by the earlier process's lease, which the new one does not update."""
    ends_at = lease_expiry(three.rafts["c"])
    three.restart("c")
    commit_time(three)
    assert three.now >= ends_at


def test_a_grant_for_an_earlier_process_is_ignored(three):
    three.run(0.1)
    grant = last_sent(three, AppendEntries, recipient="c")
    three.restart("c")
    want(three, "c")
    three.deliver_anyway(grant)
    assert grant.lease
    assert "c" not in holders(three)


def test_a_released_lease_delays_nothing_and_an_earlier_grant_does_not_renew_it(three):
    three.run(0.1)
    grant = last_sent(three, AppendEntries, recipient="c")
    want(three, "c", False)
    three.run(0.11)
    three.partition(["a", "b"], ["c"])
    assert commit_time(three) == 0
    want(three, "c")
    three.deliver_anyway(grant)
    assert holders(three) == "ab"


def test_an_earlier_release_does_not_end_a_later_lease(three):
    want(three, "c", False)
    three.run(0.11)
    release = last_sent(three, AppendEntriesResponse, sender="c")
    want(three, "c")
    three.run(0.35)
    three.partition(["a", "b"], ["c"])
    three.deliver_anyway(release)
    assert commit_time(three) > 0


def test_nobody_is_elected_while_a_holder_that_is_cut_off_with_its_leader_has_a_lease():
    cluster = make("ab", nodes="abcde")
    cluster.partition(["a", "b"], ["c", "d", "e"])
    for node_id in "cde":
        cluster.do(node_id, lambda raft: raft.suspect_leader("a", cluster.now))
    while not any(cluster.rafts[node_id].role is Role.LEADER for node_id in "cde"):
        cluster.run(0.01)
    assert holders(cluster) == ""


def test_a_leader_that_has_resigned_holds_its_vote_until_its_grants_have_ended(three):
    ends_at = last_expiry(three.rafts["a"])
    three.do("a", lambda raft: raft.resign(three.now, "a test"))
    assert "a" not in holders(three)
    assert three.rafts["a"].votes_held_until >= ends_at > three.now


def test_a_single_voter_that_restarts_waits_for_the_leases_of_its_learners():
    cluster = make("b", nodes="a", learners="b")
    cluster.partition(["a"], ["b"])
    cluster.restart("a")
    assert holders(cluster) == "b"
    while cluster.rafts["a"].role is not Role.LEADER:
        cluster.run(0.01)
    assert holders(cluster) == ""


def test_a_transfer_takes_no_time_if_the_holders_answer(three):
    three.do("a", lambda raft: raft.transfer_leadership("b", three.now))
    while not any(isinstance(each, TimeoutNow) for each in three.wire):
        three.deliver(three.wire.pop(0))
    assert holders(three) == ""
    three.settle()
    assert three.leader.node_id == "b"
    three.run(0.35)
    assert holders(three) == "abc"


def test_a_transfer_waits_for_a_holder_that_is_cut_off(three):
    three.partition(["a", "b"], ["c"])
    three.do("a", lambda raft: raft.transfer_leadership("b", three.now))
    while three.rafts["b"].role is not Role.LEADER:
        assert three.rafts["a"].leadership.transfer_to == "b"
        three.run(0.01)
    assert "c" not in holders(three)


def test_the_leader_has_no_lease_after_a_transfer_that_was_refused_too_late(three):
    three.rafts["b"].set_ineligible("a test", three.now)
    three.do("a", lambda raft: raft.transfer_leadership("b", three.now))
    three.rafts["a"].leadership.lease_is_over = True  # as if TimeoutNow were on its way
    three.settle()
    assert not three.rafts["a"].leadership.transfer_to
    assert holders(three) == ""


def fail_transfer(cluster):
    """b has every entry, but hangs before TimeoutNow arrives. Returns that message."""
    cluster.do("a", lambda raft: raft.transfer_leadership("b", cluster.now))
    while not isinstance(message := cluster.wire.pop(0), TimeoutNow):
        cluster.deliver(message)
    cluster.partition(["a", "c"], ["b"])
    return message


def test_leases_return_in_a_new_term_after_a_failed_transfer(three):
    term = three.rafts["a"].current_term
    fail_transfer(three)
    three.run(0.9)
    assert lease_states(three)["a"] == lease_states(three)["c"] == "suspended"
    three.run(0.5)
    assert (three.leader.node_id, three.leader.current_term, holders(three)) == ("a", term + 1, "ac")
    three.run(3.0)
    assert three.leader.current_term == term + 1


def test_a_timeout_now_that_arrives_after_the_new_term_has_begun_elects_nobody(three):
    late = fail_transfer(three)
    three.run(1.4)
    three.heal()
    three.deliver_anyway(late)
    assert three.rafts["b"].role is Role.CANDIDATE
    three.run(0.5)
    assert (three.leader.node_id, holders(three)) == ("a", "abc")


def test_a_leader_that_is_stopping_begins_no_new_term(three):
    term = three.rafts["a"].current_term
    three.do("a", lambda raft: raft.stop_serving(three.now))
    fail_transfer(three)
    three.run(2.0)
    assert three.rafts["a"].current_term == term


def test_a_failed_transfer_needs_no_new_term_without_leases():
    cluster = make(settings=SETTINGS)
    term = cluster.rafts["a"].current_term
    fail_transfer(cluster)
    cluster.run(2.0)
    assert (cluster.leader.node_id, cluster.leader.current_term) == ("a", term)


def test_a_configuration_is_committed_only_once_all_leases_have_ended():
    cluster = make("abd", learners="d")
    leader = cluster.rafts["a"]
    cluster.partition(["a", "b", "c"], ["d"])
    target = leader.configuration.without("d")
    cluster.do("a", lambda raft: raft.change_configuration(target, raft.configuration_index, cluster.now))
    cluster.settle()
    assert holders(cluster) == "d"
    while leader.commit_index < leader.configuration_index:
        cluster.run(0.01)
    assert "d" not in holders(cluster)
    cluster.run(0.35)
    assert holders(cluster) == "ab"


def test_a_holder_that_answers_but_stores_nothing_loses_its_lease(three):
    three.full_disks.add("c")
    assert commit_time(three) < HOLD
    three.run(0.5)
    assert holders(three) == "ab"
    assert commit_time(three) == 0


def lease_states(cluster):
    """Each server's state as `raft status` determines it: its own answer, or else the leader's."""
    return {
        node_id: own_lease_state(raft, cluster.now) or follower_lease_state(cluster.leader, node_id, cluster.now)
        for node_id, raft in cluster.rafts.items()
    }


def test_each_host_without_a_lease_has_a_reason():
    cluster = make("abd", nodes="abcde")
    cluster.rafts["e"].settings = SETTINGS
    cluster.full_disks.add("d")
    commit_time(cluster)
    assert lease_states(cluster) == {"a": "held", "b": "held", "c": "idle", "d": "behind", "e": "disabled"}


def test_leases_are_disabled_for_all_if_a_majority_has_them_switched_off(three):
    three.rafts["b"].settings = three.rafts["c"].settings = SETTINGS
    three.run(1.0)
    assert lease_states(three) == dict.fromkeys("abc", "disabled")


@pytest.mark.parametrize("node_id", ["a", "b"])
def test_a_holder_that_knows_the_commit_index_answers_a_read_without_a_message(three, node_id):
    three.partition(["a"], ["b"], ["c"])
    three.do(node_id, lambda raft: raft.request_read(1, three.now, accepts_lease=True))
    three.do(node_id, lambda raft: raft.request_read(2, three.now))
    assert three.reads[node_id] == [(1, three.rafts["a"].commit_index)]


def test_a_holder_asks_the_leader_about_entries_that_may_be_committed(three):
    index = three.propose("a", "x").index
    while three.rafts["a"].commit_index < index:
        three.deliver(three.wire.pop(0))
    three.do("b", lambda raft: raft.request_read(1, three.now, accepts_lease=True))
    assert last_sent(three, ReadIndexRequest, sender="b")
    three.settle()
    assert three.reads["b"] == [(1, index)]


def test_a_commit_notice_leaves_the_lease_as_it_is(three):
    before = lease_expiry(three.rafts["b"])
    commit_time(three)
    assert last_sent(three, AppendEntries, recipient="b").is_commit_notice
    assert lease_expiry(three.rafts["b"]) >= before > three.now
