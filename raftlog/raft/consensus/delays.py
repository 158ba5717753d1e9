"""Which delays extend a server's timeouts, and by how much (rule: adaptive timeouts).

Timeouts decide only when a server gives up waiting, so nothing here affects safety. Leases do, and use only
`settings.vote_hold`.
"""

from __future__ import annotations

from typing import Final

from raftlog.raft.consensus.extension import Cause, Extension
from raftlog.raft.consensus.messages import SyncNotice
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.state import Role

# A round may wait for the sync in progress and for its own, and the next round is answered one sync later.
SYNCS_PER_TIMEOUT: Final = 3
DELAYS_PER_TIMEOUT: Final = 2  # any other delay may occur on both servers


def observe(state: ServerState, cause: Cause, seconds: float, now: float) -> None:
    """Something has taken `seconds`, or has taken that long so far."""
    if seconds > state.settings.tolerated_delay:
        _extend(state, cause, seconds * (SYNCS_PER_TIMEOUT if cause is Cause.SLOW_DISK else DELAYS_PER_TIMEOUT), now)


def back_off(state: ServerState, now: float) -> None:
    """This server's election or leadership has timed out, so double the election timeout."""
    _extend(state, Cause.SILENCE, state.election_timeout + state.extension.at(now), now)


def forget_own_pause(state: ServerState) -> None:
    """This leader has been replaced during its pause, so the others were not paused, and it need not wait for them."""
    if state.extension.cause is Cause.PAUSE and not state.as_leader.transfer_to:
        state.extension = Extension()


def _extend(state: ServerState, cause: Cause, seconds: float, now: float) -> None:
    state.latest_now = now
    before = state.extension.at(now)
    state.extension.require(seconds, cause, now)
    # The deadline was set before the delay was known. It stays if the server is not waiting for anyone in particular.
    is_waiting = state.role is not Role.PRE_CANDIDATE and not state.suspects_leader
    if is_waiting and len(state.configuration.all_voters) > 1:
        state.election_deadline += state.extension.at(now) - before


def receive_sync_notice(state: ServerState, message: SyncNotice, now: float) -> None:
    """A peer cannot answer yet. That extends this server's own timeouts only while it is waiting for a majority."""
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
    """Why this server has lost its leader, or its majority."""
    if state.suspects_leader:
        return Cause.LOST_CONNECTION
    return state.extension.cause if state.extension.at(now) else Cause.SILENCE


def record_election(state: ServerState, now: float) -> None:
    """This server enters a new term for an election that no leader has requested."""
    if not state.log.is_empty:
        state.elections.append((now, likely_cause(state, now)))
