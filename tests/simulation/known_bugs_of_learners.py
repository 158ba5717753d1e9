"""Known bugs of temporary learners (tests.simulation.mutations)."""

from __future__ import annotations

from functools import partial
from math import inf

from msgspec.structs import replace

from raftlog.raft.consensus import heartbeats, install_snapshot, membership, roles, temporary_learners
from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.entries import EntryId
from raftlog.raft.consensus.messages import HeartbeatResponse, InstallSnapshotResponse
from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.server_state import ServerState
from tests.simulation.mutation import Patch, mutation, patched

learner_mutation = partial(mutation, learners=4)

# Silence and removal


@learner_mutation("silence-before-election", "a new leader counts the time before its election as silence")
def _silence_before_election() -> list[Patch]:
    original = roles.become_leader

    def become_leader(state: ServerState, now: float) -> None:
        original(state, now)
        for progress in state.progress.values():
            progress.heard_at = 0.0

    return [(roles, "become_leader", become_leader)]


@learner_mutation("snapshot-is-silence", "a response to the offer of a snapshot does not end a learner's silence")
def _snapshot_is_silence() -> list[Patch]:
    original = heartbeats._record_follower_state

    def record(state: ServerState, progress: Progress, message: HeartbeatResponse, now: float) -> None:
        heard_at = progress.heard_at
        original(state, progress, message, now)
        if isinstance(message, InstallSnapshotResponse):
            progress.heard_at = heard_at

    return [(heartbeats, "_record_follower_state", record)]


@learner_mutation("silent-learner-stays", "a silent learner is never removed")
def _silent_learner_stays() -> list[Patch]:
    return [(temporary_learners, "_removal_deadline", lambda state, peer: inf)]


@learner_mutation("leave-ignored", "a learner that asks to leave stays until it is silent")
def _leave_ignored() -> list[Patch]:
    return [(Raft, "request_leave", lambda state, node_id, now: state.must_lead())]


@learner_mutation("removed-learner-never-rejoins", "a learner that has a log does not ask to join again")
def _removed_learner_never_rejoins() -> list[Patch]:
    return [(Raft, "must_ask_to_join", lambda state, now: state.log.is_empty)]


# Batches


@learner_mutation("joins-not-batched", "a batch follows as soon as the last one is committed")
def _joins_not_batched() -> list[Patch]:
    original = temporary_learners.advance

    def advance(state: ServerState, now: float) -> None:
        next_batch_at = state.as_leader.next_batch_at
        original(state, now)
        state.as_leader.next_batch_at = next_batch_at

    return [(temporary_learners, "advance", advance)]


# Operators


@learner_mutation("batch-overtakes-operator", "the next batch does not wait for the retry of a refused change")
def _batch_overtakes_operator() -> list[Patch]:
    def change_configuration(state: ServerState, target: Configuration, based_on: int, now: float) -> EntryId:
        next_batch_at = state.must_lead().next_batch_at
        try:
            return membership.change_configuration(state, target, based_on, now)
        except membership.ConcurrentChange:
            state.as_leader.next_batch_at = next_batch_at
            raise

    return [(Raft, "change_configuration", change_configuration)]


@learner_mutation("change-drops-learners", "an operator's change removes all temporary learners")
def _change_drops_learners() -> list[Patch]:
    return [(membership, "_append", membership.append_configuration)]


@learner_mutation("batch-outdates-change", "an operator's change is refused because a learner has joined or left")
def _batch_outdates_change() -> list[Patch]:
    return [(membership, "_is_current", lambda state, index: index == state.configuration_index)]


@learner_mutation("temporary-learner-promoted", "an operator can make a temporary learner a permanent member")
def _temporary_learner_promoted() -> list[Patch]:
    original = membership._refusal

    def refusal(current: Configuration, target: Configuration) -> str:
        return original(current.permanent_part, target)

    def append(state: ServerState, target: Configuration, now: float) -> EntryId:
        learners = state.configuration.temporary_learners
        others = {node_id: server for node_id, server in learners.items() if node_id not in target.servers}
        return membership.append_configuration(state, replace(target, temporary_learners=others), now)

    return [(membership, "_refusal", refusal), (membership, "_append", append)]


# Identity


@learner_mutation("other-cluster-joined", "the leader accepts a learner of another cluster")
def _other_cluster_joined() -> list[Patch]:
    original = temporary_learners._refusal

    def refusal(state: ServerState, node_id: str, server: Server, cluster_id: str) -> str:
        return original(state, node_id, server, state.configuration.cluster_id)

    return [(temporary_learners, "_refusal", refusal)]


# Snapshots


@learner_mutation("silent-learner-holds-log", "the leader keeps its log for a learner that has fallen silent")
def _silent_learner_holds_log() -> list[Patch]:
    def compaction_floor(state: ServerState, now: float) -> int:
        with patched(temporary_learners, "is_silent", lambda state, peer, now: False):
            return install_snapshot.compaction_floor(state, now)

    return [(Raft, "compaction_floor", compaction_floor)]


@learner_mutation("snapshot-not-shared", "each learner is offered a snapshot of its own")
def _snapshot_not_shared() -> list[Patch]:
    return [(install_snapshot, "_index_to_offer", lambda state, peer, now: state.last_applied)]


@learner_mutation("learner-replays-log", "a new learner gets the whole log instead of a snapshot")
def _learner_replays_log() -> list[Patch]:
    def needs_snapshot(state: ServerState, peer: str, progress: Progress) -> bool:
        return progress.next_index <= state.log.base.index

    return [(install_snapshot, "needs_snapshot", needs_snapshot)]
