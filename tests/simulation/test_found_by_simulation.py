"""Bugs of raftlog that the simulation found, each as small as it could be made."""

import random

import pytest

from raftlog.raft.consensus import roles
from raftlog.raft.consensus.entries import NO_OP_PAYLOAD, EntryBatch, Run
from raftlog.raft.consensus.extension import Cause
from raftlog.raft.consensus.messages import AppendEntries, ReadIndexResponse, RequestVote
from raftlog.raft.log.storage import open_storage
from tests.simulation.disk import SimulatedDisk
from tests.simulation.simulation import Options, Simulation


def no_ops(first_index, last_index, term):
    count = last_index - first_index + 1
    return EntryBatch(first_index, [Run(count, term, 1)], [NO_OP_PAYLOAD] * count)


def leader_and_follower():
    simulation = Simulation(Options(1, nodes=3, learners=0))
    for node in simulation.nodes_in_order:
        node.start()
    while simulation.leader() is None or any(not node.raft.leader_id for node in simulation.nodes_in_order):
        simulation._next()
    leader = simulation.leader()
    return leader, simulation.nodes[leader.peers[0]]


def test_a_read_over_a_truncation_into_a_sealed_segment_continues_in_the_next_one():
    """Seed 70 of the first version: "a batch ends before the next one begins", of a log that was whole.

    The footer of a sealed segment lists batches that were truncated later. A read took them for damage.
    """
    storage = open_storage("/node", node_id="n1", filesystem=SimulatedDisk(random.Random(1)), segment_bytes=4096)
    log = storage.log
    index = 1
    while log._view.open.sequence == 1:
        log.append(no_ops(index, index, 1))
        index += 1
    log.truncate_from(3)
    log.append(no_ops(3, 5, 2))
    batch = log.read(1, 5, 1 << 20)
    assert (batch.first_index, batch.last_index) == (1, 5)
    assert [batch.term_at(i) for i in range(1, 6)] == [1, 1, 2, 2, 2]


def test_a_deposed_leader_that_campaigns_does_not_hold_up_its_followers_election_timer():
    """Seed 21: no leader was elected any more, with two of five nodes wiped.

    n3 had stepped down in term 8, and asked for votes. n5 still took it for the leader of term 8. So n5 took every
    request for a heartbeat, refused its vote, and never campaigned.
    """
    leader, follower = leader_and_follower()
    follower.state.arrived(ReadIndexResponse(1, leader.node_id, follower.node_id, 1, 0), 1e9)
    heard_at = follower.raft.last_heard_at
    follower.state.count_arrivals()
    assert follower.raft.last_heard_at < 1e9
    heartbeat = AppendEntries(1, leader.node_id, follower.node_id, 0, 0, EntryBatch(1, [], []), 0, 1, "")
    follower.state.arrived(heartbeat, heard_at + 0.1)
    follower.state.count_arrivals()
    assert follower.raft.last_heard_at == heard_at + 0.1


@pytest.mark.parametrize(("silence", "waits"), [(0.1, True), (3.0, False)])
def test_a_voter_does_not_wait_for_a_pre_candidate_that_was_lost_during_its_sync(silence, waits):
    """Seed 269422805: after all disks had stalled for 5 s, nobody campaigned for another 7.5 s."""
    candidate, voter = leader_and_follower()
    voter.simulation.now += 5.0
    raft, now = voter.raft, voter.local_now()
    voter.state.timer_due_at = now
    roles.become_follower(raft, raft.current_term + 1, "", now)
    raft.observe_delay(Cause.SLOW_DISK, 5.0, now)
    request = RequestVote(
        raft.current_term + 1,
        candidate.node_id,
        voter.node_id,
        raft.log.last_index,
        raft.log.last_term,
        pre_vote=True,
        leadership_transfer=False,
        recipient_incarnation=raft.incarnation,
    )
    voter.state.arrived(request, now - silence)
    replies = []
    voter.state.handle_requests(candidate.node_id, [request], replies.append)
    assert [reply.vote_granted for reply in replies] == [True] * waits
    assert (raft.election_deadline > now + 5.0) == waits
