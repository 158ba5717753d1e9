"""One record of a segment file: a batch of entries, a truncation, or a footer (rule: torn or damaged).

A record is a whole number of sectors of 512 bytes. The last byte of each sector is its *marker*: HEAD on the first
sector of a record, REST on the others. New files are zeros, and a sector is written at most once in a file's life. Only
recovery zeroes sectors, which a crash left unfinished. So a zero sector was never written, and a marked one was. That
tells a torn record from a damaged one:

- A sector of it was never written: it is torn, and a crash explains it.
- Every sector was written, and a checksum is wrong: it is damaged, wherever it stands in the file.

The other 511 bytes of each sector, joined, are the header, the body, and zeros up to the end. The header has these
fields, with their bytes. All numbers are little-endian.

    magic (4): "RL", type, version
    CRC32 (4): of magic and the header's other fields
    CRC32 (4): of everything behind the header
    sectors (4): of this record
    sequence (8): of the segment
    position (4): the sector at which the record starts
    synced (4): the file was synced up to this sector before the record was written
    first_index (8): of the entries
    entries, runs, configurations (4 each): how many there are

A batch's body has its runs (count 4, term 8, log_time 8 bytes each), the lengths of the payloads (4 each), and the
payloads. A truncation has no body: entries from first_index on are void. segment.py describes the footer.

`synced` proves that a hole is damage. If a later record was written after a sync, the sectors before it had been there.

BadRecord names no remedy: its catcher decides between a torn tail and damage, and reports that.
"""

from __future__ import annotations

import struct
import sys
from array import array
from itertools import starmap
from operator import itemgetter
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from raftlog.consensus.entries import CONFIGURATION, EntryBatch, Run
from raftlog.storage.filesystem import SECTOR_BYTES

BATCH: Final = b"RLB\x01"
TRUNCATION: Final = b"RLT\x01"
FOOTER: Final = b"RLF\x01"

HEAD: Final = b"\xb5"
REST: Final = b"\xca"
SECTOR_DATA: Final = SECTOR_BYTES - 1
MARKERS: Final = slice(SECTOR_DATA, None, SECTOR_BYTES)
# A larger batch becomes several records (with one write), so that reading a part of it costs less.
RECORD_BYTES: Final = 256 << 10

_HEADER: Final = struct.Struct("<4sIIIQIIQIII")
_CHECKED: Final = struct.Struct("<IIQIIQIII")  # the header without magic and its own checksum
_PREFIX: Final = struct.Struct("<4sI")
HEADER_BYTES: Final = _HEADER.size
_RUN: Final = struct.Struct("<IQQ")
_FIRST_DATA: Final = SECTOR_DATA - HEADER_BYTES
_first_of = itemgetter(0)


class BadRecord(Exception):
    """The bytes are no whole, correct record. The text says why."""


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
    """A record that has no place in a file yet. `configurations` are the indices of its CONFIGURATION entries."""

    magic: bytes
    first_index: int
    body: bytes = b""
    entries: int = 0
    runs: int = 0
    configurations: list[int] = []


def sectors_for(body_bytes: int) -> int:
    """Sectors of a record whose body has `body_bytes`."""
    return -(-(HEADER_BYTES + body_bytes) // SECTOR_DATA)


def encode_batch(batch: EntryBatch) -> list[Draft]:
    """The records of a batch: mostly one. Raises InvalidEntry if the batch breaks a guarantee of its type.

    For speed this works on whole lists instead of single entries (`benchmarks/`, log only).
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
    """The batch in pieces of at most RECORD_BYTES of payload, or of one larger entry."""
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
    """Turn this machine's order of bytes into that of the disk, or back."""
    if sys.byteorder == "big":
        numbers = numbers[:]
        numbers.byteswap()
    return numbers


def frame(draft: Draft, sequence: int, position: int, synced: int) -> bytes:
    """The bytes of a record as they stand on disk, markers included."""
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
    """Decode the header in a record's first sector. Raises BadRecord if it is none, or of another place."""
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
    """Whether every sector of the record was written. Raises BadRecord if one is neither written nor zero."""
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
    """The body of a whole record, padding included. Raises BadRecord if its checksum is wrong."""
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
    """The runs at the beginning of a batch's body. Raises BadRecord if they do not fit the header."""
    runs = [Run._make(run) for run in _RUN.iter_unpack(body[: header.runs * _RUN.size])]
    if sum(map(_first_of, runs)) != header.entries:
        raise BadRecord(f"the record's runs do not add up to its {header.entries} entries")
    return runs


def decode_batch(header: RecordHeader, body: bytes) -> EntryBatch:
    """The entries of a batch record, from its body. Raises BadRecord."""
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
