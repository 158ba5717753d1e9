"""Pauses an idle or slow transaction that does not have the cluster's write lock (rule: host's write lock).

Other hosts keep committing while such a transaction holds its host's write lock, and this host can neither apply their
entries nor serve fresh reads. The transaction is therefore rolled back, and its changes are redone on the newer state
before its next statement. An idle one continues optimistically, and a slow one takes the cluster's write lock. If it
cannot be paused, because a statement is running or it has lost its lock, it is aborted.
"""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING, Final, NamedTuple

from raftlog.apply.transactions.certify import Refused
from raftlog.backends.sqlite3.capture.changes import Changes
from raftlog.backends.sqlite3.capture.triggers import changed_rows
from raftlog.backends.sqlite3.locks.hold_limit import HoldLimit
from raftlog.backends.sqlite3.locks.redo import redo
from raftlog.backends.sqlite3.locks.write_lock import watchdog
from raftlog.backends.sqlite3.schema.table_schema import SQLiteTable
from raftlog.backends.sqlite3.sql.statements import StatementInfo
from raftlog.backends.transaction import State
from raftlog.client import effects
from raftlog.client.rejections import retry_error
from raftlog.client.write_lock import lost
from raftlog.exceptions.database import TransactionConflict
from raftlog.utils import clock

if TYPE_CHECKING:
    from raftlog.backends.sqlite3.transaction import Transaction

FEW_CHANGES: Final = 8
# A transaction must be idle for this many times as long as its last redo took, so that redoing never dominates it.
IDLE_FACTOR: Final = 4


class Paused(NamedTuple):
    """The changes of a transaction that was rolled back, and the schema_version under which they were made."""

    changes: Changes
    table_schemas: dict[int, SQLiteTable]
    schema_version: int


class Pausing:
    """The part of a Transaction that pauses and resumes it. Callers hold the connection's lock."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        # The limit of the last writing transaction, or None if it has none or its interrupt has been raised.
        self._limit: HoldLimit | None = None
        self.paused: Paused | None = None  # set while the state is PAUSED
        self.has_resumed = False  # whether the transaction has been redone

    def reset(self) -> None:
        self.paused, self.has_resumed = None, False

    # The limit

    def watch(self) -> None:
        """Called when the transaction has taken the host's write lock."""
        transaction, self._limit = self._transaction, None
        if transaction.log.is_inline:
            return
        interrupt = transaction.connection.interrupt
        self._limit = HoldLimit(transaction.lock, interrupt, self._is_exempt, self._give_way)
        limit = weakref.ref(self._limit)  # a connection that is dropped while it is open must still be collected
        watchdog.watch(
            transaction.write_lock, self._limit.first_check(), lambda: each.check() if (each := limit()) else None
        )

    def end_watch(self) -> None:
        """Called before the transaction is rolled back."""
        if self._limit is not None:
            self._limit.end()
            # After an interrupt, SQLite also interrupts every new statement until all open ones have ended.
            for cursor in self._transaction.connection.given_cursors() if self._limit.has_interrupted else ():
                cursor.lose(self._interruption())

    def before_statement(self) -> None:
        """Pause the transaction if it has held the lock for too long."""
        if self._limit is not None:
            self._limit.before_statement()

    @property
    def is_slow(self) -> bool:
        """Whether the transaction was paused although it was busy, so that it would only be paused again."""
        return self._limit is not None and bool(self._limit.passed_at)

    def _is_exempt(self) -> bool:
        cluster = self._transaction.cluster
        held = cluster.held
        return bool(cluster.is_requested and not (held and held.loss))

    def _give_way(self) -> None:
        assert self._limit is not None
        if self._transaction.cluster.is_requested or self._limit.has_interrupted:
            self._transaction.die(self._interruption())
            return
        try:
            self.pause()
        except Exception as error:  # noqa: BLE001  (it would end the watchdog, which all connections share)
            self._transaction.die(retry_error(f"it could not be paused ({type(error).__name__}: {error})"))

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
        effects.note_conflict()
        raise interruption from error

    # Pausing and resuming

    def is_cheap(self) -> bool:
        """Return whether the transaction may be paused, and has so few changes that redoing them is no great cost."""
        transaction = self._transaction
        return not transaction.cluster.is_requested and len(transaction.capture.sink.changes) <= FEW_CHANGES

    def pause(self) -> None:
        transaction = self._transaction
        sink = transaction.capture.sink
        for cursor in transaction.connection.given_cursors():
            try:
                cursor.read_ahead()
            except Exception as error:  # noqa: BLE001  (also of a converter. It must not end the watchdog's thread)
                self.raise_if_interrupted(error)
                cursor.lose(error)
        with transaction.internal():
            inserted = (
                (table.name, new[table.positions[table.autoincrement]])
                for table, old, new in changed_rows(sink.changes, sink.table_schemas)
                if old is None and table.autoincrement
            )
            transaction.read_set.add_tables(transaction.keys.counted(inserted))
            transaction.read_set.resolve()
        self.paused = Paused(sink.changes, dict(sink.table_schemas), transaction.capture.schema.version)
        transaction.give_up_hosts_write_lock()
        transaction.state = State.PAUSED

    def check_same_result(self, info: StatementInfo) -> None:
        """Raise TransactionConflict if the statement would have another result than without the pause."""
        if info.asks_about_last_statement:  # after a pause, the connection's last statement is one of the redo
            effects.note_conflict()
            self._transaction.die(retry_error("it called changes() or last_insert_rowid() after it had been paused"))
            self._transaction.raise_if_dead()

    def resume(self) -> None:
        """Raises like Transaction.start_writing(), also if anything that was written has changed in the meantime."""
        transaction = self._transaction
        assert self.paused is not None
        sink, schema, base = transaction.capture.sink, transaction.capture.schema, transaction.base
        changes, table_schemas, version = self.paused
        transaction.start_writing()
        self.paused, began_at = None, clock.monotonic()
        try:
            with transaction.internal(), sink.muting():
                if transaction.base != base:
                    transaction.check_since(base, changed_rows(changes, table_schemas))
                if transaction.base < base or version not in (-1, schema.version):
                    raise retry_error("the schema changed while the transaction was paused")
                redo(transaction.cursor, changes, table_schemas, transaction.savepoints.open, schema)
        except BaseException as error:
            conflict = error if isinstance(error, TransactionConflict) else None
            transaction.die(conflict or retry_error(f"{error}, while the transaction was paused"))
            if conflict or isinstance(error, Refused):
                effects.note_conflict()
                transaction.raise_if_dead()
            raise
        sink.table_schemas.update(table_schemas)
        sink.changes, sink.enabled, self.has_resumed = changes, True, True
        if self._limit is not None:
            self._limit.allow_idling(IDLE_FACTOR * (clock.monotonic() - began_at))
