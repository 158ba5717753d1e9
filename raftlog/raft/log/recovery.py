"""Crash recovery at startup: read the footers, scan the newest segment, cut off a torn tail and reject damage.

A crash can leave the following behind:

- A file with a temporary name, which is removed.
- A partly written record at the end of the newest segment, possibly followed by other records of the same sync. That
  sync never returned, so nothing relied on these records. They are zeroed and reported.
- Segments that the base (log_base.py) no longer needs. Their removal was interrupted and is completed.
- None of the segments that the base needs. The log was being reset, and starts empty after its base.
- A complete or partial footer in the newest segment, if the crash came before the next segment was created. The footer
  is zeroed and the segment stays open.
- Records that a killed process wrote but did not sync. Because the kernel marks pages as clean after a failed sync,
  they are rewritten and synced before anything relies on them.

Anything else is damage, which raises LogDamaged and changes nothing (rule: torn or damaged).

Recovery runs on the thread that opens the log, before other threads can use the log.
"""

from bisect import bisect_left, bisect_right
from contextlib import closing
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Final, NamedTuple

from raftlog.raft.consensus.state import TermRun
from raftlog.raft.log.data_directory import TEMPORARY, damaged, segment_name, segments_in
from raftlog.raft.log.filesystem import SECTOR_BYTES, File, FileSystem
from raftlog.raft.log.log_base import BaseFile, open_base
from raftlog.raft.log.record import (
    FOOTER,
    TRUNCATION,
    BadRecord,
    RecordHeader,
    configurations_in,
    decode_batch,
    runs_of,
)
from raftlog.raft.log.scan import Scanner
from raftlog.raft.log.segment import (
    BatchTable,
    OpenSegment,
    Segment,
    check_first_sector,
    create_segment,
    load_footer,
    publish_segment,
    record_damaged,
)

_CHUNK_SECTORS: Final = 2048  # 1 MiB
_ZEROS: Final = bytes(_CHUNK_SECTORS * SECTOR_BYTES)


@dataclass(slots=True)
class LogContents:
    """The index of a log's segments, without payloads. Recovery builds the index and the writer maintains it.

    The first segment may begin before the log does, since the segment's entries up to the base are no longer part of
    the log.
    """

    # All three are in ascending order. `configurations` has the indices of the CONFIGURATION entries.
    sealed: list[Segment] = field(default_factory=list)
    term_runs: list[TermRun] = field(default_factory=list)
    configurations: list[int] = field(default_factory=list)

    def cut(self, index: int) -> None:
        """Forget the entries from `index` on."""
        for number in range(len(self.sealed) - 1, -1, -1):
            if self.sealed[number].last_index < index and self.sealed[number].first_index <= index:
                break
            self.sealed[number] = self.sealed[number].cut(index)
        while self.term_runs and self.term_runs[-1].first_index >= index:
            self.term_runs.pop()
        while self.configurations and self.configurations[-1] >= index:
            self.configurations.pop()

    def since(self, index: int, last_index: int) -> tuple[list[TermRun], list[int]]:
        """Return the term runs and configuration indices from `index` on, in a log that ends at `last_index`."""
        if index > last_index:
            return [], []
        number = bisect_right(self.term_runs, index, key=lambda run: run.first_index) - 1
        runs = self.term_runs[max(number, 0) :]
        if runs and runs[0].first_index < index:
            runs[0] = TermRun(index, runs[0].term)
        return runs, self.configurations[bisect_left(self.configurations, index) :]

    def add_run(self, first_index: int, term: int) -> bool:
        """Record that the entries from `first_index` on have `term`. Return False if the term would decrease."""
        if not self.term_runs or self.term_runs[-1].term < term:
            self.term_runs.append(TermRun(first_index, term))
        return self.term_runs[-1].term == term


class LoadedLog(NamedTuple):
    """The result of load_log(), which becomes the state of a SegmentedLog."""

    contents: LogContents
    open_segment: OpenSegment
    base: BaseFile
    # A log message about the unfinished write that was cut off, or "" if there was none.
    torn: str = ""


def list_segments(filesystem: FileSystem, directory: str) -> list[tuple[int, int]]:
    """Return each segment's (sequence, first index) in order. Raises LogDamaged on a gap or a duplicate."""
    found = segments_in(filesystem, directory)
    for (before, first_index), (sequence, _) in pairwise(found):
        if sequence != before + 1:
            what = f"segment {before + 1} is missing" if sequence > before else f"there are two segments {sequence}"
            raise damaged(directory, f"{what}; segment numbers must be consecutive", entries=f"after {first_index}")
    return found


def load_log(filesystem: FileSystem, directory: str, *, writable: bool) -> LoadedLog:
    """Load the log from a directory that has at least one segment. Raises LogDamaged or OSError.

    With `writable`, this completes or removes what a crash left unfinished, and everything it finds is durable on
    return. Otherwise this function changes nothing, and so can be called while the owner is running.
    """
    if writable:
        for name in filesystem.list_directory(directory):
            if name.endswith(TEMPORARY):
                filesystem.remove(f"{directory}/{name}")
        filesystem.sync_directory(directory)  # a killed process may have created or renamed without this sync
    base, names = load_base(filesystem, directory, writable=writable)
    try:
        return _load_segments(filesystem, directory, base, names, writable=writable)
    except BaseException:
        base.close()
        raise


def load_base(filesystem: FileSystem, directory: str, *, writable: bool) -> tuple[BaseFile, list[tuple[int, int]]]:
    """Open the log's base, and return it with the result of list_segments().

    Raises LogDamaged if a segment is missing, or OSError.
    """
    names = list_segments(filesystem, directory)
    if not names:
        raise damaged(directory, "the log has no segment files", entries="all")
    base = open_base(filesystem, directory, writable=writable)
    oldest = base.value.oldest
    if names[0][0] > oldest:
        base.close()
        raise damaged(directory, f"segment {oldest} is missing; the log begins in it", entries="it held")
    return base, names


def _load_segments(
    filesystem: FileSystem, directory: str, base: BaseFile, names: list[tuple[int, int]], *, writable: bool
) -> LoadedLog:
    oldest = base.value.oldest
    unneeded = [name for name in names if name[0] < oldest]
    needed = names[len(unneeded) :]
    if not needed:
        if not writable:
            return _before_reset(filesystem, directory, base, names[-1])
        needed = [_restart(filesystem, directory, base, names[-1])]
    contents = LogContents()
    for sequence, first_index in needed[:-1]:
        _load_sealed(filesystem, directory, contents, sequence, first_index)
    sequence, first_index = needed[-1]
    path = f"{directory}/{segment_name(sequence, first_index)}"
    file = filesystem.open(path, writable=writable)
    try:
        sectors, oldest_then = check_first_sector(path, file, sequence, first_index)
        _check_succession(path, first_index, contents)
        segment = OpenSegment(sequence, path, file, sectors, first_index, BatchTable.empty(first_index - 1))
        scanner = Scanner(file, sequence, sectors)
        last_synced = _replay(scanner, segment, contents)
        _check_base(base, contents, segment, oldest_then)
        if writable:
            _repair(scanner, segment, last_synced)
            # Oldest first, one by one, as in compact_to().
            remove_segments(filesystem, directory, [f"{directory}/{segment_name(*name)}" for name in unneeded])
    except BaseException:
        file.close()
        raise
    torn = (
        f"{path}, offset {segment.position * SECTOR_BYTES}: an unfinished write after entry "
        f"{segment.table.last_index} was cut off. It looks like a write that a crash interrupted before its sync"
    )
    return LoadedLog(contents, segment, base, torn if scanner.is_torn else "")


def _restart(filesystem: FileSystem, directory: str, base: BaseFile, last: tuple[int, int]) -> tuple[int, int]:
    """Create the first segment of a log that was being reset, with the size of its `last` one. Raises OSError."""
    with closing(filesystem.open(f"{directory}/{segment_name(*last)}")) as old:
        sectors = max(old.size() // SECTOR_BYTES, 8)
    sequence, first_index = base.value.oldest, base.value.base.index + 1
    create_segment(filesystem, directory, sequence, first_index, sequence, sectors).close()
    publish_segment(filesystem, directory, sequence, first_index)
    return sequence, first_index


def _before_reset(filesystem: FileSystem, directory: str, base: BaseFile, last: tuple[int, int]) -> LoadedLog:
    """Present a log that is being reset as empty, using the `last` segment as a placeholder for the new one."""
    path = f"{directory}/{segment_name(*last)}"
    last_index = base.value.base.index
    file = filesystem.open(path)
    sectors = file.size() // SECTOR_BYTES
    segment = OpenSegment(last[0], path, file, sectors, last_index + 1, BatchTable.empty(last_index))
    return LoadedLog(LogContents(), segment, base)


def _check_base(base: BaseFile, contents: LogContents, newest: OpenSegment, oldest_then: int) -> None:
    """Raise LogDamaged unless the log continues from its base."""
    record, last_index = base.value, newest.table.last_index
    first_index = contents.sealed[0].first_index if contents.sealed else newest.first_index
    if oldest_then > record.oldest:
        raise damaged(
            base.path,
            f"its newest valid slot says that segment {record.oldest} is needed, but when segment {newest.sequence} "
            f"was created it was {oldest_then}: a newer slot is lost",
        )
    if not first_index - 1 <= record.base.index <= last_index:
        raise damaged(
            base.path,
            f"it says that the log begins after entry {record.base.index}, but the segments hold "
            f"{first_index}-{last_index}",
        )


def remove_segments(filesystem: FileSystem, directory: str, paths: list[str]) -> None:
    """Remove segments that are not needed, oldest first. Raises OSError.

    Each removal is synced separately, because if a crash undid only an earlier one, the gap would look like damage.
    """
    for path in paths:
        filesystem.remove(path)
        filesystem.sync_directory(directory)


def _load_sealed(disk: FileSystem, directory: str, contents: LogContents, sequence: int, first_index: int) -> None:
    """Add a sealed segment to `contents` from its footer."""
    path = f"{directory}/{segment_name(sequence, first_index)}"
    with closing(disk.open(path)) as file:
        sectors, _ = check_first_sector(path, file, sequence, first_index)
        _check_succession(path, first_index, contents)
        footer = load_footer(path, file, sequence, sectors)
    contents.cut(footer.first_index)
    if not all(contents.add_run(run.first_index, run.term) for run in footer.term_runs):
        raise damaged(path, "the footer's terms decrease", entries=f"{footer.first_index}-{footer.table.last_index}")
    contents.configurations.extend(footer.configurations)
    contents.sealed.append(Segment(sequence, path, sectors, footer.first_index, footer.table.last_index))


def _check_succession(path: str, first_index: int, contents: LogContents) -> None:
    if contents.sealed and first_index - 1 != (end := contents.sealed[-1].last_index):
        raise damaged(path, f"the segment begins at entry {first_index}, the one before it ends at {end}", offset=0)


def _replay(scanner: Scanner, segment: OpenSegment, contents: LogContents) -> int:
    """Replay the newest segment.

    Return the sector up to which the segment was synced when its last record was written.

    Raises LogDamaged.
    """
    last_synced = 1
    while scanner.position < scanner.end:
        position = scanner.position
        try:
            record = scanner.next_record()
            if record is None or record.header.magic == FOOTER:
                break
            _replay_record(segment, contents, *record)
        except BadRecord as error:
            raise _damaged(segment, position, str(error)) from error
        last_synced = record.header.synced
    segment.position = scanner.position
    if problem := next(scanner.scan_tail(), None):
        raise _damaged(segment, *problem)
    return last_synced


def _damaged(segment: OpenSegment, position: int, what: str) -> Exception:
    return record_damaged(segment.path, position, what, f"from {segment.table.last_index + 1} on")


def _replay_record(segment: OpenSegment, contents: LogContents, header: RecordHeader, body: bytes) -> None:
    """Apply a batch or truncation record to the index of the log.

    Raises BadRecord if the record does not follow the ones before it.
    """
    last_index = segment.table.last_index
    if header.magic == TRUNCATION:
        if header.first_index > last_index + 1:
            raise BadRecord(f"a truncation from {header.first_index}, after the last entry")
        contents.cut(header.first_index)
        segment.cut(header.first_index)
        return
    if header.first_index != last_index + 1 or header.entries < 1:
        raise BadRecord(f"a batch of {header.entries} entries from {header.first_index}")
    index = header.first_index
    for run in runs_of(header, body):
        if not contents.add_run(index, run.term):
            raise BadRecord(f"the term decreases to {run.term} at entry {index}")
        index += run.count
    segment.term_runs += header.runs
    if header.configurations:
        contents.configurations += configurations_in(decode_batch(header, body))
        segment.configurations += header.configurations
    segment.table.add(header.first_index, header.last_index, header.position, header.sectors)


def _repair(scanner: Scanner, segment: OpenSegment, last_synced: int) -> None:
    """Zero the sectors after the end of the log and make its contents durable. Raises OSError."""
    file = segment.file
    for position in range(last_synced, segment.position, _CHUNK_SECTORS):
        count = min(_CHUNK_SECTORS, segment.position - position)
        file.pwrite(file.pread(count * SECTOR_BYTES, position * SECTOR_BYTES), position * SECTOR_BYTES)
    zero_sectors(file, segment.position, scanner.used_end)
    if scanner.is_sealed:
        zero_sectors(file, segment.sectors - 1, segment.sectors)
    file.sync()
    segment.synced = segment.position


def zero_sectors(file: File, start: int, end: int) -> None:
    """Write zeros from sector `start` up to `end`, exclusive. Raises OSError."""
    for position in range(start, end, _CHUNK_SECTORS):
        count = min(_CHUNK_SECTORS, end - position)
        file.pwrite(_ZEROS[: count * SECTOR_BYTES], position * SECTOR_BYTES)
