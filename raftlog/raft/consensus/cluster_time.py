"""Any server's estimate of the cluster's present time, from which a scheduled call's delay counts (rule: log time).

The leader's heartbeats carry its estimate, and a follower advances the latest one with its monotonic clock. A server
that has not heard from the leader of its term has no estimate, because its own wall clock may be wrong by years.

All times are microseconds since the epoch, except `now`.
"""

from raftlog.raft.consensus import clocks, log_time
from raftlog.raft.consensus.server_state import ServerState


def of_leader(state: ServerState, now: float) -> int:
    """Return the leader's estimate of the cluster's present time.

    That is log time, or the majority's time if it is later, because a delay must not shrink when log time catches up.
    """
    majority_time = clocks.majority_time(state, now)
    return max(log_time.steered_towards(state, majority_time, now), majority_time)


def record(state: ServerState, time: int, now: float) -> None:
    """Record the estimate of the current term's leader, where 0 means unknown."""
    if time:
        state.cluster_offset = time - round(now * clocks.SECOND)
        state.cluster_offset_term = state.current_term


def estimate(state: ServerState, now: float) -> int:
    """Return the cluster's present time, or 0 if this server does not know it."""
    if state.leadership is not None:
        time = of_leader(state, now)
    elif state.cluster_offset_term == state.current_term:
        time = clocks.time_at(state.cluster_offset, now)
    else:
        return 0
    # A slow heartbeat sets the time back a little, which would reorder two calls that are scheduled in succession.
    if not 0 < state.last_estimate - time <= clocks.MAX_CLOCK_ERROR:
        state.last_estimate = time
    return state.last_estimate
