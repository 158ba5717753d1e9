"""Read leases for every host (quorum leases: Moraru, Andersen and Kaminsky, 2014; rule: read leases).

While a server holds a lease, its log has every entry that is committed anywhere. Its host can therefore tell from that
log alone whether its database is recent enough for a query.

    follower                                  leader
    AppendEntriesResponse, LeaseRequest  ->   remembers when the request arrived
                                         <-   AppendEntries, LeaseGrant: commits now wait for this follower
    holds the lease, counted from its request

Safety conditions:
1. No entry commits before every holder has acknowledged it, in the process that got the lease (commit_limit).
2. A grant comes with the leader's commit index in the log, so the holder has the earlier entries too (grant).
3. A lease ends on the holder's clock before it does on the leader's, because it counts from the request and is shorter.
4. It lies within the leader's own lease (leases.py), and the leader does not help to replace itself meanwhile.
5. All leases end before TimeoutNow is sent, and before a configuration is committed, because the promises behind the
   leader's lease bind only that leader's voters, and not in an election that it has requested.
6. A lease ends early only once its holder has reported that it will accept no earlier grant.

Only the length of a lease depends on clocks, and only reads depend on a lease. A host that wants none, or that delays
commits, gets none, and takes read indexes instead (reads.py).
"""

from __future__ import annotations

from math import inf
from typing import Final

from raftlog.raft.consensus.events import LeaseWithheld
from raftlog.raft.consensus.leases import CLOCK_DRIFT, lease_end
from raftlog.raft.consensus.messages import AppendEntriesResponse, LeaseGrant, LeaseRequest
from raftlog.raft.consensus.progress import Progress, ProgressState
from raftlog.raft.consensus.server_state import GrantedLease, ServerState

# A holder loses its lease if it delays the average commit by more than these seconds plus the shortest round trip.
# That rises when all hosts are overloaded, which is the worst time to make each query ask the leader.
MAX_DELAY: Final = 0.025
DELAY_GAIN: Final = 1 / 32  # the weight of the newest delay in that average
MAX_BACKOFF_DOUBLINGS: Final = 8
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
    """When this server's lease ends, or -inf if it has none."""
    return state.lease_until if _can_hold(state) else -inf


def last_possible_commit(state: ServerState) -> int:
    """The last entry that any host may have applied, as long as this server holds a lease."""
    return state.log.last_index if state.leadership is None else state.commit_index


def leased_read_index(state: ServerState, now: float) -> int:
    """A read index that needs no message, or 0. `now` must be read after the read was requested."""
    is_known = holds_lease(state, now) and state.commit_index >= last_possible_commit(state)
    return state.commit_index if is_known else 0


def build_request(state: ServerState) -> LeaseRequest | None:
    """The part of a response to the leader that concerns leases, or None if this process has never wanted one."""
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
    """Whether a transfer or a configuration is waiting for all leases to end."""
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
    settings = state.settings
    if now + settings.vote_hold * (1 - CLOCK_DRIFT) > state.lease_until + settings.heartbeat_interval / 2:
        state.lease_until = _reserve_until(state, now, now)


def grant(state: ServerState, peer: str, progress: Progress, last_index: int, now: float) -> LeaseGrant | None:
    """Return the grant for an AppendEntries that ends at `last_index`, and count it as sent."""
    request, granted = progress.lease_request, state.as_leader.granted_leases
    if request is None:
        return None
    lease = granted.get((peer, request.run_id))
    is_due = request.is_wanted and last_index >= state.commit_index and _keeps_up(state, peer, progress, lease, now)
    until = _reserve_until(state, progress.lease_requested_at, now) if is_due else -inf
    if until <= now:
        return None
    if lease is None:
        lease = granted[peer, request.run_id] = GrantedLease(progress.lease_match_index)
    lease.number, lease.until = max(lease.number, request.number), max(lease.until, until)
    progress.is_granted_lease, progress.is_spare = True, False
    seconds = (until - progress.lease_requested_at) * (1 - CLOCK_DRIFT)
    return LeaseGrant(request.run_id, request.number, request.requested_at, seconds)


def _keeps_up(state: ServerState, peer: str, progress: Progress, lease: GrantedLease | None, now: float) -> bool:
    if peer not in state.configuration.servers or progress.state is not ProgressState.REPLICATE:
        return False
    if progress.recovery_id or now < progress.lease_withheld_until:
        return False
    if lease is not None and _is_stuck(state, lease, now):
        return False
    return state.commit_index - progress.match_index <= MAX_LAG


def is_revocation_due(state: ServerState, progress: Progress) -> bool:
    """Whether a follower must hear at once that its lease has to end."""
    return progress.is_granted_lease and must_end_leases(state)


def receive_request(state: ServerState, progress: Progress, message: AppendEntriesResponse, now: float) -> bool:
    """Note what a follower's response says about leases. Returns whether commit_limit() may have risen."""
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
        if lease.match_index >= lease.awaited_index:
            _count_delay(state, message.sender, lease, now)
    if lease.number < request.released_below:
        _end(state, key, now)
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
        if not lease.awaited_index and majority_index > max(lease.match_index, state.commit_index):
            lease.awaited_index, lease.awaited_since = majority_index, now
    return limit


def expire_leases(state: ServerState, now: float) -> None:
    for key in [key for key, lease in state.as_leader.granted_leases.items() if lease.until <= now]:
        _end(state, key, now)


def last_expiry(state: ServerState) -> float:
    """When the last lease of a follower ends, unless it is renewed or released. -inf: there is none."""
    return max((lease.until for lease in state.as_leader.granted_leases.values()), default=-inf)


def next_expiry(state: ServerState) -> float:
    """When a leader needs a tick() because a lease ends, or inf."""
    if state.leadership is None:
        return inf
    return min((lease.until for lease in state.leadership.granted_leases.values()), default=inf)


def _end(state: ServerState, key: tuple[str, int], now: float) -> None:
    lease = state.as_leader.granted_leases.pop(key)
    if lease.awaited_index:
        _count_delay(state, key[0], lease, now)


# The leader: slow holders


def _is_stuck(state: ServerState, lease: GrantedLease, now: float) -> bool:
    return bool(lease.awaited_index) and now - lease.awaited_since > state.settings.vote_hold / 2


def _count_delay(state: ServerState, peer: str, lease: GrantedLease, now: float) -> None:
    """Commits no longer wait for this holder. If it was slow, withhold its lease, for longer each time in a row."""
    is_stuck = _is_stuck(state, lease, now)
    delay = now - lease.awaited_since if lease.awaited_index else 0.0
    lease.awaited_index = 0
    progress = state.progress.get(peer)
    if progress is None or now < progress.lease_withheld_until:
        return
    progress.commit_delay += DELAY_GAIN * (delay - progress.commit_delay)
    limit = MAX_DELAY + min(each.round_trip or 0.0 for each in state.progress.values())
    if is_stuck or progress.commit_delay > limit:
        _withhold(state, peer, progress, delay, now)
        progress.commit_delay = limit / 2


def _withhold(state: ServerState, peer: str, progress: Progress, delay: float, now: float) -> None:
    """The pause doubles unless the holder has kept up for twice as long as the last one."""
    first, last = 2 * state.settings.vote_hold, progress.lease_withheld_for
    is_repeated = now < progress.lease_withheld_until + 2 * last
    seconds = min(2 * last, first * (1 << MAX_BACKOFF_DOUBLINGS)) if is_repeated else first
    progress.lease_withheld_until, progress.lease_withheld_for = now + seconds, seconds
    state.events.append(LeaseWithheld(state.current_term, peer, delay, seconds))
