"""Verify every checksum in a data directory: all segment records, the footers, the hard state and the metadata.

check_directory() is a generator, so the caller can throttle the check (the scrubber), show progress
(`raft check-integrity`) or stop. The generator only reads and takes no lock, so the directory may be a copy or belong
to a running node.

- The running node knows how much of its log is durable (DurableEnd). No sector before that point will change, so the
  node reads the open segment up to there once.
- Another process does not know this, and a record that the node is writing may briefly look damaged. Such a finding
  counts only if it is found again later (Finding.is_in_use, still_found()).

This checks more than startup does: the bodies of sealed segments, truncated records and the zeros after a footer.
"""

from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass

from raftlog.exceptions.consensus import InvalidEntry
from raftlog.exceptions.storage import LogDamaged, StorageError
from raftlog.raft.consensus.entries import CONFIGURATION
from raftlog.raft.log.data_directory import METADATA, load_metadata, segment_name, segments_in
from raftlog.raft.log.filesystem import SECTOR_BYTES, FileSystem
from raftlog.raft.log.hard_state import open_hard_state
from raftlog.raft.log.record import (
    BATCH,
    FOOTER,
    HEAD,
    SECTOR_DATA,
    BadRecord,
    RecordHeader,
    decode_batch,
    parse_header,
)
from raftlog.raft.log.recovery import list_segments, load_base, load_log
from raftlog.raft.log.scan import CHUNK_SECTORS, Record, Scanner
from raftlog.raft.log.segment import DurableEnd, check_first_sector, load_footer


@dataclass(frozen=True, slots=True)
class Finding:
    """A corrupt location. `offset` is in bytes, or None for the file as a whole."""

    path: str
    offset: int | None
    what: str
    # A description of the affected entries, or "" if there are none.
    entries: str = ""
    # A running node may have been writing here, so confirm the finding later with still_found().
    is_in_use: bool = False

    def __str__(self) -> str:
        place = self.path if self.offset is None else f"{self.path}, offset {self.offset}"
        return f"{place}: {self.what}" + (f" (entries {self.entries})" if self.entries else "")

    @classmethod
    def of(cls, error: LogDamaged, *, is_in_use: bool) -> Finding:
        return cls(error.path, error.offset, error.what or str(error), error.entries, is_in_use)


@dataclass(slots=True)
class Checked:
    """Progress: another `size` bytes of `path` were read, containing `entries` intact entries."""

    path: str
    size: int
    entries: int


@dataclass(slots=True)
class RecordSeen(Checked):
    """A complete and valid record."""

    header: RecordHeader
    last_term: int = 0  # 0 unless the record is a batch
    configuration: bytes = b""  # payload of the last CONFIGURATION entry in it, if there is one


def check_directory(
    filesystem: FileSystem, directory: str, end: DurableEnd | None = None, only: Collection[str] | None = None
) -> Iterator[Finding | Checked]:
    """Read everything, yielding findings as they occur and progress after each piece.

    Args:
        end: Where to stop, if the caller is the node that owns the directory.
        only: The paths of the segments to read, or None for all.
    """
    yield from _check_small_files(filesystem, directory)
    try:
        segments = list_segments(filesystem, directory)
    except LogDamaged as error:
        yield Finding.of(error, is_in_use=True)
        segments = segments_in(filesystem, directory)
    found: set[tuple[str, int | None]] = set()
    for segment in segments:
        path = f"{directory}/{segment_name(*segment)}"
        if end is not None and segment[0] > end.sequence:
            break
        if only is not None and path not in only:
            continue
        durable = end.sectors if end is not None and segment[0] == end.sequence else None
        is_newest = end is None and segment == segments[-1]
        try:
            for seen in check_segment(filesystem, path, *segment, is_newest=is_newest, durable=durable):
                if isinstance(seen, Finding):
                    found.add((seen.path, seen.offset))
                yield seen
        except FileNotFoundError:
            continue  # compacted in the meantime; otherwise _check_consistency() reports it
        except OSError as error:
            found.add((path, None))
            yield Finding(path, None, f"it cannot be read: {error}")
    yield from _check_consistency(filesystem, directory, found, is_owner=end is not None)


def still_found(
    filesystem: FileSystem, directory: str, findings: list[Finding], end: DurableEnd | None = None
) -> list[Finding]:
    """Drop the findings that do not recur, because a running node was merely writing there."""
    files = {finding.path for finding in findings if finding.is_in_use}
    if not files:
        return findings
    again = {
        (seen.path, seen.offset, seen.what)
        for seen in check_directory(filesystem, directory, end, only=files)
        if isinstance(seen, Finding)
    }
    return [each for each in findings if not each.is_in_use or (each.path, each.offset, each.what) in again]


def total_bytes(filesystem: FileSystem, directory: str, end: DurableEnd | None = None) -> int:
    """Return roughly how many bytes check_directory() will read, for progress reporting."""
    total = 0
    for segment in segments_in(filesystem, directory):
        with suppress(FileNotFoundError), closing(filesystem.open(f"{directory}/{segment_name(*segment)}")) as file:
            total += file.size() if end is None or segment[0] != end.sequence else end.sectors * SECTOR_BYTES
    return total


def _check_small_files(filesystem: FileSystem, directory: str) -> Iterator[Finding]:
    try:
        load_metadata(filesystem, directory)
    except FileNotFoundError:
        yield Finding(f"{directory}/{METADATA}", None, "the file is missing")
    except LogDamaged as error:
        yield Finding.of(error, is_in_use=True)
    except StorageError as error:
        yield Finding(f"{directory}/{METADATA}", None, str(error), is_in_use=True)
    try:
        open_hard_state(filesystem, directory, writable=False).close()
    except LogDamaged as error:
        yield Finding.of(error, is_in_use=True)


def _check_consistency(
    filesystem: FileSystem, directory: str, found: set[tuple[str, int | None]], *, is_owner: bool
) -> Iterator[Finding]:
    """Check the other reasons for which startup would reject the directory: missing or inconsistent files.

    The owner skips load_log(), which reads the whole open segment, because the owner has that state in memory.
    """
    try:
        if is_owner:
            load_base(filesystem, directory, writable=False)[0].close()
        else:
            load_log(filesystem, directory, writable=False).open_segment.file.close()
    except LogDamaged as error:
        if (error.path, error.offset) not in found:
            yield Finding.of(error, is_in_use=True)
    except OSError as error:
        if not found:
            yield Finding(directory, None, f"a file cannot be read: {error}", is_in_use=True)


# One segment


def check_segment(
    filesystem: FileSystem, path: str, sequence: int, first_index: int, *, is_newest: bool, durable: int | None = None
) -> Iterator[Finding | Checked]:
    """Check every record in file order, continuing past damage. Raises OSError, including FileNotFoundError.

    Args:
        is_newest: The segment may be open, and may end anywhere.
        durable: The number of durable sectors in an open segment. Only those sectors are read.
    """
    with closing(filesystem.open(path)) as file:
        try:
            check_first_sector(path, file, sequence, first_index)
        except LogDamaged as error:
            yield Finding.of(error, is_in_use=is_newest)
        sectors = max(file.size() // SECTOR_BYTES, 2)
        scanner = Scanner(file, sequence, sectors, durable or 0)
        check = _RecordCheck(path, scanner, is_newest, first_index - 1, set())
        footer_end = 0
        if not is_newest and durable is None:
            try:
                footer = load_footer(path, file, sequence, sectors)
                check.batches.update(footer.table.positions)
                scanner.end, footer_end = footer.place.start, footer.place.stop
                yield Checked(path, len(footer.place) * SECTOR_BYTES, 0)
            except LogDamaged as error:
                yield Finding.of(error, is_in_use=False)
        yield from check.records()
        if is_newest:
            yield from check.tail()
        elif footer_end:
            yield from check.zeros(footer_end)


@dataclass(slots=True)
class _RecordCheck:
    """Checks the records of one segment. Not thread-safe."""

    path: str
    scanner: Scanner
    is_newest: bool
    last_index: int  # the last entry before the scanner's position, according to the record headers
    batches: set[int]  # positions listed in the footer that have not been reached yet

    def records(self) -> Iterator[Finding | Checked]:
        scanner = self.scanner
        while scanner.position < scanner.end:
            position = scanner.position
            try:
                record = scanner.next_record()
                if record is None and self.is_newest:
                    return
                if record is None:
                    raise BadRecord("a sector of the record is zero")
                if record.header.magic == FOOTER:
                    return
                seen = _seen(self.path, record)
            except BadRecord as error:
                yield self._finding(position, str(error))
                yield self._skip(position)
                continue
            self.last_index = seen.header.last_index
            self.batches.discard(position)
            yield seen
        for position in sorted(self.batches):
            yield self._finding(position, "the footer lists a batch here, but there is none")

    def _skip(self, start: int) -> Checked:
        """Skip a bad record if its header is intact, or else advance to the next sector that may start a record."""
        scanner = self.scanner
        self.batches.discard(start)
        try:
            header = parse_header(scanner.fetch(start, 1), sequence=scanner.sequence, position=start)
        except BadRecord:
            scanner.position = start + 1  # the record's length is unknown
        else:
            scanner.position = start + header.sectors
            self.last_index = header.last_index
        while scanner.position < scanner.end and scanner.fetch(scanner.position, 1)[SECTOR_DATA:] != HEAD:
            scanner.position += 1
        return Checked(self.path, (scanner.position - start) * SECTOR_BYTES, 0)

    def tail(self) -> Iterator[Finding | Checked]:
        """Check the tail of an open segment, which may contain the remains of a crash or a write in progress."""
        for position, what in self.scanner.scan_tail():
            yield self._finding(position, what)
        yield Checked(self.path, (self.scanner.sectors - self.scanner.position) * SECTOR_BYTES, 0)

    def zeros(self, start: int) -> Iterator[Finding | Checked]:
        """Check that the sectors between the footer and the last sector are zero."""
        end = self.scanner.sectors - 1
        for piece in range(start, end, CHUNK_SECTORS):
            piece_end = min(piece + CHUNK_SECTORS, end)
            for position, _ in self.scanner.nonzero_sectors(piece, piece_end):
                what = "an unused sector is not zero; no entry is affected"
                yield Finding(self.path, position * SECTOR_BYTES, what)
            yield Checked(self.path, (piece_end - piece) * SECTOR_BYTES, 0)

    def _finding(self, position: int, what: str) -> Finding:
        entries = f"from {self.last_index + 1} on"
        return Finding(self.path, position * SECTOR_BYTES, what, entries, self.is_newest)


def _seen(path: str, record: Record) -> RecordSeen:
    """Decode and summarize a record. Raises BadRecord if its entries are invalid."""
    size = record.header.sectors * SECTOR_BYTES
    if record.header.magic != BATCH:
        return RecordSeen(path, size, 0, record.header)
    try:
        batch = decode_batch(*record)
        batch.check()
    except InvalidEntry as error:
        raise BadRecord(str(error)) from error
    configuration = next((payload for payload in reversed(batch.payloads) if payload[0] == CONFIGURATION), b"")
    return RecordSeen(path, size, len(batch.payloads), record.header, batch.last_term, configuration)
