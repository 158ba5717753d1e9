"""The shared memory in which a node publishes its read lease to the applications of its host (rule: read leases).

The memory has no name. A client gets the memory's file descriptor over the node's socket, so the memory has the same
permissions as that socket, and nothing is left after a reboot. Each process of a node makes a new page.

Python has no memory barriers, so the lease is one record with a checksum. A reader that sees parts of two records, in
whatever order the processor has written them, finds a wrong checksum.
"""

import mmap
import os
import struct
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple
from zlib import crc32

from raftlog.raft.server.table_marks import MARK_BYTES
from raftlog.utils import clock
from raftlog.utils.memory_files import create_memory_file

_WANTED_AT: Final = struct.Struct("d")  # at the start. Applications write this field
# ReadLease.until, when the record was written, and the rest of the ReadLease.
_RECORD: Final = struct.Struct(f"ddqq{MARK_BYTES}s")
_CHECKSUM_BYTES: Final = 4
_RECORD_SLICE: Final = slice(64, 64 + _RECORD.size + _CHECKSUM_BYTES)
READ_ATTEMPTS: Final = 3


class ReadLease(NamedTuple):
    """What a host knows about its database until `until`, in monotonic seconds."""

    until: float = -inf
    # The tables that the host may show as older than another host does (table_marks.py).
    marks: int = 0
    # Changes whenever the schema may have.
    schema_version: int = 0
    # PostgreSQL: the epoch in which the primary's server has every commit, or 0 if that is not known.
    epoch: int = 0


NO_LEASE: Final = ReadLease()


class LeasePage:
    """A page of shared memory that holds a host's read lease.

    Only the node writes the lease, inside its monitor. Any thread of any process may read the lease.

    `descriptor` is from new_descriptor(), and the caller closes it. With -1, only this process can use the
    page.
    """

    def __init__(self, descriptor: int = -1, monotonic: Callable[[], float] = clock.monotonic) -> None:
        self._memory = mmap.mmap(descriptor, mmap.PAGESIZE)
        self._monotonic = monotonic
        self._has_other_clock = False
        self._last_read = b"", NO_LEASE

    # The node

    def clear(self) -> None:
        self.want(-inf)
        self.write(NO_LEASE)

    def write(self, lease: ReadLease) -> None:
        marks = lease.marks.to_bytes(MARK_BYTES)
        record = _RECORD.pack(lease.until, self._monotonic(), lease.schema_version, lease.epoch, marks)
        self._memory[_RECORD_SLICE] = record + crc32(record).to_bytes(_CHECKSUM_BYTES)

    @property
    def wanted_at(self) -> float:
        """When an application last asked for the lease."""
        return _WANTED_AT.unpack_from(self._memory)[0]  # type: ignore[no-any-return]

    # Applications

    def want(self, now: float) -> None:
        """Tell the node that its host is reading. Unlike pack_into(), this never shows the node a cleared value."""
        self._memory[: _WANTED_AT.size] = _WANTED_AT.pack(now)

    def read(self) -> ReadLease | None:
        """Return the lease if the host holds one now."""
        lease = self._consistent_lease()
        now = self._monotonic()
        if self._has_other_clock:
            return None
        self.want(now)
        return lease if now < lease.until else None

    def _consistent_lease(self) -> ReadLease:
        last_data, last_lease = self._last_read
        for _ in range(READ_ATTEMPTS):
            data = self._memory[_RECORD_SLICE]
            if data == last_data:
                return last_lease
            if crc32(data[: _RECORD.size]) == int.from_bytes(data[_RECORD.size :]):
                until, written_at, schema_version, epoch, marks = _RECORD.unpack_from(data)
                # A container may have a time namespace of its own. With a clock behind the node's, leases seem longer.
                self._has_other_clock |= self._monotonic() < written_at
                lease = ReadLease(until, int.from_bytes(marks), schema_version, epoch)
                self._last_read = data, lease
                return lease
        return NO_LEASE


def new_descriptor() -> int:
    """Return the file descriptor of new shared memory, or -1 if this system has none. Raises OSError."""
    if (descriptor := create_memory_file("raftlog-lease")) is None:
        return -1
    os.ftruncate(descriptor, mmap.PAGESIZE)
    return descriptor
