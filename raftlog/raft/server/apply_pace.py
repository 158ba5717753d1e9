"""Decide when to apply committed entries: immediately if a local caller is waiting, otherwise every 100 ms.

Batching pays because a database transaction costs several times as much as an additional entry within it. A
reader of the change feed counts as a waiting caller.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from raftlog.raft.consensus.log import RaftLog

WITHOUT_CALLERS: Final = 0.1  # seconds between two batches that no caller waits for
LONG: Final = 1.0  # seconds after which a batch counts as long
AFTER_LONG: Final = 10.0  # seconds that a node may need for the entries that have queued up behind a long batch

NOW: Final = -inf
_SLICE_BYTES: Final = 64 << 10


class ApplyPace:
    """Decides when the state machine thread applies its next batch. Monitor: held.

    Times are monotonic seconds, and only the state machine thread changes those of batches.
    """

    def __init__(self, is_urgent: Callable[[bytes], bool] | None = None) -> None:
        self.max_entries = 0  # the maximum batch size, or 0 if batching saves nothing
        self.is_eager = False  # whether every entry is applied immediately, as if a caller were waiting
        self.is_urgent = is_urgent  # see EntryRules
        self._examined_index = self._urgent_index = 0  # the last entry that was passed to it, and that was urgent
        self.feed_is_read_until = -inf  # node/activity.py extends it while a process on this host reads the feed
        self.ended_at = -inf  # of the last batch
        self.began_at = inf  # of the batch that is being applied, if any
        self._long_ended_at = -inf

    def ended(self, now: float) -> None:
        if now - self.began_at >= LONG:
            self._long_ended_at = now
        self.began_at, self.ended_at = inf, now

    def is_delayed(self, now: float) -> bool:
        """Return whether a long batch explains why this node is behind."""
        return now - self.began_at >= LONG or now - self._long_ended_at < AFTER_LONG

    def has_urgent(self, log: RaftLog, after: int, up_to: int) -> bool:
        """Return whether one of the committed entries after index `after`, up to `up_to`, is urgent."""
        if self.is_urgent is None:
            return False
        index = max(after, self._examined_index)
        while index < up_to and self._urgent_index <= after:
            if (batch := log.slice(index + 1, up_to, _SLICE_BYTES)) is None:  # not in memory, so this node is behind
                return True
            index = self._examined_index = batch.last_index
            if any(map(self.is_urgent, batch.payloads)):
                self._urgent_index = index
        return self._urgent_index > after

    def due_at(self, count: int, *, is_awaited: bool) -> float:
        """Return the time at which to apply the `count` entries that are committed."""
        return self.ends_at(count, is_awaited=is_awaited or self.is_eager)

    def ends_at(self, count: int, *, is_awaited: bool) -> float:
        """Return the time at which to stop adding to a batch that has `count` entries."""
        if is_awaited or count >= self.max_entries or self.ended_at < self.feed_is_read_until:
            return NOW
        return self.ended_at + WITHOUT_CALLERS
