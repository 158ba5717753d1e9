"""The two timer threads. One begins elections. The other does all else that is due by the clock.

That is a heartbeat, a leader's step-down without a majority, or an answer to a caller who has waited for too long.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from raftlog.runtime.consensus_state import ConsensusState
from raftlog.runtime.deferred import DeferredCalls, run

FRESH: Final = 0.05  # seconds for which a look at the leader's unread messages counts
SHORTEST_WAIT: Final = 0.001  # seconds for which the thread leaves the monitor to others, whatever is due
# Seconds after which the thread looks again. So nobody needs to notify it for a deadline that is further away.
LONGEST_WAIT: Final = 0.05


def election_timer_main(state: ConsensusState, set_status: Callable[[str], None]) -> None:
    """Start a (pre-)election whenever the election deadline passes. Monitor: takes it.

    This thread syncs the changed term and vote before any message of that term leaves (rule: one disk writer). The
    leader's messages may lie unread, because the thread that reads them waits for the disk. So this thread first looks
    for them, outside the monitor.
    """
    looked_at = ticked_at = -inf
    while True:
        look_at = ""
        deferred: DeferredCalls = []
        with state.monitor:
            if state.stopping:
                return
            count_arrivals(state)
            now = state.monitor.monotonic()
            due_at = max(state.raft.election_deadline, ticked_at + SHORTEST_WAIT)
            if now < due_at:
                set_status("waiting for the election deadline")
                state.election_timer_work.wait_until(due_at)
                continue
            # Entering the monitor may have taken as long as a sync, so an older look does not count.
            if state.raft.leader_id in state.unread and now - looked_at > FRESH:
                look_at = state.raft.leader_id
            else:
                set_status("starting an election")
                deferred = state.tick(now)
                ticked_at = now
        if look_at:
            state.look_ahead(look_at)
            looked_at = state.monitor.monotonic()
        run(deferred)


def step_down_timer_main(state: ConsensusState, set_status: Callable[[str], None]) -> None:
    """Call ConsensusState.tick() whenever something other than an election is due. Monitor: takes it."""
    ticked_at = -inf
    while True:
        with state.monitor:
            if state.stopping:
                return
            now = state.monitor.monotonic()
            due_at = max(state.next_deadline(), ticked_at + SHORTEST_WAIT)
            if now >= state.raft.election_deadline:  # the other thread must look for messages before it ticks
                due_at = max(due_at, now + SHORTEST_WAIT)
            if now < due_at:
                set_status("waiting for the next deadline")
                # Under load this thread looks by itself for what is held back, so that no commit need wake it.
                look_at = state.commit_notice_at if state.commit_notice_at > now else inf
                state.step_down_timer_work.wait_until(min(due_at, look_at, now + LONGEST_WAIT))
                continue
            set_status("doing what is due")
            deferred = state.tick(now)
            ticked_at = now
        run(deferred)


def count_arrivals(state: ConsensusState) -> None:
    """Count the leader's newest message from its arrival, even if no thread has handled it yet. Monitor: held.

    (rule: one disk writer)
    """
    leader_id = state.raft.leader_id
    arrived_at = state.leader_arrivals.get(leader_id)
    if arrived_at is not None:
        state.raft.heard_from_leader(leader_id, arrived_at)
