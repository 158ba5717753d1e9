"""The format of a segment (one file of the log), and the functions that create, seal and read it.

- First sector: magic (8), format (4), sequence (8), first_index (8), oldest (8), sectors in the file (4), CRC32.
- Records (record.py), one after the other: batches and truncations.
- Footer: a record with the index of the live batches, written when the segment is sealed.
- Zeros up to the last sector.
- Last sector: zeros while the segment is open, then a seal. The seal is magic (8), sequence (8), position and sectors
  of the footer (4 each), CRC32.

`oldest` is the sequence number of the oldest segment that was needed when this one was created.

A file never changes its length, and a sector never changes once written, except that an unfinished write at the end of
the newest segment is zeroed. A truncation is a separate record, and so takes effect with a single-sector write and no
crash can bring the entries back. Only the newest segment is open. Each of the others was synced, including its footer,
before the next segment was created.

The live entries of a segment form a contiguous range, whose first index is stored in the footer. Entries at or after
that index in earlier segments are superseded. The footer's body has these fields, with sizes in bytes:

- first_index and last_index (8 each) of the live range
- the numbers of batches, term runs and configurations (4 each)
- for each batch first index (8), position (4) and sectors (4), as three columns
- for each term run first index and term (8 each)
- for each CONFIGURATION entry its index (8)

One thread writes at a time, and other threads may read concurrently.
"""

import struct
from array import array
from bisect import bisect_left, bisect_right
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from raftlog.exceptions.storage import LogDamaged
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.state import TermRun
from raftlog.raft.log.data_directory import FORMAT, TEMPORARY, damaged, segment_name
from raftlog.raft.log.filesystem import SECTOR_BYTES, File, FileSystem
from raftlog.raft.log.record import (
    BATCH,
    FOOTER,
    SECTOR_DATA,
    BadRecord,
    Draft,
    body_of,
    decode_batch,
    frame,
    is_whole,
    little_endian,
    parse_header,
    sectors_for,
)
from raftlog.raft.log.slots import has_crc, with_crc

_FIRST_MAGIC: Final = b"RAFTLOG\n"
_LAST_MAGIC: Final = b"RLSEALED"
_FIRST: Final = struct.Struct("<8sIQQQI")
_LAST: Final = struct.Struct("<8sQII")
_FOOTER: Final = struct.Struct("<QQIII")
_FOOTER_BYTES_PER_BATCH: Final = 16
ZERO_SECTOR: Final = bytes(SECTOR_BYTES)


@dataclass(slots=True)
class BatchTable:
    """The locations of a segment's live batches, as three columns sorted by first index, up to `last_index`.

    Only add() mutates a table, so a reader always sees a consistent log, though perhaps not the newest.
    """

    firsts: array[int]
    positions: array[int]
    sectors: array[int]
    last_index: int

    @classmethod
    def empty(cls, last_index: int) -> BatchTable:
        return cls(array("Q"), array("I"), array("I"), last_index)

    def add(self, first_index: int, last_index: int, position: int, sectors: int) -> None:
        # The order matters: a concurrent reader must find the location of every batch up to `last_index`.
        self.positions.append(position)
        self.sectors.append(sectors)
        self.firsts.append(first_index)
        self.last_index = last_index

    def cut(self, index: int) -> BatchTable:
        """Return a copy without the entries from `index` on."""
        keep = bisect_left(self.firsts, index)
        return BatchTable(self.firsts[:keep], self.positions[:keep], self.sectors[:keep], index - 1)


@dataclass(frozen=True, slots=True)
class Segment:
    """A sealed segment; `first_index` to `last_index` are its live entries (last < first: none)."""

    sequence: int
    path: str
    sectors: int
    first_index: int
    last_index: int

    def cut(self, index: int) -> Segment:
        """Return the segment without the entries from `index` on."""
        if index > self.last_index:
            return self
        return replace(self, first_index=min(self.first_index, index), last_index=index - 1)


class DurableEnd(NamedTuple):
    """The end of the durable log: sector `sectors` of the open segment, whose number is `sequence`."""

    sequence: int
    sectors: int


@dataclass(slots=True)
class OpenSegment:
    """The newest segment, which receives appends. Only the log's writer changes it. Positions are in sectors."""

    sequence: int
    path: str
    file: File
    sectors: int
    # The first live entry. A truncation below this index lowers the index.
    first_index: int
    table: BatchTable
    # Where the next record goes. Invariant: every sector from here to the end of the file is zero. Only a write that
    # fails on a full disk violates this, and SegmentedLog._clean() restores the invariant before the next write.
    position: int = 1
    # Everything before this position is synced. Invariant: synced <= position.
    synced: int = 1
    # Upper bounds on the footer's contents, used to reserve space for the footer.
    term_runs: int = 1
    configurations: int = 0

    def cut(self, index: int) -> None:
        """Forget the entries from `index` on."""
        self.table = self.table.cut(index)
        self.first_index = min(self.first_index, index)

    def has_room(self, sectors: int, batches: int, term_runs: int, configurations: int, spare: int) -> bool:
        """Return whether records of `sectors` fit, leaving room for the footer, the last sector and `spare` sectors."""
        footer = footer_sectors(
            len(self.table.firsts) + batches, self.term_runs + term_runs, self.configurations + configurations
        )
        return self.position + sectors + footer + 1 + spare <= self.sectors


@dataclass(frozen=True, slots=True)
class Footer:
    """The index in a sealed segment."""

    first_index: int
    table: BatchTable
    term_runs: list[TermRun]
    configurations: list[int]
    place: range  # its own sectors


def footer_sectors(batches: int, term_runs: int, configurations: int) -> int:
    """Return the size in sectors of a footer with these contents."""
    return sectors_for(_FOOTER.size + _FOOTER_BYTES_PER_BATCH * batches + 16 * term_runs + 8 * configurations)


# Writing


def create_segment(
    filesystem: FileSystem, directory: str, sequence: int, first_index: int, oldest: int, sectors: int
) -> File:
    """Create a segment under a temporary name and sync its first sector. On OSError, no file is left behind."""
    path = f"{directory}/{segment_name(sequence, first_index)}{TEMPORARY}"
    if filesystem.exists(path):
        filesystem.remove(path)
    file = filesystem.create(path, sectors * SECTOR_BYTES)
    try:
        file.pwrite(with_crc(_FIRST.pack(_FIRST_MAGIC, FORMAT, sequence, first_index, oldest, sectors)), 0)
        file.sync()
    except OSError:
        file.close()
        filesystem.remove(path)
        raise
    return file


def publish_segment(filesystem: FileSystem, directory: str, sequence: int, first_index: int) -> str:
    """Durably rename a new segment to its final name. Raises OSError."""
    path = f"{directory}/{segment_name(sequence, first_index)}"
    filesystem.rename(path + TEMPORARY, path)
    filesystem.sync_directory(directory)
    return path


def encode_seal(segment: OpenSegment, term_runs: list[TermRun], configurations: list[int]) -> tuple[bytes, bytes]:
    """Return the two pieces that seal a segment: its footer record and its last sector."""
    table = segment.table
    numbers = array("Q", [number for run in term_runs for number in (run.first_index, run.term)] + configurations)
    body = _FOOTER.pack(segment.first_index, table.last_index, len(table.firsts), len(term_runs), len(configurations))
    body += b"".join(map(little_endian, (table.firsts, table.positions, table.sectors, numbers)))
    record = frame(Draft(FOOTER, segment.first_index, body), segment.sequence, segment.position, segment.synced)
    return record, with_crc(_LAST.pack(_LAST_MAGIC, segment.sequence, segment.position, len(record) // SECTOR_BYTES))


# Reading


def check_first_sector(path: str, file: File, sequence: int, first_index: int) -> tuple[int, int]:
    """Return the file's size in sectors, and the oldest segment that was needed when this one was created.

    Raises LogDamaged if the first sector is corrupt or the file has the wrong length.
    """
    sector = file.pread(SECTOR_BYTES, 0)
    if not has_crc(sector):
        raise damaged(path, "the first sector's checksum is wrong", offset=0, entries=f"from {first_index} on")
    magic, version, *found, oldest, sectors = _FIRST.unpack_from(sector)
    if magic != _FIRST_MAGIC or version != FORMAT or found != [sequence, first_index]:
        raise damaged(
            path, f"the first sector says format {version}, sequence {found[0]}, first index {found[1]}", offset=0
        )
    size = file.size()
    if size != sectors * SECTOR_BYTES:
        raise damaged(
            path,
            f"the file has {size} bytes instead of {sectors * SECTOR_BYTES}",
            offset=min(size, sectors * SECTOR_BYTES),
            entries=f"from {first_index} on",
        )
    return sectors, oldest


def is_valid_last_sector(sector: bytes, sequence: int) -> bool:
    """Return whether the sector is the last sector of a sealed segment."""
    return has_crc(sector) and _LAST.unpack_from(sector)[:2] == (_LAST_MAGIC, sequence)


def load_footer(path: str, file: File, sequence: int, sectors: int) -> Footer:
    """Load the index of a sealed segment. Raises LogDamaged if the index is missing or corrupt."""
    offset = (sectors - 1) * SECTOR_BYTES
    last = file.pread(SECTOR_BYTES, offset)
    if not is_valid_last_sector(last, sequence):
        what = "is missing though a later segment exists" if last == ZERO_SECTOR else "has a wrong checksum"
        raise damaged(path, f"the seal of the segment {what}", offset=offset, entries="of this file and all later ones")
    _, _, position, count = _LAST.unpack_from(last)
    offset = position * SECTOR_BYTES
    try:
        data = file.pread(count * SECTOR_BYTES, offset)
        header = parse_header(data[:SECTOR_BYTES], sequence=sequence, position=position)
        if header.magic != FOOTER or header.sectors != count or not is_whole(data):
            raise BadRecord("the footer is incomplete")
        return _decode_footer(body_of(header, data), range(position, position + count))
    except (BadRecord, struct.error) as error:
        raise damaged(path, f"footer: {error}", offset=offset, entries="of this file and all later ones") from error


def _decode_footer(body: bytes, place: range) -> Footer:
    first_index, last_index, batches, runs, configurations = _FOOTER.unpack_from(body)
    start = _FOOTER.size
    columns = []
    for typecode, count in (("Q", batches), ("I", batches), ("I", batches), ("Q", 2 * runs), ("Q", configurations)):
        stop = start + count * array(typecode).itemsize
        columns.append(little_endian(array(typecode, body[start:stop])))
        start = stop
    firsts, positions, sectors, run_numbers, configuration_indices = columns
    term_runs = list(map(TermRun, run_numbers[::2], run_numbers[1::2]))
    table = BatchTable(firsts, positions, sectors, last_index)
    return Footer(first_index, table, term_runs, list(configuration_indices), place)


def read_batches(
    path: str, sequence: int, file: File, table: BatchTable, index: int, max_bytes: int
) -> list[EntryBatch]:
    """Read the batch that contains `index`, and the following batches up to about `max_bytes` in total.

    Raises LogDamaged if the data on disk is corrupt.
    """
    row = bisect_right(table.firsts, index) - 1
    rows = len(table.firsts)
    if row < 0:
        raise damaged(path, "the segment's index does not hold the entry", entries=f"{index}")
    position = table.positions[row]
    end = position + table.sectors[row]
    stop = row + 1
    # Read consecutive batches at once. Their records are adjacent unless a truncation lies between them.
    while stop < rows and table.positions[stop] == end and (end - position) * SECTOR_DATA < max_bytes:
        end += table.sectors[stop]
        stop += 1
    data = file.pread((end - position) * SECTOR_BYTES, position * SECTOR_BYTES)
    batches = []
    start = 0
    for number in range(row, stop):
        size = table.sectors[number] * SECTOR_BYTES
        batch = _decode_at(path, sequence, data[start : start + size], table.positions[number], table.firsts[number])
        # A truncation may have cut a batch in its middle: the batch ends where the next one begins.
        batches.append(batch.slice(index, table.firsts[number + 1] - 1) if number + 1 < rows else batch)
        start += size
    return batches


def _decode_at(path: str, sequence: int, data: bytes, position: int, first_index: int) -> EntryBatch:
    try:
        header = parse_header(data[:SECTOR_BYTES], sequence=sequence, position=position)
        if header.magic != BATCH or header.first_index != first_index or header.sectors * SECTOR_BYTES != len(data):
            raise BadRecord("the record does not match the segment's index")
        if not is_whole(data):
            raise BadRecord("a sector of the record is zero")
        return decode_batch(header, body_of(header, data))
    except BadRecord as error:
        raise record_damaged(path, position, str(error), f"from {first_index} on") from error


def record_damaged(path: str, position: int, what: str, entries: str) -> LogDamaged:
    return damaged(path, what, offset=position * SECTOR_BYTES, entries=entries)
