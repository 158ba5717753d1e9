"""The status of a node and its peers, for `raft status`, the admin and metrics."""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from raftlog.apply.state_machine import DatabaseStateMachine
from raftlog.operations.recovery.cluster_ids import DRILL_NOTICE, is_drill
from raftlog.operations.status.report import MemberStatus, NodeStatus, TemporaryLearnerStatus, WithheldLease
from raftlog.operations.status.sections import ConfigurationStatus, ThreadStatus, WriteLockRequest, WriteLockStatus
from raftlog.raft.consensus.configuration import Configuration
from raftlog.raft.consensus.progress import Progress, ProgressState
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.read_leases import follower_lease_state, holds_lease, own_lease_state
from raftlog.raft.consensus.state import LeaseState, Role
from raftlog.raft.coordinator.lock_table import LockRequest
from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.peer import Peer
from raftlog.raft.server.problems import Problem, ProblemCode, WarningCode
from raftlog.raft.server.server import RaftServer
from raftlog.raft.server.threads import NodeThread

HOUR = 3600.0  # seconds


def node_status(server: RaftServer, threads: Iterable[NodeThread] = ()) -> NodeStatus:
    """Return the status without the fields of the process and the components. Acquires the monitor."""
    state, machine, peers = server.state, server.machine, server.peers
    with state.monitor:
        raft = state.raft
        now = state.monitor.monotonic()
        members = {node_id: _member(state, peers, node_id, now) for node_id in sorted(raft.configuration.servers)}
        status = NodeStatus(
            node_id=raft.node_id,
            cluster_id=raft.configuration.cluster_id,
            incarnation=raft.incarnation,
            role=raft.role.name.lower(),
            current_term=raft.current_term,
            voted_for=raft.voted_for,
            leader_id=raft.leader_id,
            ineligible=raft.ineligible,
            commit_index=raft.commit_index,
            last_applied=raft.last_applied,
            last_index=raft.log.last_index,
            stable_index=raft.log.stable_index,
            first_index=raft.log.first_index,
            configuration_index=raft.configuration_index,
            configuration=ConfigurationStatus.of(raft.configuration),
            configuration_committed=raft.configuration_index <= raft.commit_index,
            log_time=raft.log.last_log_time,
            log_time_ahead=raft.log_time_ahead / 1_000_000,
            timeout_extension=round(raft.extension.at(now), 3),
            elections=dict(Counter(cause.value for at, cause in raft.elections if now - at < HOUR)),
            protocol_violations=state.violations,
            waiting_proposals=len(state.proposals),
            has_read_lease=holds_lease(raft, now),
            write_lock=_write_lock(state, now),
            members=members,
            temporary_learners=_temporary_learners(raft, now),
            is_temporary=raft.is_temporary,
        )
        history = raft.log.configurations.copy()  # temporary learners make it too long to search inside the monitor
        problems = list(_problems(state))
    if isinstance(machine, DatabaseStateMachine):
        problems += [replace(each, text=f"apply: {each}") for each in (machine.problem, machine.waits_for()) if each]
        status.database = machine.release
    status.problems = problems
    status.former_members = former_members([configuration for _, configuration in history])
    if is_drill(status.cluster_id):
        status.warnings.append(Problem(WarningCode.DRILL, DRILL_NOTICE))
    status.threads = {
        thread.name: ThreadStatus(
            doing=thread.doing,
            seconds=round(max(0.0, now - thread.since), 3),
            busy=round(thread.busy, 3),
        )
        for thread in threads
    }
    return status


def _problems(state: ConsensusState) -> Iterator[Problem]:
    """Yield the problems of the node's disk, log and Raft state. The caller must hold the monitor."""
    raft = state.raft
    if state.disk_full:
        yield Problem(ProblemCode.DISK_FULL, f"the disk is full: {state.disk_full}")
    if state.disk_stalled:
        yield Problem(ProblemCode.DISK_STALLED, state.disk_stalled)
    if damaged := state.reasons_not_to_lead["damaged"]:
        yield Problem(ProblemCode.LOG_DAMAGED, f"{damaged}. Stop this node, and run `manage.py raft repair`")
    if raft.recovery_id:
        yield Problem(ProblemCode.REPAIRING, describe_recovery(raft))
    if state.not_serving:
        yield state.not_serving
    if not raft.leader_id:
        yield Problem(ProblemCode.NO_LEADER, "no leader is known")
    if raft.lacks_database:
        yield Problem(
            ProblemCode.SNAPSHOT_NEEDED,
            f"the database has applied entry {raft.last_applied}, and the log begins after entry "
            f"{raft.log.base.index}: a snapshot is needed",
        )


def former_members(history: list[Configuration]) -> dict[str, MemberStatus]:
    """Return the last known state of members removed since the log's base.

    An interrupted `raft replace` needs that state.
    """
    return {
        node_id: MemberStatus(voter=node_id in {*past.all_voters, *past.goal_voters}, priority=server.priority)
        for past in history
        for node_id, server in past.servers.items()
        if node_id not in history[-1].servers
    }


def describe_recovery(raft: Raft) -> str:
    """Describe the state of a node whose data directory was repaired. The caller must hold the monitor."""
    barrier = raft.recovery_index if raft.recovery_term == raft.current_term else 0
    until = f"entry {barrier} is here and committed" if barrier else "a leader has reported which entries it lacks"
    return f"repairing: does not vote or count until {until} (its log ends at {raft.log.last_index})"


def _write_lock(state: ConsensusState, now: float) -> WriteLockStatus:
    """Describe the cluster's write lock, whose holder only the leader knows. The caller must hold the monitor."""
    write_locks = state.coordinator.locks
    holder = write_locks.holder

    def described(queued: LockRequest) -> WriteLockRequest:
        return WriteLockRequest(
            node=queued.node_id,
            program=queued.claim.owner,
            schema_lock=queued.claim.is_schema_lock,
            seconds=round(now - queued.since, 3),
        )

    return WriteLockStatus(
        holder=described(holder) if holder else None,
        waiting=list(map(described, write_locks.waiting)),
        held_back=sum(len(each.payloads) for each in write_locks.held_back),
    )


def _temporary_learners(raft: Raft, now: float) -> dict[str, TemporaryLearnerStatus]:
    """Return the status of each temporary learner, by node ID. The caller must hold the monitor."""
    learners = {}
    for node_id, server in sorted(raft.configuration.temporary_learners.items()):
        learners[node_id] = status = TemporaryLearnerStatus(address=server.address)
        if (progress := raft.progress.get(node_id)) is not None:
            status.is_silent = raft.is_silent_learner(node_id, now)
            status.is_fetching_snapshot = progress.state is ProgressState.SNAPSHOT
            status.lag = max(raft.commit_index - progress.applied_index, 0)
    return learners


def _missing_entries(raft: Raft, progress: Progress) -> int | None:
    """Return how many of the leader's entries a follower lacks, or None if that is unknown.

    A new leader starts with a match_index of 0, and so cannot tell until the follower has responded.
    """
    is_known = progress.match_index > 0 or progress.acked_round > 0
    return raft.log.last_index - progress.match_index if is_known else None


def _member(state: ConsensusState, peers: Mapping[str, Peer], node_id: str, now: float) -> MemberStatus:
    """Describe one member as this node sees it. The caller must hold the monitor."""
    raft = state.raft
    server = raft.configuration.servers[node_id]
    is_own = node_id == raft.node_id
    progress = raft.progress.get(node_id) if raft.role is Role.LEADER else None
    # Followers only respond to the leader, and never send the leader requests.
    heard_at = max(state.arrivals.get(node_id, -math.inf), progress.acked_at if progress else -math.inf)
    clock_errors = raft.leadership.clock_errors if raft.leadership else {}
    wrong_clocks = raft.leadership.wrong_clocks if raft.leadership else ()
    lease = withheld = None
    if is_own:
        lease = own_lease_state(raft, now)
    elif progress:
        lease = follower_lease_state(raft, node_id, now)
        if lease is LeaseState.SLOW:
            withheld = WithheldLease(progress.delays.withheld_because, round(progress.delays.withheld_until - now, 1))
    return MemberStatus(
        address=server.address,
        incarnation=server.incarnation,
        priority=server.priority,
        may_lead=raft.may_lead if is_own else progress.may_lead if progress else None,
        voter=raft.configuration.is_voter(node_id),
        learner=node_id in raft.configuration.learners,
        connected=is_own or (node_id in peers and peers[node_id].connected),
        is_silent=node_id in peers and peers[node_id].is_silent,
        last_error=peers[node_id].last_error if node_id in peers else "",
        last_contact=None if is_own or heard_at == -math.inf else round(now - heard_at, 3),
        round_trip=round(progress.round_trip, 6) if progress and progress.round_trip is not None else None,
        clock_error=clock_errors[node_id] / 1_000_000 if node_id in clock_errors else None,
        has_wrong_clock=node_id in clock_errors and node_id in wrong_clocks,
        match_index=progress.match_index if progress else None,
        next_index=progress.next_index if progress else None,
        lag=_missing_entries(raft, progress) if progress else None,
        lease=lease.value if lease else "",
        lease_withheld=withheld,
    )
