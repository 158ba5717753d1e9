"""Checks how each simulated leader treats temporary learners (rule: temporary learners).

The checks keep their own record of the requests and responses that a leader has received, by that leader's clock.

1. Only an operator changes the permanent members, and no temporary learner becomes one.
2. An operator's change keeps the temporary learners, and is not refused because some have joined or left.
3. A batch has all waiting requests. It comes an election timeout after the last one at the earliest, and two after an
   operator's request. There is none while the voters change or leadership is transferred.
4. A learner is removed only if it has asked to leave, or this leader has heard nothing from it for long enough.
5. A learner joins only its own cluster, and does not take the name of a member or of a learner that still responds.
6. A silent learner does not hold back compaction.
7. A learner starts from a snapshot, which it shares with those that start at about the same time.

safety.py checks that a batch waits for the previous configuration to commit. simulation.py checks that in the end
exactly the running learners are members.
"""

from dataclasses import dataclass, field
from math import inf

from raftlog.raft.consensus.configuration import Configuration, Server
from raftlog.raft.consensus.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
)
from tests.simulation.safety import Violation
lazy from tests.simulation.simulated_node import SimulatedNode
lazy from tests.simulation.simulation import Simulation


@dataclass(slots=True)
class _TermRecord:
    """What one leader has received and done, as of its last step."""

    configuration: Configuration
    configuration_index: int
    heard_at: dict[str, float]  # by learner: the latest of its last response, its joining and the election
    requests: dict[str, Server | None] = field(default_factory=dict)  # since the last batch. None asks to leave
    batch_at: float = -inf
    change_requested_at: float = -inf
    applied_index: int = 0
    # The newest snapshot index that a learner was offered, and when it was first offered.
    offered_index: int = 0
    offered_at: float = -inf


class LearnerChecks:
    """The methods raise Violation. They do nothing on a follower, or in a run without learners."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._terms: dict[int, _TermRecord] = {}
        self._removed: set[str] = set()

    def _record_of(self, node: SimulatedNode) -> _TermRecord | None:
        raft = node.raft
        if not self._simulation.profile.learners or raft.leadership is None:
            return None
        if raft.current_term not in self._terms:
            heard_at = dict.fromkeys(raft.configuration.temporary_learners, node.local_now())
            self._terms[raft.current_term] = _TermRecord(raft.configuration, raft.configuration_index, heard_at)
            self._simulation.counters["elections with learners"] += bool(heard_at)
        return self._terms[raft.current_term]

    def _is_silent(self, node: SimulatedNode, record: _TermRecord, peer: str) -> bool:
        progress = node.raft.progress.get(peer)
        extension = node.raft.extension_for(progress) if progress else 0.0
        return _has_passed(node, self._simulation.profile.silent_after, record.heard_at.get(peer, inf) + extension)

    # What a leader receives

    def received(self, node: SimulatedNode, message: object) -> None:
        record = self._record_of(node)
        if record is None or not isinstance(message, AppendEntriesResponse | InstallSnapshotResponse):
            return
        server = node.raft.configuration.temporary_learners.get(message.sender)
        if server is None or (message.term, message.incarnation) != (node.raft.current_term, server.incarnation):
            return
        if message.round >= node.raft.progress[message.sender].recovery_round:  # an earlier round may be stale
            record.heard_at[message.sender] = node.local_now()

    def join_accepted(self, node: SimulatedNode, node_id: str, server: Server, cluster_id: str) -> None:
        if (record := self._record_of(node)) is None:
            return
        configuration, text = record.configuration, f"{node.node_id} accepts {node_id} at {server.address}"
        if cluster_id != configuration.cluster_id:
            raise Violation("a learner joins only its own cluster", f"{text}, of cluster {cluster_id}")
        known = configuration.find(node_id)
        if known not in (None, server) and not self._is_silent(node, record, node_id):
            raise Violation("a learner takes no name that is in use", f"{text}, in place of {known}")
        if known == server:
            record.requests.pop(node_id, None)
        else:
            record.requests[node_id] = server

    def leave_accepted(self, node: SimulatedNode, node_id: str) -> None:
        if record := self._record_of(node):
            record.requests[node_id] = None

    def change_requested(self, node: SimulatedNode) -> None:
        if record := self._record_of(node):
            record.change_requested_at = node.local_now()

    def current_change_refused(self, node: SimulatedNode, reason: str) -> None:
        """A change that is based on the present permanent members has raised ConcurrentChange."""
        raft = node.raft
        if self._record_of(node) is None or raft.configuration.goal_voters or raft.as_leader.transfer_to:
            return
        if raft.commit_index >= max(raft.configuration_index, raft.as_leader.first_own_index):
            raise Violation("learners do not outdate a change", f"{node.node_id} refuses one: {reason}")

    # What a leader sends

    def sent(self, node: SimulatedNode, peer: str, message: object) -> None:
        raft = node.raft
        if peer not in raft.configuration.temporary_learners or (record := self._record_of(node)) is None:
            return
        if isinstance(message, AppendEntries):
            if message.entries.payloads and message.entries.first_index == 1 and raft.last_applied:
                raise Violation("a learner starts from a snapshot", f"{node.node_id} sends entry 1 to {peer}")
        elif isinstance(message, InstallSnapshot) and message.snapshot_index > record.offered_index:
            is_recent = node.local_now() < record.offered_at + raft.settings.catch_up_timeout
            if is_recent and record.offered_index >= raft.log.base.index:
                text = f"{node.node_id} offers {peer} index {message.snapshot_index}, just after {record.offered_index}"
                raise Violation("learners share a snapshot", text)
            record.offered_index, record.offered_at = message.snapshot_index, node.local_now()

    # What a leader appends and keeps

    def after_step(self, node: SimulatedNode) -> None:
        if (record := self._record_of(node)) is None:
            return
        for index, configuration in node.raft.log.configurations:
            if index > record.configuration_index:
                self._check_configuration(node, record, configuration)
                record.configuration, record.configuration_index = configuration, index
        if node.raft.last_applied != record.applied_index:
            record.applied_index = node.raft.last_applied
            self._check_compaction(node, record)

    def _check_configuration(self, node: SimulatedNode, record: _TermRecord, after: Configuration) -> None:
        before, simulation = record.configuration, self._simulation
        text = f"{node.node_id} appends {after} after {before}"
        if any(simulation.nodes[node_id].is_temporary for node_id in after.servers):
            raise Violation("a temporary learner is not promoted", text)
        if after.permanent_part != before.permanent_part:
            if not before.goal_voters and record.change_requested_at != node.local_now():
                raise Violation("only operators change the permanent members", text)
            if after.temporary_learners != before.temporary_learners:
                raise Violation("a change keeps the learners", text)
            simulation.counters["changes of voters with learners"] += after.is_joint and bool(after.temporary_learners)
        elif after.temporary_learners != before.temporary_learners:
            if not _has_passed(node, 1, record.batch_at):
                raise Violation("one batch in an election timeout", text)
            if before.goal_voters or node.raft.as_leader.transfer_to:
                raise Violation("no batch during a change or a transfer", text)
            if not _has_passed(node, 2, record.change_requested_at):
                raise Violation("batches yield to operators", text)
            self._check_batch(node, record, after.temporary_learners)

    def _check_batch(self, node: SimulatedNode, record: _TermRecord, learners: dict[str, Server]) -> None:
        simulation, now = self._simulation, node.local_now()
        wanted = record.configuration.temporary_learners | record.requests
        for node_id in sorted(wanted.keys() | learners.keys()):
            if node_id not in learners and node_id not in record.requests:
                self._check_removal(node, node_id, record.heard_at[node_id])
            elif learners.get(node_id) != wanted.get(node_id):
                text = f"{node.node_id} records {node_id} as {learners.get(node_id)}, not as {wanted.get(node_id)}"
                raise Violation("a batch has the latest requests", text)
        simulation.counters["learners that joined again"] += len(self._removed & learners.keys())
        self._removed -= learners.keys()
        record.heard_at = {each: now if each in record.requests else record.heard_at[each] for each in learners}
        record.requests, record.batch_at = {}, now

    def _check_removal(self, node: SimulatedNode, node_id: str, heard_at: float) -> None:
        if not _has_passed(node, self._simulation.profile.removed_after, heard_at):
            text = f"{node.node_id} removes {node_id} after {node.local_now() - heard_at:.2f} s"
            raise Violation("only a silent learner is removed", text)
        self._simulation.count("learners removed for silence")
        self._removed.add(node_id)

    def _check_compaction(self, node: SimulatedNode, record: _TermRecord) -> None:
        raft = node.raft
        floor = raft.compaction_floor(node.local_now())
        pulling = [peer for peer, progress in raft.progress.items() if 0 < progress.snapshot_index <= floor]
        if floor < raft.last_applied and all(self._is_silent(node, record, peer) for peer in pulling):
            text = f"{node.node_id} keeps its log from {floor} on for {pulling}"
            raise Violation("compaction waits for no silent learner", text)


def _has_passed(node: SimulatedNode, election_timeouts: int, since: float) -> bool:
    return node.local_now() >= since + election_timeouts * node.raft.settings.election_timeout
