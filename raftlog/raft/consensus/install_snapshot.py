"""Snapshots (paper §7): a leader offers the database in place of compacted entries, and a follower restores it.

In §7 the leader sends its snapshot in chunks. Here the leader only offers one, and the follower pulls a snapshot from
any server that has the offered index. This lets the follower set the rate and resume after a lost connection or a
leader change, and keeps Raft's messages small.

Invariants:
- An offer is a heartbeat: it carries the term and round, and the response counts for check-quorum and reads.
- While a follower is making progress with pulling and then catching up, the leader keeps its log from the offered index
  on (compaction_floor). The log therefore continues from the follower's snapshot, and no second one is needed.
- A follower finishes the snapshot that it began under an earlier leader, if this leader's log can continue from it.
- A server whose database is behind the base of its own log also needs a snapshot, with or without an offer.
"""

import msgspec

from raftlog.raft.consensus import heartbeats, membership, primary, recovery, removal, roles, temporary_learners
from raftlog.raft.consensus.clocks import own_clock
from raftlog.raft.consensus.commit import acknowledge_match
from raftlog.raft.consensus.events import SnapshotNeeded, SnapshotOffered, SnapshotRestored
from raftlog.raft.consensus.log_base import LogBase, SnapshotWanted, Transfer
from raftlog.raft.consensus.messages import InstallSnapshot, InstallSnapshotResponse
from raftlog.raft.consensus.progress import Progress, ProgressState
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.state import Role
from raftlog.raft.consensus.timing import may_lead, recheck_candidature

DATABASE_AHEAD = "The database is newer than the log: restore a database and a DATA_DIR that belong together"

# The leader


def needs_snapshot(state: ServerState, peer: str, progress: Progress) -> bool:
    """Return whether `peer` needs entries that were compacted, or is a temporary learner with an empty log.

    Such a learner starts often and must start quickly, and the log can be many times as large as the database.
    """
    if progress.next_index <= state.log.base.index:
        return True
    return progress.next_index == 1 and state.last_applied > 0 and peer in state.configuration.temporary_learners


def _index_to_offer(state: ServerState, peer: str, now: float) -> int:
    """Return the index of the snapshot to offer to `peer`.

    Temporary learners that start at about the same time are offered the same index, and so share one snapshot.
    """
    if peer not in state.configuration.temporary_learners:
        return state.last_applied
    leadership = state.as_leader
    if now >= leadership.shared_snapshot_until or leadership.shared_snapshot_index < state.log.base.index:
        leadership.shared_snapshot_index = state.last_applied
        leadership.shared_snapshot_until = now + state.settings.catch_up_timeout
    return leadership.shared_snapshot_index


def next_offer(state: ServerState, peer: str, progress: Progress, now: float) -> InstallSnapshot | None:
    """Return the snapshot offer that is due to `peer`, or None.

    The first offer is due at once, and it is repeated as often as heartbeats.
    """
    is_new = progress.state is not ProgressState.SNAPSHOT or progress.snapshot_index < state.log.base.index
    if is_new:
        # Either this is the first offer, or the log was compacted past the last one, which makes any snapshot that the
        # peer is pulling useless.
        next_index = progress.next_index
        progress.become_snapshot(_index_to_offer(state, peer, now), now)
        state.events.append(
            SnapshotOffered(state.current_term, peer, next_index, state.log.first_index, progress.snapshot_index)
        )
    elif not heartbeats.is_heartbeat_due(state, peer, now):
        return None
    heartbeats.join_round(state, progress, now)
    # Replication resumes after this entry. A temporary learner is not sent the earlier ones, even if the log has them.
    base_index = progress.snapshot_index if peer in state.configuration.temporary_learners else state.log.base.index
    return InstallSnapshot(
        term=state.current_term,
        sender=state.node_id,
        recipient=peer,
        base_index=base_index,
        base_term=state.log.term_at(base_index),
        snapshot_index=progress.snapshot_index,
        round=progress.sent_round,
        recipient_incarnation=heartbeats.member(state, peer).incarnation,
        recovery_id=progress.recovery_id,
        recovery_index=progress.recovery_index,
        removed_index=removal.removed_index(state, peer),
        resumable_index=state.log.base.index,
    )


def on_install_snapshot_response(state: ServerState, message: InstallSnapshotResponse, now: float) -> None:
    """Record a follower's progress. Once its log has the base, replication resumes."""
    progress = heartbeats.process_response(state, message, now)
    if progress is None:
        return
    if progress.state is ProgressState.SNAPSHOT:
        transfer = Transfer(message.snapshot_index, message.received_bytes, message.total_bytes, message.is_busy)
        if transfer != progress.transfer or transfer.is_busy:  # any change is progress
            progress.transfer, progress.moved_at = transfer, now
        if max(state.log.base.index, 1) <= transfer.snapshot_index < progress.snapshot_index:
            progress.snapshot_index = transfer.snapshot_index  # an earlier leader offered it
        # An answer to an older offer may name an older base, which this log no longer holds.
        if message.match_index >= max(state.log.base.index, 1):
            progress.become_probe()
    if message.match_index and state.role is Role.LEADER:
        acknowledge_match(state, message.sender, message.match_index, now)
    if state.leadership is not None:
        membership.after_response(state, message.sender, now)


def base_at(state: ServerState, index: int) -> LogBase:
    """Return the base of a log that begins after `index`.

    The base also describes a snapshot that holds the entries up to there.

    log.base.index <= index <= commit_index. Raises IndexError, ValueError.
    """
    if index > state.commit_index:
        raise ValueError(f"entry {index} is not committed (commit_index={state.commit_index}): try again later")
    return msgspec.structs.replace(state.log.base_at(index), committed_in=state.current_term)


def compaction_floor(state: ServerState, now: float) -> int:
    """Return the highest index up to which this server's log may be compacted now. The host may keep more, never less.

    The index is at most the applied index. While a follower is making progress with pulling a snapshot or catching up
    after the snapshot, the leader keeps the entries that the follower will need. The caller must also stay within
    log.stable_index, because a reset to log.base may still be waiting for the log writer.
    """
    floor = state.last_applied
    for peer, progress in state.progress.items():
        if temporary_learners.is_silent(state, peer, now):
            continue
        if progress.snapshot_index and now - progress.moved_at < state.catch_up_timeout_for(progress):
            floor = min(floor, max(progress.snapshot_index, progress.match_index))
    return max(floor, state.log.base.index)


# The follower


def receive_install_snapshot(state: ServerState, message: InstallSnapshot, now: float) -> None:
    """Handle a leader's offer. This changes no entries, and only records which snapshot is needed."""
    if heartbeats.is_for_another_incarnation(state, message) or message.term < state.current_term:
        _answer(state, message, 0)
        return
    heartbeats.follow(state, message, now)
    removal.learn_removal(state, message.removed_index, now)
    if (match_index := _index_to_continue_from(state, message)) is not None:
        state.snapshot_offer = None
        _answer(state, message, match_index if match_index <= state.log.stable_index else 0)
        return
    offer = SnapshotWanted(message.sender, message.snapshot_index, message.resumable_index)
    if offer != state.snapshot_offer:
        state.events.append(SnapshotNeeded(state.current_term, message.sender, message.snapshot_index))
    state.snapshot_offer = offer
    _answer(state, message, 0)


def _index_to_continue_from(state: ServerState, message: InstallSnapshot) -> int | None:
    """Return an entry of this log after which the leader can send entries, or None if this server needs a snapshot."""
    if state.log.matches(message.base_index, message.base_term):
        return message.base_index
    # A temporary learner has restored an older snapshot. Its last entry is committed, so the leader has it (§5.4).
    if max(message.resumable_index, 1) <= state.log.base.index < message.base_index:
        return state.log.base.index
    return None


def _answer(state: ServerState, message: InstallSnapshot, match_index: int) -> None:
    state.replies.append(
        InstallSnapshotResponse(
            term=state.current_term,
            sender=state.node_id,
            recipient=message.sender,
            round=heartbeats.answered_round(state, message),
            incarnation=state.incarnation,
            match_index=match_index,
            last_log_index=state.log.last_index,
            applied_index=state.last_applied,
            snapshot_index=state.transfer.snapshot_index,
            received_bytes=state.transfer.received_bytes,
            total_bytes=state.transfer.total_bytes,
            is_busy=state.transfer.is_busy,
            may_lead=may_lead(state),
            recovery_id=state.recovery_id,
            clock=own_clock(state),
        )
    )


def snapshot_wanted(state: ServerState) -> SnapshotWanted | None:
    """Return the snapshot that this server needs, or None."""
    offer = state.snapshot_offer
    if not state.lacks_database:
        return offer
    required = max(state.log.base.index, state.installing_index)
    if offer is None:
        return SnapshotWanted(state.leader_id, required, required)
    peer = state.leader_id or offer.peer
    return SnapshotWanted(peer, max(offer.minimum_index, required), max(offer.resumable_index, required))


def restore_snapshot(state: ServerState, base: LogBase, now: float) -> bool:
    """Restore a snapshot that ends with `base` and is complete, verified and durable on this server's disk.

    §7: "If existing log entry has same index and term as snapshot's last included entry, retain log entries following
    it and reply. Discard the entire log" otherwise. Then the caller must, in this order:
    - wait until log.stable_index >= base.index, so that the log on disk continues after the snapshot;
    - install the snapshot, which replaces the database;
    - call applied_to(base.index), or machine_is_at(last_applied) if the snapshot could not be installed.

    No entries are applied in the meantime (lacks_database). After a crash, the server needs the same snapshot again.

    Return whether the log was kept. Raises ValueError if the snapshot is unusable because this server is the leader,
    is already past the snapshot, or has committed an entry with a different term at that index.
    """
    state.latest_now = now
    _refuse_useless(state, base)
    log = state.log
    term = max(base.term, base.committed_in, state.current_term)
    if term > state.current_term or state.candidacy is not None:
        roles.become_follower(state, term, "", now)
    kept = log.matches(base.index, base.term)
    state.events.append(SnapshotRestored(state.current_term, base.index, kept))
    if not kept:
        state.acks.clear()  # they waited for entries that are gone
        log.reset_to(base)
        roles.refresh_configuration(state, now)
    state.commit_index = max(state.commit_index, base.index)
    state.installing_index = base.index
    primary.note_visible(state, 0, 0)
    state.snapshot_offer = None
    recheck_candidature(state, now)
    recovery.notice_end(state)
    return kept


def _refuse_useless(state: ServerState, base: LogBase) -> None:
    """Raise ValueError without a remedy, because snapshots/pull.py catches the error and discards the snapshot."""
    log = state.log
    if state.role is Role.LEADER:
        raise ValueError(f"{state.node_id} leads term {state.current_term}: a leader's log is never replaced")
    if base.index < log.base.index:
        raise ValueError(f"a snapshot at index {base.index} is older than the log, which begins after {log.base.index}")
    if base.index <= state.last_applied:
        raise ValueError(f"the database has applied entry {state.last_applied}, the snapshot ends at {base.index}")
    if base.index <= state.commit_index and not log.matches(base.index, base.term):
        raise ValueError(
            f"a snapshot says term {base.term} of entry {base.index}, which is committed here "
            f"(commit_index={state.commit_index}) with term {log.term_at(base.index)}: it is another cluster's. "
            "Check that no node is running on a copied data directory"
        )


def need_snapshot(state: ServerState, index: int) -> None:
    """Record that this server needs a snapshot that includes entry `index`, and step down if it leads.

    Its database cannot apply that entry as the other servers did.
    """
    state.last_applied = min(state.last_applied, index - 1)
    state.installing_index = index
    primary.note_visible(state, 0, 0)
    if state.role is not Role.FOLLOWER:
        roles.become_follower(state, state.current_term, "", state.latest_now, "its database differs from the others")
    recheck_candidature(state, state.latest_now)


def machine_is_at(state: ServerState, index: int) -> None:
    """Record that the database has applied exactly the entries up to `index`.

    The database was deleted or replaced by a copy, or a snapshot could not be installed. If the log still has the
    entries after `index`, they are applied again. If not, this server needs a snapshot, and a leader resigns. Raises
    ValueError if `index` is beyond the log.
    """
    if index > state.log.last_index:
        raise ValueError(f"index {index} was applied, but the log ends at {state.log.last_index}. {DATABASE_AHEAD}")
    state.commit_index = max(state.commit_index, index)
    state.last_applied = index
    state.installing_index = 0
    primary.note_visible(state, 0, 0)
    if state.lacks_database and state.role is not Role.FOLLOWER:
        roles.become_follower(state, state.current_term, "", state.latest_now, "its database is behind its log")
    recheck_candidature(state, state.latest_now)
