"""Raft: one server's consensus state, driven by calls that carry the time (paper Figure 2).

Design rules:
- This class only delegates. Each rule is in the module named after it, and many methods are those modules' functions.
- Nothing here waits, reads a clock or does I/O. The same calls produce the same outputs.
- After any input, the caller must:
  - process take_ready(), the core's output, which names the peers to call next_message() for;
  - write take_unstable() to disk and call stable_to(). Until then, those entries are not acknowledged or counted.
- It is not thread-safe, so the caller must hold a lock (raft/server/monitor.py).
"""

from collections.abc import Callable, Sequence
from math import inf
from typing import Any, Final

import msgspec

from raftlog.exceptions.consensus import ProtocolViolation
from raftlog.raft.consensus import (
    append_entries,
    clocks,
    cluster_time,
    commit,
    delays,
    install_snapshot,
    log_time,
    membership,
    messages,
    no_op,
    primary,
    priority,
    read_leases,
    reads,
    recovery,
    request_vote,
    roles,
    temporary_learners,
    timeout_now,
    timing,
)
from raftlog.raft.consensus.events import Event
from raftlog.raft.consensus.leases import hold_votes, may_have_promised
from raftlog.raft.consensus.log import FetchEntries, UnstableEntries
from raftlog.raft.consensus.log_base import SnapshotWanted
from raftlog.raft.consensus.server_state import ServerState
from raftlog.raft.consensus.state import HardState, Role

# Why a pre-vote begins, by the role at the election deadline.
WHY_CAMPAIGN: Final = {
    Role.FOLLOWER: "heard from no leader for an election timeout",
    Role.PRE_CANDIDATE: "no majority for its pre-vote in time",
    Role.CANDIDATE: "no majority of votes in time",
}


class Ready(msgspec.Struct):
    """The work that recent inputs have produced for the caller, as in etcd. Each piece is returned only once."""

    # Not None: save it, call hard_state_saved(), and ask again. Until then all other fields are empty.
    hard_state: HardState | None = None
    # Responses that may be sent now, in order for each recipient.
    replies: Sequence[messages.RaftMessage] = ()
    events: Sequence[Event] = ()
    # Reads that ended: (request_id, read_index). An index of 0 means that the read was refused: ask again.
    reads: Sequence[tuple[int, int]] = ()
    # Peers that are due entries, a round, a commit index or reads. A peer's answer and a tick() may make others due.
    peers: Sequence[str] = ()
    # The role, the term or the leader has changed. Every peer may be due a message.
    is_new_leadership: bool = False
    # The indices that this server has appended as the leader, and those that it has learned to be committed.
    appended: range = range(0)
    committed: range = range(0)
    # When to ask next_message() again, for a commit index or entries that were held back. inf: nothing new is held.
    deadline: float = inf


class Raft(ServerState):
    """One Raft server. All times are monotonic seconds, indices 1-based, ranges inclusive.

    Raises:
        ValueError: The log, the hard state and last_applied are inconsistent.
    """

    def __post_init__(self, hard_state: HardState, now: float) -> None:
        if self.last_applied > self.log.last_index:
            raise ValueError(
                f"last_applied is {self.last_applied}, but the log of {self.node_id} ends at {self.log.last_index}. "
                f"{install_snapshot.DATABASE_AHEAD}"
            )
        if hard_state.current_term < self.log.last_term:
            raise ValueError(
                f"the hard state of {self.node_id} is in term {hard_state.current_term}, but its log ends in term "
                f"{self.log.last_term}: the hard state is older than the log. "
                "Run `manage.py raft check-integrity` on this host"
            )
        super().__post_init__(hard_state, now)
        self.log.max_window_bytes = self.settings.max_window_bytes
        roles.refresh_configuration(self, now)
        if may_have_promised(self):
            hold_votes(self, now)
        timing.reset_election_deadline(self, now)
        if self.configuration.all_voters == {self.node_id} and timing.may_campaign(self):
            self.election_deadline = min(self.election_deadline, now)  # a single voter has nobody to wait for
        # Leadership, last index, commit index and the round for reads, as of the last take_ready().
        self._reported = (self.leader_id, self.current_term, self.role), self.log.last_index, self.commit_index, 0
        self._reported_limit = 0  # likewise, the apply limit for followers

    # Messages and time

    def step(self, message: messages.RaftMessage, now: float) -> None:
        """Handle an inbound message. Raises ProtocolViolation for an invalid one, which the caller logs."""
        if message.recipient != self.node_id or message.sender == self.node_id:
            raise ProtocolViolation(
                f"{self.node_id} was given a message from {message.sender!r} to {message.recipient!r}"
            )
        self.latest_now = now
        # The other RPCs learn a term in their own files, with exceptions: pre-vote, a live leader, another incarnation.
        if isinstance(message, (messages.ReadIndexRequest, messages.TimeoutNow)):
            roles.learn_term(self, message, now)
        _RECEIVERS[type(message)](self, message, now)
        # This answer's term is learned last, because a newer term would refuse the reads that it has just confirmed.
        if isinstance(message, messages.ReadIndexResponse):
            roles.learn_term(self, message, now)

    def tick(self, now: float) -> None:
        """Carry out every time-driven rule that is due."""
        self.latest_now = now
        if self.role is Role.LEADER:
            if now >= read_leases.next_expiry(self):
                commit.advance_commit_index(self, now)
            priority.hand_over_if_due(self, now)
            membership.advance(self, now)
            if now >= self.quorum_deadline:
                reason = "no majority answered for an election timeout"
                roles.become_follower(self, self.current_term, "", now, reason)
                delays.back_off(self, now)
            elif now >= timeout_now.reelection_deadline(self):
                timeout_now.stand_for_reelection(self, now)
            elif now >= log_time.new_term_deadline(self):
                self.resign(now, "log time is far behind the clock, which a new term will correct")
            else:
                temporary_learners.advance(self, now)
        elif now >= self.election_deadline:
            reason = "lost the connection to the leader" if self.suspects_leader else WHY_CAMPAIGN[self.role]
            if self.role is Role.CANDIDATE and not self.as_candidate.reasons:  # a split vote is not a delay
                delays.back_off(self, now)
            request_vote.start_pre_vote(self, now, reason)

    observe_delay = delays.observe
    observe_blocking_sync = delays.observe_blocking_sync

    # Connections

    def heard_from_leader(self, leader_id: str, at: float) -> None:
        """Record that a frame from the leader arrived at `at`, without handling its messages.

        This only moves the election deadline (rule: one disk writer).
        """
        if self.role is Role.FOLLOWER and leader_id and leader_id == self.leader_id:
            timing.hear_leader(self, at)

    def suspect_leader(self, leader_id: str, now: float) -> None:
        """Ask for a pre-vote soon, and grant those of others, because the connection to the leader was lost."""
        if self.role is Role.FOLLOWER and leader_id and leader_id == self.leader_id:
            timing.suspect_leader(self, now)

    def peer_reset(self, peer: str) -> None:
        """Treat the messages in flight to `peer` as not sent, because its connection was lost or reestablished."""
        progress = self.progress.get(peer)
        if progress is not None:
            progress.on_connection_reset()
        if self.candidacy is not None:
            self.candidacy.asked_at.pop(peer, None)
        if peer == self.leader_id and self.role is Role.FOLLOWER:
            reads.refuse_forwarded(self)

    knows = membership.knows
    sends_to = membership.sends_to
    note_address = membership.note_address

    # Proposals and reads

    propose = append_entries.propose
    must_accept_proposals = append_entries.must_accept_proposals
    fetched = append_entries.entries_fetched
    request_read = reads.request_read
    want_lease = read_leases.want_lease

    def propose_no_op(self, now: float) -> None:
        """Append a no-op to the leader's log. Raises the same errors as must_accept_proposals()."""
        self.must_accept_proposals(now)
        no_op.append_no_op(self, now)

    def expect_commit(self, peer: str, index: int) -> None:
        """Record that callers on `peer` wait for the entries up to `index`.

        The peer then hears at once when they are committed.
        """
        progress = self.progress.get(peer)
        if progress is not None:
            progress.awaited_index = max(progress.awaited_index, index)

    # Log time

    set_wall_clock = clocks.set_wall_clock
    estimate_cluster_time = cluster_time.estimate
    next_log_time = log_time.next_log_time
    set_log_time_back = log_time.set_back

    @property
    def log_time_ahead(self) -> int:
        """How far log time is ahead of a majority's clocks, in microseconds; 0 if it is not far, or on a follower."""
        return log_time.ahead_by(self, self.latest_now)

    # Membership and leadership

    change_configuration = membership.change_configuration
    abandon_change = membership.abandon_change
    request_join = temporary_learners.request_join
    request_leave = temporary_learners.request_leave
    must_ask_to_join = temporary_learners.must_ask_to_join
    is_silent_learner = temporary_learners.is_silent
    transfer_leadership = timeout_now.transfer_leadership
    request_transfer = membership.request_transfer
    best_successor = priority.best_successor
    has_faster_majority = priority.has_faster_majority
    set_ineligible = priority.set_ineligible

    @property
    def change_deadline(self) -> float:
        """When a leader needs a tick() for a membership change, a transfer, a new term or a read lease, or inf."""
        return min(
            membership.change_deadline(self),
            temporary_learners.batch_deadline(self),
            priority.handover_deadline(self),
            timeout_now.reelection_deadline(self),
            log_time.new_term_deadline(self),
            read_leases.next_expiry(self),
        )

    @property
    def may_lead(self) -> bool:
        """Whether leadership may be handed to this server."""
        return timing.may_lead(self)

    def stop_serving(self, now: float) -> None:
        """End any candidacy and never stand for election again.

        A leader remains the leader until it transfers leadership or resigns.
        """
        self.latest_now = now
        self.has_stopped_serving = True
        if self.candidacy is not None:
            roles.become_follower(self, self.current_term, "", now)
        timing.reset_election_deadline(self, now)

    def resign(self, now: float, reason: str) -> None:
        """Stop leading without a successor."""
        self.latest_now = now
        if self.role is Role.LEADER:
            roles.become_follower(self, self.current_term, "", now, reason)

    # The database, and snapshots of it (§7)

    restore_snapshot = install_snapshot.restore_snapshot
    machine_is_at = install_snapshot.machine_is_at
    need_snapshot = install_snapshot.need_snapshot
    base_at = install_snapshot.base_at
    compaction_floor = install_snapshot.compaction_floor

    def applied_to(self, index: int) -> None:
        """Record that the state machine has the entries up to `index`, applied or from a snapshot.

        Raises ValueError beyond commit_index.
        """
        if index > self.commit_index:
            raise ValueError(f"index {index} was applied, but commit_index is {self.commit_index}: a bug in raftlog")
        self.last_applied = max(self.last_applied, index)
        timing.recheck_candidature(self, self.latest_now)

    note_visible = primary.note_visible

    @property
    def leader_epoch(self) -> int:
        return primary.leader_epoch(self)

    @property
    def applicable_index(self) -> int:
        return primary.applicable_index(self)

    @property
    def wanted_snapshot(self) -> SnapshotWanted | None:
        """The snapshot that this server needs, or None. Check this after every input."""
        return install_snapshot.snapshot_wanted(self)

    # Durability

    def hard_state_saved(self, hard_state: HardState) -> None:
        """Record that `hard_state` is durable. From now on, a candidate's vote for itself counts."""
        self.saved_hard_state = hard_state
        if self.unsaved_hard_state is None:
            delays.forget_slow_disk(self, self.latest_now)
            request_vote.count_own_vote(self, self.latest_now)

    def take_unstable(self) -> UnstableEntries | None:
        """Take the next work for this server's disk, or None. Each piece is returned once and must be done in order."""
        if self.unsaved_hard_state is not None:
            return None  # the log on disk is never of a later term than the hard state there
        return self.log.take_unstable(self.settings.max_sync_bytes)

    def stable_to(self, index: int, term: int) -> None:
        """Record that this server's disk has the log up to `index`.

        The call is ignored if the entry there has another term than `term`.
        """
        if self.log.stable_to(index, term):
            if self.leadership is not None:
                commit.advance_commit_index(self, self.latest_now)
            if self.recovery_id:
                recovery.notice_end(self)

    # Outputs

    def take_ready(self, now: float) -> Ready:
        """Return the work that the inputs since the last call have produced.

        The caller must publish this server's read lease before it sends anything (rule: read leases).
        """
        if (hard_state := self.unsaved_hard_state) is not None:
            return Ready(hard_state)
        leadership = self.leadership
        if leadership is not None and self.wants_lease:
            read_leases.renew_own_lease(self, now)
        replies = self.take_replies() if self.replies or self.acks else ()
        ready = Ready(None, replies, self.events, self.finished_reads)
        self.events, self.finished_reads = [], []

        standing_before, last_index, commit_index, read_round = self._reported
        standing = self.leader_id, self.current_term, self.role
        self._reported = standing, self.log.last_index, self.commit_index, leadership.read_round if leadership else 0
        ready.is_new_leadership = standing != standing_before
        if self.commit_index > commit_index:
            ready.committed = range(commit_index + 1, self.commit_index + 1)
        if leadership is None:
            ready.peers = (self.leader_id,) if self.reads_to_forward else ()
            return ready
        if self.log.last_index > last_index:
            ready.appended = range(last_index + 1, self.log.last_index + 1)
        limit_before, self._reported_limit = self._reported_limit, primary.limit_for_followers(self)
        if (ready.committed or self._reported_limit != limit_before) and self.progress:
            ready.peers = [peer for peer, each in self.progress.items() if each.sent_commit < each.awaited_index]
            ready.deadline = now + self.settings.commit_delay
        if ready.appended and self.progress and self.settings.batch_delay:
            ready.deadline = min(ready.deadline, now + self.settings.batch_delay)
        # The last release of a lease, from any follower, may make TimeoutNow due.
        if ready.appended or leadership.read_round != read_round or leadership.transfer_to:
            ready.peers = list(self.progress)
        elif readers := {reply.recipient for reply in replies if type(reply) is messages.ReadIndexResponse}:
            ready.peers = sorted(readers.union(ready.peers) & self.progress.keys())  # a read may wait for an entry
        return ready

    def take_replies(self) -> list[messages.RaftMessage]:
        """Take the responses that may be sent now. take_ready() returns them as Ready.replies."""
        if self.unsaved_hard_state is not None:
            return []
        replies, self.replies = self.replies, []
        return replies + append_entries.take_durable_acknowledgements(self)

    def next_message(self, peer: str, now: float, urgent: bool = False) -> messages.RaftMessage | FetchEntries | None:
        """Return the next request for `peer` and count it as sent, or return None if there is nothing to send now.

        urgent: only small messages (heartbeats, votes, TimeoutNow), for between the chunks of a large one.
        """
        if self.unsaved_hard_state is not None:
            return None
        self.latest_now = now
        if self.leadership is not None:
            if self.leadership.transfer_to == peer and (message := timeout_now.build_timeout_now(self, peer, now)):
                return message
            return append_entries.next_append_entries(self, peer, now, urgent=urgent)
        if self.candidacy is not None:
            return request_vote.build_request_vote(self, peer, now)
        if peer == self.leader_id:
            return reads.build_read_index_request(self)
        return None

    def next_deadline(self, peer: str) -> float:
        """Return the time at which next_message(peer) may have a message without further input, or inf for never."""
        if self.unsaved_hard_state is not None:
            return inf
        if self.role is Role.LEADER:
            return append_entries.heartbeat_deadline(self, peer)
        if self.candidacy is not None:
            return request_vote.request_vote_deadline(self, peer)
        return inf


_RECEIVERS: Final[dict[type, Callable[[ServerState, Any, float], None]]] = {
    messages.RequestVote: request_vote.receive_request_vote,
    messages.RequestVoteResponse: request_vote.on_request_vote_response,
    messages.AppendEntries: append_entries.receive_append_entries,
    messages.AppendEntriesResponse: append_entries.on_append_entries_response,
    messages.InstallSnapshot: install_snapshot.receive_install_snapshot,
    messages.InstallSnapshotResponse: install_snapshot.on_install_snapshot_response,
    messages.ReadIndexRequest: reads.receive_read_index_request,
    messages.ReadIndexResponse: reads.receive_read_index_response,
    messages.TimeoutNow: timeout_now.receive_timeout_now,
    messages.SyncNotice: delays.receive_sync_notice,
}
