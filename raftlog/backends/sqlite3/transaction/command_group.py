"""A command worker's transaction on SQLite. It has the cluster's write lock from the start, so it cannot conflict."""

from typing import Any

from raftlog.apply.port import GroupPort
from raftlog.apply.transactions.write_set import CallGroup, EndOfCall
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction


class SQLiteGroup(GroupPort):
    """The GroupPort for SQLite. GroupPort documents the methods, and `wrapper` is the DatabaseWrapper."""

    def __init__(self, wrapper: Any) -> None:
        transaction: Transaction = wrapper.local_transaction
        self._transaction = transaction
        transaction.runs_commands = True
        transaction.belongs_to_node = True  # a fork waits for the node to stop, and the node for this connection
        with transaction.lock:
            if not transaction.is_immediate:
                transaction.begin(is_immediate=True)

    def end_call(self, position: int) -> None:
        transaction = self._transaction
        with transaction.lock:
            transaction.raise_if_dead()
            transaction.read_ahead()
            transaction.sqlite.check_foreign_keys()
            sink = transaction.capture.sink
            sink.changes.append(EndOfCall(position))
            sink.checked_changes = len(sink.changes)

    def raise_if_aborted(self) -> None:
        self._transaction.raise_if_dead()

    def can_continue(self) -> bool:
        sink = self._transaction.capture.sink
        # Only the commit checks all that a statement has done, if that is replicated as SQL.
        return not (self.has_changed_session() or sink.statement_positions or sink.references_to_check)

    def blocks_others(self) -> bool:
        return self._transaction.write_lock.has_waiters()

    def has_changed_session(self) -> bool:
        return self._transaction.connection.has_own_settings

    def attach(self, group: CallGroup) -> None:
        self._transaction.group = group

    def interrupt(self) -> None:
        self._transaction.connection.interrupt()
