"""The majority's time, which the time of the log follows, and the servers whose clocks are wrong (rule: log time).

Any host's wall clock may be wrong, by seconds or by years, the leader's too. So the log goes by *the majority's time*:
the latest time that each of some majority of the voters has reached. One wrong clock, or a minority of them, does not
move it. log_time.py steers the time of the log towards it.

Votes and answers to heartbeats say what the sender's wall clock shows. So a leader knows the clocks of a majority from
its election on. It remembers each clock as a distance from its own monotonic clock. So it can compute later what a
clock shows, even while that server is down. Its heartbeats carry the majority's time, for the next leader.

A server whose clock is far from the median of the voters' clocks is named. If it leads, it hands over to a server with
a right clock (priority.py). If two clocks disagree, nobody knows which one is right: both are named, and the leader
goes on. Clocks decide nothing else: no vote, no entry, no commit.

All times are microseconds, except `now`.
"""

from __future__ import annotations

from typing import Final

from raftlog.consensus.events import ClockJudged
from raftlog.consensus.quorum import majority_value
from raftlog.consensus.server_state import PeerClock, ServerState

SECOND: Final = 1_000_000
# A clock that is further from the median counts as wrong. The network sets clocks a thousand times better.
MAX_CLOCK_ERROR: Final = 5 * SECOND

_UNITS: Final = ((365.25 * 86_400, "years"), (86_400, "days"), (3_600, "hours"), (60, "minutes"))


def set_wall_clock(state: ServerState, wall: int, now: float) -> None:
    """The host's wall clock shows `wall`, in microseconds since the epoch. It may go back."""
    state.wall_offset = wall - round(now * SECOND)


def own_clock(state: ServerState) -> int:
    """The time of this server's wall clock, for a message that is being made; 0 if the host has not said."""
    return time_at(state.wall_offset, state.latest_now)


def time_at(offset: int, now: float) -> int:
    """The time at `now` of a clock that is ahead of this server's monotonic one by `offset`. 0 stays 0: not known."""
    return offset and offset + round(now * SECOND)


def hear_majority_time(state: ServerState, time: int, now: float) -> None:
    """A leader says what it knows of the majority's time; 0 if it does not know."""
    if time:
        state.majority_offset = time - round(now * SECOND)


# The leader


def learn_clock(clocks: dict[str, PeerClock], peer: str, clock: int, asked_at: float, now: float) -> None:
    """`peer` answered a message that was made at `asked_at`. In between, its wall clock showed `clock`.

    That bounds the clock's distance from both sides. Several answers narrow it down. If they contradict each other, the
    clock was set or has drifted, and the newest answer counts.
    """
    if not clock:
        return
    least, most = clock - round(now * SECOND), clock - round(asked_at * SECOND)
    known = clocks.get(peer)
    if known is not None and known.least <= most and least <= known.most:
        least, most = max(least, known.least), min(most, known.most)
    clocks[peer] = PeerClock(least, most)


def majority_time(state: ServerState, now: float) -> int:
    """The latest time that each of a majority of the voters' clocks has reached; 0 if too few are known."""
    offsets = {peer: each.least for peer, each in state.as_leader.clocks.items()}
    offsets[state.node_id] = state.wall_offset
    elapsed = round(now * SECOND)
    return majority_value(state.configuration, offsets, -elapsed) + elapsed


def judge_clocks(state: ServerState, now: float) -> None:
    """A clock gave news: find the clocks that are far from the median of the voters' clocks."""
    leadership = state.as_leader
    clocks = leadership.clocks | {state.node_id: PeerClock(state.wall_offset, state.wall_offset)}
    voters = state.configuration.all_voters
    middles = sorted(clocks[voter].middle for voter in voters if voter in clocks)
    # Servers that are up soon say what their clocks show. Until then two clocks may seem to disagree, though only one
    # is wrong.
    is_early = now < leadership.began_at + state.settings.election_timeout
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
        words = error_in_words(leadership.clock_errors.get(node_id, 0)) if node_id in wrong else ""
        state.events.append(ClockJudged(state.current_term, node_id, words))
    leadership.wrong_clocks = wrong


def error_in_words(error: int) -> str:
    """The words for a clock that is wrong by `error`."""
    side = "ahead of" if error > 0 else "behind"
    return f"{duration_in_words(abs(error) / SECOND)} {side} the median of the voters' clocks"


def duration_in_words(seconds: float) -> str:
    size, unit = next(((size, unit) for size, unit in _UNITS if seconds >= 2 * size), (1, "seconds"))
    return f"{seconds / size:.0f} {unit}"
