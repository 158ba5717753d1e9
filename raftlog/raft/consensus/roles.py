"""Role transitions (paper §5.1, §5.2; Figure 4) and the table of legal ones. Only this module sets a role."""

from math import inf
from typing import Final

from msgspec.structs import replace

from raftlog.raft.consensus import delays, events, read_leases, reads
from raftlog.raft.consensus.configuration import Configuration, Server, encode_configuration
from raftlog.raft.consensus.messages import Message
from raftlog.raft.consensus.no_op import append_no_op, display_time
from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.rounds import recount_quorum
from raftlog.raft.consensus.server_state import Candidacy, Leadership, ServerState
from raftlog.raft.consensus.state import Role
from raftlog.raft.consensus.timing import recheck_candidature, reset_election_deadline

# Figure 4, with pre-candidates. A server becomes a candidate without a pre-vote if the leader asked the server to take
# over.
LEGAL_MOVES: Final = {
    Role.FOLLOWER: frozenset({Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE}),
    Role.PRE_CANDIDATE: frozenset({Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE}),
    Role.CANDIDATE: frozenset({Role.FOLLOWER, Role.PRE_CANDIDATE, Role.LEADER}),
    Role.LEADER: frozenset({Role.FOLLOWER}),
}


class IllegalMove(AssertionError):
    """A role transition that Figure 4 does not allow, which is a bug in raftlog."""


def set_role(state: ServerState, role: Role) -> None:
    if role not in LEGAL_MOVES[state.role]:
        raise IllegalMove(
            f"{state.node_id} cannot become {role.value} from {state.role.value} in term {state.current_term}; "
            "this is a bug in raftlog: please report it with the log of this node"
        )
    state.role = role


def set_term(state: ServerState, term: int) -> None:
    """Enter a newer term, and discard the vote and the pending acknowledgements of the older one."""
    state.current_term = term
    state.voted_for = ""
    state.acks.clear()
    state.suspected_at = -inf


def set_leader(state: ServerState, leader_id: str) -> None:
    """Record a change of leader.

    This refuses the reads that wait for the previous leader, and ends the read lease that it has granted.
    """
    reads.refuse_forwarded(state)
    read_leases.receive_grant(state, None)
    state.leader_id = leader_id
    state.stated_epoch = 0
    state.last_heard_at = state.voted_at = -inf


def become_follower(state: ServerState, term: int, leader_id: str, now: float, reason: str = "") -> None:
    """Make this server a follower of `leader_id` in `term`.

    §5.1: "If a server's current term is smaller than the other's, it updates its current term to the larger value".

    Candidates and leaders become followers. `reason` says why a leader steps down.
    """
    was_leader, was_follower = state.role is Role.LEADER, state.role is Role.FOLLOWER
    is_for_transfer = was_leader and term > state.current_term and bool(state.as_leader.transfer_to)
    is_new = term > state.current_term or state.role is not Role.FOLLOWER
    if was_leader:
        if term > state.current_term:
            delays.forget_own_pause(state)
        reads.refuse_all(state)
        state.leadership = None
        state.progress = {}
    if term > state.current_term:
        set_term(state, term)
    set_role(state, Role.FOLLOWER)
    state.candidacy = None
    if is_new or leader_id != state.leader_id:
        set_leader(state, leader_id)
    if was_leader:
        state.events.append(events.SteppedDown(term, reason, is_for_transfer))
    if is_new:
        state.events.append(events.BecameFollower(term, leader_id))
    elif leader_id:
        state.events.append(events.LeaderFound(term, leader_id))
    # A follower that only learns of a newer term keeps its deadline, so that candidates who cannot win do not move the
    # deadline. §5.2 moves the deadline for a leader's message and for a granted vote.
    if leader_id or not was_follower:
        reset_election_deadline(state, now)


def learn_term(state: ServerState, message: Message, now: float) -> None:
    """Become a follower if the message has a newer term.

    §5.1: "If RPC request or response contains term T > currentTerm: set currentTerm = T, convert to follower".
    """
    if message.term > state.current_term:
        become_follower(state, message.term, "", now, f"{message.sender} is in term {message.term}")


def become_pre_candidate(state: ServerState, now: float, reason: str) -> None:
    """Begin a pre-vote, which asks whether an election could be won (dissertation §9.6).

    The term and the vote stay as they are.
    """
    set_role(state, Role.PRE_CANDIDATE)
    set_leader(state, "")
    state.candidacy = Candidacy(now, is_first_election=state.log.is_empty, leadership_transfer=False)
    state.events.append(events.BecamePreCandidate(state.current_term, reason))
    reset_election_deadline(state, now)


def become_candidate(state: ServerState, now: float, *, leadership_transfer: bool) -> None:
    """Enter a new term as a candidate, and vote for this server.

    §5.2: "To begin an election, a follower increments its current term and transitions to candidate state. It then
    votes for itself". The candidate's own vote counts once that vote is durable (count_own_vote).
    """
    set_role(state, Role.CANDIDATE)
    set_leader(state, "")
    set_term(state, state.current_term + 1)
    state.voted_for, state.voted_at = state.node_id, now
    state.candidacy = Candidacy(now, is_first_election=state.log.is_empty, leadership_transfer=leadership_transfer)
    state.events.append(events.BecameCandidate(state.current_term, state.log.last_index, state.log.last_term))
    reset_election_deadline(state, now)


def become_leader(state: ServerState, now: float) -> None:
    """Become the leader, and append a no-op of the new term at once (§5.2; dissertation §6.4).

    In the first election of a cluster, entry 1 is the first configuration, which serves as the no-op.
    """
    candidacy = state.as_candidate
    set_role(state, Role.LEADER)
    first_own_index = state.log.last_index + 1
    state.events.append(events.BecameLeader(state.current_term, state.log.last_index, state.commit_index))
    state.candidacy = None
    state.leader_id = state.node_id
    state.voted_at = -inf
    state.leadership = Leadership(first_own_index, now, candidacy.clocks)
    state.snapshot_offer = None
    state.election_deadline = inf
    if candidacy.is_first_election:
        first = replace(first_configuration(state, candidacy), changed_at=display_time(state, now))
        state.append_own([encode_configuration(first)])
    else:
        append_no_op(state, now)
    refresh_configuration(state, now)


def first_configuration(state: ServerState, candidacy: Candidacy) -> Configuration:
    """Build the configuration for entry 1 of a new cluster (rule: first election).

    It has the new cluster id, and the incarnations that the voters stated.
    """
    members = state.first_members
    assert members is not None
    servers = {
        node_id: Server(server.address, candidacy.incarnations.get(node_id, server.incarnation), server.priority)
        for node_id, server in members.servers.items()
    }
    return Configuration(state.new_cluster_id, servers, members.voters, members.outgoing, members.learners)


def refresh_configuration(state: ServerState, now: float) -> None:
    """Start using the log's newest configuration.

    §6: "a server always uses the latest configuration in its log, regardless of whether the entry is committed".
    """
    index, configuration = state.log.configuration
    if index == 0 and state.log.is_empty and state.first_members is not None:
        configuration = state.first_members
    before = state.configuration
    if index != state.configuration_index or configuration != before:
        state.configuration_index = index
        state.configuration = configuration
        if index:
            state.events.append(events.ConfigurationChanged(state.current_term, index, configuration))
    if state.role is Role.LEADER:
        _refresh_progress(state, before, now)
        recount_quorum(state)
    else:
        recheck_candidature(state, now)


def _refresh_progress(state: ServerState, before: Configuration, now: float) -> None:
    leadership = state.as_leader
    servers, leaving = state.configuration.all_servers, leadership.leaving
    leaving.update({node_id: server for node_id, server in before.servers.items() if node_id in state.progress})
    for node_id in servers.keys() & leaving.keys():
        if leaving.pop(node_id).incarnation != servers[node_id].incarnation:
            del state.progress[node_id]  # a new data directory, without the entries that the old one acknowledged
    if before.temporary_learners == state.configuration.temporary_learners:  # or batches would prolong it for ever
        leadership.leaving_until = now + 2 * state.election_timeout
    for node_id, server in before.temporary_learners.items():
        if servers.get(node_id) != server:  # it was removed, or has joined again from another address
            state.progress.pop(node_id, None)
            leadership.clocks.pop(node_id, None)
    peers = [node_id for node_id in sorted(servers.keys() | leaving.keys()) if node_id != state.node_id]
    # A peer without progress is probed with the newest entry, which is the no-op or the configuration itself.
    state.progress = {peer: state.progress.get(peer) or Progress(state.log.last_index, now) for peer in peers}
    if not state.configuration.is_joint:
        for peer in set(state.configuration.goal_voters) - set(state.configuration.voters):
            state.progress[peer].begin_catching_up(now)
