"""The leader's lease (dissertation §6.4.1), during which no other server leads. read_leases.py builds on this lease.

Each follower response carries a promise, `vote_hold`: for that many seconds after the leader's message arrived, the
follower helps elect no other server. The promise is at most an election timeout, and 0 on a server without leases.
Settings may therefore differ between servers, since one that promises nothing is not counted. While the promise holds:

- The server votes for nobody, including itself, even after losing its connection to the leader.
- The exception is an election that the leader requested (TimeoutNow). The leader first ends its lease for the rest of
  the term, because that message may arrive at any time.
- A server that restarts and may have made a promise (may_have_promised) acts as if the promise had been made at
  startup.

The leader's lease starts when the acknowledged round *began*. The lease is shorter than the promise because the two are
measured by different clocks, whose rates must differ by no more than CLOCK_DRIFT and which must keep running while a
host is suspended. The lease lasts as long as the promises of a majority of the newest configuration in the leader's
log.
"""

from math import inf
from typing import Final

from raftlog.raft.consensus.progress import Progress
from raftlog.raft.consensus.quorum import majority_value
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.state import Role

# The maximum difference between the rates of two clocks. Even a poor quartz oscillator is a thousand times better.
CLOCK_DRIFT: Final = 0.1

# The follower


def promised_hold(state: ServerState) -> float:
    """Return the seconds for which a response to the leader promises not to vote for another server.

    The time counts from the arrival of the leader's message. hold_votes() keeps the promise.
    """
    return state.settings.vote_hold if state.settings.read_lease else 0.0


def hold_votes(state: ServerState, at: float) -> None:
    """Refuse votes for `vote_hold` seconds from `at`, if read leases are enabled.

    `at` is when a message of the leader arrived, or when this server started, because it may have made a promise
    before.
    """
    if state.settings.read_lease:
        state.votes_held_until = max(state.votes_held_until, at + state.settings.vote_hold)


def may_have_promised(state: ServerState) -> bool:
    """Return whether this server may have made a promise, or granted a lease, to another server before it restarted.

    There was no promise if this server is the only member and its last vote was for itself, because then no other
    server can have led since this one did. The log alone does not prove this, since the disk may have lost an entry
    that added a voter after that voter received that entry. But to lead, that voter needed this server's vote, which
    survives any crash.

    Former members count until their removal is known to be committed, which is when their leases have ended.
    """
    configurations = state.log.configurations
    committed = [index for index, _ in configurations if index <= state.commit_index]
    recent = [each for index, each in configurations if index >= max(committed, default=0)]
    is_alone = recent and all(each.all_servers.keys() == {state.node_id} for each in recent)
    return state.current_term > 0 and not (is_alone and state.voted_for == state.node_id)


def holds_votes(state: ServerState, now: float) -> bool:
    """Return whether this server refuses its vote to everybody except a server that the leader asked to take over."""
    return now < state.votes_held_until


# The leader


def count_promise(state: ServerState, progress: Progress, round_: int, seconds: float) -> None:
    """Record a follower's promise, in its response to round `round_`, not to vote for others for `seconds`."""
    if (began_at := state.as_leader.rounds.get(round_)) is not None:
        progress.lease_until = max(progress.lease_until, began_at + seconds * (1 - CLOCK_DRIFT))


def end_lease(state: ServerState) -> None:
    """End the lease before sending TimeoutNow, after which another server may be elected at any time."""
    state.as_leader.lease_is_over = True


def lease_end(state: ServerState) -> float:
    """Return the time until which no other server can lead, or -inf if this server has no leader's lease.

    Until then, this server knows of everything that has been committed.
    """
    leadership = state.leadership
    if state.role is not Role.LEADER or leadership is None or not state.settings.read_lease:
        return -inf
    if leadership.lease_is_over or state.commit_index < leadership.first_own_index:
        return -inf
    until = {peer: each.lease_until for peer, each in state.progress.items() if not each.recovery_id}
    until[state.node_id] = inf
    return majority_value(state.configuration, until, -inf)
