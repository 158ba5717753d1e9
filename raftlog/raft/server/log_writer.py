"""The part of ConsensusState that writes the log and tracks the health of the disk.

Invariants:
- Storage has one writer at a time (rule: one disk writer). On a follower, the writer is a service thread inside the
  monitor. On a leader, the writer is the log-sync thread, which sets `log_writer_busy` and writes outside the monitor.
- Entries that could not be written to a full disk are written before all later ones.
- A disk is stalled when a write takes longer than an election timeout while a majority's are clearly faster, or
  longer than any timeout can be extended. Followers cannot notice this because heartbeats continue, so the leader
  transfers leadership itself. Any other slow write only extends the timeouts (rule: adaptive timeouts).
"""

import logging
from collections.abc import Callable, Iterable
from math import inf
from typing import Literal, get_args

from raftlog.exceptions.storage import DiskFull, StorageFailed
from raftlog.raft.consensus.extension import MAX_EXTENSION, Cause
from raftlog.raft.consensus.log import UnstableEntries
from raftlog.raft.consensus.messages import AppendEntries, Heartbeat, RequestVote, SyncNotice
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.log.interface import LogStore
from raftlog.raft.server.measures import Measures
from raftlog.raft.server.monitor import Monitor
from raftlog.raft.server.ports import PeerMessage
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.consensus")

Impairment = Literal["damaged", "database_unavailable", "commits_fail", "busy", "drained", "release"]


class LogWriter:
    """The base of ConsensusState, which writes the log and tracks the health of the disk.

    The monitor protects all fields, and write() changes some of them outside the monitor.
    """

    def __init__(self, raft: Raft, log_store: LogStore, monitor: Monitor) -> None:
        self.raft = raft
        self.log_store = log_store
        self.monitor = monitor
        # The disk-full error or "" (set by write()), and the work that failed because of that error (set by written()).
        # Invariant: `unwritten` is written before anything that Raft.take_unstable() returns later.
        self.disk_full = ""
        self.unwritten: UnstableEntries | None = None
        # True from begin_log_write() to end_log_write(), and while the log is compacted (snapshots.py).
        # Invariant: no other thread writes or compacts the log meanwhile.
        self.log_writer_busy = False
        # True while a thread waits to compact the log (snapshots.py). The log-sync thread lets that thread go first.
        self.log_writer_wanted = False
        self.log_writer_idle = monitor.condition()
        # Set permanently by a failed write or compaction. The log-sync thread then exits and storage rejects writes.
        self.log_is_lost = False
        # When the current write outside the monitor began, or inf. If the write takes too long, watch_disk() describes
        # the problem in `disk_stalled`. end_log_write() clears both.
        self.log_write_began_at = inf
        self.disk_stalled = ""
        self._disk_watched_at = -inf
        # When the current write inside the monitor began, or inf. arrived() reads it without the monitor.
        self.sync_began_at = inf
        self.sync_notices: dict[str, float] = {}  # when arrived() last sent one to each peer
        # When the step-down timer should next run, or inf. Any later time reveals a pause. timers.py sets it.
        self.timer_due_at = inf
        # Peer -> a function that replies over that peer's newest inbound connection. Changes: handle_requests().
        self.reply_routes: dict[str, Callable[[PeerMessage], None]] = {}
        # Why another voter should lead if it can, or "" for each cause: the scrubber has found damage, the database
        # server is down, a majority cannot commit on that server, long work delays apply, or the host is out of
        # service. Changes: prefer_other_leader().
        self.reasons_not_to_lead: dict[Impairment, str] = dict.fromkeys(get_args(Impairment), "")
        # When the last message of each peer arrived (rule: one disk writer). Changes: arrived(), without the monitor.
        self.arrivals: dict[str, float] = {}
        # The same, for messages that only a leader sends. A deposed leader still requests votes and answers reads,
        # which must not prevent its former followers from starting an election.
        self.leader_arrivals: dict[str, float] = {}
        self.measures = Measures()
        self._election_timeout = raft.settings.election_timeout

    @property
    def reason_not_to_lead(self) -> str:
        """Why another voter should lead although this one accepts entries, or "". Monitor: held."""
        return next(filter(None, self.reasons_not_to_lead.values()), "")

    def arrived(self, message: PeerMessage, at: float) -> None:
        """Record when a message arrived (rule: one disk writer). Monitor: not needed."""
        # The event loop may have reported newer messages than the ones that a service thread is handling.
        if at > self.arrivals.get(message.sender, -inf):
            self.arrivals[message.sender] = at
        if isinstance(message, Heartbeat) and at > self.leader_arrivals.get(message.sender, -inf):
            self.leader_arrivals[message.sender] = at
        if isinstance(message, (Heartbeat, RequestVote)):
            self._announce_slow_sync(message, at)

    def _announce_slow_sync(self, request: PeerMessage, now: float) -> None:
        """Tell a peer why it gets no answer, because it could not otherwise tell a slow disk from a partition."""
        settings, peer = self.raft.settings, request.sender
        seconds = now - min(self.sync_began_at, self.log_write_began_at)
        if seconds <= settings.tolerated_delay or (reply := self.reply_routes.get(peer)) is None:
            return
        if now >= self.sync_notices.get(peer, -inf) + settings.heartbeat_interval / 2:
            self.sync_notices[peer] = now
            reply(SyncNotice(request.term, self.raft.node_id, peer, seconds))

    def count_arrivals(self) -> None:
        """Count the leader's newest message from its arrival, even if unhandled. Monitor: held."""
        leader_id = self.raft.leader_id
        if (arrived_at := self.leader_arrivals.get(leader_id)) is not None:
            self.raft.heard_from_leader(leader_id, arrived_at)

    def observe_pause(self) -> float:
        """Extend the timeouts if this process has not been running, and return the time. Monitor: held.

        After a pause, the timers may run before the messages that have arrived meanwhile are read.
        """
        now = self.monitor.monotonic()
        if now > self.timer_due_at:
            seconds, self.timer_due_at = now - self.timer_due_at, now
            self.raft.observe_delay(Cause.PAUSE, seconds, now)
            if seconds > self.raft.settings.tolerated_delay:
                self.log_write_began_at += seconds  # the pause is not the disk's fault
        return now

    def begin_sync(self) -> None:
        """Record that this thread is about to write to disk inside the monitor. Monitor: held."""
        self.sync_began_at = self.monitor.monotonic()

    def end_sync(self) -> None:
        """Record the end of the write that begin_sync() announced, and extend the timeouts if it was slow.

        Monitor: held.
        """
        now = self.monitor.monotonic()
        seconds, self.sync_began_at = now - self.sync_began_at, inf
        if seconds > self.raft.settings.tolerated_delay:
            self.timer_due_at += seconds  # the timer has waited for the monitor, which is not a pause
            self.raft.observe_blocking_sync(seconds, now)
            self.count_arrivals()  # or this server would help to depose a leader that it has not had time to hear

    def must_wait(self, messages: Iterable[PeerMessage]) -> bool:
        """Return whether these messages must wait until the log's writer has finished. Monitor: held.

        AppendEntries may truncate or append (rule: one disk writer). A message with a newer term causes a sync inside
        the monitor, which would block every thread if the disk is stalled.
        """
        if not self.log_writer_busy:
            return False
        is_slow = self.disk_stalled or self.monitor.monotonic() >= self.log_write_began_at + self._election_timeout
        if is_slow and any(message.term > self.raft.current_term for message in messages):
            return True
        return any(isinstance(message, AppendEntries) for message in messages)

    def is_abandoned(self, message: PeerMessage, now: float) -> bool:
        """Return whether this is a pre-vote request whose sender has gone silent while it waited. Monitor: held.

        A live sender asks again in every heartbeat interval. A grant would make this server wait for one that is gone.
        """
        is_pre_vote = isinstance(message, RequestVote) and message.pre_vote
        return is_pre_vote and now - self.arrivals.get(message.sender, now) > self._election_timeout

    def take_log_work(self) -> UnstableEntries | None:
        """Take the next work for the log's writer, beginning with any that has failed. Monitor: held."""
        work, self.unwritten = self.unwritten, None
        return work or self.raft.take_unstable()

    def begin_log_write(self, now: float) -> UnstableEntries | None:
        """Take work to write outside the monitor, and reserve the log until end_log_write(). Monitor: held."""
        work = self.take_log_work()
        if work is not None:
            self.log_writer_busy = True
            self.log_write_began_at = now
        return work

    def end_log_write(self, work: UnstableEntries | None, succeeded: bool) -> None:
        """Release the log after begin_log_write(), or after a compaction if `work` is None. Monitor: held."""
        now = self.observe_pause()
        self.raft.observe_delay(Cause.SLOW_DISK, now - self.log_write_began_at, now)
        self.log_writer_busy = False
        self.log_write_began_at = inf
        if self.disk_stalled:
            fields = log_fields("disk_answers", node=self.raft.node_id)
            self.monitor.outside(lambda: logger.error("the disk is responding again", extra=fields))
            self.disk_stalled = ""
        self.log_writer_idle.notify()
        self.written(work, succeeded)

    @property
    def stall_deadline(self) -> float:
        """When to check whether the current write has stalled, or inf if there is none or it has. Monitor: held."""
        next_check_at = self._disk_watched_at + self.raft.settings.heartbeat_interval
        return inf if self.disk_stalled else max(self.log_write_began_at + self._election_timeout, next_check_at)

    def watch_disk(self, now: float) -> None:
        """Detect a slow disk, and a stalled one, so that a leader transfers leadership. Monitor: held."""
        if self.disk_stalled:
            return
        seconds = now - self.log_write_began_at
        self.raft.observe_delay(Cause.SLOW_DISK, seconds, now)
        if now < self.stall_deadline:
            return
        self._disk_watched_at = now
        if seconds < MAX_EXTENSION and not self.raft.has_faster_majority(seconds, now):
            return
        self.disk_stalled = f"the disk is not responding: a write has taken over {self._election_timeout:g} s"
        text = f"{self.disk_stalled}. Check this host's disk; the node resumes when the write completes"
        fields = log_fields("disk_stalled", node=self.raft.node_id, reason=self.disk_stalled)
        self.monitor.outside(lambda: logger.error("%s", text, extra=fields))
        self.raft.set_ineligible(self.disk_stalled, now)

    def write(self, work: UnstableEntries) -> bool:
        """Reset or truncate, then append and sync. Return False if the disk is full. Raises StorageFailed.

        Monitor: held on a follower. Not held by a thread that has set log_writer_busy.
        """
        began_at = self.monitor.monotonic()
        try:
            if work.reset_to is not None:
                self.log_store.reset_to(work.reset_to)
            if work.truncate_from:
                self.log_store.truncate_from(work.truncate_from)
            if work.entries.payloads:
                self.log_store.append(work.entries)
                self.log_store.sync()
        except DiskFull as error:
            if not self.disk_full:
                text = f"the disk is full; this node accepts no entries until space is freed: {error}"
                fields = log_fields("disk_full", node=self.raft.node_id, reason=str(error))
                self.monitor.outside(lambda: logger.error("%s", text, extra=fields))
            self.disk_full = str(error)
            return False
        except StorageFailed:
            self.log_is_lost = True
            raise
        if self.disk_full:
            text = "disk space is available again; this node accepts entries"
            fields = log_fields("disk_has_room", node=self.raft.node_id)
            self.monitor.outside(lambda: logger.warning("%s", text, extra=fields))
        self.disk_full = ""
        self.measures.sync.observe(self.monitor.monotonic() - began_at, len(work.entries.payloads))
        return True

    def written(self, work: UnstableEntries | None, succeeded: bool) -> None:
        """Tell the core what is durable, and whether this server may lead. Keep work that failed. Monitor: held."""
        now = self.monitor.monotonic()
        if self.disk_full:
            self.raft.set_ineligible("its disk is full", now)
        else:
            self.raft.set_ineligible(self.reason_not_to_lead, now, takes_entries=True)
        if not succeeded:
            self.unwritten = work
        elif work is not None and (last_id := work.last_id) is not None:
            self.raft.stable_to(*last_id)
