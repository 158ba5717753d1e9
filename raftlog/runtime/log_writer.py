"""LogWriter: the part of ConsensusState that writes the log, and knows the state of the disk.

Rules about this file:
- Storage has one writer at a time (rule: one disk writer). On a follower that is a service thread, inside the monitor.
  On a leader it is the log-sync thread outside the monitor, which has set `log_writer_busy`.
- Entries that found the disk full are written before all later ones.
- A disk stalls when a write takes longer than an election timeout. Heartbeats go out meanwhile, so the followers do not
  notice. The leader therefore hands over.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from math import inf

from raftlog.consensus.log import UnstableEntries
from raftlog.consensus.messages import AppendEntries
from raftlog.consensus.raft import Raft
from raftlog.exceptions import DiskFull, StorageFailed
from raftlog.log_fields import log_fields
from raftlog.runtime.measures import Measures
from raftlog.runtime.monitor import Monitor
from raftlog.runtime.ports import PeerMessage
from raftlog.storage.interface import LogStore

logger = logging.getLogger("raftlog.consensus")


class LogWriter:
    """The base of ConsensusState. The monitor protects all fields, and write() changes some of them outside it."""

    def __init__(self, raft: Raft, log_store: LogStore, monitor: Monitor) -> None:
        self.raft = raft
        self.log_store = log_store
        self.monitor = monitor
        # The error of a full disk, or "" (write()). `unwritten` is the work that found no room (written()).
        # Invariant: `unwritten` is written before anything that Raft.take_unstable() returns later.
        self.disk_full = ""
        self.unwritten: UnstableEntries | None = None
        # True from begin_log_write() to end_log_write(), and while the log is compacted (snapshots.py).
        # Invariant: no other thread writes or compacts the log meanwhile.
        self.log_writer_busy = False
        # True while a thread waits to compact the log (snapshots.py). The log-sync thread lets it go first.
        self.log_writer_wanted = False
        self.log_writer_idle = monitor.condition()
        # A failed write or compaction sets it for good. The log-sync thread then ends, and storage takes no writes.
        self.log_is_lost = False
        # When the present write outside the monitor began, or inf. watch_disk() puts words into `disk_stalled` if that
        # write takes too long. end_log_write() clears both.
        self.log_write_began_at = inf
        self.disk_stalled = ""
        # The scrubber's newest finding, or "" (note_damage()). A damaged node leads only if no other one can.
        self.damaged = ""
        self.measures = Measures()
        self._election_timeout = raft.settings.election_timeout

    def must_wait(self, messages: Iterable[PeerMessage]) -> bool:
        """Whether these messages must wait until the log's writer has finished. Monitor: held.

        An AppendEntries may truncate or append (rule: one disk writer). A message of a newer term changes the term,
        which is synced inside the monitor. If the disk stalls, that would block every thread.
        """
        if not self.log_writer_busy:
            return False
        if self.disk_stalled and any(message.term > self.raft.current_term for message in messages):
            return True
        return any(isinstance(message, AppendEntries) for message in messages)

    def take_log_work(self) -> UnstableEntries | None:
        """The next work for the log's writer. Monitor: held."""
        work, self.unwritten = self.unwritten, None
        return work or self.raft.take_unstable()

    def begin_log_write(self, now: float) -> UnstableEntries | None:
        """Work for a thread outside the monitor. The log has no other writer until end_log_write(). Monitor: held."""
        work = self.take_log_work()
        if work is not None:
            self.log_writer_busy = True
            self.log_write_began_at = now
        return work

    def end_log_write(self, work: UnstableEntries | None, succeeded: bool) -> None:
        """The write of begin_log_write() is over, or a compaction (None). Other threads may write. Monitor: held."""
        self.log_writer_busy = False
        self.log_write_began_at = inf
        if self.disk_stalled:
            fields = log_fields("disk_answers", node=self.raft.node_id)
            self.monitor.outside(lambda: logger.error("the disk answers again", extra=fields))
            self.disk_stalled = ""
        self.log_writer_idle.notify()
        self.written(work, succeeded)

    @property
    def stall_deadline(self) -> float:
        """When the write that is under way counts as stalled. inf: there is none, or it does already. Monitor: held."""
        return inf if self.disk_stalled else self.log_write_began_at + self._election_timeout

    def watch_disk(self, now: float) -> None:
        """Note a disk that stalls, so that a leader hands over. Monitor: held."""
        if now < self.stall_deadline:
            return
        self.disk_stalled = f"the disk does not answer: a write has taken over {self._election_timeout:g} s"
        text = f"{self.disk_stalled}. Check this host's disk; the node goes on when it answers"
        fields = log_fields("disk_stalled", node=self.raft.node_id, reason=self.disk_stalled)
        self.monitor.outside(lambda: logger.error("%s", text, extra=fields))
        self.raft.set_ineligible(self.disk_stalled, now)

    def write(self, work: UnstableEntries) -> bool:
        """Reset or truncate, append and sync. False: the disk is full. Raises StorageFailed.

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
                text = f"the disk is full; this node takes no entries until there is room: {error}"
                fields = log_fields("disk_full", node=self.raft.node_id, reason=str(error))
                self.monitor.outside(lambda: logger.error("%s", text, extra=fields))
            self.disk_full = str(error)
            return False
        except StorageFailed:
            self.log_is_lost = True
            raise
        if self.disk_full:
            text = "there is room on the disk again; this node takes entries"
            fields = log_fields("disk_has_room", node=self.raft.node_id)
            self.monitor.outside(lambda: logger.warning("%s", text, extra=fields))
        self.disk_full = ""
        self.measures.sync.observe(self.monitor.monotonic() - began_at, len(work.entries.payloads))
        return True

    def written(self, work: UnstableEntries | None, succeeded: bool) -> None:
        """Tell the core what is durable, and whether it may lead. Keep work that failed. Monitor: held."""
        now = self.monitor.monotonic()
        if self.disk_full:
            self.raft.set_ineligible("its disk is full", now)
        else:
            self.raft.set_ineligible(self.damaged, now, takes_entries=True)
        if not succeeded:
            self.unwritten = work
        elif work is not None and (last_id := work.last_id) is not None:
            self.raft.stable_to(*last_id)
