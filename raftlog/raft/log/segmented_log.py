"""The on-disk log: an implementation of LogStore based on segment files.

Invariants:

1. The caller ensures that only one thread writes at a time. This module takes no locks.
2. Any thread may call `read` at any time. It reads `_view` once. A view's files are append-only, and a truncation
   creates new tables. If a file has been removed, the read fails and is retried with the newest view.
3. A record is written with a single write at the end of the log, into preallocated, zeroed space. Readers see it only
   after the write has returned.
4. After an OSError the log rejects all writes, because a failed fsync cannot be retried. The exception is a full disk,
   where the remains of the failed write are zeroed and synced before the next write.
5. A sync succeeds only if the open segment is still at its path afterwards.

See the rules "one disk writer", "torn or damaged", "files in place" and "bounded messages".
A ValueError is a bug in raftlog, and so is a write to a log that is closed or opened for reading.
"""

import errno
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import lru_cache
from itertools import accumulate
from typing import Final, NamedTuple

from raftlog.exceptions.storage import DiskFull, LogCompacted, LogDamaged, LogTruncated, StorageError, StorageFailed
from raftlog.raft.consensus.entries import EntryBatch, Run
from raftlog.raft.consensus.log_base import LogBase
from raftlog.raft.consensus.state import TermRun
from raftlog.raft.log.data_directory import TEMPORARY, damaged, gone, segment_name
from raftlog.raft.log.filesystem import SECTOR_BYTES, File, FileSystem
from raftlog.raft.log.log_base import BaseRecord
from raftlog.raft.log.record import TRUNCATION, Draft, encode_batch, frame, sectors_for
from raftlog.raft.log.recovery import LogContents, load_log, remove_segments, zero_sectors
from raftlog.raft.log.segment import (
    BatchTable,
    DurableEnd,
    OpenSegment,
    Segment,
    create_segment,
    encode_seal,
    footer_sectors,
    load_footer,
    publish_segment,
    read_batches,
)

SEGMENT_BYTES: Final = 64 << 20
MIN_SEGMENT_BYTES: Final = 4096
SMALL_SEGMENT_BYTES: Final = 1 << 20  # a lack of space never makes a segment smaller than this
NO_ROOM: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
# Sectors of each segment that batches leave free, so that a truncation needs no new file on a full disk.
TRUNCATION_ROOM: Final = 4
# Indices of sealed segments kept in memory, each at most about 2 MiB.
CACHED_TABLES: Final = 8


def segment_sectors(filesystem: FileSystem, directory: str, segment_bytes: int) -> int:
    """Return the size for a new segment. It is preallocated, so it takes at most a quarter of the free space."""
    affordable = max(filesystem.free_space(directory) // 4, SMALL_SEGMENT_BYTES) // 4096 * 4096
    return min(segment_bytes, affordable) // SECTOR_BYTES


class View(NamedTuple):
    """The segments at one moment. Any change creates a new view, except that the open segment's table grows."""

    first_index: int  # of the log; the oldest segment may begin before it
    sealed: list[Segment]  # those with live entries
    open: OpenSegment  # a copy, which a truncation does not change


class SegmentedLog:
    """The on-disk LogStore, created by `open_storage()`. Raises the same errors as load_log()."""

    def __init__(self, filesystem: FileSystem, directory: str, segment_bytes: int, *, writable: bool) -> None:
        if segment_bytes < MIN_SEGMENT_BYTES:
            raise ValueError(f"segment_bytes {segment_bytes} is below {MIN_SEGMENT_BYTES}")
        self._filesystem = filesystem
        self._directory = directory
        self._segment_bytes = segment_bytes
        # See LoadedLog. Only the writing thread changes these. Readers use `_view`.
        self._contents, self._open, self._base, self.torn = load_log(filesystem, directory, writable=writable)
        # Why this log rejects writes, or "". Once set, it is never cleared.
        self._failure = "" if writable else f"the log in {directory} was opened for reading"
        # Sectors (from, up to) of the open segment that may hold leftovers of a write on a full disk.
        self._unclean: list[tuple[int, int]] = []
        # lru_cache is thread-safe. At worst, a table is loaded twice.
        self._load_table = lru_cache(CACHED_TABLES)(self._open_sealed)
        # The segments as readers see them. _publish() replaces this as a whole.
        self._view = self._publish()

    # Contents

    @property
    def base(self) -> LogBase:
        return self._base.value.base

    @property
    def first_index(self) -> int:
        return self._view.first_index

    @property
    def last_index(self) -> int:
        return self._view.open.table.last_index

    @property
    def durable_end(self) -> DurableEnd:
        """The position before which all records are synced and no sector will change. Thread-safe."""
        segment = self._open
        return DurableEnd(segment.sequence, segment.synced)

    def term_runs(self) -> list[TermRun]:
        return self._contents.since(self.first_index, self.last_index)[0]

    def configuration_indices(self) -> list[int]:
        return self._contents.since(self.first_index, self.last_index)[1]

    def bytes_after(self, index: int) -> int:
        """Return an upper bound on the size of the entries after `index`, without reading the disk. Thread-safe.

        A batch or a sealed segment that has any of them counts as a whole.
        """
        view = self._view
        sectors = sum(segment.sectors for segment in view.sealed if segment.last_index > index)
        table = view.open.table
        if table.last_index > index:
            first_row = max(bisect_right(table.firsts, index + 1) - 1, 0)
            sectors += sum(table.sectors[first_row:])
        return sectors * SECTOR_BYTES

    # Writing

    def append(self, batch: EntryBatch) -> None:
        """Append the batch with one write, and without a sync."""
        self._check_writable()
        expected = self._open.table.last_index + 1
        if batch.first_index != expected:
            raise ValueError(f"a batch from {batch.first_index} does not follow entry {expected - 1}")
        if not batch.payloads:
            return
        drafts, new_runs = encode_batch(batch), self._new_runs(batch)
        starts = [0]  # the relative position of each record and of the end, in sectors
        configurations: list[int] = []
        for draft in drafts:
            starts.append(starts[-1] + sectors_for(len(draft.body)))
            configurations += draft.configurations
        segment = self._with_room(starts[-1], len(drafts), len(new_runs), len(configurations), TRUNCATION_ROOM)
        records = []
        for draft, start in zip(drafts, starts, strict=False):
            records.append(frame(draft, segment.sequence, segment.position + start, segment.synced))
        self._write(b"".join(records), segment.position)
        self._contents.configurations += configurations
        segment.configurations += len(configurations)
        for draft, record in zip(drafts, records, strict=True):
            sectors = len(record) // SECTOR_BYTES
            segment.table.add(draft.first_index, draft.first_index + draft.entries - 1, segment.position, sectors)
            segment.position += sectors
        self._contents.term_runs += new_runs
        segment.term_runs += len(new_runs)

    def _new_runs(self, batch: EntryBatch) -> list[TermRun]:
        runs: list[TermRun] = []
        known = self._contents.term_runs
        last_term = known[-1].term if known else self.base.term
        index = batch.first_index
        for count, term, _ in batch.runs:
            if term > last_term or not (known or runs):
                runs.append(TermRun(index, term))
            if term < last_term:
                raise ValueError(f"entry {index} of term {term} does not follow term {last_term}")
            last_term = term
            index += count
        return runs

    def sync(self) -> None:
        """Sync the open segment, unless everything is durable already."""
        self._check_writable()
        segment = self._open
        if segment.synced == segment.position:
            return
        try:
            segment.file.sync()
        except OSError as error:
            raise self._error(segment.path, "synced", error) from error
        self.check_in_place()
        segment.synced = segment.position

    def check_in_place(self) -> None:
        """Raise StorageFailed, and reject all further writes, unless the open segment is at its path. Thread-safe."""
        segment = self._open
        with self._errors_of(segment.path, "found"):
            is_in_place = segment.file.is_at(segment.path)
        if not is_in_place and segment is self._open:  # otherwise the writing thread has just replaced the segment
            self._failure = str(error := gone(segment.path))
            raise error

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on, with one record and one sync."""
        self._check_writable()
        if index < self.first_index:
            raise ValueError(f"entries from {index} on cannot be removed: the log begins at {self.first_index}")
        if index > self.last_index:
            return
        segment = self._with_room(1, batches=0, term_runs=0, configurations=0, spare=0)
        record = frame(Draft(TRUNCATION, index), segment.sequence, segment.position, segment.synced)
        self._write(record, segment.position)
        segment.position += 1
        self.sync()
        self._contents.cut(index)
        segment.cut(index)
        self._publish()

    def seal(self) -> None:
        self.sync()
        if self._unclean:
            self._clean()
        if self._open.first_index <= self.last_index:
            self._roll_over(self._next_sectors())

    def compactable_to(self, index: int) -> int:
        """Return the end of the last sealed segment at or below `index`. Only whole segments free disk space."""
        last = [segment.last_index for segment in self._contents.sealed if segment.last_index <= index]
        return max([self.base.index, *last])

    def compact_to(self, base: LogBase) -> None:
        """Save the new base, which makes the compaction durable. Then remove the segments that it covers."""
        self._check_writable()
        if base.index <= self.base.index:
            return
        if base.index > self.last_index or self._term_at(base.index) != base.term:
            raise ValueError(f"entry {base.term}:{base.index} is not in the log, which ends at {self.last_index}")
        self.sync()
        sealed = self._contents.sealed
        count = 0
        while count < len(sealed) and sealed[count].last_index <= base.index:
            count += 1
        unneeded = [segment.path for segment in sealed[:count]]
        self._save_base(base, sealed[count - 1].sequence + 1 if count else self._base.value.oldest)
        del sealed[:count]
        first_index = sealed[0].first_index if sealed else self._open.first_index
        self._contents.term_runs, self._contents.configurations = self._contents.since(first_index, self.last_index)
        self._publish()
        self._remove(unneeded)

    def _term_at(self, index: int) -> int:
        runs = self._contents.term_runs
        return runs[bisect_right(runs, index, key=lambda run: run.first_index) - 1].term

    def reset_to(self, base: LogBase) -> None:
        """Create the new segment, save the base, publish the segment, and remove the old ones."""
        self._check_writable()
        old = self._open
        new = self._create(old.sequence + 1, base.index + 1, old.sequence + 1, self._next_sectors())
        try:
            self._save_base(base, new.sequence)
        except DiskFull:
            self._discard(new)
            raise
        self._publish_segment(new)
        unneeded = [*(segment.path for segment in self._contents.sealed), old.path]
        self._contents = LogContents()
        self._unclean = []
        self._open = new
        self._publish()
        self._remove(unneeded)

    def _save_base(self, base: LogBase, oldest: int) -> None:
        self.check_in_place()  # segments are removed next, by their paths
        with self._errors_of(self._base.path, "written", may_be_full=True):
            self._base.save(BaseRecord(base, oldest))

    def _remove(self, paths: list[str]) -> None:
        self._load_table.cache_clear()  # a removed file keeps its disk space while it is open
        with self._errors_of(f"segments in {self._directory}", "removed"):
            remove_segments(self._filesystem, self._directory, paths)

    def close(self) -> None:
        """Close without syncing. Idempotent. No other thread may be reading or writing the log."""
        self._failure = self._failure or f"the log in {self._directory} is closed"
        self._open.file.close()
        self._base.close()
        self._load_table.cache_clear()

    # Reading

    def read(self, first_index: int, last_index: int, max_bytes: int) -> EntryBatch:
        """Implement LogStore.read(), retrying after a concurrent truncation, compaction or reset."""
        while True:
            view = self._view
            try:
                batch = self._read(view, first_index, last_index, max_bytes)
            except (OSError, LogDamaged) as error:
                if self._view is view:
                    if isinstance(error, StorageError):
                        raise
                    raise StorageFailed(
                        f"entries from {first_index} on cannot be read from {self._directory}: {error}. Check the disk"
                    ) from error
                continue  # the file was removed or the log was truncated concurrently
            if self._view is view:
                return batch

    def _read(self, view: View, first_index: int, last_index: int, max_bytes: int) -> EntryBatch:
        last_held = view.open.table.last_index
        if first_index < view.first_index:
            raise LogCompacted(f"entry {first_index} has been compacted: the log begins at {view.first_index}")
        if first_index > last_held or last_index < first_index:
            raise LogTruncated(f"entries {first_index}-{last_index} are not in the log, which ends at {last_held}")
        runs: list[Run] = []
        payloads: list[bytes] = []
        for batch in self._batches(view, first_index, min(last_index, last_held), max_bytes):
            first, *others = batch.runs
            if runs and runs[-1][1:] == first[1:]:
                first = Run(runs.pop().count + first.count, first.term, first.log_time)
            runs += first, *others
            payloads += batch.payloads
        fitting = bisect_right(list(accumulate(map(len, payloads))), max_bytes)
        return EntryBatch(first_index, runs, payloads).slice(first_index, first_index + max(fitting, 1) - 1)

    def _batches(self, view: View, index: int, last_index: int, bytes_left: int) -> Iterator[EntryBatch]:
        """Yield the entries from `index` to `last_index`, record by record, until `bytes_left` are used up."""
        segment: Segment | OpenSegment
        while index <= last_index:
            if index >= view.open.first_index:
                segment, file, table, end = view.open, view.open.file, view.open.table, last_index
            else:
                segment = view.sealed[bisect_right(view.sealed, index, key=lambda old: old.first_index) - 1]
                file, table = self._load_table(segment)
                end = min(segment.last_index, last_index)
            for batch in read_batches(segment.path, segment.sequence, file, table, index, bytes_left):
                batch = batch.slice(index, end)
                if batch.first_index != index or not batch.payloads:
                    raise damaged(segment.path, "a batch ends before the next one begins", entries=f"from {index} on")
                yield batch
                index += len(batch.payloads)
                bytes_left -= batch.payload_bytes
                if bytes_left <= 0:
                    return
                if index > end:
                    break  # a footer also lists batches beyond `end`, which were cut off later

    def _open_sealed(self, segment: Segment) -> tuple[File, BatchTable]:
        """Open a sealed segment, and return its file and its index.

        A few are cached. The file closes with its last reader.
        """
        file = self._filesystem.open(segment.path)
        return file, load_footer(segment.path, file, segment.sequence, segment.sectors).table

    # Segments

    def _publish(self) -> View:
        """Make the current segments visible to readers."""
        live = [old for old in self._contents.sealed if old.first_index <= old.last_index]
        self._view = View(self.base.index + 1, live, replace(self._open))
        return self._view

    def _with_room(self, sectors: int, batches: int, term_runs: int, configurations: int, spare: int) -> OpenSegment:
        """Return a segment with room for `sectors`. If the open one is too full, seal it and start a new one."""
        if self._unclean:
            self._clean()
        if self._open.has_room(sectors, batches, term_runs, configurations, spare):
            return self._open
        size = 1 + sectors + footer_sectors(batches, 1 + term_runs, configurations) + 1 + TRUNCATION_ROOM
        return self._roll_over(max(self._next_sectors(), -(-size // 8) * 8))  # whole pages of 4 KiB

    def _next_sectors(self) -> int:
        with self._errors_of(self._directory, "measured"):
            return segment_sectors(self._filesystem, self._directory, self._segment_bytes)

    def _roll_over(self, sectors: int) -> OpenSegment:
        """Seal the open segment. Its successor is created first, so that DiskFull leaves everything unchanged."""
        old, last_index = self._open, self._open.table.last_index
        new = self._create(old.sequence + 1, last_index + 1, self._base.value.oldest, sectors)
        self._seal(old, new)
        self._publish_segment(new)
        self._contents.sealed.append(Segment(old.sequence, old.path, old.sectors, old.first_index, last_index))
        self._open = new
        self._publish()
        return new

    def _create(self, sequence: int, first_index: int, oldest: int, sectors: int) -> OpenSegment:
        """Create a segment under a temporary name. Raises DiskFull or StorageFailed."""
        self.check_in_place()  # a new segment would be in place even in a directory that has replaced this one
        path = f"{self._directory}/{segment_name(sequence, first_index)}"
        with self._errors_of(path, "created", may_be_full=True):
            file = create_segment(self._filesystem, self._directory, sequence, first_index, oldest, sectors)
        return OpenSegment(sequence, path, file, sectors, first_index, BatchTable.empty(first_index - 1))

    def _publish_segment(self, segment: OpenSegment) -> None:
        with self._errors_of(segment.path, "created"):
            publish_segment(self._filesystem, self._directory, segment.sequence, segment.first_index)

    def _discard(self, segment: OpenSegment) -> None:
        """Remove a segment that was created but not published."""
        segment.file.close()
        with self._errors_of(segment.path + TEMPORARY, "removed"):
            self._filesystem.remove(segment.path + TEMPORARY)

    def _seal(self, segment: OpenSegment, successor: OpenSegment) -> None:
        """Write and sync the footer and the last sector of `segment`."""
        record, last = encode_seal(segment, *self._contents.since(segment.first_index, self.last_index))
        try:
            self._write(record, segment.position)
            self._write(last, segment.sectors - 1)
        except DiskFull:
            # Both are in preallocated space, so only a copy-on-write file system can fail here.
            self._unclean.append((segment.position, segment.position + len(record) // SECTOR_BYTES))
            self._discard(successor)
            raise
        with self._errors_of(segment.path, "synced"):
            segment.file.sync()

    # Failure

    def _check_writable(self) -> None:
        if self._failure:
            raise StorageFailed(self._failure)

    def _write(self, record: bytes, position: int) -> None:
        segment = self._open
        try:
            segment.file.pwrite(record, position * SECTOR_BYTES)
        except OSError as error:
            self._unclean.append((position, position + len(record) // SECTOR_BYTES))
            raise self._error(segment.path, "written", error, may_be_full=True) from error

    def _clean(self) -> None:
        """Zero the leftovers of writes on a full disk, before new records go there. Raises DiskFull, StorageFailed."""
        segment = self._open
        with self._errors_of(segment.path, "written", may_be_full=True):
            for start, end in self._unclean:
                zero_sectors(segment.file, start, end)
        with self._errors_of(segment.path, "synced"):
            segment.file.sync()
        self.check_in_place()
        segment.synced = segment.position
        self._unclean.clear()

    @contextmanager
    def _errors_of(self, path: str, done: str, *, may_be_full: bool = False) -> Iterator[None]:
        """Turn an OSError into DiskFull, if `may_be_full`, or into StorageFailed."""
        try:
            yield
        except OSError as error:
            raise self._error(path, done, error, may_be_full=may_be_full) from error

    def _error(self, path: str, done: str, error: OSError, *, may_be_full: bool = False) -> StorageError:
        """Build the error to raise. DiskFull leaves the log unchanged, while StorageFailed disables all writes."""
        what = f"{path} could not be {done}"
        if may_be_full and error.errno in NO_ROOM:
            return DiskFull(f"{what}: {error.strerror}. The log is intact, and writes resume when space is available")
        self._failure = (
            f"{what}: {error}. The state of the disk is now unknown, so this process must stop. "
            "Check the kernel log, and restart the process after fixing the disk"
        )
        return StorageFailed(self._failure)
