"""Locks contested rows for a transaction that runs optimistically (rule: row locks).

A transaction asks only once, and never after it has taken the cluster's write lock, so it cannot deadlock. A retry asks
before its first statement, for the rows of the earlier attempts. A first attempt asks before the first statement that
uses a contested row, and then moves to the state that the previous holder has left.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from raftlog.apply.transactions.row_ids import ids_of
from raftlog.backends.sqlite3.locks.cluster_lock import acquire_lock, release_lock
from raftlog.backends.sqlite3.sql.statements import StatementInfo
from raftlog.backends.transaction import State
from raftlog.client import effects
from raftlog.client.contention import ANY_TABLE, Contention, is_contested
from raftlog.client.write_lock import HeldWriteLock
from raftlog.raft.coordinator.messages import RowName
from raftlog.sql.statements import StatementKind

if TYPE_CHECKING:
    from raftlog.backends.sqlite3.transaction import Transaction


class RowLocks:
    """The part of a Transaction that holds its row locks. Callers hold the connection's lock."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        # Whether the current statement has waited for a grant that also serves as its read index.
        self.confirms_statement = False
        self.held: HeldWriteLock | None = None
        self._was_asked = False
        self._written: set[str] = set()  # the tables that its statements write, in lower case
        self.statement: Contention | None = None  # set while a statement runs in autocommit mode

    def before(self, info: StatementInfo, parameters: Any) -> None:
        """Called before each statement. It may pause the transaction, or raise a conflict."""
        transaction, work = self._transaction, effects.current()
        self.confirms_statement = False
        if (
            work is None
            or transaction.state in (State.IDLE, State.DEAD)
            or info.kind not in (StatementKind.READ, StatementKind.WRITE)
        ):
            return
        self._written.add(info.target)
        if self._was_asked or not (work.contention.rows or is_contested(ANY_TABLE)) or not work.can_retry:
            return
        writes = info.kind is StatementKind.WRITE or transaction.read_set.locks
        self._add_contested(work.contention, info, parameters, writes=writes)
        if not self.take(work.contention):
            return
        self.confirms_statement = self.held is not None and self.held.is_fresh
        # A first write moves to the latest state by itself, and so does a paused transaction when it resumes.
        if transaction.state is State.OPEN and info.kind is StatementKind.READ:
            transaction.read_ahead()
            transaction.renew_snapshot("BEGIN")

    @contextmanager
    def alone(self, info: StatementInfo, runs: list[Any]) -> Iterator[None]:
        """Wrap all attempts at a statement in autocommit mode. `runs` has its sets of parameters."""
        self.statement = Contention()
        try:
            if runs:
                self._add_contested(self.statement, info, runs[0], writes=True)
            yield
        finally:
            self.statement = None

    def _add_contested(self, contention: Contention, info: StatementInfo, parameters: Any, *, writes: bool) -> None:
        """Add the contested rows that the statement would read."""
        if info.adds_rows_only or not any(map(is_contested, info.reads if info.prepared else [ANY_TABLE])):
            return
        found = self._transaction.read_set.read_by(info, parameters)
        named: list[RowName] = [(table, None) for table in (found.tables if found else info.tables_read())]
        for table, key in found.rows if found else ():
            named += [(table, each) for each in ids_of([key])]
        for row in filter(is_contested, named):
            if (is_exclusive := writes or contention.mode_of_reads(row[0])) is not None:
                contention.rows[row] = is_exclusive or contention.rows.get(row, False)

    def take(self, contention: Contention) -> bool:
        """Wait for the locks on the contention's rows, and return whether it has waited. It may not get them."""
        transaction = self._transaction
        if not contention.rows or self._was_asked or transaction.cluster.is_requested:
            return False
        if transaction.state is State.WRITING:  # this host must be able to apply the previous holder's entry
            transaction.pausing.pause()
        self._was_asked = True
        rows, timeout = tuple(contention.rows.items()), transaction.lock_timeout()
        self.held = transaction.lock.outside(acquire_lock, lambda: transaction.log.lock_rows(self, rows, timeout))
        return True

    def conflicted(self, rows: Collection[RowName]) -> None:
        """Record the rows on which the transaction has conflicted, before it is reset."""
        if self.statement is not None:
            self.statement.note(rows, {table.lower() for table, _ in rows})
        elif rows and (work := effects.current()) is not None:
            targets = self._transaction.read_set.resolve(targets_only=True)
            tables = [*targets.tables, *(table for table, _ in targets.rows)]
            work.contention.note(rows, self._written.union(map(str.lower, tables)))

    def release(self) -> None:
        held, self.held, self._was_asked = self.held, None, False
        self.confirms_statement = False
        self._written.clear()
        release_lock(held)
