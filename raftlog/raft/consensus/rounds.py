"""Heartbeat rounds, which confirm that a leader still leads (check-quorum and ReadIndex: dissertation §6.2, §6.4).

A leader numbers its heartbeat rounds within each term. Every message to a follower carries the newest round number, and
the response echoes the number. A round that a majority acknowledged proves that this server was the leader when the
round began.
"""

from math import inf

from raftlog.raft.consensus import delays
from raftlog.raft.consensus.extension import Cause
from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.quorum import majority_value
from raftlog.raft.consensus.server_state import ServerState


def begin_round(state: ServerState, now: float) -> None:
    """Begin a new heartbeat round. Responses to the messages that are sent from now on prove leadership at `now`."""
    leadership = state.as_leader
    leadership.round += 1
    leadership.round_began_at = now
    leadership.rounds[leadership.round] = now
    # Responses to very old rounds prove nothing. Prune them here, because a single voter gets no responses that would.
    rounds, long_ago = leadership.rounds, now - 2 * state.election_timeout
    while (oldest := next(iter(rounds))) < leadership.round and rounds[oldest] < long_ago:
        del rounds[oldest]


def count_acknowledged_round(state: ServerState, progress: Progress, round_: int) -> None:
    """Record that a follower has answered round `round_`, which is newer than the last one that it answered."""
    rounds = state.as_leader.rounds
    progress.acked_round = round_
    progress.acked_at = max(progress.acked_at, rounds.get(round_, progress.acked_at))
    before = state.as_leader.quorum_acked_at
    recount_quorum(state)
    if (began_at := state.as_leader.quorum_acked_at) > before:
        delays.observe(state, Cause.SILENCE, state.latest_now - began_at, state.latest_now)


def recount_quorum(state: ServerState) -> None:
    """Recompute the latest time at which a majority is known to have followed this leader."""
    times = {other: each.acked_at for other, each in state.progress.items() if not each.recovery_id}
    times[state.node_id] = inf
    state.as_leader.quorum_acked_at = majority_value(state.configuration, times, -inf)


def quorum_round(state: ServerState) -> int:
    """Return the newest round that a majority answered."""
    rounds = {peer: each.acked_round for peer, each in state.progress.items() if not each.recovery_id}
    rounds[state.node_id] = state.as_leader.round
    return majority_value(state.configuration, rounds, 0)


def forget_rounds_before(state: ServerState, round_: int) -> None:
    """Forget the rounds before `round_`. A majority has answered that round, so older ones prove nothing new."""
    rounds = state.as_leader.rounds
    while rounds and (oldest := next(iter(rounds))) < round_:
        del rounds[oldest]
