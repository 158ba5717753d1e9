"""Elections: RequestVote (paper §5.2, §5.4.1) and pre-vote (dissertation §9.6), for the candidate and the voter.

An empty recipient_incarnation marks the first election of a cluster (rule: first election). That election needs the
vote of every first member, and each must state an empty log and its incarnation. Any other empty server never
campaigns. Such a server votes only if the candidate's configuration records the server's incarnation.
"""

from math import inf

from raftlog.raft.consensus import delays, removal, roles, timing
from raftlog.raft.consensus.clocks import learn_clock, own_clock
from raftlog.raft.consensus.events import ElectionLost, IncarnationMismatch, VoteGranted
from raftlog.raft.consensus.leases import holds_votes
from raftlog.raft.consensus.messages import RequestVote, RequestVoteResponse
from raftlog.raft.consensus.quorum import VoteResult, unanimous_result, vote_result
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.state import Role
from raftlog.raft.consensus.timing import hears_leader, may_campaign, reset_election_deadline, retry_election_soon

# The candidate


def start_pre_vote(state: ServerState, now: float, reason: str) -> None:
    """Ask whether an election could be won, because the election deadline has passed (dissertation §9.6)."""
    if not may_campaign(state):
        reset_election_deadline(state, now)
        return
    if holds_votes(state, now):
        state.election_deadline = state.votes_held_until + timing.short_wait(state)
        return
    roles.become_pre_candidate(state, now, reason)
    state.as_candidate.votes[state.node_id] = True
    _decide(state, now)


def start_election(state: ServerState, now: float, *, leadership_transfer: bool = False) -> None:
    """Become a candidate in a new term (§5.2).

    next_message() returns no requests until the new term and this server's own vote are saved.
    """
    roles.become_candidate(state, now, leadership_transfer=leadership_transfer)
    state.as_candidate.incarnations[state.node_id] = state.incarnation


def count_own_vote(state: ServerState, now: float) -> None:
    """Count a candidate's vote for itself, now that its hard state is saved."""
    if state.role is Role.CANDIDATE and state.voted_for == state.node_id:
        state.as_candidate.votes[state.node_id] = True
        _decide(state, now)


def build_request_vote(state: ServerState, peer: str, now: float) -> RequestVote | None:
    """Return the request for `peer`, or None if it is not a voter, has responded, or was asked recently."""
    candidacy = state.as_candidate
    if now < request_vote_deadline(state, peer):
        return None
    candidacy.asked_at[peer] = now
    pre_vote = state.role is Role.PRE_CANDIDATE
    return RequestVote(
        term=state.current_term + 1 if pre_vote else state.current_term,
        sender=state.node_id,
        recipient=peer,
        last_log_index=state.log.last_index,
        last_log_term=state.log.last_term,
        pre_vote=pre_vote,
        leadership_transfer=candidacy.leadership_transfer,
        recipient_incarnation="" if candidacy.is_first_election else state.configuration.servers[peer].incarnation,
    )


def request_vote_deadline(state: ServerState, peer: str) -> float:
    """Return the time at which to ask `peer` for its vote, or to ask again. The result is inf if that is not needed."""
    candidacy = state.as_candidate
    if peer == state.node_id or peer in candidacy.votes or not state.configuration.is_voter(peer):
        return inf
    return candidacy.asked_at.get(peer, -inf) + state.settings.heartbeat_interval


def on_request_vote_response(state: ServerState, message: RequestVoteResponse, now: float) -> None:
    """Count a server's vote (§5.2), or end the candidacy if its response has a higher term (§5.1)."""
    removal.learn_removal(state, message.removed_index, now)
    is_first_election = state.candidacy.is_first_election if state.candidacy is not None else state.log.is_empty
    if not is_first_election and not has_recorded_incarnation(state, message.sender, message.incarnation):
        return
    proposed_term = state.current_term + 1 if message.pre_vote else state.current_term
    if message.vote_granted:
        if message.term != proposed_term:
            return
    elif message.term > state.current_term:
        roles.learn_term(state, message, now)
        return
    if state.role is not (Role.PRE_CANDIDATE if message.pre_vote else Role.CANDIDATE):
        return
    if message.pre_vote or message.term == state.current_term:
        _count_vote(state, message, now)
        _decide(state, now)


def _count_vote(state: ServerState, message: RequestVoteResponse, now: float) -> None:
    candidacy = state.as_candidate
    learn_clock(candidacy.clocks, message.sender, message.clock, candidacy.began_at, now)
    granted = message.vote_granted
    if candidacy.is_first_election:
        granted = granted and message.log_is_empty
        if granted:
            candidacy.incarnations[message.sender] = message.incarnation
    candidacy.votes[message.sender] = granted or candidacy.votes.get(message.sender, False)
    if not granted:
        candidacy.reasons.append(f"{message.sender}: {message.reason or 'its log is not empty'}")
        if not message.pre_vote:
            # The voters that have not answered may be down, like the old leader.
            retry_election_soon(state, candidacy.began_at, now)


def _decide(state: ServerState, now: float) -> None:
    """Act on the votes so far, if they decide the election or pre-vote.

    §5.2: "A candidate wins an election if it receives votes from a majority of the servers".
    """
    candidacy = state.as_candidate
    pre_vote = state.role is Role.PRE_CANDIDATE
    count = unanimous_result if candidacy.is_first_election else vote_result
    result = count(state.configuration, candidacy.votes)
    if result is VoteResult.PENDING:
        return
    if result is VoteResult.LOST:
        state.events.append(ElectionLost(state.current_term, pre_vote, tuple(candidacy.reasons)))
        roles.become_follower(state, state.current_term, "", now)
        if not pre_vote:
            retry_election_soon(state, candidacy.began_at, now)
    elif not pre_vote:
        roles.become_leader(state, now)
    else:
        if len(state.configuration.all_voters) > 1:
            delays.record_election(state, now)
        start_election(state, now)


def has_recorded_incarnation(state: ServerState, peer: str, incarnation: str) -> bool:
    """Return whether the configuration records this incarnation of `peer`.

    No other incarnation counts (rule: first election).
    """
    server = state.configuration.find(peer)
    if server is None and state.leadership is not None:
        server = state.leadership.leaving.get(peer)
    if server is None:
        return False
    if server.incarnation == incarnation:
        state.mismatches.discard(peer)
        return True
    if server.incarnation and peer not in state.mismatches:
        state.mismatches.add(peer)
        state.events.append(IncarnationMismatch(state.current_term, peer, server.incarnation, incarnation))
    return False


# The voter


def receive_request_vote(state: ServerState, message: RequestVote, now: float) -> None:
    """Grant or refuse a vote or pre-vote, and queue the response.

    This is Figure 2, "RequestVote RPC: Receiver implementation", with guards against servers that should not ask.
    """
    reason = _refusal_in_any_term(state, message, now)
    if not reason:
        if message.term > state.current_term and not message.pre_vote:
            if not message.leadership_transfer:
                delays.record_election(state, now)
            roles.become_follower(state, message.term, "", now, f"{message.sender} campaigns in term {message.term}")
        reason = _refusal(state, message)
        if reason and message.pre_vote:
            timing.confirm_silence(state, now)
    if not reason:
        if message.pre_vote:
            _grant_pre_vote(state, message, now)
        else:
            _grant_vote(state, message, now)
    granted = not reason
    state.replies.append(
        RequestVoteResponse(
            term=message.term if granted else state.current_term,
            sender=state.node_id,
            recipient=message.sender,
            vote_granted=granted,
            pre_vote=message.pre_vote,
            incarnation=state.incarnation,
            log_is_empty=state.log.is_empty,
            reason=reason,
            removed_index=removal.removed_index(state, message.sender),
            clock=own_clock(state),
        )
    )


def _grant_pre_vote(state: ServerState, message: RequestVote, now: float) -> None:
    """Give the sender time for its election, and give up this server's own pre-vote if the sender ranks higher.

    Two servers that begin within one round trip would both win their pre-votes, and then split the vote. A server
    gives way only once in a term, because a rival that cannot receive would ask for ever without winning.
    """
    is_outranked = state.role is Role.PRE_CANDIDATE and _rank(state, message.sender) < _rank(state, state.node_id)
    if is_outranked and state.gave_way_in_term < state.current_term:
        state.gave_way_in_term = state.current_term
        roles.become_follower(state, state.current_term, "", now)
    timing.wait_for_candidate(state, now)


def _rank(state: ServerState, node_id: str) -> tuple[int, str]:
    """Return a key that sorts the servers by falling priority, and then by name."""
    return -state.configuration.priority_of(node_id), node_id


def _grant_vote(state: ServerState, message: RequestVote, now: float) -> None:
    if state.voted_for != message.sender:
        state.voted_for, state.voted_at = message.sender, now
        state.events.append(VoteGranted(state.current_term, message.sender))
    reset_election_deadline(state, now)


def _refusal_in_any_term(state: ServerState, message: RequestVote, now: float) -> str:
    """Return the reason to refuse the request regardless of its term, or "" if there is none."""
    if state.recovery_id:
        return "its disk lost acknowledged data; it does not vote until it has recovered"
    if message.recipient_incarnation:
        if message.recipient_incarnation != state.incarnation:
            return f"asked incarnation {message.recipient_incarnation}, this is {state.incarnation}"
    elif reason := _refusal_of_first_election(state, message):
        return reason
    # Dissertation §4.2.3: a server that gets a request "within the minimum election timeout of hearing from a current
    # leader" does not "grant its vote". Nor does it "update its term".
    if not message.leadership_transfer and hears_leader(state, now):
        if not state.leader_id:
            return f"may still be bound by a lease of the leader of term {state.current_term}"
        return f"hears the leader {state.leader_id} of term {state.current_term}"
    # A server with a fast disk times out while the others are still saving their votes, and would depose each winner.
    is_rival = message.pre_vote and not state.leader_id and state.voted_for not in ("", message.sender)
    if is_rival and now < state.voted_at + state.extension.for_slow_disks(now) / 2:
        return f"waits for the election of {state.voted_for} in term {state.current_term}"
    return ""


def _refusal_of_first_election(state: ServerState, message: RequestVote) -> str:
    if not state.log.is_empty:
        return f"the cluster is formed already, the log here ends at {state.log.last_index}"
    members = state.first_members
    if members is None or not (members.is_voter(state.node_id) and members.is_voter(message.sender)):
        return "its log is empty and the two are not first members of the same cluster: it is waiting to be added"
    if message.last_log_index != 0:
        return f"the candidate's log ends at {message.last_log_index}, a first election is held with empty logs"
    return ""


def _refusal(state: ServerState, message: RequestVote) -> str:
    """Return the reason why Figure 2 refuses the vote, or "" if there is none."""
    # 1. "Reply false if term < currentTerm (§5.1)"
    if message.term < state.current_term:
        return f"term {message.term} is over, this is term {state.current_term}"
    # 2. "If votedFor is null or candidateId, and candidate's log is at least as up-to-date as receiver's log,
    #    grant vote (§5.2, §5.4)"
    if message.term == state.current_term:
        if state.voted_for not in ("", message.sender):
            return f"voted for {state.voted_for} in term {state.current_term}"
        if state.leader_id not in ("", message.sender):
            return f"{state.leader_id} leads term {state.current_term}"
    if not state.log.is_up_to_date(message.last_log_index, message.last_log_term):
        return f"the log here is newer: it ends at {state.log.last_term}:{state.log.last_index}"
    return ""
