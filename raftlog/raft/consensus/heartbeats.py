"""The rules that AppendEntries and InstallSnapshot share, because both serve as heartbeats (paper §5.2).

A leader sends one or the other to each follower, and both belong to a round (rounds.py). Every response, whether a
success or a refusal, reports the follower's state.

The caller logs a ProtocolViolation with the remedy, and drops the message.
"""

from math import inf

from raftlog.exceptions.consensus import ProtocolViolation
from raftlog.raft.consensus import clocks, primary, read_leases, reads, recovery, roles, timeout_now
from raftlog.raft.consensus.configuration import Server
from raftlog.raft.consensus.events import IncarnationMismatch
from raftlog.raft.consensus.leases import count_promise
from raftlog.raft.consensus.messages import AppendEntriesResponse, Heartbeat, HeartbeatResponse
from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.request_vote import has_recorded_incarnation
from raftlog.raft.consensus.rounds import begin_round, count_acknowledged_round, forget_rounds_before, quorum_round
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.state import Role
from raftlog.raft.consensus.timing import hear_leader

# The leader


def is_heartbeat_due(state: ServerState, peer: str, now: float) -> bool:
    """Return whether a follower is due a message that it must answer.

    The reason may be the heartbeat timer, the end of its lease, or a round that a read waits for.
    """
    progress, leadership = state.progress[peer], state.as_leader
    if now >= progress.last_sent_at + state.settings.heartbeat_interval:
        return True
    if read_leases.is_revocation_due(state, progress):
        return True
    return progress.sent_round < leadership.read_round and peer in leadership.read_quorum


def commit_notice_deadline(state: ServerState, progress: Progress) -> float:
    """Return the time at which to send a newer commit_index to a follower that has every entry.

    The result is inf if the follower knows the newest.

    The notice is due immediately if callers on the follower are waiting for the index. Otherwise the notice waits for
    commit_delay, because new entries may carry the index along. The delay starts at the commit instead of at the last
    message, because the callers that a commit releases often propose again immediately.
    """
    news = min(primary.released_index(state), progress.match_index)
    if progress.next_index <= state.log.last_index or progress.sent_commit >= news:
        return inf
    if progress.sent_commit < progress.awaited_index:
        return -inf
    return state.as_leader.committed_at + state.settings.commit_delay


def join_round(state: ServerState, progress: Progress, now: float) -> None:
    """Assign an outgoing message to the newest round, first starting a new round if one is due."""
    leadership = state.as_leader
    if now >= leadership.round_began_at + state.settings.heartbeat_interval:
        begin_round(state, now)
        reads.attach_to_round(state)
    progress.on_sent(leadership.round, now)


def member(state: ServerState, peer: str) -> Server:
    """Return the Server record of a peer that this leader sends the log to, even if that peer is leaving."""
    return state.configuration.find(peer) or state.as_leader.leaving[peer]


def process_response(state: ServerState, message: HeartbeatResponse, now: float) -> Progress | None:
    """Act on the fields that all responses share. This may end the term, count a lease promise or confirm reads.

    Return the sender's Progress, or None if the caller must ignore the rest of the response.
    """
    if not has_recorded_incarnation(state, message.sender, message.incarnation):
        return None
    if message.term > state.current_term:
        roles.learn_term(state, message, now)
        return None
    progress = state.progress.get(message.sender)
    if message.term < state.current_term or progress is None or recovery.notice(state, progress, message, now):
        return None
    _record_follower_state(state, progress, message, now)
    _count_acknowledgement(state, progress, message, now)
    return progress


def _record_follower_state(state: ServerState, progress: Progress, message: HeartbeatResponse, now: float) -> None:
    """Record what the follower reports about its log, its clock and whether it may lead."""
    progress.heard_at = now
    progress.last_log_index = message.last_log_index
    progress.applied_index = message.applied_index
    asked_at = progress.time_answer(message.round, now)
    if asked_at is not None and message.clock:
        clocks.learn_clock(state.as_leader.clocks, message.sender, message.clock, asked_at, now)
        clocks.check_clocks(state, now)
    if message.may_lead != progress.may_lead or now - progress.acked_at >= state.timeout_for(progress):
        progress.may_lead, progress.ready_since = message.may_lead, now  # restarts the stabilization period
    if not message.may_lead and state.as_leader.transfer_to == message.sender:
        timeout_now.give_up_transfer(state, now, refused=True)


def _count_acknowledgement(state: ServerState, progress: Progress, message: HeartbeatResponse, now: float) -> None:
    """Count the response towards the leader's lease, and towards the quorum of its round, for which reads wait."""
    if isinstance(message, AppendEntriesResponse) and message.vote_hold > 0:
        count_promise(state, progress, message.round, message.vote_hold)
    if progress.acked_round < message.round <= state.as_leader.round:
        count_acknowledged_round(state, progress, message.round)
        reads.confirm_reads(state, now)
        forget_rounds_before(state, quorum_round(state))


# The follower


def is_for_another_incarnation(state: ServerState, message: Heartbeat) -> bool:
    """Return whether the message is meant for an earlier data directory of this server (rule: first election).

    The response tells the leader of the mismatch.
    """
    if message.recipient_incarnation in ("", state.incarnation):
        return False
    if state.node_id not in state.mismatches:
        state.mismatches.add(state.node_id)
        state.events.append(
            IncarnationMismatch(state.current_term, state.node_id, message.recipient_incarnation, state.incarnation)
        )
    return True


def follow(state: ServerState, message: Heartbeat, now: float) -> None:
    """Handle a message from the leader of this term or a newer one."""
    if message.term == state.current_term and state.leader_id not in ("", message.sender):
        raise ProtocolViolation(
            f"{message.sender} sends {type(message).__name__} as the leader of term {message.term}, but "
            f"{state.leader_id} leads that term: a term has one leader (§5.2)"
        )
    # §5.2: "If the leader's term is at least as large as the candidate's current term, then the candidate recognizes
    # the leader as legitimate". It "returns to follower state".
    if message.term > state.current_term or state.role is not Role.FOLLOWER or not state.leader_id:
        roles.become_follower(
            state, message.term, message.sender, now, f"{message.sender} leads the newer term {message.term}"
        )
    if message.recovery_id:
        recovery.learn(state, message, now)
    hear_leader(state, now)


def answered_round(state: ServerState, message: Heartbeat) -> int:
    """Return the round to report in the response, or 0 if the message is from an older term.

    The sender may have been reelected since then, which restarts the sender's round numbers.
    """
    return message.round if message.term == state.current_term else 0
