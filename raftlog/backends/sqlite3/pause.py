"""Pauses a slow transaction that does not have the cluster's write lock (rule: host's write lock).

Other hosts go on committing while such a transaction holds its host's write lock, and this host can neither apply their
entries nor serve fresh reads. The transaction is therefore rolled back, and its changes are redone on the newer state
before its next statement. If it cannot be paused, because a statement is running or it has lost its lock, it is
aborted.
"""

from __future__ import annotations

import weakref
from typing import Any, Final, NamedTuple

from raftlog.backends.sqlite3.capture import changed_rows
from raftlog.backends.sqlite3.changes import Changes
from raftlog.backends.sqlite3.hold_limit import HOLD_LIMIT, HoldLimit
from raftlog.backends.sqlite3.redo import redo
from raftlog.backends.sqlite3.write_lock import watchdog
from raftlog.backends.transaction import State
from raftlog.client import effects
from raftlog.client.exceptions import TransactionConflict, retry_error
from raftlog.client.write_lock import lost
from raftlog.state_machine.sqlite.schema import Table
from raftlog.state_machine.transactions.certify import Refused

FEW_CHANGES: Final = 8


class Paused(NamedTuple):
    """The changes of a transaction that was rolled back, and the schema_version under which they were made."""

    changes: Changes
    table_schemas: dict[int, Table]
    schema_version: int


class Pausing:
    """The part of a Transaction that pauses and resumes it. Callers hold the connection's lock."""

    def __init__(self, transaction: Any) -> None:
        self._transaction = transaction
        # The limit of the last writing transaction, or None if it has none or its interrupt has been raised.
        self._limit: HoldLimit | None = None
        self.paused: Paused | None = None  # set while the state is PAUSED

    # The limit

    def watch(self) -> None:
        """Called when the transaction has taken the host's write lock."""
        transaction, self._limit = self._transaction, None
        if not transaction.applies and not transaction.log.holds_write_lock:
            self._limit = HoldLimit(transaction.lock, transaction.connection.interrupt, self._is_exempt, self._give_way)
            limit = weakref.ref(self._limit)  # a connection that is dropped while it is open must still be collected
            watchdog.watch(transaction.write_lock, HOLD_LIMIT, lambda: (each := limit()) is not None and each.passed())

    def end_watch(self) -> None:
        """Called before the transaction is rolled back."""
        if self._limit is not None:
            self._limit.end()
            # After an interrupt, SQLite also interrupts every new statement until all open ones have ended.
            for cursor in self._transaction.connection.given_cursors() if self._limit.has_interrupted else ():
                cursor.lose(self._interruption())

    def give_way_if_passed(self) -> None:
        if self._limit is not None:
            self._limit.give_way_if_passed()

    def _is_exempt(self) -> bool:
        cluster = self._transaction.cluster
        held = cluster.held
        return bool(cluster.is_settled and not (held and held.loss))

    def _give_way(self) -> None:
        assert self._limit is not None
        if self._transaction.cluster.is_settled or self._limit.has_interrupted:
            self._transaction.die(self._interruption())
        else:
            self.pause()

    def _interruption(self) -> TransactionConflict:
        if (held := self._transaction.cluster.held) is not None and held.loss:
            return lost(held.loss)
        return retry_error("a long statement without the cluster's write lock kept this host from applying the log")

    def raise_if_interrupted(self, error: BaseException) -> None:
        """Raise TransactionConflict if `error` is an interrupt from the watchdog."""
        is_interrupt = getattr(error, "sqlite_errorname", "") == "SQLITE_INTERRUPT"
        if not is_interrupt or self._limit is None or not self._limit.has_interrupted:
            return
        interruption = self._interruption()
        if self._transaction.state is not State.IDLE:
            self._transaction.die(interruption)
        self._limit = None
        raise interruption from error

    # Pausing and resuming

    def is_cheap(self) -> bool:
        """Return whether the transaction may be paused, and has so few changes that redoing them is no great cost."""
        transaction = self._transaction
        return not transaction.cluster.is_settled and len(transaction.capture.sink.changes) <= FEW_CHANGES

    def pause(self) -> None:
        transaction = self._transaction
        sink = transaction.capture.sink
        transaction.read_ahead()
        with transaction.internal():
            inserted = (
                (table.name, new[table.positions[table.autoincrement]])
                for table, old, new in changed_rows(sink.changes, sink.table_schemas)
                if old is None and table.autoincrement
            )
            transaction.read_set.add_tables(transaction.keys.counted(inserted))
            transaction.read_set.settle()
        self.paused = Paused(sink.changes, dict(sink.table_schemas), transaction.capture.schema.version)
        transaction.give_up_hosts_write_lock()
        transaction.state = State.PAUSED

    def resume(self) -> None:
        """Raises like Transaction.start_writing(), also if anything that was written has changed in the meantime."""
        transaction = self._transaction
        assert self.paused is not None
        sink, schema, base = transaction.capture.sink, transaction.capture.schema, transaction.base
        changes, table_schemas, version = self.paused
        transaction.start_writing()
        self.paused = None
        try:
            with transaction.internal(), sink.muting():
                if transaction.base != base:
                    transaction.check_since(base, changed_rows(changes, table_schemas))
                if transaction.base < base or version not in (-1, schema.version):
                    raise retry_error("the schema changed while the transaction was paused")
                redo(transaction.cursor, changes, table_schemas, transaction.savepoints.open, schema)
        except BaseException as error:
            is_conflict = isinstance(error, TransactionConflict)
            transaction.die(error if is_conflict else retry_error(f"{error}, while the transaction was paused"))
            if is_conflict or isinstance(error, Refused):
                effects.note_conflict()
                transaction.raise_if_dead()
            raise
        sink.table_schemas.update(table_schemas)
        sink.changes, sink.enabled = changes, True
