"""The two timer threads: one starts elections, and the other handles all other deadlines.

Those deadlines are heartbeats, a leader stepping down without a quorum, and calls that time out.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from raftlog.raft.server.consensus_state import ConsensusState
from raftlog.raft.server.deferred import run

SHORTEST_WAIT: Final = 0.001  # seconds for which the thread yields the monitor, even if more is due
# The thread wakes at least this often, so it needs no notification for deadlines that are further away.
LONGEST_WAIT: Final = 0.05
# With slow heartbeats the thread wakes once per heartbeat instead, but at least this often.
SLOW_LONGEST_WAIT: Final = 0.25


def election_timer_main(state: ConsensusState, set_status: Callable[[str], None]) -> None:
    """Start a (pre-)election whenever the election deadline passes. Monitor: takes it.

    This thread syncs the new term and vote before any message of that term is sent (rule: one disk writer).
    """
    ticked_at = -inf
    while True:
        with state.monitor:
            if state.stopping:
                return
            state.count_arrivals()
            now = state.observe_pause()
            due_at = max(state.raft.election_deadline, ticked_at + SHORTEST_WAIT)
            if now < due_at:
                set_status("waiting for the election deadline")
                state.election_timer_work.wait_until(due_at)
                continue
            set_status("starting an election")
            deferred = state.tick(now)
            ticked_at = now
        run(deferred)


def step_down_timer_main(state: ConsensusState, set_status: Callable[[str], None]) -> None:
    """Call ConsensusState.tick() whenever something other than an election is due. Monitor: takes it."""
    ticked_at = -inf
    longest_wait = min(max(LONGEST_WAIT, state.raft.settings.heartbeat_interval), SLOW_LONGEST_WAIT)
    while True:
        with state.monitor:
            if state.stopping:
                return
            now = state.observe_pause()
            due_at = max(state.next_deadline(), ticked_at + SHORTEST_WAIT)
            if now >= state.raft.election_deadline:  # the election timer must count arrivals before a tick
                due_at = max(due_at, now + SHORTEST_WAIT)
            if now < due_at:
                set_status("waiting for the next deadline")
                # Under load, this thread wakes by itself for delayed messages, so that commits need not wake the
                # thread.
                look_at = state.commit_notice_at if state.commit_notice_at > now else inf
                state.timer_due_at = min(due_at, look_at, now + longest_wait)
                state.step_down_timer_work.wait_until(state.timer_due_at)
                continue
            set_status("doing what is due")
            deferred = state.tick(now)
            ticked_at = now
        run(deferred)
