"""Assigns auto-increment primary keys from ID ranges that this process reserved through the log (rule: key blocks).

Two nodes that insert at once would both take the counter's next value. So a process reserves a block first. The entry
moves the database's own counter past the block on every node, and its result says where the block begins. The process
then hands out the keys of the block without asking anybody.

The *epoch* of a counter is the index of the last entry that set it back. Blocks of an older epoch are void.
"""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Iterable
from typing import Final

from raftlog.runtime import forks

FIRST_BLOCK: Final = 64
LARGEST_BLOCK: Final = 16_384


class _Blocks:
    """The keys of one table that this process may still use. The lock of KeyBlocks protects the fields."""

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        # Always in ascending order.
        self.keys: deque[int] = deque()
        # How many keys the next reservation asks for. It doubles with each reservation, up to LARGEST_BLOCK.
        self.next_size = FIRST_BLOCK

    def add(self, keys: Iterable[int]) -> None:
        self.keys = deque(sorted({*self.keys, *keys}))


class KeyBlocks:
    """The blocks of one process in one database. Thread-safe. A forked child reserves its own."""

    def __init__(self) -> None:
        # Protects the field below, and all blocks in it.
        self._lock = threading.Lock()
        # Table -> its keys.
        self._tables: dict[str, _Blocks] = {}
        _all_blocks.add(self)

    def take(self, table: str, count: int, epoch: int) -> list[int] | None:
        """`count` keys in ascending order; None if the blocks of this epoch hold fewer."""
        with self._lock:
            keys = self._of(table, epoch).keys
            return [keys.popleft() for _ in range(count)] if len(keys) >= count else None

    def add(self, table: str, first: int, count: int, epoch: int) -> None:
        """Add the keys of a reservation that was applied."""
        with self._lock:
            blocks = self._of(table, epoch)
            if blocks.epoch == epoch:
                blocks.add(range(first, first + count))
                blocks.next_size = min(blocks.next_size * 2, LARGEST_BLOCK)

    def missing(self, table: str, count: int, epoch: int) -> int:
        """How many keys to reserve before `count` can be taken.

        Reserve them before you take the host's write lock. While it is held, the reservation could not be applied.
        """
        with self._lock:
            blocks = self._of(table, epoch)
            left = len(blocks.keys)
            return 0 if left >= count else max(blocks.next_size, count - left)

    def drop(self, table: str) -> None:
        """Forget a table's keys. Another process has used one of them, so the others may be used, too."""
        with self._lock:
            self._tables.pop(table, None)

    def drop_all(self) -> None:
        """Forget all keys. After a restore or recovery, the database's counters may have gone back."""
        with self._lock:
            self._tables.clear()

    def _of(self, table: str, epoch: int) -> _Blocks:
        """The table's keys of this epoch or a later one. Called with the lock held."""
        blocks = self._tables.get(table)
        if blocks is None or blocks.epoch < epoch:
            blocks = self._tables[table] = _Blocks(epoch)
        return blocks


_all_blocks: weakref.WeakSet[KeyBlocks] = weakref.WeakSet()


def _forked() -> None:
    """A forked child starts without keys, because the parent keeps using its own."""
    for blocks in list(_all_blocks):
        blocks.__init__()  # type: ignore[misc]


forks.in_child(_forked)
