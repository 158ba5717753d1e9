"""Makes the entry of a transaction that commits: its changes, what certifies them, and the locks that it still needs.

Runs in the connection's thread, without a lock. Rules: statement locks, certification.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from psycopg import errors

from raftlog.backends.postgresql.capture import Mark
from raftlog.backends.postgresql.locking import Locks, table_needs
from raftlog.backends.postgresql.locking_clauses import KEY_SHARE, SHARE
from raftlog.backends.postgresql.read_set import LOCKS
from raftlog.backends.postgresql.read_set import Lock as LocalLock
from raftlog.backends.postgresql.statement_locks import Statement, StatementLocks
from raftlog.backends.postgresql.statements import describe
from raftlog.backends.transaction import Reads
from raftlog.client.exceptions import TransactionConflict, retry_error
from raftlog.runtime.lock_modes import Lock, LockStatus
from raftlog.state_machine.transactions.certify import Refused, check_unchanged_since
from raftlog.state_machine.transactions.step_builder import StepBuilder
from raftlog.state_machine.transactions.write_set import READ_COMMITTED, Deletes, Updates, WriteSet

MAX_NEEDS: Final = 200  # locks that an entry names. A transaction that needs more takes them first
_CHECK_DEFERRED: Final = "SET CONSTRAINTS ALL IMMEDIATE"


class RunAgain(TransactionConflict):
    """A statement in autocommit mode has to wait for a lock. The application never sees this."""


class Gatherer:
    """For one connection. `transaction` is its Transaction."""

    def __init__(self, transaction: Any) -> None:
        self._transaction = transaction
        self._locks: Locks = transaction.locks
        self._statements: StatementLocks = transaction.statement_locks
        # A statement in autocommit mode first leaves its locks to its entry, which saves a request to the leader.
        self.defers_locks = False
        self.needs: list[Lock] = []  # those of the last entry
        self.replayed: list[tuple[int, list[str]]] = []  # the base and the tables of each large statement

    def write_set(self) -> WriteSet | None:
        """Return None if nothing has changed. Raises if the transaction violates a deferred constraint."""
        transaction, self.needs = self._transaction, []
        capture, migration = transaction.capture, transaction.migration
        transaction.sequences.before_commit()
        if not capture.has_changes:
            return None
        is_serializable = not transaction.snapshot_isolation
        local_locks = list(map(LocalLock._make, transaction.execute_internally(LOCKS))) if is_serializable else []
        with self._again_with_locks():
            base, end = self._check_deferred()
        changes, table_schemas = capture.parse(*end)
        builder = StepBuilder(table_schemas)
        builder.add_all(changes)
        if migration is None and not capture.has_statements:
            self._find_needs(end, has_entry=builder.changes_anything)
        if not builder.changes_anything:
            return None
        if not (transaction.has_snapshot or self.defers_locks or migration):
            self._check_replayed()
            transaction.base = base  # the local server's locks have kept its rows as they were
        reads = Reads()
        if is_serializable:
            reads = transaction.read_set.settle(local_locks, has_only_rows=migration is None and not builder.flags)
        self._add_locked_rows(reads, builder)
        write_set: WriteSet = transaction.write_set(builder, reads, 0 if transaction.has_snapshot else READ_COMMITTED)
        if migration is not None:
            write_set.bases = migration.bases
        elif not write_set.is_schema:
            self.needs = self._locks.missing(dict.fromkeys([*table_needs(write_set, transaction.schema), *self.needs]))
            if self.needs and transaction.context.has_settings():
                self._locks.keep_limits()
        return write_set

    @contextmanager
    def _again_with_locks(self) -> Iterator[None]:
        """A statement must not fail before it has its locks, because their holder may remove the cause."""
        try:
            yield
        except errors.DatabaseError as error:
            if self.defers_locks and not isinstance(error, errors.OperationalError):
                raise RunAgain(str(error)) from error
            raise

    def _check_deferred(self) -> tuple[int, Mark]:
        """Run the deferred constraints and triggers, as COMMIT would. Returns Transaction.position()."""
        transaction = self._transaction
        if transaction.migration is None and not transaction.schema.has_deferred_triggers():
            try:  # the usual case takes one round trip
                found: tuple[int, Mark] = transaction.position("SAVEPOINT raftlog_commit", _CHECK_DEFERRED)
                return found
            except (errors.ForeignKeyViolation, errors.QueryCanceled) as error:
                if isinstance(error, errors.QueryCanceled) and not self._statements.was_cancelled():
                    raise
                transaction.execute_internally("ROLLBACK TO raftlog_commit")  # this host may only be behind
        base, _ = transaction.position()
        check = partial(transaction.sequences.run_deferred, partial(transaction.execute_internally, _CHECK_DEFERRED))
        with transaction.notify_trace.deferred():
            if transaction.migration is None:
                self._statements.run(Statement(check, self._statements.used.of_all_code()))
            else:  # its entry does not check foreign keys, so their tables must be locked too
                transaction.migration.run(_CHECK_DEFERRED, describe(""), check)
                transaction.migration.lock(transaction.altering.redefined())  # a rename also alters referring tables
        return base, transaction.position()[1]

    def _find_needs(self, end: Mark, *, has_entry: bool) -> None:
        """Find the locks on rows and values that the entry needs, and that the transaction has not asked for."""
        names, locks, needs = self._statements.names, self._locks, dict[Lock, None]()
        changes = partial(self._transaction.capture.between, None, end)
        if self.defers_locks:
            locks.collect(names.of_changes(changes(), locks.crowded), needs)
            names.rows.clear()
        locks.collect(names.of_deferred(changes(), locks.crowded), needs)
        self.needs = locks.missing(needs)
        if len(self.needs) > MAX_NEEDS or (self.needs and not has_entry):
            answer = locks.owner.try_lock(self.needs, self._transaction.base, queue=False)
            if self.defers_locks and answer.status is not LockStatus.GRANTED:
                raise RunAgain(answer.reason)

    def _check_replayed(self) -> None:
        """Certification cannot see the time before the base, in which a large statement may have lost its locks."""
        for base, tables in self.replayed:
            try:
                check_unchanged_since(self._transaction.applier.versions, base, tables, (), ())
            except Refused as refused:
                raise retry_error(str(refused)) from None

    def _add_locked_rows(self, reads: Reads, builder: StepBuilder) -> None:
        """Certify the rows that were locked and not changed, in case a lock has been lost."""
        locks, changed = self._locks, set[tuple[str, tuple[Any, ...]]]()
        for step in builder.steps if locks.selected else ():
            if isinstance(step, (Updates, Deletes)):
                table = self._transaction.schema.find(name := builder.tables[step.table][0])
                changed.update((name, tuple(row[: len(table.key)])) for row in step.rows if table is not None)
        for lock, (table, key) in locks.selected.items():
            if lock.mode is not KEY_SHARE and lock in locks.owner.held and (table.name, key) not in changed:
                reads.rows[table.name, key] = table
                if lock.mode is not SHARE:
                    reads.locked_rows[table.name, key] = table
