"""The base of the log on disk: the entry before its first one (paper §7: last included index and term).

The log is compacted or replaced by writing this file, which has two alternating slots (slots.py). A synced slot is the
decision, and recovery completes the rest. It says:

- The base: the log gave up the entries up to it, even if segments still hold them.
- The sequence of the oldest segment that is needed. Older segments are removed, or about to be. If the oldest needed
  segment is missing and older ones are there, the log was reset, and begins anew.

A crash may tear the slot that is being written. Then the older slot is valid, and no segment has been removed yet. If a
slot becomes invalid later, needed segments are missing by the older slot, and recovery refuses them.

Only the log's writer saves it, one thread at a time.
"""

from __future__ import annotations

from typing import Final

import msgspec

from raftlog.consensus.log_base import NO_BASE, LogBase
from raftlog.storage.data_directory import BASE, damaged
from raftlog.storage.filesystem import File, FileSystem
from raftlog.storage.slots import SlotFile, Slots


class BaseRecord(msgspec.Struct, array_like=True, frozen=True):
    """`oldest`: sequence of the oldest segment that is needed."""

    base: LogBase = NO_BASE
    oldest: int = 1


BASE_SLOTS: Final = Slots(BASE, b"RLBASE1\n", 16, BaseRecord, "it is not known where the log begins")
BaseFile = SlotFile[BaseRecord]


def open_base(filesystem: FileSystem, directory: str, *, writable: bool) -> BaseFile:
    return BASE_SLOTS.open(filesystem, directory, _newest, writable)


def _newest(path: str, file: File) -> tuple[int, BaseRecord]:
    slots = [slot for slot in BASE_SLOTS.read(path, file) if slot is not None]
    if not slots:
        raise damaged(path, f"neither slot is valid, so {BASE_SLOTS.loss}")
    return max(slots, key=lambda slot: slot[0])
