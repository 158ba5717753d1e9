"""Read leases (dissertation §6.4.1): for a while a leader knows, without asking, that nobody else leads.

Each answer of a follower carries a promise, `vote_hold`. For that many seconds after the leader's message arrived, the
follower lets only the leader be elected. `vote_hold` is an election timeout, or 0 on a server without leases. So
settings may differ: a server that promises nothing does not count. While the promise holds:

- The server votes for nobody, not for itself either, even if it loses its connection to the leader.
- An election that the leader itself asked for (TimeoutNow) is the exception. The leader ends its lease first, for the
  rest of the term, since that message may arrive at any time.
- A server that restarts keeps a promise that it may have given before (may_have_promised), as if it had given it at its
  start.

The leader's lease counts from when the answered round *began*. It is shorter than the promise, since two clocks measure
it. Their speeds must not differ by more than CLOCK_DRIFT, and they must go on while the machine sleeps. The lease lasts
as long as the promises of a majority, by the newest configuration in the leader's log.
"""

from __future__ import annotations

from math import inf
from typing import Final

from raftlog.consensus.progress import Progress
from raftlog.consensus.quorum import majority_value
from raftlog.consensus.server_state import ServerState
from raftlog.consensus.state import Role

# By how much the speeds of two clocks may differ. The worst quartz is a thousand times better.
CLOCK_DRIFT: Final = 0.1

# The follower


def promised_hold(state: ServerState) -> float:
    """The seconds that an answer to the leader promises, from when its message arrived. hold_votes() keeps them."""
    return state.settings.election_timeout if state.settings.read_lease else 0.0


def hold_votes(state: ServerState, at: float) -> None:
    """A message of the leader arrived at `at`, or the server started then and may have promised something before."""
    if state.settings.read_lease:
        state.votes_held_until = max(state.votes_held_until, at + state.settings.election_timeout)


def may_have_promised(state: ServerState) -> bool:
    """Whether this server, when it starts, may have given a promise to another server before.

    It has not if its log has never known another voter, and its last vote was for itself: then nobody else can have
    led. The log alone does not prove it. The disk may have lost an entry that added a voter, after that voter had it.
    But to lead, that voter needed a vote of this server, which no crash takes back.

    This server may be the only voter that is left. A former leader may not know that yet, and may count on a promise.
    The log still has the configuration with that leader, so the answer is yes. Compaction removes it only after the
    newer configuration was applied here. By then that leader, or a newer leader, knows that configuration.
    """
    configurations = state.log.configurations
    is_alone = configurations and all(each.all_voters == {state.node_id} for _, each in configurations)
    return state.current_term > 0 and not (is_alone and state.voted_for == state.node_id)


def holds_votes(state: ServerState, now: float) -> bool:
    """Whether this server refuses its vote to everybody except a server that the leader asked to take over."""
    return now < state.votes_held_until


# The leader


def count_promise(state: ServerState, progress: Progress, round_: int, seconds: float) -> None:
    """A follower answered round `round_`, and promises to hold its votes for `seconds`."""
    if (began_at := state.as_leader.rounds.get(round_)) is not None:
        progress.lease_until = max(progress.lease_until, began_at + seconds * (1 - CLOCK_DRIFT))


def end_lease(state: ServerState) -> None:
    """TimeoutNow is about to be sent. From here on another server may be elected at any time."""
    state.as_leader.lease_is_over = True


def has_lease(state: ServerState, now: float) -> bool:
    """Whether nobody else can have become leader by `now`, and this server knows all that was committed before."""
    leadership = state.leadership
    if state.role is not Role.LEADER or leadership is None or not state.settings.read_lease:
        return False
    if leadership.lease_is_over or state.commit_index < leadership.first_own_index:
        return False
    until = {peer: each.lease_until for peer, each in state.progress.items() if not each.recovery_id}
    until[state.node_id] = inf
    return now < majority_value(state.configuration, until, -inf)
