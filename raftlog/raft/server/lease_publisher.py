"""Keeps the lease in shared memory up to date with the core and its log (rule: read leases).

A table is marked from when an entry that changes the table may be committed, until this host's database shows that
entry.

Monitor: held, in every method.
"""

from collections import deque
from collections.abc import Callable
from functools import reduce
from operator import or_
from typing import Final

from raftlog.raft.consensus.entries import TRANSACTION
from raftlog.raft.consensus.raft import Raft
from raftlog.raft.consensus.read_leases import last_possible_commit, lease_expiry
from raftlog.raft.coordinator.visibility import CHANGE_ROWS
from raftlog.raft.server.entry_rules import DEFAULT_RULES, EntryRules
from raftlog.raft.server.lease_page import NO_LEASE, LeasePage, ReadLease
from raftlog.raft.server.table_marks import EVERYTHING

WANTED_FOR: Final = 10.0  # seconds after a host's last query for which the node keeps asking for a lease
# A host that is further behind marks everything, instead of reading that many entries inside the monitor.
MAX_ENTRIES: Final = 1024
MAX_BATCHES: Final = 256  # whose marks are kept apart
_SLICE_BYTES: Final = 1 << 20


class LeasePublisher:
    """Writes the core's read lease to the LeasePage.

    Call note_demand() before, and publish() after, each Raft.take_ready().
    """

    def __init__(self, raft: Raft, monotonic: Callable[[], float], rules: EntryRules = DEFAULT_RULES) -> None:
        self._raft = raft
        # Applications in this process read the page without the monitor. Changes: move_to().
        self.page = LeasePage(monotonic=monotonic)
        self.page.clear()
        self.marks_of_transaction = rules.marks_of_transaction
        self._is_given_up = False
        self._published = NO_LEASE
        # The last index and the marks of each batch of entries that the database does not show yet, and all of them.
        self._pending: deque[tuple[int, int]] = deque()
        self._marks = 0
        # `_pending` covers the entries after `_visible_index` up to `_marked_index`, as the log had them in `_term`.
        # Term 0: `_pending` is out of date, because there was no lease.
        self._term = self._visible_index = self._marked_index = 0
        self._schema_version = raft.run_id

    def move_to(self, page: LeasePage) -> None:
        """Publish the lease in another page from now on."""
        page.clear()
        self.page.clear()
        self.page, self._published = page, NO_LEASE

    def note_demand(self, now: float) -> None:
        is_wanted = now - self.page.wanted_at < WANTED_FOR and not self._is_given_up
        if is_wanted != self._raft.wants_lease:
            self._raft.want_lease(is_wanted)

    def give_up(self) -> None:
        """End the lease for good, because the node is stopping."""
        self._is_given_up = True
        self._raft.want_lease(False)
        self.publish(self._raft.latest_now)

    def publish(self, now: float) -> None:
        """Write the current read lease to the memory page that the host's processes share, if it has changed.

        Call this before anything is sent that acknowledges or commits an entry, or gives up the lease.
        """
        if now < (until := lease_expiry(self._raft)):
            self._update_marks()
            marks, version, epoch = self._marks, self._schema_version, self._raft.leader_epoch
            if epoch and self._raft.leadership is not None:  # no host shows a row before PostgreSQL's primary does
                # Queries then do not wait for a schema entry, so the schema that they read must not get that entry's
                # version.
                marks, version = 0, 0
            lease = ReadLease(until, marks, version, epoch)
        else:
            self._term, lease = 0, NO_LEASE
        if lease != self._published:
            self.page.write(lease)
            self._published = lease

    def _update_marks(self) -> None:
        raft, pending = self._raft, self._pending
        visible_index = raft.visible_index
        # A new leader may have replaced entries, and a snapshot or another file may have replaced the database.
        if raft.current_term != self._term or not self._visible_index <= visible_index <= self._marked_index:
            pending.clear()
            self._term, self._marked_index, self._marks = raft.current_term, visible_index, 0
            self._schema_version += 1
        self._visible_index = visible_index
        if pending and pending[0][0] <= visible_index:
            while pending and pending[0][0] <= visible_index:
                pending.popleft()
            self._marks = reduce(or_, (marks for _, marks in pending), 0)
        if (last_index := last_possible_commit(raft)) > self._marked_index:
            self._add(last_index, self._marks_between(self._marked_index, last_index))
            self._marked_index = last_index

    def _add(self, last_index: int, marks: int) -> None:
        if not marks:
            return
        if marks == EVERYTHING:
            self._schema_version += 1
        self._marks |= marks
        if len(self._pending) >= MAX_BATCHES:
            marks |= self._pending.pop()[1]
        self._pending.append((last_index, marks))

    def _marks_between(self, after: int, up_to: int) -> int:
        if up_to - after > MAX_ENTRIES:
            return EVERYTHING
        marks = 0
        while after < up_to:
            if (batch := self._raft.log.slice(after + 1, up_to, _SLICE_BYTES)) is None:  # the entry is not in memory
                return EVERYTHING
            for payload in batch.payloads:
                marks |= self._marks_of(payload)
            after = batch.last_index
        return marks

    def _marks_of(self, payload: bytes) -> int:
        kind = payload[0]
        if kind == TRANSACTION:
            return self.marks_of_transaction(payload)
        return EVERYTHING if kind in CHANGE_ROWS else 0
