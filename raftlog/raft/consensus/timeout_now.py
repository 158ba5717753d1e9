"""Leadership transfer (dissertation §3.10).

The leader stops accepting proposals, ends all read leases, brings the target's log up to date and sends TimeoutNow,
which makes the target start an election immediately. If the target does not take over within an election timeout, the
leader resumes.

A TimeoutNow may arrive at any time in its term, so that term can have no more leases (leases.py). A leader whose
transfer has failed therefore has itself elected for a new term.
"""

from math import inf

from raftlog.raft.consensus.events import TransferAbandoned, TransferStarted
from raftlog.raft.consensus.leases import end_lease
from raftlog.raft.consensus.messages import TimeoutNow
from raftlog.raft.consensus.progress import ProgressState
from raftlog.raft.consensus.read_leases import last_expiry, must_end_leases, release
from raftlog.raft.consensus.request_vote import start_election
from raftlog.raft.consensus.roles import become_follower
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.state import Role
from raftlog.raft.consensus.timing import may_lead


def transfer_leadership(
    state: ServerState, to: str, now: float, reason: str = "", *, for_priority: bool = False
) -> None:
    """Start handing this server's leadership to the voter `to`. Raises NotLeader.

    Raises ValueError if `to` is this server, is not a voter, needs a snapshot, or is ineligible to lead.
    """
    leadership = state.must_lead()
    if to == state.node_id or not state.configuration.is_voter(to):
        others = sorted(state.configuration.all_voters - {state.node_id})
        raise ValueError(f"leadership cannot be handed to {to!r}; the other voters are {others}")
    if not state.progress[to].may_lead:
        raise ValueError(f"{to} reports that it is ineligible to lead; its status shows why")
    if state.progress[to].state is ProgressState.SNAPSHOT:
        raise ValueError(f"{to} needs a snapshot before it can have the log; hand over to another server")
    leadership.transfer_to = to
    release(state)
    # A holder that has died does not release its lease, and the election needs time after the lease has expired.
    # No write is accepted meanwhile, so the target's own delays do not count.
    timeout = state.election_timeout
    leadership.transfer_deadline = max(now + timeout, last_expiry(state) + timeout / 2)
    leadership.transfer_for_priority = for_priority
    leadership.timeout_now_sent = False
    state.events.append(TransferStarted(state.current_term, to, reason))


def build_timeout_now(state: ServerState, peer: str, now: float) -> TimeoutNow | None:
    """Build the TimeoutNow for `peer`, the target of the transfer, or return None if it is not due.

    It is sent once, when that peer has every entry and no lease is left.
    """
    leadership = state.as_leader
    if give_up_transfer(state, now) or leadership.timeout_now_sent:
        return None
    if state.progress[peer].match_index < state.log.last_index or now < last_expiry(state):
        return None
    leadership.timeout_now_sent = True
    end_lease(state)
    return TimeoutNow(state.current_term, state.node_id, peer)


def give_up_transfer(state: ServerState, now: float, *, refused: bool = False) -> bool:
    """End a transfer that takes too long, or that the target refused. Return whether the transfer was ended.

    Dissertation §3.10: "If leadership transfer does not complete after about an election timeout, the prior leader
    aborts the transfer and resumes accepting client requests."
    """
    leadership = state.as_leader
    if not leadership.transfer_to or (now < leadership.transfer_deadline and not refused):
        return False
    why = TransferAbandoned.REFUSED if refused else TransferAbandoned.TOO_LATE
    state.events.append(TransferAbandoned(state.current_term, leadership.transfer_to, why))
    if leadership.transfer_to in state.progress:
        state.progress[leadership.transfer_to].transfers_given_up += 1
    leadership.transfer_to = ""
    leadership.transfer_deadline = inf
    leadership.transfer_for_priority = False
    leadership.timeout_now_sent = False
    if leadership.lease_is_over and state.settings.read_lease:
        # The target may still win its election, or another transfer may follow.
        leadership.reelection_at = now + state.election_timeout
    return True


def reelection_deadline(state: ServerState) -> float:
    """Return the time at which a leader needs a tick() to begin a new term after a failed transfer, or inf."""
    leadership = state.leadership
    if leadership is None or leadership.reelection_at == inf:
        return inf
    is_changing = must_end_leases(state) or state.configuration.goal_voters
    return leadership.reelection_at if may_lead(state) and not is_changing else inf


def stand_for_reelection(state: ServerState, now: float) -> None:
    """Transfer leadership to this server itself. All leases of this term ended before it sent TimeoutNow."""
    become_follower(state, state.current_term, "", now, "read leases need a new term after a failed transfer")
    start_election(state, now, leadership_transfer=True)


def receive_timeout_now(state: ServerState, message: TimeoutNow, now: float) -> None:
    """Start an election without a pre-vote, because the leader of this term wants this server to take over."""
    is_from_leader = message.term == state.current_term and state.leader_id in ("", message.sender)
    if is_from_leader and state.role in (Role.FOLLOWER, Role.PRE_CANDIDATE) and may_lead(state):
        start_election(state, now, leadership_transfer=True)
