"""Read leases for every host (quorum leases: Moraru, Andersen and Kaminsky, 2014; rule: read leases).

While a server holds a lease, its log has every entry that is committed anywhere. The server's host can therefore tell
from that log alone whether the database is recent enough for a query.

    follower                                  leader
    AppendEntriesResponse, LeaseRequest  ->   remembers when the request arrived
                                         <-   AppendEntries, LeaseGrant: commits now wait for this follower
    holds the lease, counted from its request

Safety conditions:
1. No entry commits before every holder has acknowledged the entry, in the process that got the lease (commit_limit).
2. A grant comes with the leader's commit index in the log, so the holder has the earlier entries too (grant).
3. A lease ends on the holder's clock earlier than on the leader's, because the holder's lease counts from the request
   and is shorter.
4. A lease lies within the leader's own lease (leases.py), and the leader does not help to replace itself meanwhile.
5. All leases end before TimeoutNow is sent, and before a configuration is committed, because the promises behind the
   leader's lease bind only that leader's voters, and not in an election that the leader has requested.
6. A lease ends early only once its holder has reported that it will accept no earlier grant.

Only the length of a lease depends on clocks, and only reads depend on a lease. A host that wants none, or that delays
commits (slow_followers.py), gets none, and takes read indexes instead (reads.py).
"""

from math import inf
from typing import Final

from raftlog.raft.consensus import slow_followers
from raftlog.raft.consensus.leases import CLOCK_DRIFT, lease_end
from raftlog.raft.consensus.messages import AppendEntriesResponse, LeaseGrant, LeaseRequest
from raftlog.raft.consensus.progress import Progress, ProgressState
from raftlog.raft.consensus.server_state import GrantedLease, ServerState
from raftlog.raft.consensus.state import LeaseState

MAX_LAG: Final = 256  # entries by which a follower may be behind when it gets a lease

# The holder


def want_lease(state: ServerState, is_wanted: bool) -> None:
    """Record whether this host's applications are reading. Commits do not wait for a host on which nobody reads."""
    state.wants_lease = is_wanted and state.settings.read_lease
    if not state.wants_lease:
        release(state)


def release(state: ServerState) -> None:
    """Stop relying on the lease, and on any grant that is still on its way."""
    state.lease_until = -inf
    state.leases_released_below = state.next_lease_request


def _can_hold(state: ServerState) -> bool:
    return state.wants_lease and not (state.has_stopped_serving or state.lacks_database or state.recovery_id)


def holds_lease(state: ServerState, now: float) -> bool:
    return now < lease_expiry(state)


def lease_expiry(state: ServerState) -> float:
    """Return the time at which this server's lease ends, or -inf if it has none."""
    return state.lease_until if _can_hold(state) else -inf


def last_possible_commit(state: ServerState) -> int:
    """Return the last entry that any host may have applied, as long as this server holds a lease."""
    return state.log.last_index if state.leadership is None else state.commit_index


def leased_read_index(state: ServerState, now: float) -> int:
    """Return a read index from this server's lease, without any message, or 0 if the lease cannot provide one.

    `now` must be read after the read was requested.
    """
    is_known = holds_lease(state, now) and state.commit_index >= last_possible_commit(state)
    return state.commit_index if is_known else 0


def build_request(state: ServerState) -> LeaseRequest | None:
    """Build the part of a response to the leader that concerns leases.

    Return None if this process has never wanted a lease.
    """
    is_wanted = _can_hold(state)
    if not (is_wanted or state.next_lease_request):
        return None
    number = state.next_lease_request
    state.next_lease_request += 1
    return LeaseRequest(state.run_id, number, state.latest_now, is_wanted, state.leases_released_below)


def receive_grant(state: ServerState, grant: LeaseGrant | None) -> None:
    """Handle the grant of an AppendEntries whose entries are now in the log. A message without one ends the lease."""
    state.is_granted_lease = grant is not None
    if grant is None:
        release(state)
    elif grant.run_id == state.run_id and grant.number >= state.leases_released_below:
        state.lease_until = max(state.lease_until, grant.requested_at + grant.seconds)


# The leader: granting


def must_end_leases(state: ServerState) -> bool:
    """Return whether a transfer or a configuration is waiting for all leases to end."""
    return bool(state.as_leader.transfer_to) or state.configuration_index > state.commit_index


def _reserve_until(state: ServerState, since: float, now: float) -> float:
    """Return the end of a lease that counts from `since`, and promise not to vote before then. -inf: there is none."""
    until = min(lease_end(state), since + state.settings.vote_hold * (1 - CLOCK_DRIFT))
    if until <= now or must_end_leases(state):
        return -inf
    state.votes_held_until = max(state.votes_held_until, until)
    return until


def renew_own_lease(state: ServerState, now: float) -> None:
    """Extend the lease of the leader's own host, about twice in each heartbeat interval."""
    leadership = state.as_leader
    if now >= min(leadership.renews_own_lease_at, state.lease_until):
        state.lease_until = _reserve_until(state, now, now)
        leadership.renews_own_lease_at = now + state.settings.heartbeat_interval / 2


def grant(state: ServerState, peer: str, progress: Progress, last_index: int, now: float) -> LeaseGrant | None:
    """Return the grant for an AppendEntries that ends at `last_index`, and count the grant as sent."""
    request, granted = progress.lease_request, state.as_leader.granted_leases
    if request is None:
        return None
    is_due = request.is_wanted and last_index >= state.commit_index and _keeps_up(state, peer, progress, now)
    until = _reserve_until(state, progress.lease_requested_at, now) if is_due else -inf
    if until <= now:
        return None
    if (lease := granted.get((peer, request.run_id))) is None:
        lease = granted[peer, request.run_id] = GrantedLease(progress.lease_match_index)
    lease.number, lease.until = max(lease.number, request.number), max(lease.until, until)
    progress.is_granted_lease, progress.is_spare = True, False
    seconds = (until - progress.lease_requested_at) * (1 - CLOCK_DRIFT)
    return LeaseGrant(request.run_id, request.number, request.requested_at, seconds)


def _keeps_up(state: ServerState, peer: str, progress: Progress, now: float) -> bool:
    if not state.configuration.find(peer) or progress.state is not ProgressState.REPLICATE or progress.recovery_id:
        return False
    if slow_followers.is_withheld(progress, now) or slow_followers.is_stuck(state, progress, now):
        return False
    return state.commit_index - progress.match_index <= MAX_LAG


def is_revocation_due(state: ServerState, progress: Progress) -> bool:
    """Return whether a follower must hear at once that its lease has to end."""
    return progress.is_granted_lease and must_end_leases(state)


def receive_request(state: ServerState, progress: Progress, message: AppendEntriesResponse, now: float) -> bool:
    """Note what a follower's response says about leases. Return whether commit_limit() may have risen."""
    request = progress.lease_request = message.lease
    if request is None:
        return False
    progress.lease_requested_at = now
    progress.lease_match_index = message.match_index if message.success else 0
    key = message.sender, request.run_id
    if (lease := state.as_leader.granted_leases.get(key)) is None:
        return False
    has_risen = progress.lease_match_index > lease.match_index
    if has_risen:
        lease.match_index = progress.lease_match_index
    if lease.number < request.released_below:
        del state.as_leader.granted_leases[key]
        return True
    return has_risen


# The leader: waiting for holders


def commit_limit(state: ServerState, majority_index: int, now: float) -> int:
    """Return how much of the log up to `majority_index`, which a majority has stored, the holders have too."""
    expire_leases(state, now)
    granted, limit = state.as_leader.granted_leases, majority_index
    if granted and state.configuration_index > state.commit_index:
        limit = min(limit, state.configuration_index - 1)
    for lease in granted.values():
        limit = min(limit, lease.match_index)
    return limit


def expire_leases(state: ServerState, now: float) -> None:
    granted = state.as_leader.granted_leases
    for key in [key for key, lease in granted.items() if lease.until <= now]:
        del granted[key]


def last_expiry(state: ServerState) -> float:
    """Return the time at which the last lease of a follower ends, unless that lease is renewed or released.

    The result is -inf if there is none.
    """
    return max((lease.until for lease in state.as_leader.granted_leases.values()), default=-inf)


def next_expiry(state: ServerState) -> float:
    """Return the time at which a leader needs a tick() because a lease ends, or inf."""
    if state.leadership is None:
        return inf
    return min((lease.until for lease in state.leadership.granted_leases.values()), default=inf)


# Why a host has no lease, for `raft status`


def own_lease_state(state: ServerState, now: float) -> LeaseState | None:
    """Return the state of this server's lease, or None if only the leader can tell."""
    if holds_lease(state, now):
        return LeaseState.HELD
    if not state.settings.read_lease:
        return LeaseState.DISABLED
    if not state.wants_lease:
        return LeaseState.IDLE
    if not _can_hold(state):
        return LeaseState.BEHIND
    if state.leadership is not None:
        return _why_nobody_has_a_lease(state, now) or LeaseState.SUSPENDED
    return None if state.leader_id else LeaseState.SUSPENDED


def follower_lease_state(state: ServerState, peer: str, now: float) -> LeaseState:
    """Return the state of a follower's lease, as its leader sees it."""
    progress = state.progress[peer]
    if slow_followers.is_withheld(progress, now):
        return LeaseState.SLOW
    if any(holder == peer and now < lease.until for (holder, _), lease in state.as_leader.granted_leases.items()):
        return LeaseState.HELD
    if progress.lease_request is None or not progress.lease_request.is_wanted:
        return LeaseState.IDLE
    return _why_nobody_has_a_lease(state, now) or LeaseState.BEHIND


def _why_nobody_has_a_lease(state: ServerState, now: float) -> LeaseState | None:
    leadership = state.as_leader
    if not state.settings.read_lease:
        return LeaseState.DISABLED
    if must_end_leases(state) or leadership.lease_is_over or state.commit_index < leadership.first_own_index:
        return LeaseState.SUSPENDED
    if now < lease_end(state):
        return None
    # A majority that answers in time, but promises nothing, has leases switched off.
    is_answered = now - leadership.quorum_acked_at < state.settings.vote_hold / 2
    return LeaseState.DISABLED if is_answered else LeaseState.SUSPENDED
