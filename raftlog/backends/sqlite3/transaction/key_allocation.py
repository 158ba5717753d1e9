"""Decides whether the rows of an INSERT get their keys from the leader, and asks for them (rule: keys in order)."""

from typing import Final

from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.backends.transaction import State
from raftlog.client import effects

FEW_CHANGES: Final = 8  # a transaction with at most this many changes is cheap to pause and redo


def automatic_keys(transaction: Transaction, table: str, count: int) -> list[int] | None:
    """Return primary keys for rows that the ORM is about to insert, or None to let SQLite assign them.

    Concurrent optimistic transactions would all get the same key from SQLite, so theirs come from the leader. So do
    those of a retry under the write lock, because SQLite's next key may already be allocated to someone else.
    """
    work = effects.current()
    if work is None or not work.can_retry or transaction.in_autocommit or transaction.is_immediate:
        return None
    if not transaction.cluster_lock.is_needed or transaction.cluster_lock.has_schema_lock:
        return None
    keys = transaction.dependencies.keys
    with transaction.lock:
        transaction.before_statement()
        transaction.raise_if_dead()
        with transaction.internal():
            request = keys.request(table, count) if transaction.database.tables_exist() else None
        if request is None:
            return None
        # If the transaction kept the host's write lock while it waits for the leader, the node and the host's other
        # writers would have to wait too.
        pauses = _is_cheap_to_pause(transaction)
        if pauses:
            transaction.pause()
        allocated = transaction.lock.outside_sqlite(keys.allocate, transaction.log, request.key_request, request.base)
        if pauses:
            transaction.resume()
        return allocated


def _is_cheap_to_pause(transaction: Transaction) -> bool:
    return (
        transaction.state is State.WRITING
        and transaction.cluster_lock.is_optimistic
        and len(transaction.capture.sink.changes) <= FEW_CHANGES
    )
