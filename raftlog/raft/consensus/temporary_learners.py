"""Temporary learners, which join and leave without an operator (rule: temporary learners).

A temporary learner asks the leader to add it, and asks again whenever it hears from no leader. The leader removes one
that asks to leave, or that has fallen silent. Requests are kept only in the leader's memory.

Invariants:
- An entry of this module changes nothing but `Configuration.temporary_learners`, and so affects no majority.
- The leader appends at most one such entry in each election timeout, because every configuration suspends the read
  leases. It appends none while an operator's change is under way or waiting.
- A leader counts silence from its own election. Any response ends the silence, also one to the offer of a snapshot.
"""

from math import inf
from typing import Final

import msgspec

from raftlog.exceptions.proposals import ConfigurationChangeRefused, LeaderBusy
from raftlog.raft.consensus import membership
from raftlog.raft.consensus.configuration import Server
from raftlog.raft.consensus.events import TemporaryLearnerJoined, TemporaryLearnerRemoved
from raftlog.raft.consensus.server_state import ServerState

# Election timeouts without a response until nothing waits for a temporary learner, and until it is removed.
SILENT_AFTER: Final = 4
REMOVED_AFTER: Final = 20

# Requests


def request_join(state: ServerState, node_id: str, server: Server, cluster_id: str, now: float) -> None:
    """Add a temporary learner with the leader's next batch, or record its new address. Idempotent.

    Args:
        cluster_id: The only cluster that the learner may join.

    Raises:
        NotLeader, LeaderBusy: Ask again.
        ConfigurationChangeRefused: The learner cannot join this cluster.
    """
    state.latest_now = now
    leadership = state.must_lead()
    if reason := _refusal(state, node_id, server, cluster_id):
        raise ConfigurationChangeRefused(reason)
    # After a restore, a snapshot at an earlier index could still carry the ID of the cluster that was replaced.
    if state.last_applied < leadership.first_own_index:
        raise LeaderBusy(f"{state.node_id} has not applied the first entry of its term yet")
    known = state.configuration.temporary_learners.get(node_id)
    if known is not None and known != server and not is_silent(state, node_id, now):
        raise LeaderBusy(f"{node_id} still responds at {known.address}. Do not copy a data directory")
    leadership.leave_requests.discard(node_id)
    if known == server:
        leadership.join_requests.pop(node_id, None)  # an earlier request may have named another address
    else:
        leadership.join_requests[node_id] = server
    advance(state, now)


def _refusal(state: ServerState, node_id: str, server: Server, cluster_id: str) -> str:
    configuration = state.configuration
    if cluster_id != configuration.cluster_id:
        return f"{node_id} belongs to cluster {cluster_id}, but this is cluster {configuration.cluster_id}"
    if node_id in configuration.servers:
        return f"{node_id} is the name of a permanent member"
    if not (node_id and server.incarnation):
        return "the request lacks the name or the incarnation of the node"
    return ""


def request_leave(state: ServerState, node_id: str, now: float) -> None:
    """Remove a temporary learner with the leader's next batch. Other names are ignored. Raises NotLeader."""
    state.latest_now = now
    leadership = state.must_lead()
    leadership.join_requests.pop(node_id, None)
    if node_id in state.configuration.temporary_learners:
        leadership.leave_requests.add(node_id)
    advance(state, now)


def must_ask_to_join(state: ServerState, now: float) -> bool:
    """Return whether this temporary learner should ask to join, because it has not heard from a leader lately.

    It may no longer be a member, since the leader does not tell a temporary learner that it was removed.

    The timeout is not extended, because the pause that got a learner removed would then also delay its return.
    """
    return now - state.last_heard_at >= state.settings.election_timeout


# Silence


def is_silent(state: ServerState, peer: str, now: float) -> bool:
    """Return whether `peer` is a temporary learner that has stopped responding.

    The leader does not wait for such a learner.
    """
    if peer not in state.configuration.temporary_learners:
        return False
    return now >= _after_silence(state, peer, SILENT_AFTER)


def _removal_deadline(state: ServerState, peer: str) -> float:
    return _after_silence(state, peer, REMOVED_AFTER)


def _after_silence(state: ServerState, peer: str, election_timeouts: int) -> float:
    progress = state.progress[peer]
    return progress.heard_at + election_timeouts * state.settings.election_timeout + state.extension_for(progress)


# Batches


def batch_deadline(state: ServerState) -> float:
    """Return the time at which advance() appends the next batch unless a learner responds, or inf."""
    leadership = state.leadership
    if leadership is None or not _may_append_batch(state):
        return inf
    if leadership.join_requests or leadership.leave_requests:
        return leadership.next_batch_at
    removals = [_removal_deadline(state, peer) for peer in state.configuration.temporary_learners]
    return max(leadership.next_batch_at, min(removals, default=inf))


def _may_append_batch(state: ServerState) -> bool:
    return membership.can_append(state) and not (state.configuration.goal_voters or state.as_leader.transfer_to)


def advance(state: ServerState, now: float) -> None:
    """Append one configuration with all waiting joins and removals, if a batch is due."""
    if now < batch_deadline(state):
        return
    leadership, current = state.as_leader, state.configuration
    learners = dict(current.temporary_learners)
    for node_id in sorted(learners.keys() - leadership.join_requests.keys()):
        if reason := _reason_to_remove(state, node_id, now):
            del learners[node_id]
            state.events.append(TemporaryLearnerRemoved(state.current_term, node_id, reason))
    for node_id, server in leadership.join_requests.items():
        if node_id not in current.servers:  # an operator may have taken the name since the request
            learners[node_id] = server
            state.events.append(TemporaryLearnerJoined(state.current_term, node_id, server.address))
    leadership.join_requests.clear()
    leadership.leave_requests.clear()
    leadership.next_batch_at = now + state.settings.election_timeout
    batch = msgspec.structs.replace(current.permanent_part, temporary_learners=learners)
    membership.append_configuration(state, batch, now)


def _reason_to_remove(state: ServerState, node_id: str, now: float) -> str:
    if node_id in state.as_leader.leave_requests:
        return "it has stopped"
    if now >= _removal_deadline(state, node_id):
        return f"it has not responded for {now - state.progress[node_id].heard_at:.0f} s"
    return ""
