"""Term, vote and recovery id on disk (Figure 2: "updated on stable storage before responding to RPCs").

They are stored in two alternating slots (slots.py) of one sector each. Because a disk never tears a sector, both slots
are always valid and have consecutive sequence numbers, even after a crash. Anything else is damage (rule: torn or
damaged). A vote may have been lost in that case, so loading rejects the file instead of falling back to the older slot.
"""

from typing import Final

from raftlog.exceptions.storage import StorageFailed
from raftlog.raft.consensus.state import HardState
from raftlog.raft.log.data_directory import HARD_STATE, damaged, gone
from raftlog.raft.log.filesystem import File, FileSystem
from raftlog.raft.log.slots import SlotFile, Slots

HARD_STATE_SLOTS: Final = Slots(HARD_STATE, b"RLHARD1\n", 1, HardState, "term and vote are lost")


class DurableHardState:
    """The on-disk HardStateStore. Only one thread at a time may save."""

    def __init__(self, file: SlotFile[HardState]) -> None:
        self._file = file
        # Why this store rejects writes, or "". Set permanently by a failed save() or by close().
        self._failure = ""

    def load(self) -> HardState:
        return self._file.value

    def save(self, hard_state: HardState) -> None:
        """Save durably. After StorageFailed, the process must stop."""
        if self._failure:
            raise StorageFailed(self._failure)
        try:
            self._file.save(hard_state)
            self.check_in_place()
        except OSError as error:
            self._failure = (
                f"{self._file.path}: the hard state could not be saved: {error}. The process must stop. Restart it "
                "after fixing the disk"
            )
            raise StorageFailed(self._failure) from error

    def check_in_place(self) -> None:
        """Reject all further saves unless the file is at its path. Thread-safe. Raises StorageFailed, OSError."""
        if not self._file.file.is_at(self._file.path):
            self._failure = str(error := gone(self._file.path))
            raise error

    def close(self) -> None:
        self._failure = self._failure or f"{self._file.path} is closed. Writing to it is a bug in raftlog"
        self._file.close()


def read_hard_state(path: str, file: File) -> tuple[int, HardState]:
    """Return the newest (sequence, hard state). Raises LogDamaged unless both slots are valid and consecutive."""
    slots = []
    for number, slot in enumerate(HARD_STATE_SLOTS.read(path, file)):
        if slot is None:
            offset = number * HARD_STATE_SLOTS.slot_bytes
            raise damaged(path, f"slot {number} is not valid; a term or a vote may be lost", offset=offset)
        slots.append(slot)
    older, newer = sorted(slots, key=lambda slot: slot[0])
    if newer[0] != older[0] + 1 or newer[1].current_term < older[1].current_term:
        raise damaged(
            path,
            f"the slots have sequences {older[0]} and {newer[0]}, terms {older[1].current_term} and "
            f"{newer[1].current_term}; they are out of sequence, so a term or a vote may be lost",
        )
    return newer


def open_hard_state(filesystem: FileSystem, directory: str, *, writable: bool = True) -> DurableHardState:
    return DurableHardState(HARD_STATE_SLOTS.open(filesystem, directory, read_hard_state, writable))
