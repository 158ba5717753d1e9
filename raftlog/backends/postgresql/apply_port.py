"""The connection that applies the log on PostgreSQL (see raftlog/apply/port.py).

Runs in the connection's thread, which owns all fields.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial

import psycopg

from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.port import TransactionPort
from raftlog.apply.transactions.applier import AdmitGroup
from raftlog.apply.transactions.report import ApplyReport
from raftlog.apply.transactions.write_set import Notifications, Primary, WriteSet, decode_write_set
from raftlog.backends.postgresql.apply.applier import TransactionApplier
from raftlog.backends.postgresql.apply.batching_cursor import MetadataCursor
from raftlog.backends.postgresql.apply.unblocker import Unblocker
from raftlog.backends.postgresql.connecting.connection_parameters import NO_TIME_LIMITS
from raftlog.backends.postgresql.interceptor import ApplyingInterceptor, StatementInterceptor
from raftlog.backends.postgresql.schema.concurrent_index import retry_without_unfinished_indexes
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.conf import current_settings
from raftlog.exceptions.apply import ApplyStopped


class ApplyPort(TransactionPort):
    """Applies log entries through a PostgreSQL connection. TransactionPort documents the methods."""

    _transaction: Transaction
    applier: TransactionApplier

    def __init__(self, transaction: Transaction) -> None:
        super().__init__(transaction)
        self._is_checked = False  # whether was_changed_elsewhere() has been called
        with transaction.internal():
            self.applier.make_tables()
        # The log must be applied even while the project's connections are read-only, as during maintenance.
        self._was_read_only = transaction.execute_internally("SHOW default_transaction_read_only") == [("on",)]
        if self._was_read_only:
            transaction.execute_internally("SET default_transaction_read_only = off")
        self._check_privilege()
        transaction.applies_log = True
        transaction.connection.interceptor = ApplyingInterceptor(transaction)

    def _check_privilege(self) -> None:
        try:
            self._transaction.execute_internally("SET session_replication_role = origin")
        except psycopg.errors.InsufficientPrivilege as error:
            raise ApplyStopped(
                "this database role may not set session_replication_role, which keeps triggers from firing twice. "
                "Have a superuser run `GRANT SET ON PARAMETER session_replication_role TO <role>` (PostgreSQL 15 "
                "or newer), or connect as a superuser."
            ) from error

    def cancel_blockers(self) -> None:
        """Make this the connection of the node's apply thread, which cancels the transactions that block it."""
        transaction = self._transaction
        connection = transaction.connection
        connection.prepare_threshold = 2
        transaction.execute_internally(f"{NO_TIME_LIMITS}; SET jit = off")
        self.applier.node_id = current_settings().node_id
        with transaction.internal():
            self.applier.leave_copied_transactions()
        self.applier.on_error = partial(retry_without_unfinished_indexes, connection)
        transaction.unblocker = Unblocker(connection, yields=True)
        transaction.unblocker.start()

    def leave(self) -> None:
        transaction = self._transaction
        self.end_short_transactions()
        transaction.applies_log = False
        transaction.connection.interceptor = StatementInterceptor(transaction)
        self.applier.versions.forget()
        if self._was_read_only:
            transaction.execute_internally("SET default_transaction_read_only = on")

    def short_transaction(self, mode: Mode) -> AbstractContextManager[MetadataCursor] | None:
        return self._pipelined() if mode is Mode.TOGETHER else None

    @contextmanager
    def _pipelined(self) -> Iterator[MetadataCursor]:
        unblocker = self._transaction.unblocker
        if unblocker is not None:
            unblocker.on_begin()
        try:
            with self._transaction.internal(), self.applier.pipelined():
                yield MetadataCursor(self.applier.cursor)
        finally:
            if unblocker is not None:
                unblocker.on_end()

    def end_short_transactions(self) -> None:
        with self._transaction.internal():
            self.applier.end_pipelining()

    def _ensure_open(self) -> None:
        if not self.applier.cursor.defers:
            self._transaction.ensure_open()

    def apply(self, index: int, body: bytes, mode: Mode, log_time: int, admit_group: AdmitGroup) -> ApplyReport:
        write_set = decode_write_set(body)
        self.applier.log_time = log_time
        if write_set.needs_own_transaction and mode is not Mode.SINGLE:
            raise RetryBatch(Mode.SINGLE)  # a failed batch is retried from the start
        with self._transaction.internal():
            self._ensure_open()
            # PostgreSQL sends equal notifications only once in each transaction, so a repeated one needs a new batch.
            if self._repeats_notification(write_set):
                raise RetryBatch(Mode.TOGETHER)
            return self.applier.apply(index, write_set, mode, admit_group)

    def _repeats_notification(self, write_set: WriteSet) -> bool:
        notified = self.applier.notified
        if not notified:
            return False
        return any(isinstance(step, Notifications) and not notified.isdisjoint(step.sent) for step in write_set.steps)

    def primary_epoch(self) -> int:
        primary = self._primary()
        return primary.epoch if primary is not None and primary.node_id == self.applier.node_id else 0

    def primary_id(self) -> str:
        primary = self._primary()
        return primary.node_id if primary is not None else ""

    def _primary(self) -> Primary | None:
        with self._transaction.internal():
            self._ensure_open()
            return self.applier.versions.open().primary

    def has_committed(self, index: int) -> bool:
        return self.applier.committed_index == index

    def may_commit_later(self) -> bool:
        return self.applier.may_commit_later

    def close_gate(self) -> None:
        with self.applier.gate() as gate:
            gate.close()

    def was_changed_elsewhere(self) -> bool:
        """Return True on the first call only, and raise a database error if raftlog's objects have been dropped.

        The capture triggers reject other programs' writes, but the database may have been replaced.
        """
        self._transaction.execute_internally("SELECT 'raftlog.markers'::regclass")  # fails if it has been dropped
        is_first = not self._is_checked
        self._is_checked = True
        return is_first

    def close_versions(self, index: int) -> bytes:
        self._ensure_open()
        return super().close_versions(index)
