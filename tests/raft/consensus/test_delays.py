"""Timeouts grow with the delays that a server observes, and shrink again. Leases never do."""

import pytest

from raftlog.raft.consensus import leases, request_vote, roles, temporary_learners, timing
from raftlog.raft.consensus.extension import HALF_LIFE, HALVINGS, MAX_EXTENSION, Cause
from raftlog.raft.consensus.messages import RequestVote, SyncNotice
from raftlog.raft.consensus.state import Role
from tests.raft.consensus.cluster import cluster_of


@pytest.fixture
def three():
    return cluster_of("a", "b", "c")


def observe(cluster, node_ids, seconds, cause=Cause.SLOW_DISK):
    for node_id in node_ids:
        cluster.rafts[node_id].observe_delay(cause, seconds, cluster.now)


def announce(cluster, sender, seconds):
    cluster.deliver_anyway(SyncNotice(cluster.rafts["a"].current_term, sender, "a", seconds))


def test_the_timeout_rises_at_once_up_to_a_bound_and_falls_in_steps(three):
    raft = three.rafts["b"]
    for seconds, timeout in [(0.1, 0.5), (1.0, 3.5), (0.2, 3.5), (100.0, 0.5 + MAX_EXTENSION)]:
        observe(three, "b", seconds)
        assert raft.election_timeout == timeout
    assert raft.extension.at(three.now + HALF_LIFE + 1) == MAX_EXTENSION / 2
    assert raft.extension.at(three.now + HALVINGS * HALF_LIFE + 1) == 0


def test_a_pause_of_all_hosts_causes_no_election(three):
    term = three.rafts["a"].current_term
    three.now += 3
    observe(three, "abc", 3, Cause.PAUSE)
    three.run(10, step=0.05)
    assert (three.leader.node_id, three.leader.current_term) == ("a", term)


@pytest.mark.parametrize(("sync", "least", "most"), [(0.0, 0.1, 0.1), (2.0, 3.0, 3.5)])
def test_a_server_that_grants_a_pre_vote_lets_the_candidate_save_its_term(three, sync, least, most):
    raft = three.rafts["b"]
    three.now += 1  # the leader is silent
    roles.become_follower(raft, raft.current_term + 1, "", three.now)
    observe(three, "b", sync)
    raft.election_deadline = three.now + 0.1
    request = RequestVote(
        raft.current_term + 1,
        "c",
        "b",
        raft.log.last_index,
        raft.log.last_term,
        pre_vote=True,
        leadership_transfer=False,
        recipient_incarnation=raft.incarnation,
    )
    request_vote.receive_request_vote(raft, request, three.now)
    assert raft.replies[-1].vote_granted
    assert three.now + least <= raft.election_deadline <= three.now + most


def test_a_sync_that_blocks_a_server_does_not_use_up_its_random_wait(three):
    """Or servers that have saved a new term on equally slow disks would all be candidates at the same moment."""
    raft = three.rafts["b"]
    roles.become_follower(raft, raft.current_term + 1, "", three.now)
    wait = raft.election_deadline - three.now
    raft.observe_blocking_sync(2.0, three.now + 2.0)
    assert raft.election_deadline - (three.now + 2.0) == pytest.approx(wait)


def test_a_leader_without_a_majority_still_steps_down_and_then_waits_twice_as_long(three):
    raft = three.rafts["a"]
    observe(three, "a", 0.5)
    three.partition(["a"], ["b"], ["c"])
    three.run(1.7)
    assert raft.role is Role.LEADER
    three.run(0.4)
    assert (raft.role, raft.election_timeout) == (Role.FOLLOWER, 4.0)


def test_leases_and_promises_keep_their_configured_length():
    cluster = cluster_of("a", "b", "c", read_lease=True)
    observe(cluster, "abc", 5)
    cluster.run(1)
    assert cluster.now < leases.lease_end(cluster.rafts["a"]) < cluster.rafts["b"].votes_held_until <= cluster.now + 0.5


def test_a_notice_is_not_an_answer(three):
    three.partition(["a"], ["b"], ["c"])
    began_at = three.now
    while three.rafts["a"].role is Role.LEADER and three.now < began_at + 2 * MAX_EXTENSION:
        three.run(0.2, step=0.1)
        announce(three, "b", three.now - began_at)
    assert three.now - began_at == pytest.approx(MAX_EXTENSION + 0.5, abs=0.4)


def test_one_slow_follower_extends_only_the_waits_for_itself(three):
    raft = three.rafts["a"]
    announce(three, "c", 2)
    assert raft.election_timeout == 0.5
    assert raft.best_successor(three.now) == "b"
    assert [raft.catch_up_timeout_for(raft.progress[peer]) for peer in "bc"] == [30, 36]
    assert temporary_learners._after_silence(raft, "c", 20) == pytest.approx(raft.progress["c"].heard_at + 16)
    raft.transfer_leadership("c", three.now)
    assert raft.as_leader.transfer_deadline == three.now + 0.5


def test_only_a_clearly_faster_majority_is_a_reason_to_hand_over(three):
    raft = three.rafts["a"]
    assert not raft.has_faster_majority(1.0, three.now)
    raft.log.stable_index -= 1
    assert raft.has_faster_majority(1.0, three.now)
    announce(three, "c", 0.4)
    assert not raft.has_faster_majority(1.0, three.now)
    assert raft.has_faster_majority(1.3, three.now)


@pytest.mark.parametrize("newest", "bc")
def test_one_follower_with_a_long_timeout_does_not_delay_a_failover(three, newest):
    three.cut("a", "b" if newest == "c" else "c")
    three.propose("a", "x")
    three.settle()
    observe(three, "b", 5)
    three.partition(["a"], ["b", "c"])
    three.run(2.5)
    assert three.leader.node_id == newest


@pytest.mark.parametrize("cause", [Cause.SLOW_DISK, Cause.PAUSE])
def test_one_long_delay_of_all_hosts_does_not_postpone_a_later_failover(three, cause):
    observe(three, "abc", 20, cause)
    three.run(1)
    three.partition(["a"], ["b", "c"])
    three.run(2)
    assert three.leader.node_id != "a"


def test_repeated_pauses_extend_the_wait_for_a_heartbeat(three):
    for extension in (0.5, 1.5, 2.0, 2.0):
        observe(three, "b", 1, Cause.PAUSE)
        assert timing.election_extension(three.rafts["b"], three.now) == extension


def test_a_pause_does_not_extend_the_deadline_of_a_heartbeat_that_was_read_after_it(three):
    raft = three.rafts["b"]
    three.now += 20
    raft.heard_from_leader("a", three.now)
    observe(three, "b", 20, Cause.PAUSE)
    assert raft.election_deadline <= three.now + 1.5


def test_a_leader_that_has_stepped_down_campaigns_after_the_configured_timeout(three):
    raft = three.rafts["a"]
    observe(three, "a", 5)
    three.partition(["a"], ["b"], ["c"])
    while raft.role is Role.LEADER:
        three.run(0.1)
    assert raft.election_deadline <= three.now + 1


@pytest.mark.parametrize(("save_seconds", "is_extended"), [(0.01, False), (1.0, True)])
def test_a_vote_that_is_saved_quickly_ends_the_extension_for_slow_disks(three, save_seconds, is_extended):
    raft = three.rafts["b"]
    observe(three, "b", 5)
    three.run(0.1)
    request_vote.start_election(raft, three.now)
    raft.observe_delay(Cause.SLOW_DISK, save_seconds, three.now + save_seconds)
    raft.hard_state_saved(raft.unsaved_hard_state)
    assert (raft.election_deadline > three.now + 1) == is_extended


def test_elections_are_recorded_with_their_cause_but_transfers_are_not(three):
    raft = three.rafts["c"]
    raft.elections.clear()
    three.do("a", lambda leader: leader.transfer_leadership("b", three.now))
    three.run(0.3)
    assert (raft.leader_id, list(raft.elections)) == ("b", [])
    observe(three, "c", 0.2)
    three.partition(["b"], ["a", "c"])
    three.run(3)
    assert {cause for _, cause in raft.elections} == {Cause.SLOW_DISK}


def test_a_leader_that_was_replaced_during_its_pause_keeps_the_configured_timeout(three):
    observe(three, "a", 3, Cause.PAUSE)
    three.partition(["a"], ["b", "c"])
    three.run(3)
    three.heal()
    three.run(0.3)
    assert (three.rafts["a"].role, three.rafts["a"].election_timeout) == (Role.FOLLOWER, 0.5)


def test_one_late_sync_does_not_cost_a_successor_its_rank(three):
    announce(three, "c", 0.13)
    assert three.rafts["a"].best_successor(three.now) == "c"


@pytest.mark.parametrize(("cause", "is_delayed"), [(Cause.SLOW_DISK, True), (Cause.PAUSE, False)])
def test_only_slow_disks_delay_the_retry_after_a_split_vote(three, cause, is_delayed):
    observe(three, "b", 2, cause)
    timing.retry_election_soon(three.rafts["b"], three.now, three.now)
    assert (three.rafts["b"].election_deadline > three.now + 0.3) == is_delayed
