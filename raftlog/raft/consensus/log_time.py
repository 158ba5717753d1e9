"""Log time: the timestamp that a leader gives to entries, in microseconds since the epoch (rules: leases, log time).

Log time follows the majority's time (clocks.py), so that no single clock can move log time:

- A new leader starts at the majority's time, or at the newest log time if that is later. Log time never decreases.
- Within a term log time advances with the monotonic clock and is steered towards the majority's time, running up to 10%
  faster or 50% slower. Setting a clock therefore never makes client sessions and locks expire all at once.
- Log time may be far behind after a majority of wrong clocks were corrected. Only a new leader may jump forward, so the
  leader transfers leadership (priority.py). A single voter steps down instead, and elects itself for a new term.
- If log time is far ahead, an operator can set log time back with a special entry.
"""

from math import inf
from typing import Final

from raftlog.exceptions import NotProposed
from raftlog.raft.consensus import clocks
from raftlog.raft.consensus.entries import TIME_SET_BACK_PAYLOAD
from raftlog.raft.consensus.quorum import majority_of
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.timing import may_lead

# Seconds of correction for each second. Forward, this makes locks expire earlier (contrib/locks/lease.py).
MAX_STEERING: Final = 0.1
MAX_BRAKING: Final = 0.5


def next_log_time(state: ServerState, now: float) -> int:
    """Return the log time for entries that this leader appends now, never below that of the last entry.

    Raises NotLeader.
    """
    leadership = state.must_lead()
    leadership.log_time = steered_towards(state, clocks.majority_time(state, now), now)
    leadership.log_time_at = now
    return leadership.log_time


def steered_towards(state: ServerState, majority_time: int, now: float) -> int:
    """Return this leader's log time at `now`, without recording it."""
    leadership = state.as_leader
    if not leadership.log_time:
        # The previous leader may have known the time better: one clock of the voters that elected this server may be
        # behind.
        time = max(majority_time, clocks.time_at(state.majority_offset, now))
    else:
        elapsed = int((now - leadership.log_time_at) * 1_000_000)
        time = leadership.log_time + elapsed
        time += max(-int(elapsed * MAX_BRAKING), min(int(elapsed * MAX_STEERING), majority_time - time))
    return max(time, state.log.last_log_time)


def set_back(state: ServerState, now: float) -> int:
    """Append an entry that sets log time back to the majority's time, if log time is far ahead of it.

    Return by how many microseconds log time went back; 0 if no change was needed. Raises NotLeader, NotProposed.
    """
    state.latest_now = now
    leadership = state.must_lead()
    right = set(state.configuration.voters) - leadership.wrong_clocks
    if len(right) < majority_of(len(state.configuration.voters)):
        raise NotProposed(
            f"the clocks of {' and '.join(sorted(leadership.wrong_clocks))} disagree, so the correct log time is "
            "unknown; set those clocks first"
        )
    ahead = ahead_by(state, now)
    if ahead:
        majority_time = clocks.majority_time(state, now)
        state.append_own([TIME_SET_BACK_PAYLOAD], majority_time)
        leadership.log_time, leadership.log_time_at = majority_time, now
        clocks.record_majority_time(state, majority_time, now)
    return ahead


def ahead_by(state: ServerState, now: float) -> int:
    """Return the microseconds by which the newest entry's time is ahead of the majority's time.

    The result is 0 if it is not far ahead, and on a follower.
    """
    majority_time = clocks.majority_time(state, now) if state.leadership is not None else 0
    ahead = state.log.last_log_time - majority_time
    return ahead if majority_time and ahead > clocks.MAX_CLOCK_ERROR else 0


def is_late(state: ServerState, now: float) -> bool:
    """Return whether log time is so far behind the majority's that only a new leader can correct it."""
    leadership = state.leadership
    if leadership is None or not leadership.log_time:
        return False
    log_time = leadership.log_time + int((now - leadership.log_time_at) * 1_000_000)
    offset = state.wall_offset if _is_only_voter(state) else state.majority_offset
    return clocks.time_at(offset, now) - log_time > clocks.MAX_CLOCK_ERROR


def new_term_deadline(state: ServerState) -> float:
    """Return the time at which a single voter needs a tick() to step down because its log time is late, or inf."""
    is_due = _is_only_voter(state) and is_late(state, state.latest_now) and may_lead(state)
    return state.latest_now if is_due else inf


def _is_only_voter(state: ServerState) -> bool:
    return state.configuration.voters == (state.node_id,) and not state.configuration.is_joint
