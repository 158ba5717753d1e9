"""The connection that applies the log on PostgreSQL (see raftlog/backends/apply_port.py).

Runs in the connection's thread, which owns all fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from itertools import chain

import psycopg

from raftlog.backends.apply_port import BaseApplyPort
from raftlog.backends.postgresql.concurrent_index import rule_out_unfinished
from raftlog.backends.postgresql.interceptor import StatementInterceptor
from raftlog.backends.postgresql.pipeline import MetadataCursor
from raftlog.backends.postgresql.setup import READ_ONLY
from raftlog.backends.postgresql.unblocker import Unblocker
from raftlog.backends.transaction import State
from raftlog.exceptions import ApplyStopped
from raftlog.state_machine.port import Mode, RetryBatch
from raftlog.state_machine.transactions.certify import ApplyResult
from raftlog.state_machine.transactions.write_set import Notifications, decode_write_set


class ApplyPort(BaseApplyPort):
    """Applies log entries through a PostgreSQL connection. BaseApplyPort documents the methods."""

    _transaction: StatementInterceptor

    def __init__(self, interceptor: StatementInterceptor) -> None:
        super().__init__(interceptor)
        # The state of the raftlog.edits sequence at the last was_changed_elsewhere(), or None before the first.
        self._edits: tuple[int, bool] | None = None
        with interceptor.internal():
            interceptor.applier.make_tables()
            interceptor.execute_internally("SET default_transaction_read_only = off")
            try:
                interceptor.execute_internally("SET session_replication_role = origin")
            except psycopg.errors.InsufficientPrivilege as error:
                raise ApplyStopped(
                    "this database role may not set session_replication_role, which keeps triggers from firing twice. "
                    "Have a superuser run `GRANT SET ON PARAMETER session_replication_role TO <role>` (PostgreSQL 15 "
                    "or newer), or connect as a superuser."
                ) from error
        interceptor.applying()

    def cancel_blockers(self) -> None:
        """Start cancelling local transactions that block this connection."""
        interceptor = self._transaction
        interceptor.connection.prepare_threshold = 2
        with interceptor.internal():
            interceptor._cursor.execute("SET statement_timeout = 0; SET lock_timeout = 0; SET transaction_timeout = 0"
                                    if interceptor.connection.info.server_version >= 170000
                                    else "SET statement_timeout = 0; SET lock_timeout = 0")  # fmt: skip
        interceptor.applier.on_error = partial(rule_out_unfinished, interceptor.connection)
        interceptor.unblocker = Unblocker(interceptor.connection)
        interceptor.unblocker.start()

    def leave(self) -> None:
        """Return the connection to application use."""
        self.end_short_transactions()
        self._transaction.applies = False
        self._transaction.applier.versions.forget()
        self._transaction.execute_internally(READ_ONLY)

    def short_transaction(self, mode: Mode) -> AbstractContextManager[MetadataCursor] | None:
        return self._pipelined() if mode is Mode.TOGETHER else None

    @contextmanager
    def _pipelined(self) -> Iterator[MetadataCursor]:
        interceptor, unblocker = self._transaction, self._transaction.unblocker
        if unblocker is not None:
            unblocker.begun()
        try:
            with interceptor.internal(), interceptor.applier.pipelined():
                yield MetadataCursor(interceptor.applier.cursor)
        finally:
            if unblocker is not None:
                unblocker.ended()

    def end_short_transactions(self) -> None:
        with self._transaction.internal():
            self._transaction.applier.end_pipelining()

    def _ensure_open(self) -> None:
        if not self._transaction.applier.cursor.defers:
            self._transaction.ensure_open()

    def apply(self, index: int, body: bytes, mode: Mode, log_time: int = 0) -> ApplyResult:
        interceptor, write_set = self._transaction, decode_write_set(body)
        interceptor.applier.log_time = log_time
        if write_set.is_applied_alone and mode is not Mode.ALONE:
            raise RetryBatch(Mode.ALONE)  # a failed batch is retried from the start
        with interceptor.internal():
            self._ensure_open()
            if notified := interceptor.applier.notified:  # PostgreSQL would fold those of different entries
                sent = chain.from_iterable(step.sent for step in write_set.steps if isinstance(step, Notifications))
                if not notified.isdisjoint(sent):
                    raise RetryBatch(Mode.TOGETHER)
            return interceptor.applier.apply(index, write_set, mode)

    def before_command(self) -> None:
        if self._transaction.applier.notified and self._transaction.state is State.OPEN:
            raise RetryBatch(Mode.TOGETHER)

    def record(self, index: int) -> None:
        interceptor = self._transaction
        interceptor.applier.effects = b"", []
        with interceptor.internal():
            if interceptor.context.has_settings():  # the command's role or time zone must not leak into later work
                interceptor.applier.enter()
            if not interceptor.capture.has_changes:
                return
            changes, table_schemas = interceptor.capture.read()
            if (first := next(changes, None)) is not None:
                interceptor.applier.record_captured(index, chain([first], changes), table_schemas)
            interceptor.restart_capture()

    def was_changed_elsewhere(self) -> bool:
        """Detect writes by a superuser who disabled triggers. The raftlog_watch trigger fires regardless."""
        (edits,) = self._transaction.execute_internally("SELECT last_value, is_called FROM raftlog.edits")
        before, self._edits = self._edits, edits
        return bool(edits != before)

    def close_versions(self, index: int) -> bytes:
        self._ensure_open()
        return super().close_versions(index)
