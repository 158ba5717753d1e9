"""Which delays extend a server's timeouts, and by how much (rule: adaptive timeouts).

Timeouts decide only when a server gives up waiting, so nothing here affects safety. Leases do, and use only
`settings.vote_hold`.
"""

from math import inf
from typing import Final

from raftlog.raft.consensus.extension import Cause, Extension
from raftlog.raft.consensus.messages import SyncNotice
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.timing import election_extension

# A round may wait for the sync in progress and for its own, and the next round is answered one sync later.
SYNCS_PER_TIMEOUT: Final = 3
DELAYS_PER_TIMEOUT: Final = 2  # any other delay may occur on both servers


def observe(state: ServerState, cause: Cause, seconds: float, now: float) -> None:
    """Extend the timeouts if a delay of `seconds` is longer than is tolerated. The delay may still be going on."""
    if seconds <= state.settings.tolerated_delay:
        return
    _extend(state, cause, seconds * (SYNCS_PER_TIMEOUT if cause is Cause.SLOW_DISK else DELAYS_PER_TIMEOUT), now)
    if cause is Cause.SLOW_DISK:
        state.slow_sync_at = now
    elif cause is Cause.PAUSE and state.leader_id:
        # The leader's silence does not count while this server was not listening, because both may have been paused.
        state.election_deadline += min(seconds, now - state.last_heard_at)


def observe_blocking_sync(state: ServerState, seconds: float, now: float) -> None:
    """Record that a sync inside the monitor has taken `seconds`, during which this server has handled no message.

    That time does not count towards its election deadline, unless a vote has extended it. Servers whose disks are
    equally slow would otherwise all stand for election at the moment when they have saved the same term.
    """
    observe(state, Cause.SLOW_DISK, seconds, now)
    if state.voted_at == -inf:
        state.election_deadline += seconds


def back_off(state: ServerState, now: float) -> None:
    """Double the election timeout, because this server's election or leadership has timed out."""
    _extend(state, Cause.SILENCE, _doubled(state, state.extension, now), now)


def forget_own_pause(state: ServerState) -> None:
    """Drop the timeout extension that this leader's own pause has caused.

    The leader was replaced during its pause, so the other servers were not paused, and it need not wait for them.
    """
    if state.extension.cause is Cause.PAUSE and not state.as_leader.transfer_to:
        state.extension, state.heartbeat_extension = Extension(), Extension()


def forget_slow_disk(state: ServerState, now: float) -> None:
    """Drop the timeout extension for a slow disk if this server's vote has just been saved quickly.

    The disk has then recovered, and must not prolong the election.
    """
    if state.extension.for_slow_disks(now) and state.slow_sync_at < state.voted_at:
        state.election_deadline -= election_extension(state, now)
        state.extension = Extension()


def _extend(state: ServerState, cause: Cause, seconds: float, now: float) -> None:
    state.latest_now = now
    before = election_extension(state, now)
    state.extension.require(seconds, cause, now)
    # Heartbeats count from their arrival, so no disk delays them. For the other causes, a single long delay says little
    # about the next heartbeat, and would postpone a failover for as long.
    if cause is not Cause.SLOW_DISK:
        state.heartbeat_extension.require(min(seconds, _doubled(state, state.heartbeat_extension, now)), cause, now)
    if len(state.configuration.all_voters) > 1:  # the deadline was set before the delay was known
        state.election_deadline += election_extension(state, now) - before


def _doubled(state: ServerState, extension: Extension, now: float) -> float:
    """Return the extension that makes the election timeout twice as long as it is with `extension`."""
    return state.settings.election_timeout + 2 * extension.at(now)


def receive_sync_notice(state: ServerState, message: SyncNotice, now: float) -> None:
    """Handle a peer's notice that it cannot answer until its disk has finished a sync.

    A leader then waits longer for that follower. This server's own timeouts are extended only while it is waiting for a
    majority.
    """
    if state.candidacy is not None and now - state.candidacy.began_at > state.settings.tolerated_delay:
        observe(state, Cause.SLOW_DISK, message.seconds, now)
    progress = state.progress.get(message.sender)
    if progress is None or message.term != state.current_term:
        return
    progress.sync_notice_at = now
    progress.extension.require(SYNCS_PER_TIMEOUT * message.seconds, Cause.SLOW_DISK, now)
    if state.configuration.is_voter(message.sender):
        observe(state, Cause.SLOW_DISK, min(message.seconds, now - state.as_leader.quorum_acked_at), now)


def likely_cause(state: ServerState, now: float) -> Cause:
    """Return the likely reason why this server has lost its leader, or its majority."""
    if state.suspects_leader:
        return Cause.LOST_CONNECTION
    return state.extension.cause if state.extension.at(now) else Cause.SILENCE


def record_election(state: ServerState, now: float) -> None:
    """Record the time and likely cause of an election that no leader has requested, as this server enters its term."""
    if not state.log.is_empty:
        state.elections.append((now, likely_cause(state, now)))
