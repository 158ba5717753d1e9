"""Store a small value on disk in two alternating slots. Used for the hard state and the log's base.

Saving overwrites the slot with the older value and then syncs. If a crash tears that slot, the other is still intact.
The file is created at its full size, so saving also works on a full disk.

A slot contains magic (8 bytes), sequence (8), length (4) and the value in msgpack, followed by zero padding and, at the
end of a sector, the CRC32 (4) of everything before the CRC. Numbers are little-endian.
"""

import struct
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from typing import Final
from zlib import crc32

import msgspec

from raftlog.raft.log.data_directory import TEMPORARY, damaged
from raftlog.raft.log.filesystem import SECTOR_BYTES, File, FileSystem

_HEADER: Final = struct.Struct("<8sQI")
_CRC: Final = struct.Struct("<I")


def with_crc(data: bytes) -> bytes:
    """Pad `data` with zeros and append the checksum of both, so that the result fills whole sectors."""
    data += bytes(-(len(data) + _CRC.size) % SECTOR_BYTES)
    return data + _CRC.pack(crc32(data))


def has_crc(sectors: bytes) -> bool:
    return with_crc(sectors[: -_CRC.size]) == sectors


class Slots[Value]:
    """The format of one kind of two-slot file. Immutable. `loss` describes what is lost if the file is."""

    def __init__(self, name: str, magic: bytes, sectors: int, kind: type[Value], loss: str) -> None:
        self.name = name
        self.loss = loss
        self.slot_bytes = sectors * SECTOR_BYTES
        self.max_value_bytes = self.slot_bytes - _HEADER.size - _CRC.size
        self._magic = magic
        self._decoder = msgspec.msgpack.Decoder(kind)

    def encode(self, sequence: int, value: Value) -> bytes:
        """Encode a value as the bytes of a slot. Raises ValueError if the value is too large for a slot."""
        body = msgspec.msgpack.encode(value)
        if len(body) > self.max_value_bytes:
            raise ValueError(
                f"{self.name}: {len(body)} bytes are longer than {self.max_value_bytes}; shorten the node ids"
            )
        return with_crc(_HEADER.pack(self._magic, sequence, len(body)) + body)

    def decode(self, slot: bytes) -> tuple[int, Value] | None:
        """Return the (sequence, value) in a slot, or None if the slot is not valid."""
        if len(slot) < SECTOR_BYTES:
            return None
        magic, sequence, length = _HEADER.unpack_from(slot)
        end = _HEADER.size + length
        if magic != self._magic or not slot.startswith(with_crc(slot[:end])):
            return None
        try:
            return sequence, self._decoder.decode(slot[_HEADER.size : end])
        except msgspec.DecodeError:
            return None

    def create(self, filesystem: FileSystem, directory: str, value: Value) -> None:
        """Durably create or replace the file, with `value` in both slots. Raises OSError."""
        path = f"{directory}/{self.name}"
        if filesystem.exists(path + TEMPORARY):
            filesystem.remove(path + TEMPORARY)
        with closing(filesystem.create(path + TEMPORARY, 2 * self.slot_bytes)) as file:
            for sequence in range(2):
                file.pwrite(self.encode(sequence, value), sequence * self.slot_bytes)
            file.sync()
        filesystem.rename(path + TEMPORARY, path)
        filesystem.sync_directory(directory)

    def read(self, path: str, file: File) -> list[tuple[int, Value] | None]:
        """Return the (sequence, value) of both slots, with None for one that is not valid.

        Raises LogDamaged, OSError.
        """
        size = file.size()
        if size != 2 * self.slot_bytes:
            raise damaged(path, f"the file has {size} bytes instead of {2 * self.slot_bytes}")
        return [slot if slot and slot[0] % 2 == number else None for number, slot in enumerate(self.decode_both(file))]

    def decode_both(self, file: File) -> list[tuple[int, Value] | None]:
        return [self.decode(file.pread(self.slot_bytes, number * self.slot_bytes)) for number in range(2)]

    def open(
        self, filesystem: FileSystem, directory: str, newest: Callable[[str, File], tuple[int, Value]], writable: bool
    ) -> SlotFile[Value]:
        """Load the slot that `newest` chooses.

        With `writable` that slot is durable on return. Raises LogDamaged, OSError.
        """
        path = f"{directory}/{self.name}"
        try:
            file = filesystem.open(path, writable=writable)
        except FileNotFoundError:
            raise damaged(path, f"the file is missing; {self.loss}") from None
        try:
            opened = SlotFile(self, path, file, *newest(path, file))
            if writable:
                # A process that died between write and sync left this slot in the page cache only. A failed sync may
                # even have marked the page as clean, so rewrite the slot before this process relies on it.
                opened.save(opened.value, is_new=False)
        except BaseException:
            file.close()
            raise
        return opened


@dataclass(slots=True)
class SlotFile[Value]:
    """An open file whose newest slot has `sequence` and `value`. Only one thread at a time may save."""

    slots: Slots[Value]
    path: str
    file: File
    sequence: int
    value: Value

    def save(self, value: Value, *, is_new: bool = True) -> None:
        """Save durably. On OSError the older value remains, unless it was the sync that failed."""
        sequence = self.sequence + 1 if is_new else self.sequence
        self.file.pwrite(self.slots.encode(sequence, value), sequence % 2 * self.slots.slot_bytes)
        self.file.sync()
        self.sequence, self.value = sequence, value

    def close(self) -> None:
        self.file.close()
