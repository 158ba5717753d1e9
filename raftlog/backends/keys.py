"""Tracks the auto-increment keys that a transaction took from the process's reserved ranges (rule: key blocks)."""

from __future__ import annotations

from typing import Any

from raftlog.client.exceptions import retry_error
from raftlog.client.key_blocks import KeyBlocks


class TakenKeys:
    """Remembers keys until used() or collided() is called. Locking is the same as for BaseTransaction."""

    def __init__(self, transaction: Any) -> None:
        self._transaction = transaction
        self._taken: list[tuple[str, list[int], int]] = []  # (table, keys, epoch); empty after each transaction

    def _take_from(self, blocks: KeyBlocks, table: str, count: int, epoch: int) -> list[int]:
        keys = blocks.take(table, count, epoch)
        if keys is None:
            raise retry_error(f"the primary keys reserved for {table} have run out")
        self._taken.append((table, keys, epoch))
        return keys

    def used(self) -> None:
        """Consume the keys, even if the transaction was rolled back.

        A model instance keeps its key after a rollback, so its next save() would overwrite any row that reused the key.
        """
        self._taken.clear()

    def collided(self) -> None:
        """Discard the ranges that the keys came from, because an existing row has one of the keys or unique values."""
        while self._taken:
            self._transaction.log.key_blocks.drop(self._taken.pop()[0])
