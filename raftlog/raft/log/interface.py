"""The storage interfaces and their durability guarantees (rules: one disk writer, torn or damaged).

The caller must ensure that only one thread writes at a time. Any thread may call `read` at any time.
"""

from typing import Protocol

from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import HardState, TermRun


class LogStore(Protocol):
    """The log on disk.

    1. append() alone guarantees nothing. Entries survive any crash once a subsequent sync() has returned.
    2. truncate_from(index) is durable when it returns: the entries from `index` on never come back.
    3. After a crash the log holds a prefix of the appended entries, and at least the synced ones.
    4. An OSError from append, sync or truncate_from leaves the store *failed*: every later write raises StorageFailed.
       The exception is a full disk, which raises DiskFull and leaves the log unchanged, so the write can be retried.
    5. compact_to() and reset_to() are atomic, and durable when they return.
    6. read() returns the entries that append() was given, synced or not, or raises. It never returns other bytes.
    """

    @property
    def base(self) -> LogBase:
        """The last entry before those held; all zero if the log was never compacted."""

    @property
    def first_index(self) -> int:
        """First index held: base.index + 1, also in an empty log."""

    @property
    def last_index(self) -> int:
        """Last index appended; first_index - 1 in an empty log."""

    def term_runs(self) -> list[TermRun]: ...

    def configuration_indices(self) -> list[int]:
        """Return the indices of the CONFIGURATION entries held, ascending."""

    def append(self, batch: EntryBatch) -> None:
        """Write a batch whose first_index is last_index + 1. Raises DiskFull, StorageFailed, InvalidEntry."""

    def sync(self) -> None:
        """Make all appended entries durable. After StorageFailed, the process must stop."""

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` (inclusive) on, durably. Does nothing if `index` is after the last entry.

        Raises StorageFailed, or DiskFull if even the reserved space is used up.
        """

    def seal(self) -> None:
        """Start a new file, so that all entries so far become compactable. Raises DiskFull or StorageFailed."""

    def compactable_to(self, index: int) -> int:
        """Return the highest index at or below `index` to which compacting frees disk space.

        The result is base.index if there is none.
        """

    def compact_to(self, base: LogBase) -> None:
        """Durably discard the entries up to base.index, and the files that contain nothing else.

        `base` comes from Raft.base_at() and must be covered by a durable snapshot. Does nothing if the log is already
        compacted that far. Raises DiskFull, StorageFailed, or ValueError if `base` is not an entry of this log.
        """

    def reset_to(self, base: LogBase) -> None:
        """Durably replace the log with an empty one that continues at base.index + 1.

        `base` must be covered by a durable snapshot. Raises DiskFull or StorageFailed.
        """

    def read(self, first_index: int, last_index: int, max_bytes: int) -> EntryBatch:
        """Return entries from `first_index` to at most `last_index`: about `max_bytes`, but at least one entry.

        Raises LogCompacted below the start of the log, LogTruncated beyond its end, LogDamaged if the data on disk is
        corrupt, and StorageFailed if it cannot be read. Thread-safe.
        """

    def close(self) -> None: ...


class HardStateStore(Protocol):
    def load(self) -> HardState: ...

    def save(self, hard_state: HardState) -> None:
        """Save the hard state, which is durable on return. Raises StorageFailed."""

    def close(self) -> None: ...
