"""The messages of Raft, with the paper's field names (Figure 2; pre-vote: dissertation §9.6; reads: §6.4).

They are frozen values. `sender` and `recipient` are node ids. `incarnation` is the sender's: a vote or an
acknowledgement counts only if that incarnation is the one that the configuration records. Indices are 1-based and
inclusive.

Fields are encoded by position, so only append new ones, with a default (rule: stored formats).
"""

import msgspec

from raftlog.raft.consensus.entries import EntryBatch


class Message(msgspec.Struct, array_like=True, frozen=True, tag=True):
    term: int
    sender: str
    recipient: str


class RequestVote(Message, frozen=True, tag="rv"):
    """§5.2. With `pre_vote`, the request is only a poll and changes no state (dissertation §9.6)."""

    last_log_index: int
    last_log_term: int
    pre_vote: bool
    # The leader asked the candidate to take over (TimeoutNow): a voter that hears a live leader votes nevertheless.
    leadership_transfer: bool
    # The recipient's incarnation, from the candidate's configuration; "" while the cluster is being formed.
    recipient_incarnation: str


class RequestVoteResponse(Message, frozen=True, tag="rvr"):
    vote_granted: bool
    pre_vote: bool
    incarnation: str
    # The voter's log has no entry: the first election counts only such votes (rule: first election).
    log_is_empty: bool
    # Why the vote was refused, for logging, or "" if the vote was granted.
    reason: str
    # The index of the committed configuration that removed the candidate, or 0 if it is a member.
    removed_index: int = 0
    # The time of the voter's wall clock, in microseconds since the epoch (clocks.py); 0 if the voter does not say.
    clock: int = 0


class LeaseRequest(msgspec.Struct, array_like=True, frozen=True):
    """What a follower's response says about its read lease (read_leases.py)."""

    # Identifies the follower's process, which numbers its requests.
    run_id: int
    number: int
    # By the follower's monotonic clock.
    requested_at: float
    is_wanted: bool
    # The follower relies on no grant for a request with a lower number, and never will.
    released_below: int


class LeaseGrant(msgspec.Struct, array_like=True, frozen=True):
    """A read lease for `seconds` from `requested_at`. The first three fields are copied from the LeaseRequest."""

    run_id: int
    number: int
    requested_at: float
    seconds: float


class AppendEntries(Message, frozen=True, tag="ae"):
    """§5.3. Without entries the message is a heartbeat.

    `round` counts the leader's heartbeat rounds in this term, and the answer carries the number back. A round that a
    majority answered proves leadership at the time the round began (check-quorum, ReadIndex).
    """

    prev_log_index: int
    prev_log_term: int
    entries: EntryBatch
    leader_commit: int
    round: int
    recipient_incarnation: str
    # The recovery of the recipient that the leader knows of, and the index of that recovery's barrier (recovery.py); 0:
    # none.
    recovery_id: int = 0
    recovery_index: int = 0
    # As in RequestVoteResponse, about the recipient.
    removed_index: int = 0
    # The time that the clocks of a majority have reached, in microseconds since the epoch (clocks.py); 0: not known.
    majority_time: int = 0
    # If the leader is PostgreSQL's primary: the last entry to apply, and the primary's epoch (primary.py); 0: none.
    apply_limit: int = 0
    epoch: int = 0
    # None also ends the lease that the recipient has (read_leases.py).
    lease: LeaseGrant | None = None
    # Whether the message is sent only for `leader_commit`. Such a message is then not acknowledged, and neither grants
    # nor ends a lease. If the message is lost, a heartbeat repeats the index.
    is_commit_notice: bool = False
    # The leader's estimate of the present time, in microseconds since the epoch (cluster_time.py); 0: not known.
    cluster_time: int = 0


class AppendEntriesResponse(Message, frozen=True, tag="aer"):
    success: bool
    # On success: the last index known to agree with the leader's log *and* durable on the follower.
    # On failure: the prev_log_index that was refused, by which the leader tells a stale refusal from a fresh one.
    match_index: int
    # On failure: the follower's term where the logs disagree, and the first index of that term.
    conflict_index: int
    conflict_term: int
    # Round of the message that this response answers. 0: that message was of an older term, so the answer proves
    # nothing in this one.
    round: int
    incarnation: str
    last_log_index: int
    # For display (lag), and so that the leader knows what a follower has applied.
    applied_index: int
    # False: this server should not lead just now (timing.may_lead).
    may_lead: bool = True
    # Nonzero if this server's disk has lost acknowledged data, so that the server does not count yet (recovery.py).
    recovery_id: int = 0
    # The follower helps elect no other leader for this many seconds after the message arrived (leases.py).
    vote_hold: float = 0.0
    # As in RequestVoteResponse.
    clock: int = 0
    lease: LeaseRequest | None = None


class InstallSnapshot(Message, frozen=True, tag="is"):
    """§7, as an offer: the peer needs entries that the leader no longer holds, so the peer should pull a snapshot.

    The offer also serves as a heartbeat and carries the leader's round. The snapshot itself is transferred separately.
    """

    # The last entry before the ones that the leader holds: a log that has this entry needs no snapshot after all.
    base_index: int
    base_term: int
    # The snapshot must hold the entries up to here. The leader keeps its log from there on while the peer makes
    # progress.
    snapshot_index: int
    round: int
    recipient_incarnation: str
    # As in AppendEntries.
    recovery_id: int = 0
    recovery_index: int = 0
    removed_index: int = 0
    # The leader's log can continue from here, so the peer may finish an older snapshot that it has already begun. This
    # is below base_index only for a temporary learner.
    resumable_index: int = 0


class InstallSnapshotResponse(Message, frozen=True, tag="isr"):
    round: int
    incarnation: str
    # A stored entry from which AppendEntries can continue (base_index, or the end of an older snapshot), or 0.
    match_index: int
    last_log_index: int
    # For display, as in AppendEntriesResponse.
    applied_index: int
    # Index of the snapshot that the follower pulls (0: none), bytes received, and the snapshot's size (0: not known).
    # The leader keeps its log for this follower as long as any of them changes, or `is_busy` is set (see Transfer).
    snapshot_index: int = 0
    received_bytes: int = 0
    total_bytes: int = 0
    is_busy: bool = False
    # As in AppendEntriesResponse.
    may_lead: bool = True
    recovery_id: int = 0
    clock: int = 0


class ReadIndexRequest(Message, frozen=True, tag="ri"):
    """A follower asks the leader for an index that is safe to read at (dissertation §6.4)."""

    request_id: int
    # The sender's, or "" if it is recovering and must not count towards a majority (rule: lost promises).
    incarnation: str = ""


class ReadIndexResponse(Message, frozen=True, tag="rir"):
    request_id: int
    # 0: refused (not the leader, or leadership lost before a majority confirmed the read).
    read_index: int
    # As in AppendEntries.
    apply_limit: int = 0


class TimeoutNow(Message, frozen=True, tag="tn"):
    """Leadership transfer: start an election at once (dissertation §3.10)."""


class SyncNotice(Message, frozen=True, tag="sn"):
    """A heartbeat or a RequestVote has arrived while the sender of this notice is waiting for its disk (delays.py).

    The term is the request's. The notice acknowledges nothing and promises nothing.
    """

    seconds: float  # for which it has been waiting


# Both requests of a leader are heartbeats (heartbeats.py).
Heartbeat = AppendEntries | InstallSnapshot
HeartbeatResponse = AppendEntriesResponse | InstallSnapshotResponse
RaftMessage = (
    RequestVote
    | RequestVoteResponse
    | Heartbeat
    | HeartbeatResponse
    | ReadIndexRequest
    | ReadIndexResponse
    | TimeoutNow
    | SyncNotice
)
