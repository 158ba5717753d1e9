"""The format of a record in a segment file: a batch of entries, a truncation or a footer (rule: torn or damaged).

A record occupies a whole number of 512-byte sectors. The last byte of each sector is its *marker*: HEAD in the first
sector of a record and REST in the others. New files are filled with zeros and each sector is written at most once,
except that recovery zeroes the sectors of an unfinished write. A zero sector was therefore never written, which
distinguishes a torn record from a damaged one:

- If one of its sectors was never written, the record is torn, which a crash can explain.
- If every sector was written but a checksum is wrong, the record is damaged, wherever it is in the file.

The other 511 bytes of each sector, concatenated, contain the header, the body and zero padding. The header has the
following fields, with sizes in bytes. All numbers are little-endian.

    magic (4): "RL", type, version
    CRC32 (4): of magic and the header's other fields
    CRC32 (4): of everything after the header
    sectors (4): the length of this record
    sequence (8): the segment's sequence number
    position (4): the sector at which the record starts
    synced (4): the file was synced up to this sector before the record was written
    first_index (8): the index of the first entry
    entries, runs, configurations (4 each): how many there are

A batch's body has its runs (count 4, term 8, log_time 8 bytes each), the lengths of the payloads (4 each), and the
payloads. A truncation has no body, and discards the entries from first_index on. segment.py describes the footer.

`synced` proves that a hole is damage: if a later record was written after a sync, the synced sectors were on disk.

BadRecord suggests no remedy, because the code that catches the error decides between a torn tail and damage.
"""

import struct
import sys
from array import array
from itertools import starmap
from operator import itemgetter
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from raftlog.raft.consensus.entries import CONFIGURATION, EntryBatch, Run
from raftlog.raft.log.filesystem import SECTOR_BYTES

BATCH: Final = b"RLB\x01"
TRUNCATION: Final = b"RLT\x01"
FOOTER: Final = b"RLF\x01"

HEAD: Final = b"\xb5"
REST: Final = b"\xca"
SECTOR_DATA: Final = SECTOR_BYTES - 1
MARKERS: Final = slice(SECTOR_DATA, None, SECTOR_BYTES)
# A larger batch is split into several records (in a single write), so that reading part of the batch is cheaper.
RECORD_BYTES: Final = 256 << 10

_HEADER: Final = struct.Struct("<4sIIIQIIQIII")
_CHECKED: Final = struct.Struct("<IIQIIQIII")  # the header without magic and its own checksum
_PREFIX: Final = struct.Struct("<4sI")
HEADER_BYTES: Final = _HEADER.size
_RUN: Final = struct.Struct("<IQQ")
_FIRST_DATA: Final = SECTOR_DATA - HEADER_BYTES
_first_of = itemgetter(0)


class BadRecord(Exception):
    """The bytes are not a complete, valid record."""


class RecordHeader(NamedTuple):
    """The header in the first sector of a record. `sectors`, `position` and `synced` count sectors."""

    magic: bytes
    body_crc: int
    sectors: int
    sequence: int
    position: int
    synced: int
    first_index: int
    entries: int
    runs: int
    configurations: int

    @property
    def last_index(self) -> int:
        return self.first_index + self.entries - 1


class Draft(msgspec.Struct, frozen=True):
    """A record that has no file position yet. `configurations` are the indices of its CONFIGURATION entries."""

    magic: bytes
    first_index: int
    body: bytes = b""
    entries: int = 0
    runs: int = 0
    configurations: list[int] = []


def sectors_for(body_bytes: int) -> int:
    """Return the number of sectors in a record whose body has `body_bytes`."""
    return -(-(HEADER_BYTES + body_bytes) // SECTOR_DATA)


def encode_batch(batch: EntryBatch) -> list[Draft]:
    """Encode a batch as records, usually one. Raises InvalidEntry if the batch violates its invariants.

    For speed, this operates on whole lists instead of single entries (see the log-only benchmark).
    """
    batch.check()
    payloads = batch.payloads
    lengths = array("I", map(len, payloads))
    if sum(lengths) > RECORD_BYTES and len(payloads) > 1:
        return [draft for piece in _split(batch) for draft in encode_batch(piece)]
    body = b"".join((*starmap(_RUN.pack, batch.runs), little_endian(lengths), *payloads))
    configurations = configurations_in(batch) if CONFIGURATION in map(_first_of, payloads) else []
    return [Draft(BATCH, batch.first_index, body, len(payloads), len(batch.runs), configurations)]


def _split(batch: EntryBatch) -> list[EntryBatch]:
    """Split the batch into pieces of at most RECORD_BYTES of payload. A larger entry is a piece by itself."""
    pieces, start, size = [], batch.first_index, 0
    for index, payload in enumerate(batch.payloads, batch.first_index):
        if size and size + len(payload) > RECORD_BYTES:
            pieces.append(batch.slice(start, index - 1))
            start, size = index, 0
        size += len(payload)
    return [*pieces, batch.slice(start, batch.last_index)]


def configurations_in(batch: EntryBatch) -> list[int]:
    return [index for index, payload in enumerate(batch.payloads, batch.first_index) if payload[0] == CONFIGURATION]


def little_endian(numbers: array[int]) -> array[int]:
    """Convert between native and on-disk byte order."""
    if sys.byteorder == "big":
        numbers = numbers[:]
        numbers.byteswap()
    return numbers


def frame(draft: Draft, sequence: int, position: int, synced: int) -> bytes:
    """Return the on-disk bytes of a record, including the markers."""
    sectors = sectors_for(len(draft.body))
    body = draft.body.ljust(sectors * SECTOR_DATA - HEADER_BYTES, b"\0")
    counts = draft.entries, draft.runs, len(draft.configurations)
    checked = _CHECKED.pack(crc32(body), sectors, sequence, position, synced, draft.first_index, *counts)
    header = _PREFIX.pack(draft.magic, crc32(checked, crc32(draft.magic))) + checked
    if sectors == 1:
        return header + body + HEAD
    rest = [body[start : start + SECTOR_DATA] for start in range(_FIRST_DATA, len(body), SECTOR_DATA)]
    return b"".join((header, body[:_FIRST_DATA], HEAD, REST.join(rest), REST))


def parse_header(sector: bytes, *, sequence: int, position: int) -> RecordHeader:
    """Decode the header in a record's first sector. Raises BadRecord if the header is invalid or misplaced."""
    if len(sector) < SECTOR_BYTES:
        raise BadRecord("the file ends here")
    magic, header_crc, *rest = _HEADER.unpack_from(sector)
    if sector[SECTOR_DATA:SECTOR_BYTES] != HEAD:
        raise BadRecord(f"the sector's marker is {sector[SECTOR_DATA:SECTOR_BYTES].hex()}, not a record's beginning")
    if crc32(sector[_PREFIX.size : HEADER_BYTES], crc32(magic)) != header_crc:
        raise BadRecord("the checksum of the record's header is wrong")
    if magic not in (BATCH, TRUNCATION, FOOTER):
        raise BadRecord(f"the record is of the unknown type {magic!r}")
    header = RecordHeader(magic, *rest)
    if (header.sequence, header.position) != (sequence, position):
        raise BadRecord(
            f"the record belongs to sector {header.position} of segment {header.sequence}, "
            f"not to sector {position} of segment {sequence}"
        )
    if header.sectors < 1 or header.synced > position:
        raise BadRecord(f"the record's header says {header.sectors} sectors, synced {header.synced}")
    return header


def is_whole(data: bytes) -> bool:
    """Return whether every sector of the record was written. Raises BadRecord if one is neither written nor zero."""
    markers = data[MARKERS]
    expected = HEAD + REST * (len(markers) - 1)
    if markers == expected:
        return True
    for number, (found, wanted) in enumerate(zip(markers, expected, strict=True)):
        sector = data[number * SECTOR_BYTES : (number + 1) * SECTOR_BYTES]
        if found != wanted and sector.strip(b"\0"):
            raise BadRecord(f"sector {number} of the record has the marker {found:#04x} instead of {wanted:#04x}")
    return False


def body_of(header: RecordHeader, data: bytes) -> bytes:
    """Return the body of a complete record, including padding. Raises BadRecord if its checksum is wrong."""
    if header.sectors == 1:
        body = data[HEADER_BYTES:SECTOR_DATA]
    else:
        joined = bytearray(data)
        del joined[MARKERS]
        body = bytes(memoryview(joined)[HEADER_BYTES:])
    if crc32(body) != header.body_crc:
        raise BadRecord("the checksum of the record's body is wrong")
    return body


def runs_of(header: RecordHeader, body: bytes) -> list[Run]:
    """Return the runs at the beginning of a batch's body. Raises BadRecord if they do not fit the header."""
    runs = [Run._make(run) for run in _RUN.iter_unpack(body[: header.runs * _RUN.size])]
    if sum(map(_first_of, runs)) != header.entries:
        raise BadRecord(f"the record's runs do not add up to its {header.entries} entries")
    return runs


def decode_batch(header: RecordHeader, body: bytes) -> EntryBatch:
    """Decode the entries of a batch record from its body. Raises BadRecord."""
    runs = runs_of(header, body)
    lengths_start = header.runs * _RUN.size
    start = lengths_start + 4 * header.entries
    payloads: list[bytes] = []
    for length in little_endian(array("I", body[lengths_start:start])):
        stop = start + length
        payloads.append(body[start:stop])
        start = stop
    if start > len(body):
        raise BadRecord(f"the payloads of {header.entries} entries do not fit the record")
    return EntryBatch(header.first_index, runs, payloads)
