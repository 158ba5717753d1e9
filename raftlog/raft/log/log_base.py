"""The base of the log on disk: the entry before its first one (paper §7: last included index and term).

Compacting or resetting the log starts with a write to this file, which has two alternating slots (slots.py). Syncing
the slot commits the operation, and after a crash, recovery completes the remaining steps. A slot records:

- The base. Entries up to it are discarded, even if segments still contain them.
- The sequence number of the oldest segment that is needed. Older segments have been removed or are about to be. If that
  segment is missing while older ones exist, the log was being reset and starts empty.

A crash may tear the slot that is being written. In that case the older slot is valid and no segment has been removed
yet. If a slot is corrupted later, the older slot refers to segments that are missing, and recovery rejects the log.

Only the log's writer saves this file.
"""

from typing import Final

import msgspec

from raftlog.raft.consensus.log_base import NO_BASE, LogBase
from raftlog.raft.log.data_directory import BASE, damaged
from raftlog.raft.log.filesystem import File, FileSystem
from raftlog.raft.log.slots import SlotFile, Slots


class BaseRecord(msgspec.Struct, array_like=True, frozen=True):
    """The stored base of the log. `oldest` is the sequence number of the oldest segment that is needed."""

    base: LogBase = NO_BASE
    oldest: int = 1


BASE_SLOTS: Final = Slots(BASE, b"RLBASE1\n", 16, BaseRecord, "it is not known where the log begins")
type BaseFile = SlotFile[BaseRecord]


def open_base(filesystem: FileSystem, directory: str, *, writable: bool) -> BaseFile:
    return BASE_SLOTS.open(filesystem, directory, _newest, writable)


def _newest(path: str, file: File) -> tuple[int, BaseRecord]:
    slots = [slot for slot in BASE_SLOTS.read(path, file) if slot is not None]
    if not slots:
        raise damaged(path, f"neither slot is valid, so {BASE_SLOTS.loss}")
    return max(slots, key=lambda slot: slot[0])
