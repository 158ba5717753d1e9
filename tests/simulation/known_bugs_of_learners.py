"""Known bugs of temporary learners (tests.simulation.mutations)."""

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


@learner_mutation("silent-member-removed", "a permanent learner is removed for its silence, like a temporary one")
def _silent_member_removed() -> list[Patch]:
    original = temporary_learners.advance

    def advance(state: ServerState, now: float) -> None:
        for peer in state.configuration.learners:
            if temporary_learners._may_append_batch(state) and now >= temporary_learners._removal_deadline(state, peer):
                membership._append(state, state.configuration.without(peer), now)
        original(state, now)

    return [(temporary_learners, "advance", advance)]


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


@learner_mutation("removal-forgets-lease", "commits do not wait for a removed learner's lease", fault="isolate-reader")
def _removal_forgets_lease() -> list[Patch]:
    original = temporary_learners.advance

    def advance(state: ServerState, now: float) -> None:
        original(state, now)
        leases = state.as_leader.granted_leases
        state.as_leader.granted_leases = {key: lease for key, lease in leases.items() if key[0] in state.progress}

    return [(temporary_learners, "advance", advance)]


# Batches


@learner_mutation("joins-not-batched", "a batch follows as soon as the last one is committed")
def _joins_not_batched() -> list[Patch]:
    original = temporary_learners.advance

    def advance(state: ServerState, now: float) -> None:
        next_batch_at = state.as_leader.next_batch_at
        original(state, now)
        state.as_leader.next_batch_at = next_batch_at

    return [(temporary_learners, "advance", advance)]


@learner_mutation("batch-during-change", "a batch is appended while the voters are changing")
def _batch_during_change() -> list[Patch]:
    def may_append_batch(state: ServerState) -> bool:
        return membership.can_append(state) and not state.as_leader.transfer_to

    return [(temporary_learners, "_may_append_batch", may_append_batch)]


@learner_mutation("batch-during-transfer", "a batch is appended while leadership is being transferred")
def _batch_during_transfer() -> list[Patch]:
    def may_append_batch(state: ServerState) -> bool:
        return membership.can_append(state) and not state.configuration.goal_voters

    return [(temporary_learners, "_may_append_batch", may_append_batch)]


@learner_mutation("batch-before-commit", "a batch is appended before the last configuration is committed")
def _batch_before_commit() -> list[Patch]:
    def may_append_batch(state: ServerState) -> bool:
        return not (state.configuration.goal_voters or state.as_leader.transfer_to)

    return [(temporary_learners, "_may_append_batch", may_append_batch)]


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


@learner_mutation("responding-learner-replaced", "a learner gets another address while the old one still responds")
def _responding_learner_replaced() -> list[Patch]:
    def request_join(state: ServerState, node_id: str, server: Server, cluster_id: str, now: float) -> None:
        with patched(temporary_learners, "is_silent", lambda state, peer, now: True):
            temporary_learners.request_join(state, node_id, server, cluster_id, now)

    return [(Raft, "request_join", request_join)]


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
