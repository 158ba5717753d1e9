"""Log replication: a leader sends AppendEntries (paper §5.3), and a follower stores the entries.

Invariants:
- A heartbeat's prev_log_index is the peer's match_index, so the heartbeat succeeds regardless of what is in flight.
- Only durable entries count: a follower acknowledges an entry only once it is on disk.

The caller logs a ProtocolViolation with a remedy, and automatically retries a proposal after LeaderBusy.
"""

from collections.abc import Sequence
from math import inf

import msgspec

from raftlog.exceptions import Overloaded
from raftlog.exceptions.consensus import InvalidEntry, ProtocolViolation
from raftlog.exceptions.proposals import LeaderBusy
from raftlog.raft.consensus import (
    clocks,
    cluster_time,
    heartbeats,
    install_snapshot,
    membership,
    primary,
    read_leases,
    recovery,
    removal,
    roles,
)
from raftlog.raft.consensus.commit import acknowledge_match, advance_commit_index
from raftlog.raft.consensus.entries import CLIENT_KINDS, EntryBatch, EntryId
from raftlog.raft.consensus.events import LogTruncated
from raftlog.raft.consensus.leases import promised_hold
from raftlog.raft.consensus.log import FetchEntries, kind_of
from raftlog.raft.consensus.messages import AppendEntries, AppendEntriesResponse, InstallSnapshot
from raftlog.raft.consensus.progress import Progress, ProgressState
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.timing import may_lead

# Above this many pending entries or bytes in flight, entries are sent without waiting for more.
FEW_ENTRIES, FEW_BYTES = 128, 32 * 1024

# The leader: requests


def propose(state: ServerState, payloads: Sequence[bytes], log_time: int, now: float) -> EntryId:
    """Append `payloads` to the leader's log, and return the id of the first new entry.

    §5.3: "The leader appends the command to its log as a new entry".

    Args:
        log_time: Microseconds since the epoch. The time is raised to the last entry's log time if lower.

    Raises:
        NotLeader, Overloaded (LeaderBusy if the condition is brief), InvalidEntry.
    """
    state.latest_now = now
    leadership = state.must_lead()
    if not payloads:
        raise ValueError("propose() was given no payloads: this is a bug in raftlog")
    if not all(payloads) or not CLIENT_KINDS.issuperset(map(kind_of, payloads)):
        raise InvalidEntry(
            f"only entries of the kinds {sorted(CLIENT_KINDS)} are proposed; none was appended: a bug in raftlog"
        )
    must_accept_proposals(state, now)
    size = sum(map(len, payloads))
    limit = state.settings.max_uncommitted_bytes
    if leadership.uncommitted_bytes and leadership.uncommitted_bytes + size > limit:
        raise Overloaded(
            f"{leadership.uncommitted_bytes} bytes are waiting to be committed and {size} more were proposed; "
            f"the limit is {limit}: try again later"
        )
    return EntryId(state.append_own(payloads, log_time), state.current_term)


def must_accept_proposals(state: ServerState, now: float) -> None:
    """Check that this server accepts proposals now.

    Raises NotLeader, or LeaderBusy if this leader appends nothing at the moment.
    """
    leadership = state.must_lead()
    if leadership.transfer_to and now < leadership.transfer_deadline:
        raise LeaderBusy(
            f"leadership is being transferred to {leadership.transfer_to}", leadership.transfer_deadline - now
        )
    if state.ineligible and not state.ineligible_takes_entries:
        raise LeaderBusy(f"{state.node_id} is the leader but accepts no proposals: {state.ineligible}")


def next_append_entries(
    state: ServerState, peer: str, now: float, *, urgent: bool
) -> AppendEntries | InstallSnapshot | FetchEntries | None:
    """Return the message that is due to `peer`, or None.

    New entries go first, then a newer commit index, then a heartbeat. The result is a snapshot offer if the peer needs
    a snapshot, and FetchEntries if the entries must first be read from disk.

    With `urgent`, the message carries no entries.
    """
    progress = state.progress.get(peer)
    if progress is None or (not state.configuration.find(peer) and membership.drop_removed_peer(state, peer, now)):
        return None
    if now >= progress.retry_at:
        progress.on_retry_deadline()
    if progress.state is ProgressState.SNAPSHOT or install_snapshot.needs_snapshot(state, peer, progress):
        return install_snapshot.next_offer(state, peer, progress, now)
    last_index = membership.last_index_for(state, peer)
    due_at = inf if urgent else entries_due_at(state, progress, last_index)
    is_commit_notice = now < due_at and not heartbeats.is_heartbeat_due(state, peer, now)
    if is_commit_notice and now < heartbeats.commit_notice_deadline(state, progress):
        return None
    if due_at < inf:
        first_index, max_bytes = progress.next_index, state.settings.max_append_bytes
        last_index = min(last_index, first_index + state.settings.max_append_entries - 1)
        if (batch := state.log.slice(first_index, last_index, max_bytes)) is not None:
            return _build(state, peer, progress, batch, now)
        last_index = min(last_index, state.log.window_first - 1)
        return FetchEntries(peer, state.current_term, first_index, last_index, max_bytes)
    # match_index may be below the base while the entries up to the base are in flight, but the log knows no earlier
    # terms.
    prev_log_index = max(progress.match_index, state.log.base.index)
    return _build(state, peer, progress, EntryBatch(prev_log_index + 1, [], []), now, is_commit_notice)


def entries_due_at(state: ServerState, progress: Progress, last_index: int) -> float:
    """Return the time at which the entries up to `last_index` should be sent to a follower.

    The result is inf if it has been sent them all, or if its window is full.

    A message and its sync cost far more than an additional entry. A small batch therefore waits up to batch_delay for
    more entries, if the follower is busy with a small message or a majority is committing without that follower.
    """
    if progress.next_index > last_index or not _has_room(state, progress):
        return inf
    if progress.state is not ProgressState.REPLICATE or last_index - progress.next_index >= FEW_ENTRIES:
        return -inf
    is_needed = not progress.is_spare or progress.awaited_index >= progress.next_index
    if progress.inflight_bytes > FEW_BYTES or (is_needed and not progress.inflight):
        return -inf
    return progress.last_sent_at + state.settings.batch_delay


def _has_room(state: ServerState, progress: Progress) -> bool:
    return progress.has_room(state.settings.max_inflight_messages, state.settings.max_inflight_bytes)


def heartbeat_deadline(state: ServerState, peer: str) -> float:
    """Return the time at which next_append_entries() will have a message for `peer` without further input."""
    progress = state.progress.get(peer)
    if progress is None:
        return inf
    heartbeat = progress.last_sent_at + state.settings.heartbeat_interval
    if state.settings.batch_delay:
        heartbeat = min(heartbeat, entries_due_at(state, progress, membership.last_index_for(state, peer)))
    return min(heartbeat, progress.retry_at, heartbeats.commit_notice_deadline(state, progress))


def entries_fetched(state: ServerState, request: FetchEntries, batch: EntryBatch, now: float) -> AppendEntries | None:
    """Build the message for entries that were read from disk, or return None if they are no longer due."""
    progress = state.progress.get(request.peer)
    if progress is None or request.term != state.current_term or state.unsaved_hard_state is not None:
        return None
    is_due = batch.payloads and batch.first_index == progress.next_index and batch.last_index <= state.log.last_index
    is_compacted = batch.first_index < state.log.first_index
    if not is_due or is_compacted or not _has_room(state, progress):
        return None
    return _build(state, request.peer, progress, batch, now)


def _build(
    state: ServerState, peer: str, progress: Progress, entries: EntryBatch, now: float, is_commit_notice: bool = False
) -> AppendEntries:
    """Build the message and count it as sent. A commit notice gets no response, and so postpones no heartbeat."""
    if not is_commit_notice:
        heartbeats.join_round(state, progress, now)
    prev_log_index, last_index, round_ = entries.first_index - 1, entries.last_index, progress.sent_round
    if entries.payloads:
        progress.on_sent_entries(last_index, entries.payload_bytes, round_, now, state.timeout_for(progress))
    leader_commit = min(state.commit_index, last_index)
    progress.sent_commit = max(progress.sent_commit, min(leader_commit, primary.released_index(state)))
    return AppendEntries(
        term=state.current_term,
        sender=state.node_id,
        recipient=peer,
        prev_log_index=prev_log_index,
        prev_log_term=state.log.term_at(prev_log_index),
        entries=entries,
        leader_commit=leader_commit,
        round=round_,
        recipient_incarnation=heartbeats.member(state, peer).incarnation,
        recovery_id=progress.recovery_id,
        recovery_index=progress.recovery_index,
        removed_index=removal.removed_index(state, peer),
        majority_time=clocks.time_at(state.majority_offset, now),
        cluster_time=cluster_time.of_leader(state, now),
        apply_limit=primary.limit_for_followers(state),
        epoch=primary.leader_epoch(state),
        lease=None if is_commit_notice else read_leases.grant(state, peer, progress, last_index, now),
        is_commit_notice=is_commit_notice,
    )


# The leader: responses


def on_append_entries_response(state: ServerState, message: AppendEntriesResponse, now: float) -> None:
    """Update the follower's progress from its response, and advance the commit index if possible.

    §5.3: "If successful: update nextIndex and matchIndex for follower. If AppendEntries fails because of log
    inconsistency: decrement nextIndex and retry" — by the follower's hint instead of by one.
    """
    progress = heartbeats.process_response(state, message, now)
    if progress is None:
        return
    commit_index, frees_commits = state.commit_index, read_leases.receive_request(state, progress, message, now)
    if message.success:
        is_news = acknowledge_match(state, message.sender, message.match_index, now)
    else:
        # §5.3: "the leader can use this information to decrement nextIndex to bypass all of the conflicting entries".
        last_of_term = message.conflict_term and state.log.last_index_of_term(message.conflict_term)
        next_index = last_of_term + 1 if last_of_term else message.conflict_index
        is_news = progress.on_refused(message.match_index, next_index, state.log.base.index)
    if not is_news and progress.lost_what_was_in_flight(
        message.round, message.last_log_index, state.settings.max_append_bytes, now, state.timeout_for(progress)
    ):
        progress.on_lost()
    if frees_commits and state.commit_index == commit_index:
        advance_commit_index(state, now)
    if state.leadership is not None:
        membership.after_response(state, message.sender, now)


# The follower


def receive_append_entries(state: ServerState, message: AppendEntries, now: float) -> None:
    """Store a leader's entries and acknowledge them, or refuse them.

    This is Figure 2, "AppendEntries RPC: Receiver implementation".
    """
    # 1. "Reply false if term < currentTerm (§5.1)"
    if heartbeats.is_for_another_incarnation(state, message) or message.term < state.current_term:
        _refuse(state, message)
        return
    heartbeats.follow(state, message, now)
    clocks.record_majority_time(state, message.majority_time, now)
    cluster_time.record(state, message.cluster_time, now)
    primary.learn_limit(state, message.apply_limit, message.leader_commit)
    state.stated_epoch = message.epoch
    # 2. "Reply false if log doesn't contain an entry at prevLogIndex whose term matches prevLogTerm (§5.3)"
    if not state.log.matches(message.prev_log_index, message.prev_log_term):
        _refuse(state, message, promised_hold(state))
        return
    _store(state, message.entries, message, now)
    if not message.is_commit_notice:
        read_leases.receive_grant(state, message.lease)
    # 5. "If leaderCommit > commitIndex, set commitIndex = min(leaderCommit, index of last new entry)"
    # Acknowledge only what the message covers. Entries that were compacted here may reach beyond the leader's log.
    last_new_index = max(message.entries.last_index, message.prev_log_index)
    if last_new_index:  # a new leader's heartbeat may name index 0, at which all logs agree
        state.snapshot_offer = None  # this server needs entries only
    state.commit_index = max(state.commit_index, min(message.leader_commit, last_new_index))
    if message.removed_index:
        removal.learn_removal(state, message.removed_index, now)
    if state.recovery_id:
        recovery.notice_end(state)
    if not message.is_commit_notice:
        _acknowledge(state, message, last_new_index)


def _store(state: ServerState, entries: EntryBatch, message: AppendEntries, now: float) -> None:
    """Append the entries that this log lacks, after removing any that conflict with them.

    Entries that were compacted here are committed, so they match (Leader Completeness).
    """
    log = state.log
    newest_configuration = log.configurations[-1:]
    if entries.first_index <= log.last_index:
        # 3. "If an existing entry conflicts with a new one (same index but different terms), delete the existing entry
        #    and all that follow it (§5.3)"
        conflict_index = log.conflict_with(entries)
        if conflict_index <= log.last_index and conflict_index <= entries.last_index:
            if conflict_index <= state.commit_index:
                raise ProtocolViolation(
                    f"{message.sender} tried to replace entry {conflict_index}, which is committed here "
                    f"(commit_index={state.commit_index}): committed entries never change (§5.4)"
                )
            state.events.append(LogTruncated(state.current_term, conflict_index, log.last_index))
            log.truncate_from(conflict_index)
            # No pending acknowledgement covers a removed entry: all are from this term, whose leader has a single log.
        entries = entries.slice(log.last_index + 1, entries.last_index)
    # 4. "Append any new entries not already in the log"
    if entries.payloads:
        log.append(entries)
    if log.configurations[-1:] != newest_configuration:
        roles.refresh_configuration(state, now)


def _acknowledge(state: ServerState, message: AppendEntries, match_index: int) -> None:
    """Acknowledge the entries that are already durable, and the rest once they are."""
    stable_match = min(match_index, state.log.stable_index)
    ack = _response(state, message, success=True, match_index=stable_match, vote_hold=promised_hold(state))
    state.acks.append((stable_match, ack))
    if match_index > stable_match:
        state.acks.append((match_index, msgspec.structs.replace(ack, match_index=match_index)))


def _refuse(state: ServerState, message: AppendEntries, vote_hold: float = 0.0) -> None:
    """Answer with a hint where the logs disagree, or with conflict_index = last_index + 1 if this log is too short.

    §5.3: "the term of the conflicting entry and the first index it stores for that term".
    """
    log, prev_log_index = state.log, message.prev_log_index
    conflict_term = 0
    conflict_index = log.last_index + 1
    if log.first_index <= prev_log_index <= log.last_index:
        conflict_term = log.term_at(prev_log_index)
        conflict_index = max(log.first_index_of_term_at(prev_log_index), log.first_index)
    refusal = _response(state, message, success=False, match_index=prev_log_index, vote_hold=vote_hold)
    state.replies.append(msgspec.structs.replace(refusal, conflict_index=conflict_index, conflict_term=conflict_term))


def _response(
    state: ServerState, message: AppendEntries, *, success: bool, match_index: int, vote_hold: float = 0.0
) -> AppendEntriesResponse:
    return AppendEntriesResponse(
        term=state.current_term,
        sender=state.node_id,
        recipient=message.sender,
        success=success,
        match_index=match_index,
        conflict_index=0,
        conflict_term=0,
        round=heartbeats.answered_round(state, message),
        incarnation=state.incarnation,
        last_log_index=state.log.last_index,
        applied_index=state.last_applied,
        may_lead=may_lead(state),
        recovery_id=state.recovery_id,
        vote_hold=vote_hold,
        clock=clocks.own_clock(state),
        lease=read_leases.build_request(state),
    )


def take_durable_acknowledgements(state: ServerState) -> list[AppendEntriesResponse]:
    """Take the acknowledgements whose entries are now durable, merged into one that answers the newest round."""
    acks, state.acks = state.acks, []
    newest = latest = None  # the responses with the highest match_index, and with the highest round
    for index, ack in acks:
        if index > state.log.stable_index:
            state.acks.append((index, ack))
            continue
        if newest is None or (ack.match_index, ack.round) >= (newest.match_index, newest.round):
            newest = ack
        if latest is None or ack.round > latest.round:
            latest = ack
    if newest is None or latest is None:
        return []
    if latest.round > newest.round:
        newest = msgspec.structs.replace(newest, round=latest.round, clock=latest.clock)
    return [newest]
