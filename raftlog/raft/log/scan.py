"""Read a segment's records sequentially and examine the sectors that follow them (rule: torn or damaged).

Recovery uses this to replay the newest segment, and rejects the log at the first damage. Verification uses this module
to check every segment, and continues past damage. Both catch BadRecord and report the error as damage.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftlog.raft.log.filesystem import SECTOR_BYTES, File
from raftlog.raft.log.record import (
    FOOTER,
    HEAD,
    REST,
    SECTOR_DATA,
    BadRecord,
    RecordHeader,
    body_of,
    is_whole,
    parse_header,
)
from raftlog.raft.log.segment import ZERO_SECTOR, is_valid_last_sector

CHUNK_SECTORS: Final = 512  # 256 KiB, read at once
_ZEROS: Final = bytes(CHUNK_SECTORS * SECTOR_BYTES)


class Record(NamedTuple):
    """A completely written record. The checksum of `body` has been verified; the body is empty for a footer."""

    header: RecordHeader
    body: bytes


class Scanner:
    """Reads one segment. Not thread-safe. Positions are in sectors.

    Args:
        sectors: The size of the file.
        end: The position after the last record. By default, records may extend to the last sector.
    """

    def __init__(self, file: File, sequence: int, sectors: int, end: int = 0) -> None:
        self.sequence = sequence
        self.sectors = sectors
        self.end = end or sectors - 1
        # Where the next record begins. next_record() moves this. verify.py moves this past damage, and also sets `end`.
        self.position = 1
        # Results of scan_tail(). `used_end` is the end of the sectors that are not zero. `is_sealed`: the last sector
        # of the file has a seal. `is_torn`: the tail has an unfinished write other than a footer.
        self.used_end = 0
        self.is_sealed = self.is_torn = False
        self._file = file
        self._chunk = b""  # the sectors that fetch() read last, from `_chunk_position` on
        self._chunk_position = 0

    def next_record(self) -> Record | None:
        """Read the record at `position` and advance past it.

        Return None if one of the record's sectors was never written.

        `position` does not move at a footer, or when BadRecord is raised.
        """
        sector = self.fetch(self.position, 1)
        if sector == ZERO_SECTOR:
            return None
        header = parse_header(sector, sequence=self.sequence, position=self.position)
        if header.magic == FOOTER:
            return Record(header, b"")
        if self.position + header.sectors > self.sectors - 1:
            raise BadRecord(f"a record of {header.sectors} sectors does not fit the segment")
        data = self.fetch(self.position, header.sectors)
        if not is_whole(data):
            return None
        body = body_of(header, data)
        self.position += header.sectors
        return Record(header, body)

    def scan_tail(self) -> Iterator[tuple[int, str]]:
        """Examine the sectors after the last complete record, yielding (position, description) for any damage."""
        start = self.used_end = self.position
        for position, sector in self.nonzero_sectors(start, self.sectors - 1):
            self.used_end = position + 1
            marker = sector[SECTOR_DATA:]
            if marker == REST:
                continue
            try:
                if marker != HEAD:
                    raise BadRecord(f"a sector has the marker {marker.hex()}, which is never written")
                header = parse_header(sector, sequence=self.sequence, position=position)
            except BadRecord as error:
                yield position, str(error)
                continue
            if header.synced > start:
                yield (
                    start,
                    f"this record is incomplete, but the one at offset {position * SECTOR_BYTES} was written after "
                    f"a sync of everything up to offset {header.synced * SECTOR_BYTES}",
                )
            self.is_torn |= header.magic != FOOTER
        last = self._file.pread(SECTOR_BYTES, (self.sectors - 1) * SECTOR_BYTES)
        self.is_sealed = last != ZERO_SECTOR
        if self.is_sealed and not is_valid_last_sector(last, self.sequence):
            yield self.sectors - 1, "the last sector's checksum is wrong"

    def nonzero_sectors(self, start: int, end: int) -> Iterator[tuple[int, bytes]]:
        """Yield the (position, bytes) of each sector in the range that is not zero."""
        for position in range(start, end, CHUNK_SECTORS):
            count = min(CHUNK_SECTORS, end - position)
            chunk = self._file.pread(count * SECTOR_BYTES, position * SECTOR_BYTES)
            if chunk == _ZEROS[: len(chunk)]:
                continue
            for number in range(count):
                sector = chunk[number * SECTOR_BYTES : (number + 1) * SECTOR_BYTES]
                if sector != ZERO_SECTOR:
                    yield position + number, sector

    def fetch(self, position: int, count: int) -> bytes:
        """Return `count` sectors from `position`. This reads ahead, but not beyond `end`."""
        start = (position - self._chunk_position) * SECTOR_BYTES
        size = count * SECTOR_BYTES
        if start < 0 or start + size > len(self._chunk):
            ahead = min(CHUNK_SECTORS, self.end - position)
            self._chunk = self._file.pread(max(count, ahead) * SECTOR_BYTES, position * SECTOR_BYTES)
            self._chunk_position, start = position, 0
        return self._chunk[start : start + size]
