"""Track linearizable reads that are waiting for a safe index (ReadIndex; dissertation §6.4).

A read completes when this host's database has the rows of the index that the leader confirmed, or fails at its
deadline. Until then, the read is retried if the leader was lost or could not confirm its leadership.
"""

import heapq
from collections.abc import Iterable
from math import inf
from operator import itemgetter
from typing import NamedTuple

from raftlog.raft.consensus.raft import Raft
from raftlog.raft.coordinator.messages import Callbacks, ReadDone
from raftlog.raft.coordinator.visibility import changes_no_rows

RETRY_INTERVAL = 0.02  # seconds before a refused read is retried


class _Read(NamedTuple):
    deadline: float
    done: ReadDone
    accepts_lease: bool
    # Whether the read is for a transaction on PostgreSQL's primary. The read then needs none of this host's rows, and
    # `done` gets Raft.leader_epoch instead of the index.
    is_for_primary: bool


class Reads:
    """All linearizable reads that wait on this node."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._next_id = 1
        # Request id -> a read that the leader has not answered yet.
        self._asked: dict[int, _Read] = {}
        # Refused reads, which expire() retries at `retry_at` (inf if there are none).
        self._retry: list[_Read] = []
        self.retry_at = inf
        # Confirmed reads, as a heap: (index to be applied, request id, read). Each read is in only one place.
        self.waiting_for_apply: list[tuple[int, int, _Read]] = []

    def request(
        self, deadline: float, done: ReadDone, now: float, *, accepts_lease: bool = False, is_for_primary: bool = False
    ) -> None:
        self._ask(_Read(deadline, done, accepts_lease, is_for_primary), now)

    def _ask(self, read: _Read, now: float) -> None:
        request_id = self._next_id
        self._next_id += 1
        self._asked[request_id] = read
        self._raft.request_read(request_id, now, accepts_lease=read.accepts_lease)

    def confirmed(self, reads: Iterable[tuple[int, int]], now: float) -> Callbacks:
        """Process Ready.reads: complete each read, or queue it for its index or for a retry."""
        ready: Callbacks = []
        for request_id, read_index in reads:
            read = self._asked.pop(request_id, None)
            if read is None:
                continue
            if read_index == 0:
                self._retry.append(read)
                self.retry_at = min(self.retry_at, now + RETRY_INTERVAL)
                continue
            if read.is_for_primary:
                ready.append((read.done, self._raft.leader_epoch, ""))
            elif self._has_rows_of(read_index):
                ready.append((read.done, read_index, ""))
            else:
                heapq.heappush(self.waiting_for_apply, (read_index, request_id, read))
        return ready

    def applied(self) -> Callbacks:
        """Complete the reads whose rows are now in the database. Call this when the commit index advances, too."""
        ready: Callbacks = []
        while self.waiting_for_apply and self._has_rows_of(self.waiting_for_apply[0][0]):
            read_index, _, read = heapq.heappop(self.waiting_for_apply)
            ready.append((read.done, read_index, ""))
        return ready

    def _has_rows_of(self, index: int) -> bool:
        """Return whether this host's database has every row that the entries up to `index` have written.

        The entries need not all be applied. A long transaction can keep this host from applying anything, but entries
        without rows still commit.
        """
        raft = self._raft
        if raft.lacks_database or index > raft.commit_index:
            return False
        return index <= raft.last_applied or changes_no_rows(raft.log, raft.last_applied, index)

    @property
    def next_deadline(self) -> float:
        reads = [*self._asked.values(), *map(itemgetter(2), self.waiting_for_apply)]
        return min([self.retry_at, *[read.deadline for read in reads]])

    def expire(self, now: float) -> Callbacks:
        """Retry the refused reads, and fail the ones whose deadline has passed."""
        ended: Callbacks = []
        for request_id in [i for i, read in self._asked.items() if read.deadline <= now]:
            ended.append((self._asked.pop(request_id).done, 0, "no leader confirmed its leadership in time"))
        late = [waiting for waiting in self.waiting_for_apply if waiting[2].deadline <= now]
        if late:
            self.waiting_for_apply = [waiting for waiting in self.waiting_for_apply if waiting[2].deadline > now]
            heapq.heapify(self.waiting_for_apply)
            text = (
                f"this node is behind: it has applied entry {self._raft.last_applied}, and the read needs a later one"
            )
            ended += [(read.done, 0, text) for _, _, read in late]
        if now >= self.retry_at:
            self.retry_at = inf
            retry, self._retry = self._retry, []
            for read in retry:
                if read.deadline <= now:
                    ended.append((read.done, 0, "no leader confirmed its leadership in time"))
                else:
                    self._ask(read, now)
        return ended

    def end_all(self, reason: str) -> Callbacks:
        """Fail every pending read, because the node is shutting down or has stopped serving."""
        waiting = [read for _, _, read in self.waiting_for_apply]
        done = [read.done for read in [*self._asked.values(), *self._retry, *waiting]]
        self._asked.clear()
        self._retry.clear()
        self.waiting_for_apply.clear()
        return [(each, 0, reason) for each in done]
