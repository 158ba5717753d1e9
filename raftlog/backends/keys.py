"""The automatic keys that one connection's transaction took from the process's blocks (rule: key blocks)."""

from __future__ import annotations

from typing import Any

from raftlog.client.exceptions import retry_error
from raftlog.client.key_blocks import KeyBlocks


class TakenKeys:
    """Keeps keys until used(), unused() or collided(). Its thread and lock are those of BaseTransaction."""

    def __init__(self, transaction: Any) -> None:
        self._transaction = transaction
        self._taken: list[tuple[str, list[int], int]] = []  # (table, keys, epoch); empty after each transaction

    def _take_from(self, blocks: KeyBlocks, table: str, count: int, epoch: int) -> list[int]:
        keys = blocks.take(table, count, epoch)
        if keys is None:
            raise retry_error(f"the reserved automatic keys of {table} are used up")
        self._taken.append((table, keys, epoch))
        return keys

    def used(self) -> None:
        """The keys are never given again. That holds after a rollback, too.

        An object keeps its key then. Its next save() would overwrite another row that had got the same key.
        """
        self._taken.clear()

    def collided(self) -> None:
        """A row with one of the transaction's keys or unique values exists, so these blocks are not trusted."""
        while self._taken:
            self._transaction.log.key_blocks.drop(self._taken.pop()[0])
