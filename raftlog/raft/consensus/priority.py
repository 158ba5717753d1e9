"""Choose the preferred leader, based on priorities and eligibility (dissertation §3.10, §6.2).

A leader transfers leadership on its own in three cases:

- The leader's host reports that the leader is ineligible, because the disk is full or stalled. The leader transfers to
  the best voter at once.
- The leader's clock is wrong (clocks.py) or log time is far behind (log_time.py). The leader transfers at once to the
  best voter with a correct clock.
- A voter with a higher priority has been ready for `stabilization_period` seconds. The leader transfers to that voter.

Priorities and clocks play no part in voting, so they can cost the cluster time but never an entry.

Invariants:
- Leadership never cycles, because priority only moves leadership upwards. Each failed attempt doubles the stabilization
  period.
- Priority moves leadership only while membership is not changing, and only to a server that is ready: that server
  reports that it may lead, has a correct clock and a fast disk, has responded within an election timeout, and has
  applied the entries that this log held one election timeout ago.
- Writes wait during a transfer, so a failed clock-related transfer is also followed by the stabilization period.
- Other servers wait a little longer than the preferred one before campaigning (timing.py), in case the preferred one is
  down.
"""

from collections.abc import Collection
from math import inf

from raftlog.raft.consensus.durations import describe_clock_error
from raftlog.raft.consensus.log_time import is_late
from raftlog.raft.consensus.progress import Progress, ProgressState
from raftlog.raft.consensus.quorum import VoteResult, vote_result
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.timeout_now import give_up_transfer, transfer_leadership

MAX_STABILIZATION_DOUBLINGS = 6


def set_ineligible(state: ServerState, reason: str, now: float, *, takes_entries: bool = False) -> None:
    """Record why this server is ineligible to lead, or "" if it is eligible again.

    A leader transfers leadership as soon as another server can take over. In the meantime the leader accepts no
    proposals unless `takes_entries` is set. An ineligible server still votes.
    """
    state.latest_now = now
    has_changed = bool(reason) != bool(state.ineligible)
    state.ineligible = reason
    state.ineligible_takes_entries = takes_entries
    if state.leadership is None or not has_changed:
        return
    state.leadership.next_check_at = now if reason else now + state.settings.stabilization_period


# The leader


def handover_deadline(state: ServerState) -> float:
    """Return the time at which a leader needs a tick() to start or abandon a transfer.

    The result is inf if no other server should lead.
    """
    leadership = state.leadership
    if leadership is None:
        return inf
    if leadership.transfer_to:
        return leadership.transfer_deadline
    configuration = state.configuration
    others = [configuration.servers[peer].priority for peer in configuration.voters if peer != state.node_id]
    is_due = state.ineligible or _why_untimely(state, state.latest_now)
    if others and (is_due or max(others) > configuration.priority_of(state.node_id)):
        return leadership.next_check_at
    return inf


def hand_over_if_due(state: ServerState, now: float) -> None:
    """Start a transfer if this leader is ineligible or another server is preferred."""
    leadership = state.as_leader
    give_up_transfer(state, now)
    if leadership.transfer_to or now < handover_deadline(state):
        return
    if state.ineligible:
        leadership.next_check_at = now + state.settings.heartbeat_interval
        if to := best_successor(state, now):
            transfer_leadership(state, to, now, state.ineligible)
        return
    to, reason = "", _why_untimely(state, now)
    if reason:
        to = best_successor(state, now, leadership.clocks.keys() - leadership.wrong_clocks)
    is_for_priority = not to
    if is_for_priority:
        to, priority_of = _better_leader(state, now), state.configuration.priority_of
        reason = f"its priority is {priority_of(to)}, that of {state.node_id} {priority_of(state.node_id)}"
    leadership.next_check_at = now + state.settings.election_timeout
    leadership.checked_index = state.log.last_index
    if to:
        doublings = min(state.progress[to].transfers_given_up, MAX_STABILIZATION_DOUBLINGS)
        leadership.next_check_at = now + state.settings.stabilization_period * (1 << doublings)
        transfer_leadership(state, to, now, reason, for_priority=is_for_priority)


def _why_untimely(state: ServerState, now: float) -> str:
    """Return why another server should lead because of clocks or log time; "" if there is no reason."""
    leadership = state.as_leader
    if state.node_id in leadership.wrong_clocks:
        return f"its own clock is {describe_clock_error(leadership.clock_errors[state.node_id])}"
    return "log time is far behind the majority's, which a new leader will correct" if is_late(state, now) else ""


def _better_leader(state: ServerState, now: float) -> str:
    """Return the ready voter of the highest priority above this leader's; "" if there is none."""
    if state.configuration.goal_voters or state.configuration_index > state.commit_index:
        return ""
    priority_of = state.configuration.priority_of
    own = priority_of(state.node_id)
    leadership = state.as_leader
    ready = []
    for peer in state.configuration.voters:
        progress = state.progress.get(peer)
        if progress is None or priority_of(peer) <= own:
            continue
        if peer in leadership.wrong_clocks or not _is_ready(state, progress, now):
            progress.ready_since = now
        elif now - progress.ready_since >= state.settings.stabilization_period:
            ready.append(peer)
    return max(ready, key=lambda peer: (priority_of(peer), state.progress[peer].match_index), default="")


def _is_ready(state: ServerState, progress: Progress, now: float) -> bool:
    """Return whether the follower is able to lead, and has applied the entries that this log held at the last check."""
    leadership = state.as_leader
    return (
        _is_able(state, progress, now)
        and not _slowness(state, progress, now)  # it might hand leadership straight back
        and progress.match_index >= leadership.checked_index
        and progress.applied_index >= min(leadership.checked_index, state.last_applied)
    )


def best_successor(state: ServerState, now: float, among: Collection[str] | None = None) -> str:
    """Return the best voter in `among` (default: all) to take over leadership, or "" if none can.

    A successor must be responsive and eligible. Candidates are ranked by fewest failed transfers, then by a recent
    response, the fastest disk, every committed entry, a correct clock, the highest priority and the longest log.
    """
    peers = set(state.configuration.voters) & state.progress.keys()
    if among is not None:
        peers &= set(among)

    def rank(peer: str) -> tuple[int, bool, float, bool, bool, int, int, str]:
        progress = state.progress[peer]
        has_committed = progress.match_index >= state.commit_index
        priority = state.configuration.priority_of(peer)
        has_right_clock = peer not in state.as_leader.wrong_clocks
        speed = now - progress.heard_at < state.settings.election_timeout, -_slowness(state, progress, now)
        return (
            -progress.transfers_given_up,
            *speed,
            has_committed,
            has_right_clock,
            priority,
            progress.match_index,
            peer,
        )

    return max((peer for peer in peers if _is_able(state, state.progress[peer], now)), key=rank, default="")


def has_faster_majority(state: ServerState, seconds: float, now: float) -> bool:
    """Return whether a majority has clearly faster disks than this leader, whose write has taken `seconds` so far.

    Each has stored what the leader has not, and its recent syncs have taken under a third of that time. With fewer such
    followers, any other leader would wait for a slow disk too.
    """
    is_faster = {
        peer: progress.match_index > state.log.stable_index and progress.extension.at(now) < seconds
        for peer, progress in state.progress.items()
    }
    return vote_result(state.configuration, is_faster) is VoteResult.WON


def _slowness(state: ServerState, progress: Progress, now: float) -> float:
    """Return the follower's timeout extension for its disk, in whole election timeouts.

    Rounding down keeps one late sync from changing anything.
    """
    return progress.extension.at(now) // state.settings.election_timeout


def _is_able(state: ServerState, progress: Progress, now: float) -> bool:
    answers = progress.acked_round > 0 and now - progress.acked_at < state.timeout_for(progress)
    return answers and progress.may_lead and progress.state is not ProgressState.SNAPSHOT
