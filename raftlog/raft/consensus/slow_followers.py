"""Which followers are too slow to hold a read lease (rule: slow holders).

A commit waits for every holder of a lease. A follower's *delay* is the time from when a majority has stored an entry
until that follower has acknowledged the entry too. The leader withholds the lease of a follower that

- delays the average commit, because the follower is distant or its disk is slow; or
- *stalls* repeatedly, which means that the follower delays single commits by far more. An average would hide those
  commits.

Both limits grow with the round trip to a majority. That round trip rises when all hosts are overloaded, which is the
worst time to make each query ask the leader.

The leader keeps measuring while withholding a lease, so no commit has to wait to show that the follower is still slow.
The lease returns only after a whole back-off period within the limits. A follower whose average has been too high must
then keep to half of that limit, so that the lease does not flap.
None of this affects safety. A new leader knows nothing of its predecessor's measurements.
"""

from math import inf
from typing import Final

from raftlog.raft.consensus.events import LeaseWithheld
from raftlog.raft.consensus.progress import Delays, Progress
from raftlog.raft.consensus.quorum import majority_value
from raftlog.raft.consensus.server_state import ServerState

# The limit of the average delay is these seconds plus one round trip to a majority.
MAX_AVERAGE_DELAY: Final = 0.005
AVERAGE_GAIN: Final = 1 / 128  # the weight of the newest delay in that average

# A delay is a stall if it exceeds these seconds plus STALL_ROUND_TRIPS round trips to a majority.
MIN_STALL: Final = 0.05
STALL_ROUND_TRIPS: Final = 4
# A stall is tolerated while the earlier ones add up to less than these seconds, so a single crash costs no lease.
TOLERATED_STALLS: Final = 0.15
STALL_HALF_LIFE: Final = 60.0  # seconds after which a stall counts half

MAX_BACKOFF_DOUBLINGS: Final = 4


def is_withheld(progress: Progress, now: float) -> bool:
    return now < progress.delays.withheld_until


def is_stuck(state: ServerState, progress: Progress, now: float) -> bool:
    """Return whether the follower is in a long stall at this moment.

    The follower's lease is not renewed, so that commits resume.
    """
    delays = progress.delays
    return bool(delays.awaited_index) and now - delays.awaited_since > state.settings.vote_hold / 2


def on_majority(state: ServerState, majority_index: int, now: float) -> None:
    """Start timing the followers that lack the entries up to `majority_index`, which a majority has stored."""
    holders = {peer for peer, _ in state.as_leader.granted_leases}
    for peer, progress in state.progress.items():
        delays, is_holder = progress.delays, peer in holders
        if delays.awaited_index or progress.match_index >= majority_index:
            continue
        if not (is_holder or is_withheld(progress, now)):
            continue
        delays.awaited_index, delays.awaited_since = majority_index, now
        if not is_holder and progress.next_index <= majority_index:
            # The leader holds entries back from a follower for which nobody waits, which is not the follower's delay.
            sent_at = max(now, progress.last_sent_at + state.settings.batch_delay)
            delays.awaited_since = sent_at + _majority_round_trip(state)


def on_acknowledged(state: ServerState, peer: str, progress: Progress, now: float) -> None:
    """Measure a follower's delay after its match_index has risen, and withhold its lease if it is too slow.

    Count the follower's delay, which is 0 if the follower was part of the majority.
    """
    delays = progress.delays
    if progress.match_index < delays.awaited_index:
        return
    delay = max(0.0, now - delays.awaited_since) if delays.awaited_index else 0.0
    delays.awaited_index = 0
    if delay <= MAX_AVERAGE_DELAY / 2:  # within every limit
        delays.average += AVERAGE_GAIN * (delay - delays.average)
        return

    round_trip = _majority_round_trip(state)
    stall_limit = MIN_STALL + STALL_ROUND_TRIPS * round_trip
    average_limit = MAX_AVERAGE_DELAY + round_trip
    delays.is_slow_on_average &= is_withheld(progress, now)
    if delays.is_slow_on_average:
        average_limit /= 2
    delays.average += AVERAGE_GAIN * (min(delay, stall_limit) - delays.average)

    if delay > stall_limit:
        # No commit waits for longer than a lease lasts, however long the follower is away.
        earlier_stalls = _add_stall(delays, min(delay, state.settings.vote_hold), now)
        if earlier_stalls >= TOLERATED_STALLS:
            _withhold(state, peer, progress, f"it has stalled repeatedly, most recently for {delay:.2f} s", now)
            return
    # The average changes only with commits. If commits are rare, the average may describe a fault that has long been
    # fixed.
    if delay > average_limit and delays.average > average_limit:
        reason = f"it acknowledges entries {1000 * delays.average:.0f} ms after the majority on average"
        delays.is_slow_on_average = True
        _withhold(state, peer, progress, reason, now)


def _majority_round_trip(state: ServerState) -> float:
    """Return the smoothed seconds in which a majority answers the leader, or 0 if that is not known yet."""
    negated = {peer: -each.round_trip for peer, each in state.progress.items() if each.round_trip is not None}
    negated[state.node_id] = 0.0
    round_trip = -majority_value(state.configuration, negated, -inf)
    return round_trip if round_trip < inf else 0.0


def _add_stall(delays: Delays, seconds: float, now: float) -> float:
    """Record a stall, and return the seconds for which the earlier stalls still count."""
    earlier_stalls: float = delays.stalled_seconds * 0.5 ** ((now - delays.stalled_at) / STALL_HALF_LIFE)
    delays.stalled_seconds, delays.stalled_at = earlier_stalls + seconds, now
    return earlier_stalls


def _withhold(state: ServerState, peer: str, progress: Progress, reason: str, now: float) -> None:
    """Begin the back-off period, or begin it again.

    The period doubles if the lease is lost soon after being granted again.
    """
    delays, first_backoff = progress.delays, state.settings.lease_backoff
    if not is_withheld(progress, now):
        is_relapse = now < delays.withheld_until + 2 * delays.backoff
        doubled = min(2 * delays.backoff, first_backoff * (1 << MAX_BACKOFF_DOUBLINGS))
        delays.backoff = doubled if is_relapse else first_backoff
        state.events.append(LeaseWithheld(state.current_term, peer, reason, delays.backoff))
    delays.withheld_until, delays.withheld_because = now + delays.backoff, reason
