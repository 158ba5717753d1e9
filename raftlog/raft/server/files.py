"""How far this host's files have got in the log. They are applied ahead of the database (rule: files).

Monitor: held, in every method.
"""

from __future__ import annotations

import sys
from typing import Final

from raftlog.raft.consensus.entries import FILE
from raftlog.raft.consensus.raft import Raft

_SLICE_BYTES: Final = 64 << 10


class FileProgress:
    """Passes other entries without waking the `files` thread (uploads/component.py), so they cost no context switch."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        # All FILE entries up to here have been applied. On a node without a `files` thread, nothing waits for them.
        self.index = sys.maxsize

    @property
    def due_index(self) -> int:
        """The last entry that may be applied (rule: log position)."""
        return min(self._raft.commit_index, self._raft.log.stable_index)

    def advance(self) -> bool:
        """Pass the due entries that are known not to be FILE entries. Return whether the thread has work."""
        if self.index >= (due_index := self.due_index):
            return False
        self.index = self._last_without_files(due_index)
        return self._raft.log.base.index <= self.index < due_index

    def has(self, index: int) -> bool:
        """Return whether this host has the files as of the committed entry `index`."""
        return index <= self.index or self._last_without_files(index) == index

    def _last_without_files(self, up_to: int) -> int:
        log, index = self._raft.log, self.index
        while log.base.index <= index < up_to <= log.last_index:
            if (batch := log.slice(index + 1, up_to, _SLICE_BYTES)) is None:  # it is not in memory
                break
            for payload in batch.payloads:
                if payload[0] == FILE:
                    return index
                index += 1
        return index
