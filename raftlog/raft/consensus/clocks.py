"""Estimate the majority's time, which log time follows, and detect wrong clocks (rule: log time).

Any host's wall clock, including the leader's, may be wrong by seconds or by years. The log therefore uses *the
majority's time*: the latest time that the clocks of a majority of the voters have reached. A minority of wrong clocks
cannot move that time. log_time.py steers log time towards that time.

Votes and heartbeat responses carry the sender's wall clock, so a leader knows the clocks of a majority from the moment
it is elected. The leader stores each clock as an offset from its own monotonic clock, which lets the leader compute
that clock's time later, even while the server is down. The leader's heartbeats carry the majority's time for the next
leader.

A server whose clock is far from the median of the voters' clocks is reported. If that server is the leader, it
transfers leadership to a server with a correct clock (priority.py). If there are only two clocks and they disagree,
neither can be trusted, so both are reported and the leader stays. Clocks have no other effect on votes, entries or
commits.

All times are microseconds, except `now`.
"""

from typing import Final

from raftlog.raft.consensus.durations import describe_clock_error
from raftlog.raft.consensus.events import ClockJudged
from raftlog.raft.consensus.quorum import majority_value
from raftlog.raft.consensus.server_state import PeerClock, ServerState

SECOND: Final = 1_000_000
# A clock that is further than this from the median is considered wrong. NTP is a thousand times more accurate.
MAX_CLOCK_ERROR: Final = 5 * SECOND


def set_wall_clock(state: ServerState, wall: int, now: float) -> None:
    """Record the host's wall clock, in microseconds since the epoch. The clock may go backwards."""
    state.wall_offset = wall - round(now * SECOND)


def own_clock(state: ServerState) -> int:
    """Return this server's wall clock time for an outgoing message, or 0 if the host has not set the clock."""
    return time_at(state.wall_offset, state.latest_now)


def time_at(offset: int, now: float) -> int:
    """Return the time at `now` of a clock that is `offset` ahead of the monotonic clock, or 0 if `offset` is 0."""
    return offset and offset + round(now * SECOND)


def record_majority_time(state: ServerState, time: int, now: float) -> None:
    """Record a leader's estimate of the majority's time, where 0 means unknown."""
    if time:
        state.majority_offset = time - round(now * SECOND)


# The leader


def learn_clock(clocks: dict[str, PeerClock], peer: str, clock: int, asked_at: float, now: float) -> None:
    """Record that `peer`'s wall clock showed `clock` at some time between `asked_at` and `now`.

    This bounds the clock's offset on both sides, and further responses narrow the bounds. If they contradict each
    other, the clock has been set or has drifted, and the newest response wins.
    """
    if not clock:
        return
    least, most = clock - round(now * SECOND), clock - round(asked_at * SECOND)
    known = clocks.get(peer)
    if known is not None and known.least <= most and least <= known.most:
        least, most = max(least, known.least), min(most, known.most)
    clocks[peer] = PeerClock(least, most)


def majority_time(state: ServerState, now: float) -> int:
    """Return the latest time that each of a majority of the voters' clocks has reached; 0 if too few are known."""
    offsets = {peer: each.least for peer, each in state.as_leader.clocks.items()}
    offsets[state.node_id] = state.wall_offset
    elapsed = round(now * SECOND)
    return majority_value(state.configuration, offsets, -elapsed) + elapsed


def check_clocks(state: ServerState, now: float) -> None:
    """Report the clocks that are far from the median of the voters' clocks. Call this after each new clock reading."""
    leadership = state.as_leader
    clocks = leadership.clocks | {state.node_id: PeerClock(state.wall_offset, state.wall_offset)}
    voters = state.configuration.all_voters
    middles = sorted(clocks[voter].middle for voter in voters if voter in clocks)
    # Running servers report their clocks soon. Until then, two clocks may disagree without a third to show which one is
    # wrong.
    is_early = now < leadership.began_at + state.election_timeout
    if not middles or (is_early and len(middles) < len(voters)):
        return
    state.majority_offset = majority_time(state, now) - round(now * SECOND)
    median = (middles[(len(middles) - 1) // 2] + middles[len(middles) // 2]) // 2
    leadership.clock_errors = {
        node_id: each.middle - median for node_id, each in clocks.items() if node_id in state.configuration.servers
    }
    wrong = {
        node_id
        for node_id, error in leadership.clock_errors.items()
        if abs(error) > MAX_CLOCK_ERROR + clocks[node_id].most - clocks[node_id].middle
    }
    for node_id in sorted(wrong ^ leadership.wrong_clocks):
        leadership.next_check_at = now  # another server may have to lead
        reason = describe_clock_error(leadership.clock_errors.get(node_id, 0)) if node_id in wrong else ""
        state.events.append(ClockJudged(state.current_term, node_id, reason))
    leadership.wrong_clocks = wrong
