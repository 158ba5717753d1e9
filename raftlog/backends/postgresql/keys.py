"""Takes auto-increment keys for a transaction from the process's reserved ranges. A rollback does not return them.

A command takes its keys from the replicated counter, which is identical on every node. The column's sequence is used
only by raw SQL and triggers. It differs between hosts, because rolled-back transactions advance it too. A range must
not contain a key that the sequence gave to an open transaction on this host. Rule: key blocks.

Only the connection's thread uses this.
"""

from __future__ import annotations

from typing import Final

from raftlog.backends.keys import TakenKeys
from raftlog.backends.postgresql.transaction import Transaction
from raftlog.client.key_blocks import KeyBlocks
from raftlog.state_machine.transactions.certify import ApplyStatus
from raftlog.state_machine.transactions.write_set import SequenceSet

_IS_LOCKED: Final = (
    "SELECT 1 FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation' AND mode = 'AccessExclusiveLock' "
    "AND relation = to_regclass(%s)"
)
_DRAWN: Final = "SELECT coalesce(pg_sequence_last_value(to_regclass(%s)), 0)"


class TransactionKeys(TakenKeys):
    """The auto-increment keys that a PostgreSQL transaction has taken."""

    _transaction: Transaction

    def take(self, table: str, count: int) -> list[int] | None:
        """Return keys, or None to let PostgreSQL assign them. Raises TransactionConflict or an error from the log."""
        transaction = self._transaction
        with transaction.internal():
            if transaction.applies:
                return transaction.next_keys(table, count) if self._takes_keys(table) else None
            blocks = transaction.log.key_blocks
            return self._take_or_reserve(blocks, table, count) if blocks is not None and transaction.look() else None

    def _take_or_reserve(self, blocks: KeyBlocks, table: str, count: int) -> list[int] | None:
        transaction = self._transaction
        if not self._takes_keys(table):
            return None
        epoch = transaction.key_epoch(table, has_looked=True)
        if transaction.capture.has_set_keys:
            return self._from_the_counter(table, count)
        if blocks.missing(table, count, epoch):
            if self._is_locked(table):
                return self._from_the_counter(table, count)
            reserved = self._reserve(blocks, table, count, epoch)
            if reserved is None:
                return None  # the table no longer exists, which the statement itself will report
            epoch = reserved
        return self._take_from(blocks, table, count, epoch)

    def _reserve(self, blocks: KeyBlocks, table: str, count: int, epoch: int) -> int | None:
        """Reserve keys above the sequence's value. Returns the counter's epoch, or None if the table does not exist."""
        drawn = last = self._drawn(table)
        for _ in range(2):  # the first answer shows how far the sequence is ahead of the log
            missing = blocks.missing(table, count, epoch)
            if not missing:
                break
            size = missing + max(drawn - last, 0)
            apply_result = self._transaction.log.reserve(table, size)
            if apply_result.kind is not ApplyStatus.APPLIED:
                return None if apply_result.kind is ApplyStatus.CONFLICT else epoch
            first, last = max(apply_result.first_key, drawn + 1), apply_result.first_key + size - 1
            if first <= last:
                blocks.add(table, first, last - first + 1, apply_result.key_epoch)
            epoch = max(epoch, apply_result.key_epoch)
        return epoch

    def _drawn(self, table: str) -> int:
        """Return the last key that the sequence gave to any transaction on this host, or 0."""
        transaction = self._transaction
        row = transaction.applier.cursor.execute(_DRAWN, (transaction.schema.table(table).sequence,)).fetchone()
        return int(row[0]) if row else 0

    def _is_locked(self, table: str) -> bool:
        """Return whether this transaction has altered, truncated or created the table, so the node cannot read it.

        Reserving keys would then deadlock with this transaction.
        """
        name = self._transaction.schema.sql_name(table)
        return bool(self._transaction.applier.cursor.execute(_IS_LOCKED, (name,)).fetchall())

    def _from_the_counter(self, table: str, count: int) -> list[int]:
        """Take the next keys as this transaction sees the table. Its entry sets the counter and voids all ranges."""
        transaction = self._transaction
        drawn = self._drawn(table)
        table_schema = transaction.schema.table(table)
        first = max(transaction.applier.first_free_key(table_schema), drawn + 1)
        last = first + count - 1
        if table_schema.sequence:
            transaction.applier.cursor.execute("SELECT setval(%s, %s)", (table_schema.sequence, last))
        transaction.capture.note(SequenceSet(table, last))
        return list(range(first, last + 1))

    def _takes_keys(self, table: str) -> bool:
        table_schema = self._transaction.schema.find(table)
        return table_schema is not None and table_schema.takes_keys  # otherwise the statement itself reports the error
