"""Takes auto-increment keys from the process's ranges, and reserves more when they run out (rule: key blocks)."""

from __future__ import annotations

from raftlog.backends.keys import TakenKeys
from raftlog.backends.sqlite3.transaction import Transaction
from raftlog.client.key_blocks import KeyBlocks
from raftlog.state_machine.transactions.certify import ApplyStatus


class TransactionKeys(TakenKeys):
    """take() and reserve() take the connection's lock. Callers of the other methods must hold it."""

    _transaction: Transaction

    def take(self, table: str, count: int) -> list[int] | None:
        """Return keys, or None to let SQLite assign them. Raises TransactionConflict, or the reason for an abort."""
        transaction = self._transaction
        with transaction.lock:
            blocks = self._blocks_for(table)
            if blocks is None:
                return None
            epoch = transaction.database.key_epoch(table)
            if not transaction.write_lock.held:
                return self.take_or_reserve(blocks, table, count, epoch)
            if blocks.missing(table, count, epoch):
                if not transaction.can_pause():
                    return None  # a schema entry, so no other transaction can insert rows
                transaction.pause(lambda: self.reserve(table, count))
                epoch = transaction.database.key_epoch(table)
            return self._take_from(blocks, table, count, epoch)

    def take_or_reserve(self, blocks: KeyBlocks, table: str, count: int, epoch: int) -> list[int]:
        """This may wait for the log, so the caller must not hold the host's write lock."""
        keys = blocks.take(table, count, epoch)
        if keys is None:
            return self._take_from(blocks, table, count, self._refill(blocks, table, count, epoch))
        self._taken.append((table, keys, epoch))
        return keys

    def reserve(self, table: str, count: int) -> None:
        """Make sure that `count` keys are reserved, provided that the transaction can still wait for the log."""
        transaction = self._transaction
        with transaction.lock:
            blocks = self._blocks_for(table)
            if blocks is not None and not transaction.write_lock.held:
                self._refill(blocks, table, count, transaction.database.key_epoch(table))

    def _blocks_for(self, table: str) -> KeyBlocks | None:
        transaction = self._transaction
        transaction.raise_if_dead()
        # A command takes its keys from the table's counter, which is identical on every node.
        if transaction.log.key_blocks is None or transaction.applies or not transaction.database.counted_column(table):
            return None
        if not transaction.write_lock.held:
            transaction.database.notice_cluster()
        return transaction.log.key_blocks

    def _refill(self, blocks: KeyBlocks, table: str, count: int, epoch: int) -> int:
        """Reserve the missing keys through the log, and return the epoch of the table's counter."""
        if missing := blocks.missing(table, count, epoch):
            apply_result = self._transaction.log.reserve(table, missing)
            if apply_result.kind is ApplyStatus.APPLIED:
                blocks.add(table, apply_result.first_key, missing, apply_result.key_epoch)
                return max(epoch, apply_result.key_epoch)
        return epoch
