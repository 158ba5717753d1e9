"""Term, vote and recovery id on disk (Figure 2: "updated on stable storage before responding to RPCs").

They lie in two alternating slots (slots.py) of one sector each. A disk never tears a sector, so at any time, crash or
not, both slots are valid and their sequence numbers are neighbours. Anything else is damage (rule: torn or damaged). A
vote may have been lost with it, so loading refuses the file instead of going back to the older slot.
"""

from __future__ import annotations

from typing import Final

from raftlog.consensus.state import HardState
from raftlog.exceptions import StorageFailed
from raftlog.storage.data_directory import HARD_STATE, damaged
from raftlog.storage.filesystem import File, FileSystem
from raftlog.storage.slots import SlotFile, Slots

HARD_STATE_SLOTS: Final = Slots(HARD_STATE, b"RLHARD1\n", 1, HardState, "term and vote are lost")


class DurableHardState:
    """HardStateStore on disk. One thread saves at a time; it alone changes the fields."""

    def __init__(self, file: SlotFile[HardState]) -> None:
        self._file = file
        # Why this store takes no more writes, or "". A failed save() or close() sets it for good.
        self._failure = ""

    def load(self) -> HardState:
        return self._file.value

    def save(self, hard_state: HardState) -> None:
        """Durable when it returns. Raises StorageFailed; then the process must stop."""
        if self._failure:
            raise StorageFailed(self._failure)
        try:
            self._file.save(hard_state)
        except OSError as error:
            self._failure = (
                f"{self._file.path}: the hard state could not be saved: {error}. The process must stop. Start it again "
                "once the disk is in order"
            )
            raise StorageFailed(self._failure) from error

    def close(self) -> None:
        self._failure = self._failure or f"{self._file.path} is closed: a write after that is a bug in raftlog"
        self._file.close()


def read_hard_state(path: str, file: File) -> tuple[int, HardState]:
    """(sequence, hard state) of the newest slot. Raises LogDamaged unless both slots are valid neighbours."""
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
            f"{newer[1].current_term}; they must follow each other, so a term or a vote may be lost",
        )
    return newer


def open_hard_state(filesystem: FileSystem, directory: str, *, writable: bool = True) -> DurableHardState:
    return DurableHardState(HARD_STATE_SLOTS.open(filesystem, directory, read_hard_state, writable))
