"""Auto-increment keys for the ORM's inserts, each reserved through the log when it is needed (rule: keys in order).

As with a sequence, a key is never given out twice, even if its transaction is rolled back.

A command takes its keys from the replicated counter directly. Raw SQL and triggers use the column's sequence, under the
cluster's write lock. That sequence differs between hosts, because transactions that are rolled back advance it too.

Only the connection's thread uses this.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from raftlog.backends.postgresql.transaction import Transaction
from raftlog.backends.transaction import State
from raftlog.client.exceptions import conflict
from raftlog.exceptions import WriteLockHeld
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.write_set import Reserve, SequenceSet

# The last key that the sequence gave to any transaction on this host, and whether this transaction has altered,
# truncated or created the table.
_STATE: Final = (
    "SELECT coalesce(pg_sequence_last_value(to_regclass(%s)), 0), %s AND EXISTS (SELECT 1 FROM pg_locks WHERE "
    "pid = pg_backend_pid() AND locktype = 'relation' AND mode = 'AccessExclusiveLock' AND relation = to_regclass(%s))"
)


def take_keys(transaction: Transaction, table: str, count: int) -> list[int] | None:
    """Return keys, or None to let PostgreSQL assign them. Raises TransactionNotProposed."""
    with transaction.internal():
        if not transaction.applies and (transaction.log.holds_write_lock or not transaction.look()):
            return None
        table_schema = transaction.schema.find(table)
        if table_schema is None or not table_schema.takes_keys:  # the statement itself reports any error
            return None
        if transaction.applies:
            return transaction.next_keys(table, count)
        if transaction.migration is not None:
            transaction.migration.lock([table])
        is_open = transaction.state is State.OPEN
        parameters = (table_schema.sequence, is_open, table_schema.sql_name)
        [(last_drawn, is_locked)] = transaction.applier.cursor.execute(_STATE, parameters).fetchall()
        # The node cannot see such a table as the transaction does. Nobody else takes keys of a locked table.
        if is_locked or transaction.capture.has_set_keys or transaction.migration is not None:
            return _from_the_counter(transaction, table, count, last_drawn)
        apply_result = _reserve(transaction, Reserve(table, count, last_drawn))
    if apply_result.kind is ApplyStatus.CONFLICT:  # the table no longer exists
        return None
    if apply_result.kind is not ApplyStatus.APPLIED:
        raise conflict(apply_result)
    return list(range(apply_result.first_key, apply_result.first_key + count))


def _reserve(transaction: Transaction, reserve: Reserve) -> ApplyResult:
    """Reserve keys through the log. If a lock holds the reservation back, wait for that lock."""
    uses = sorted({reserve.table} - transaction.cluster.tables)
    with suppress(WriteLockHeld):
        return transaction.log.reserve(reserve, uses)
    while True:
        transaction.cluster.give_way()
        with transaction.cluster.turn([reserve.table]), suppress(WriteLockHeld):
            apply_result = transaction.log.reserve(reserve, uses)
            break
    transaction.renew_snapshot()  # the holder may have changed the table's schema
    return apply_result


def _from_the_counter(transaction: Transaction, table: str, count: int, last_drawn: int) -> list[int]:
    """Take the next keys as this transaction sees the table. Its entry sets the counter."""
    table_schema = transaction.schema.table(table)
    first = max(transaction.applier.first_free_key(table_schema), last_drawn + 1)
    last = first + count - 1
    if table_schema.sequence:
        transaction.applier.cursor.execute("SELECT setval(%s, %s)", (table_schema.sequence, last))
    transaction.capture.note(SequenceSet(table, last))
    return list(range(first, last + 1))
