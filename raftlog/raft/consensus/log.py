"""The in-memory view of the log (paper §5.3): the terms of all entries, and the payloads of a window of recent ones.

Invariants:
- There is no object per entry. Payloads are one list, and terms and log times are runs. Both are cheap to slice, which
  keeps the commit path fast (see the pipelined benchmark).
- The window ends at last_index, and always holds every entry that is not stable. Older entries are read from disk.
- Indices are 1-based, and ranges are inclusive.
- The first entry is preceded by the *base* (log_base.py). The entries up to it are committed and compacted.

A ValueError or IndexError that no caller catches is a bug in raftlog.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate
from operator import itemgetter
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.raft.consensus.configuration import Configuration, decode_configuration
from raftlog.raft.consensus.entries import CONFIGURATION, TIME_SET_BACK_PAYLOAD, EntryBatch, Run
from raftlog.raft.consensus.log_base import NO_BASE, LogBase
from raftlog.raft.consensus.state import TermRun

kind_of: Final = itemgetter(0)  # of a payload, at the speed of C
_PIECE: Final = 2048  # entries whose sizes are added up at once
# The most runs in the window. Each takes some 250 bytes, so that small entries with many log times would take several
# times the memory of their payloads.
MAX_WINDOW_RUNS: Final = 8_192
_KEPT_OF_WINDOW: Final = 0.75  # eviction shrinks the window to this fraction, so that it happens rarely


class UnstableEntries(msgspec.Struct, frozen=True):
    """Work for the log's writer: first reset_to or truncate_from, then append `entries`, then sync.

    reset_to: replace the whole log by this base (LogStore.reset_to), durably. None: keep the log. Afterwards call
    stable_to() with `last_id`, as always.
    truncate_from: remove the entries from there on; 0: nothing to remove.
    """

    generation: int
    truncate_from: int
    entries: EntryBatch
    reset_to: LogBase | None = None

    @property
    def last_id(self) -> tuple[int, int] | None:
        """Index and term of the last entry that is durable after this work, for stable_to(). None if nothing new is."""
        if self.entries.payloads:
            return self.entries.last_index, self.entries.runs[-1].term
        return (self.reset_to.index, self.reset_to.term) if self.reset_to is not None else None


class FetchEntries(NamedTuple):
    """Entries that `peer` needs and memory does not hold: read them from disk, then call fetched()."""

    peer: str
    term: int
    first_index: int
    last_index: int
    max_bytes: int


class RaftLog:
    """One server's log. The caller holds the monitor. Only its methods change it; Raft sets max_window_bytes once.

    Args:
        base: of the log on disk (all zero if it was never compacted).
        last_index: of the entries on disk, all of them stable; base.index if there are none (default).
        term_runs: of the entries held, ascending.
        configurations: (index, configuration) of every CONFIGURATION entry held, ascending; the base's is added.
        last_log_time: log time of the last entry, microseconds; the base's if there are none.
        max_window_bytes: payload bytes kept in memory; unstable entries stay beyond it.
    """

    def __init__(
        self,
        *,
        base: LogBase = NO_BASE,
        last_index: int = 0,
        term_runs: Iterable[TermRun] = (),
        configurations: Iterable[tuple[int, Configuration]] = (),
        last_log_time: int = 0,
        max_window_bytes: int = 32 * 1024 * 1024,
    ) -> None:
        last_index = max(last_index, base.index)
        # The last compacted entry. Changes: compact_to(), reset_to(). Invariant: its index
        # never decreases, and the entry is committed.
        self.base = base
        # Invariant: base.index <= last_index.
        self.last_index = last_index
        # Last index that is durable on this server's own disk. After reset_to() it is 0 until the disk has followed.
        # Invariant: stable_index <= taken_index <= last_index.
        self.stable_index = last_index
        # Last index that take_unstable() has handed out.
        self.taken_index = last_index
        # Raised by every truncation, so that the writer can tell which work was taken before it (rule: one disk
        # writer).
        self.generation = 0
        # The disk may still hold entries from here on that were truncated in memory; 0: it does not.
        self.truncate_pending = 0
        # The base to which the log on disk must be reset, or None.
        self.reset_pending: LogBase | None = None
        # The configurations of the base and of the entries held. Invariant: ascending by index; the last one is in
        # force (§6); at most the first has an index up to the base's.
        self.configurations: list[tuple[int, Configuration]] = [*_configuration_of(base), *configurations]
        # The window: payloads in memory, from index `window_first` on. `window_bytes` is their size.
        self.max_window_bytes = max_window_bytes
        self.window_bytes = 0
        self.window_first = last_index + 1
        # (first index, term) of each term among the entries held. Invariant: both ascend.
        self._terms: list[tuple[int, int]] = []
        for run in term_runs:
            self._begin_term(run.first_index, run.term)
        if last_index > base.index and not self._terms:
            raise ValueError(f"the log ends at index {last_index} but term_runs is empty")
        self._payloads: list[bytes] = []
        # (first index, term, log time) of each run with entries in the window. The first one may begin before it.
        self._runs: list[tuple[int, int, int]] = []
        # The entries of the last append, and their bytes. Disk, peers and state machine mostly ask for just these.
        # Invariant: they end at last_index. None: entries were dropped since.
        self._newest: tuple[EntryBatch, int] | None = None
        self._log_time_before_window = max(last_log_time, base.log_time)

    # Contents

    @property
    def first_index(self) -> int:
        """The first index of the entries held; last_index + 1 if there are none."""
        return self.base.index + 1

    @property
    def is_empty(self) -> bool:
        """Whether the log has never had an entry. A log with a base is not empty."""
        return self.last_index == 0

    @property
    def last_term(self) -> int:
        """Term of the last entry, or of the base; 0 in an empty log."""
        return self._terms[-1][1] if self._terms else self.base.term

    @property
    def last_log_time(self) -> int:
        """Log time of the last entry or, after a truncation into entries not in memory, a later one."""
        return self._runs[-1][2] if self._runs else self._log_time_before_window

    @property
    def configuration(self) -> tuple[int, Configuration]:
        """The newest configuration and its index; (0, Configuration()) if there is none."""
        return self._configuration_at(self.last_index)

    def term_runs(self) -> list[TermRun]:
        return [TermRun(first, term) for first, term in self._terms]

    def term_at(self, index: int) -> int:
        """Return the term of the entry at `index`, the base included.

        Raises IndexError beyond the log, and below its base.
        """
        if not self.base.index <= index <= self.last_index:
            raise IndexError(f"index {index} is not in the log, which holds {self.first_index}-{self.last_index}")
        if index > self.base.index:
            for first_index, term in reversed(self._terms):  # nearly always it is the newest term
                if first_index <= index:
                    return term
        return self.base.term

    def matches(self, index: int, term: int) -> bool:
        """Return whether the log has an entry with `term` at `index`.

        This is always true below the base, because those entries are committed and every leader has them (Leader
        Completeness, §5.4).
        """
        return index < self.base.index or (index <= self.last_index and self.term_at(index) == term)

    def base_at(self, index: int) -> LogBase:
        """Return the base of a log or snapshot that begins after `index`, which must be from base.index to last_index.

        If the entry at `index` is no longer in memory, a later entry's log time is used, since log time may jump ahead
        but must not decrease. Raises IndexError.
        """
        if index == self.base.index:
            return self.base
        return LogBase(index, self.term_at(index), self._log_time_at(index), *self._configuration_at(index))

    def _log_time_at(self, index: int) -> int:
        return self._runs[_row_at(self._runs, index)][2] if index >= self.window_first else self._log_time_before_window

    def _configuration_at(self, index: int) -> tuple[int, Configuration]:
        position = _row_at(self.configurations, index)
        return self.configurations[position] if position >= 0 else (0, Configuration())

    def is_up_to_date(self, last_log_index: int, last_log_term: int) -> bool:
        """Return whether a log that ends with this index and term is at least as up-to-date as this one (§5.4.1)."""
        return (last_log_term, last_log_index) >= (self.last_term, self.last_index)

    def first_index_of_term_at(self, index: int) -> int:
        """Return the first index that has the same term as the entry at `index`. The base counts as an entry."""
        is_of_base = self.term_at(index) == self.base.term
        return self.base.index if is_of_base else self._terms[_row_at(self._terms, index)][0]

    def last_index_of_term(self, term: int) -> int:
        """Return the last index of the entries of `term`, the base included; 0 if there are none."""
        later = bisect_right(self._terms, term, key=itemgetter(1))
        index = self._terms[later][0] - 1 if later < len(self._terms) else self.last_index
        return index if index >= self.base.index and self.term_at(index) == term else 0

    def conflict_with(self, batch: EntryBatch) -> int:
        """Return the first index at which this log's term differs from `batch`'s, or last_index + 1 if they agree.

        The batch begins at most at last_index + 1. Its entries up to the base are committed, so they agree.
        """
        index = batch.first_index
        for run in batch.runs:
            run_last = index + run.count - 1
            index = max(index, min(self.base.index, run_last) + 1)
            while index <= run_last and index <= self.last_index:
                if self.term_at(index) != run.term:
                    return index
                index = min(run_last, self.last_index_of_term(run.term)) + 1
        return self.last_index + 1

    def slice(self, first_index: int, last_index: int, max_bytes: int) -> EntryBatch | None:
        """Return the entries from `first_index` to at most `last_index`: at most `max_bytes`, but at least one entry.

        Return None if the first is not in memory (read it from disk). Raises IndexError beyond the log.
        """
        if first_index > self.last_index:
            raise IndexError(f"index {first_index} is not in the log, which ends at {self.last_index}")
        start = first_index - self.window_first
        if start < 0:
            return None
        if self._newest is not None and last_index >= self.last_index:
            batch, size = self._newest
            if batch.first_index == first_index and size <= max_bytes:
                return batch
        stop = self._fitting(start, min(last_index, self.last_index) - self.window_first + 1, max_bytes)
        runs: list[Run] = []
        end = self.window_first + stop
        position = _row_at(self._runs, end - 1)
        while end > first_index:  # from the last run back to the first
            begin, term, log_time = self._runs[position]
            runs.append(Run(end - max(begin, first_index), term, log_time))
            end, position = begin, position - 1
        return EntryBatch(first_index, runs[::-1], self._payloads[start:stop])

    def _fitting(self, start: int, stop: int, max_bytes: int) -> int:
        """Return the end (exclusive) of the payloads from `start` that fit into `max_bytes`.

        At least one is included.
        """
        left = max_bytes
        for position in range(start, stop, _PIECE):
            piece = self._payloads[position : min(position + _PIECE, stop)]
            total = sum(map(len, piece))
            if total > left:
                return max(position + bisect_right(list(accumulate(map(len, piece))), left), start + 1)
            left -= total
        return stop

    # Changes

    def append_new(self, term: int, payloads: Sequence[bytes], log_time: int) -> int:
        """Append a leader's new entries (§5.3), and return the size of their payloads in bytes.

        `log_time` is raised to that of the last entry if it is lower.
        """
        if payloads[0] != TIME_SET_BACK_PAYLOAD:  # only this entry may go back
            log_time = max(log_time, self.last_log_time)
        return self.append(EntryBatch(self.last_index + 1, [Run(len(payloads), term, log_time)], list(payloads)))

    def append(self, batch: EntryBatch) -> int:
        """Append entries that begin at last_index + 1, and return the size of their payloads in bytes."""
        if batch.first_index != self.last_index + 1:
            raise ValueError(f"entries from {batch.first_index} cannot follow a log that ends at {self.last_index}")
        index, payloads = batch.first_index, batch.payloads
        if CONFIGURATION in map(kind_of, payloads):
            for at, payload in enumerate(payloads, index):
                if payload[0] == CONFIGURATION:
                    self.configurations.append((at, decode_configuration(payload)))
        for count, term, log_time in batch.runs:
            self._begin_term(index, term)
            if not self._runs or self._runs[-1][1:] != (term, log_time):
                self._runs.append((index, term, log_time))
            index += count
        self._payloads.extend(payloads)
        self.last_index = index - 1
        size = sum(map(len, payloads))
        self.window_bytes += size
        self._newest = batch, size
        self._evict()
        return size

    def _begin_term(self, index: int, term: int) -> None:
        if not self._terms or self._terms[-1][1] != term:
            if term < self.last_term:
                raise ValueError(f"entry {index} has term {term}, the one before it has term {self.last_term}")
            self._terms.append((index, term))

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on (§5.3). An earlier configuration is in force again."""
        if not self.first_index <= index <= self.last_index:
            raise ValueError(f"cannot truncate from {index}: the log holds {self.first_index}-{self.last_index}")
        self.generation += 1
        if index <= self.taken_index:
            self.truncate_pending = min(self.truncate_pending or index, index)
            self.taken_index = index - 1
            self.stable_index = min(self.stable_index, index - 1)
        tables: list[list[Any]] = [self.configurations, self._terms, self._runs]
        for rows in tables:
            del rows[_row_at(rows, index - 1) + 1 :]  # never the base's configuration, which is before first_index
        self.last_index = index - 1
        self.window_first = min(self.window_first, index)
        self._drop(index - self.window_first, len(self._payloads))

    def compact_to(self, base: LogBase) -> None:
        """Forget the entries up to base.index. Does nothing if they are already compacted.

        `base` is from base_at(), at most at Raft.compaction_floor(). Call this before LogStore.compact_to(), so that
        nobody asks for entries which the disk no longer has. Raises ValueError beyond the durable entries.
        """
        if base.index <= self.base.index:
            return
        if base.index > self.stable_index or self.term_at(base.index) != base.term:
            raise ValueError(f"cannot compact to {base.term}:{base.index}: the log is durable to {self.stable_index}")
        del self.configurations[: max(0, _row_at(self.configurations, base.index))]
        if base.index >= self.window_first:
            self._drop_oldest(base.index - self.window_first + 1)
        first = [(base.index + 1, self.term_at(base.index + 1))] if base.index < self.last_index else []
        self._terms[: _row_at(self._terms, base.index + 1) + 1] = first
        self.base = base

    def reset_to(self, base: LogBase) -> None:
        """Reset to an empty log after `base` (§7: "discard the entire log"). take_unstable() tells the disk."""
        self.generation += 1
        self.base = base
        self.last_index = self.taken_index = base.index
        self.stable_index = 0
        self.truncate_pending = 0
        self.reset_pending = base
        self.configurations = _configuration_of(base)
        self._terms = []
        self._log_time_before_window = base.log_time
        self.window_first = base.index + 1
        self._drop(0, len(self._payloads))

    def _evict(self) -> None:
        """Drop the oldest stable payloads from a full window, until the window is well below its limits."""
        if self.window_bytes <= self.max_window_bytes and len(self._runs) <= MAX_WINDOW_RUNS:
            return
        stable = max(self.stable_index - self.window_first + 1, 0)
        surplus = self.window_bytes - int(self.max_window_bytes * _KEPT_OF_WINDOW)
        count = self._fitting(0, stable, surplus) + 1 if surplus > 0 else 0
        runs = int(MAX_WINDOW_RUNS * _KEPT_OF_WINDOW)
        if len(self._runs) > runs:
            count = max(count, self._runs[-runs][0] - self.window_first)
        if stable:
            self._drop_oldest(min(count, stable))

    def _drop_oldest(self, count: int) -> None:
        self._log_time_before_window = self._log_time_at(self.window_first + count - 1)
        self.window_first += count
        del self._runs[: _row_at(self._runs, self.window_first)]
        self._drop(0, count)

    def _drop(self, start: int, stop: int) -> None:
        self.window_bytes -= sum(map(len, self._payloads[start:stop]))
        del self._payloads[start:stop]
        self._newest = None
        if not self._payloads:
            self._runs.clear()

    # Durability

    def take_unstable(self, max_bytes: int) -> UnstableEntries | None:
        """Take the next work for the log writer, or None. Each piece is returned only once."""
        if self.taken_index == self.last_index and not self.truncate_pending and self.reset_pending is None:
            return None
        truncate_from, self.truncate_pending = self.truncate_pending, 0
        reset_to, self.reset_pending = self.reset_pending, None
        first_index = self.taken_index + 1
        has_new = first_index <= self.last_index
        entries = self.slice(first_index, self.last_index, max_bytes) if has_new else EntryBatch(first_index, [], [])
        assert entries is not None, "entries that are not stable stay in memory"
        self.taken_index += len(entries.payloads)
        return UnstableEntries(self.generation, truncate_from, entries, reset_to)

    def stable_to(self, index: int, term: int) -> bool:
        """Record that the disk has the log up to `index`, where the entry has `term`. Return whether stable_index rose.

        Ignored if the entry there has another term by now, or was truncated since it was taken.
        """
        index_now = min(index, self.taken_index)
        if self.reset_pending is not None:
            return False  # the write belongs to the log that reset_to() discarded
        if index_now <= self.stable_index or not self.base.index <= index <= self.last_index:
            return False
        if self.term_at(index) != term:
            return False
        self.stable_index = index_now
        self._evict()
        return True


def _row_at(rows: Sequence[tuple[Any, ...]], index: int) -> int:
    """Return the position of the last row that begins at `index` or before; -1 if there is none."""
    return bisect_right(rows, index, key=itemgetter(0)) - 1


def _configuration_of(base: LogBase) -> list[tuple[int, Configuration]]:
    return [(base.configuration_index, base.configuration)] if base.configuration_index else []
