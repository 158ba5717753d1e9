"""A leader's view of one follower (paper §5.3: nextIndex, matchIndex; pipelining: dissertation §10.2.1).

           success up to next_index - 1
PROBE ------------------------------------> REPLICATE
  ^   one message at a time, next_index       |   pipelined: next_index runs ahead of match_index,
  |   moves back at each refusal              |   within a window of messages and bytes
  +-------------------------------------------+
    refused, lost (retry deadline passed, or a later heartbeat shows the loss), connection reset

Either one ----> SNAPSHOT   the leader's log begins after next_index: the leader sends offers instead of entries

SNAPSHOT ------> PROBE      the follower's log has the entry before the ones that the leader holds
"""

import enum
from collections import deque
from dataclasses import InitVar, dataclass, field
from math import inf

import msgspec

from raftlog.raft.consensus.extension import Extension
from raftlog.raft.consensus.log_base import NO_TRANSFER, Transfer
from raftlog.raft.consensus.messages import LeaseRequest

MAX_RETRY_DOUBLINGS = 6
ROUND_TRIP_GAIN = 1 / 8  # the weight of the newest, as in RFC 6298


class ProgressState(enum.Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Inflight(msgspec.Struct, frozen=True):
    """A message with entries that was sent and not acknowledged."""

    last_index: int
    size: int
    round: int


@dataclass(slots=True, eq=False)
class Delays:
    """How much later than the majority a follower acknowledges entries. Only slow_followers.py changes this."""

    # An index that a majority has stored and the follower has not (0: none is being timed), and since when.
    awaited_index: int = 0
    awaited_since: float = -inf
    # The smoothed delay, in seconds.
    average: float = 0.0
    # The sum of the follower's stalls in seconds, in which the earlier ones count less, as of the last stall.
    stalled_seconds: float = 0.0
    stalled_at: float = -inf
    # Until when the follower gets no read lease, and why. `backoff` is the length of that period, in seconds.
    withheld_until: float = -inf
    withheld_because: str = ""
    backoff: float = 0.0
    # Whether the average has been too high in that period, so that a stricter limit applies.
    is_slow_on_average: bool = False


@dataclass(slots=True, eq=False)
class Progress:
    """A leader's record of what one follower has stored, and of what has been sent to it.

    The caller holds the monitor. Only the methods here change a field, unless the field's comment names other code.

    Invariant: match_index < next_index; no message in flight ends below match_index.
    """

    # The next entry to send.
    next_index: int
    now: InitVar[float]
    state: ProgressState = ProgressState.PROBE
    # Highest index known to be durable on the follower and to agree with this log. Changes: on_success(). Decreases
    # only if the follower has lost entries (forget_match).
    match_index: int = 0
    # The newest round sent when match_index last rose. An answer to a later round comes from a follower that knew what
    # it had acknowledged.
    match_round: int = 0

    # Messages that were sent and not acknowledged, oldest first. In PROBE at most one.
    inflight: deque[Inflight] = field(default_factory=deque)
    inflight_bytes: int = 0
    # When the messages in flight count as lost; inf while there are none.
    retry_at: float = inf
    # When the oldest of them was sent, or when the follower last acknowledged one. Unused while there are none.
    waiting_since: float = field(init=False)
    # Each loss without progress in between doubles the wait, so that a large message on a slow line gets its time.
    retry_doublings: int = 0

    # When the last heartbeat of either kind was sent, with the highest round and the highest leader_commit that was
    # within the apply limit (append_entries.py).
    last_sent_at: float = -inf
    sent_commit: int = 0
    sent_round: int = 0
    # Index up to which callers on that follower wait to see the commit (Raft.expect_commit).
    awaited_index: int = 0
    # Whether the follower's last entries were committed before the follower had them. Changes:
    # commit.acknowledge_match(), and read_leases.grant(), because commits wait for a holder.
    is_spare: bool = False
    # Newest round acknowledged, and when that round began: check-quorum counts them. Changes: rounds.py.
    acked_round: int = 0
    acked_at: float = field(init=False)
    # When any response last arrived. Unlike acked_at, this also follows a server that answers each round too late to
    # count. Changes: heartbeats.py.
    heard_at: float = field(init=False)
    # How long an answer takes, smoothed, in seconds; None before the first answer.
    round_trip: float | None = None
    # One message at a time is timed, the first of its round: that round (0: none is timed), and when the message was
    # made.
    timed_round: int = 0
    timed_at: float = 0.0
    # What the follower's slow disk adds to the timeouts for it, and when it last said so.
    # Changes: delays.receive_sync_notice().
    extension: Extension = field(default_factory=Extension)
    sync_notice_at: float = -inf
    # Until then the follower lets no other server be elected (leases.py), by this leader's clock.
    lease_until: float = -inf

    # The follower's newest request for a read lease, when the request arrived, and the index that the same response
    # acknowledged. read_leases.py changes these fields and the next one.
    lease_request: LeaseRequest | None = None
    lease_requested_at: float = -inf
    lease_match_index: int = 0
    # Whether the last message to the follower had a grant.
    is_granted_lease: bool = False
    delays: Delays = field(default_factory=Delays)

    # A future voter catches up in rounds (membership.py). The current round ends at this index (0: none has
    # begun) and began at this time. `is_caught_up`: the last one was short enough.
    catch_up_index: int = 0
    catch_up_began_at: float = field(init=False)
    is_caught_up: bool = False
    # When match_index last rose, catching up began, or a snapshot began or made progress (install_snapshot.py).
    moved_at: float = field(init=False)

    # The recovery that the follower is in (recovery.py; 0: none), the recovery's barrier, and the round that began when
    # the leader noticed the recovery. Invariant: while recovery_id is not 0, no acknowledgement of this follower
    # counts.
    recovery_id: int = 0
    recovery_index: int = 0
    recovery_round: int = 0

    # In SNAPSHOT: the least index that a snapshot must have. The leader keeps its log from there on, and from
    # match_index on once that is higher, until the follower has caught up. Then commit.py sets this to 0.
    # install_snapshot.py lowers it to the index of a snapshot that the follower is already pulling.
    snapshot_index: int = 0

    # From the follower's last answer: the snapshot that the follower pulls, the end of the follower's log, what the
    # follower has applied, and whether it may lead. Changes: install_snapshot.py for `transfer`, heartbeats.py for the
    # others.
    transfer: Transfer = NO_TRANSFER
    last_log_index: int = 0
    applied_index: int = 0
    may_lead: bool = True
    # Since when the follower is ready to lead (priority.py, heartbeats.py), and its failed transfers (timeout_now.py).
    ready_since: float = field(init=False)
    transfers_given_up: int = 0

    def __post_init__(self, now: float) -> None:
        self.waiting_since = self.acked_at = self.catch_up_began_at = self.moved_at = self.ready_since = now
        self.heard_at = now

    def on_sent(self, round_: int, now: float) -> None:
        """Record that a message of heartbeat round `round_` is about to be sent."""
        # A round may be shorter than the round trip to the follower, so one message is timed until its response.
        if not self.timed_round and round_ > self.sent_round:
            self.timed_round, self.timed_at = round_, now
        self.last_sent_at = now
        self.sent_round = round_
        self.is_granted_lease = False

    def time_answer(self, round_: int, now: float) -> float | None:
        """Update the round-trip time. Responses arrive in order, so a response to a later round also counts.

        Return the time at which the timed message was created, or None if this does not respond to that message.
        """
        if not self.timed_round or round_ < self.timed_round:
            return None
        self.timed_round = 0
        took = now - self.timed_at
        smoothed = self.round_trip
        self.round_trip = took if smoothed is None else smoothed + ROUND_TRIP_GAIN * (took - smoothed)
        return self.timed_at

    def has_room(self, max_messages: int, max_bytes: int) -> bool:
        """Return whether another message with entries may go out."""
        if self.state is ProgressState.REPLICATE:
            return len(self.inflight) < max_messages and self.inflight_bytes < max_bytes
        return self.state is ProgressState.PROBE and not self.inflight

    def on_sent_entries(self, last_index: int, size: int, round_: int, now: float, retry_interval: float) -> None:
        if not self.inflight:
            self._arm_retry(now, retry_interval)
        self.inflight.append(Inflight(last_index, size, round_))
        self.inflight_bytes += size
        if self.state is ProgressState.REPLICATE:
            self.next_index = last_index + 1

    def on_success(self, match_index: int, now: float, retry_interval: float) -> bool:
        """Record that the follower has durably stored the log up to `match_index`. Return whether match_index rose."""
        rose = match_index > self.match_index
        if rose:
            self.match_index = match_index
            self.match_round = self.sent_round
            self.moved_at = now
            self.retry_doublings = 0
            while self.inflight and self.inflight[0].last_index <= match_index:
                self.inflight_bytes -= self.inflight.popleft().size
            self.retry_at = inf
            if self.inflight:
                self._arm_retry(now, retry_interval)
        if self.state is ProgressState.PROBE and match_index >= self.next_index - 1:
            self.state = ProgressState.REPLICATE
            self.next_index = match_index + 1
            self._forget_inflight()
        self.next_index = max(self.next_index, self.match_index + 1)
        return rose

    def on_refused(self, prev_log_index: int, next_index: int, base_index: int = 0) -> bool:
        """Move next_index back, because the follower does not have `prev_log_index`.

        `next_index` is the follower's hint. Return whether the refusal was new information.

        base_index: of the leader's log. Heartbeats begin there while match_index is below that index. In a pipeline
        they may have overtaken the entries that lead there.
        """
        if self.state is ProgressState.SNAPSHOT:
            return False
        if self.state is ProgressState.PROBE:
            if prev_log_index != self.next_index - 1:
                return False
        elif prev_log_index <= max(self.match_index, base_index):
            return False
        self.become_probe()
        self.next_index = max(self.match_index + 1, min(next_index, prev_log_index))
        return True

    def become_probe(self) -> None:
        """Restart after the entries that are known to match, and forget the messages in flight."""
        self.state = ProgressState.PROBE
        self.next_index = self.match_index + 1
        self.transfer = NO_TRANSFER
        self._forget_inflight()

    def has_lost_entries(self, round_: int, agrees_to: int) -> bool:
        """Return whether an answer to heartbeat round `round_` shows that the follower has lost acknowledged entries.

        agrees_to: the log of the follower agrees with the leader's up to here at most.
        """
        return agrees_to < self.match_index and round_ > self.match_round

    def forget_match(self, next_index: int) -> None:
        """Probe backwards from `next_index`, because the follower has lost entries that it had acknowledged."""
        self.match_index = self.sent_commit = 0
        self.become_probe()
        self.next_index = next_index

    def become_snapshot(self, snapshot_index: int, now: float) -> None:
        """Begin offering a snapshot up to `snapshot_index` or later, because the follower needs compacted entries."""
        self.become_probe()
        self.state = ProgressState.SNAPSHOT
        self.snapshot_index = snapshot_index
        self.moved_at = now

    def on_retry_deadline(self) -> None:
        """Treat the messages in flight as lost, and double the retry interval.

        The follower has acknowledged none of them for too long.
        """
        self.retry_doublings = min(self.retry_doublings + 1, MAX_RETRY_DOUBLINGS)
        self.on_lost()

    def on_lost(self) -> None:
        """Forget the messages in flight, which were lost.

        A probe is repeated, and a pipeline restarts after match_index.
        """
        if self.state is ProgressState.REPLICATE:
            self.become_probe()
        elif self.state is ProgressState.PROBE:
            self._forget_inflight()

    def on_connection_reset(self) -> None:
        """Treat everything that was sent over the old connection as lost, and make the next message due at once."""
        self.retry_doublings = 0
        self.timed_round = 0
        self.last_sent_at = -inf
        self.sent_commit = 0
        self.on_lost()

    def lost_what_was_in_flight(
        self, round_: int, last_log_index: int, max_bytes: int, now: float, retry_interval: float
    ) -> bool:
        """Return whether an answer to heartbeat round `round_` shows that the entries in flight were lost.

        Only a round that began after the entries were sent can show that.

        They are lost if the follower's log, now ending at `last_log_index`, does not reach them. If the log does
        reach them, the follower may still be waiting for its disk, or hold another leader's entries there, so a probe
        gets one more round and a pipeline gets the retry interval. Messages over max_bytes are sent in chunks, which
        heartbeats overtake, so only the retry deadline applies to them.
        """
        if not self.inflight or round_ <= self.inflight[-1].round:
            return False
        if any(message.size > max_bytes for message in self.inflight):
            return False
        if last_log_index < self.inflight[-1].last_index:
            return True
        if self.state is ProgressState.PROBE and round_ > self.inflight[-1].round + 1:
            return True
        return now >= self.waiting_since + retry_interval

    def begin_catching_up(self, now: float) -> None:
        """Start tracking the follower's progress towards becoming a voter."""
        self.catch_up_index = 0
        self.is_caught_up = False
        self.moved_at = now

    def _arm_retry(self, now: float, retry_interval: float) -> None:
        self.waiting_since = now
        self.retry_at = now + retry_interval * (1 << self.retry_doublings)

    def _forget_inflight(self) -> None:
        self.inflight.clear()
        self.inflight_bytes = 0
        self.retry_at = inf
