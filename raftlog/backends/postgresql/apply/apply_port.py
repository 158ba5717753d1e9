"""The connection that applies the log on PostgreSQL (see raftlog/apply/port.py).

Runs in the connection's thread, which owns all fields.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from itertools import chain
from typing import Any

import psycopg

from raftlog.apply.port import Mode, RetryBatch, TransactionPort
from raftlog.apply.transactions.certify import ApplyResult
from raftlog.apply.transactions.write_set import CommandResult, Notifications, decode_write_set
from raftlog.backends.postgresql.apply import queued_commands
from raftlog.backends.postgresql.apply.pipeline import MetadataCursor
from raftlog.backends.postgresql.apply.unblocker import Unblocker
from raftlog.backends.postgresql.capture.triggers import SWITCH_OFF
from raftlog.backends.postgresql.interceptor import Call, StatementInterceptor
from raftlog.backends.postgresql.schema.concurrent_index import rule_out_unfinished
from raftlog.backends.postgresql.sessions import Session
from raftlog.backends.postgresql.sql.statements import StatementInfo, describe
from raftlog.backends.transaction import State
from raftlog.conf import load_settings
from raftlog.exceptions import ApplyStopped


class ApplyingInterceptor(StatementInterceptor):
    """Sends the state machine's statements to this host's server as they are, and commits them there."""

    def execute(
        self,
        query: Any,
        parameters: Any,
        cursor: Any,
        send: Callable[[str, Any], object],
        *,
        is_many: bool = False,
        is_part: bool = False,
    ) -> None:
        sql = self._text(query)
        with self.request():
            self._handle(Call(sql, parameters, describe(sql), cursor, send, is_many, is_part))

    def backend_pid(self) -> int:
        return int(self.connection.pgconn.backend_pid)

    def _outside(self, info: StatementInfo) -> Session:
        return self.local

    def _inside(self, call: Call) -> None:
        self.raise_if_dead()
        self.ensure_open()
        self._send_call(self.local, call)

    def _settings_changed(self, session: Session, info: StatementInfo) -> None:
        """Do nothing, because this session may write, and there is no second one to copy settings to."""

    def _on_error(self, error: Exception) -> None:
        self.applier.on_error(error)  # type: ignore[arg-type]

    def ensure_open(self, *, writes: bool = False, modes: str = "") -> None:
        if self.state is State.OPEN:
            return
        if self.unblocker is not None:
            self.unblocker.begun()
        self.execute_internally(f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; {SWITCH_OFF}")
        self.applier.begun()
        self.state = State.OPEN

    def _commit_open(self) -> None:
        self._commit_unchanged()

    def _abandon(self) -> None:
        try:
            super()._abandon()
        finally:
            self.applier.schema.forget()


class ApplyPort(TransactionPort):
    """Applies log entries through a PostgreSQL connection. TransactionPort documents the methods."""

    _transaction: ApplyingInterceptor
    queues_commands = True

    def __init__(self, interceptor: StatementInterceptor) -> None:
        super().__init__(interceptor)
        self._is_checked = False  # whether was_changed_elsewhere() has been called
        with interceptor.internal():
            interceptor.applier.make_tables()
            # The log must be applied even while the project's connections are read-only, as during maintenance.
            self._was_read_only = interceptor.execute_internally("SHOW default_transaction_read_only") == [("on",)]
            if self._was_read_only:
                interceptor.execute_internally("SET default_transaction_read_only = off")
            try:
                interceptor.execute_internally("SET session_replication_role = origin")
            except psycopg.errors.InsufficientPrivilege as error:
                raise ApplyStopped(
                    "this database role may not set session_replication_role, which keeps triggers from firing twice. "
                    "Have a superuser run `GRANT SET ON PARAMETER session_replication_role TO <role>` (PostgreSQL 15 "
                    "or newer), or connect as a superuser."
                ) from error
        # The interceptor is also the connection's transaction, to which cursors and sessions refer, so it cannot be
        # replaced by another object.
        interceptor.__class__ = ApplyingInterceptor

    def cancel_blockers(self) -> None:
        """Start cancelling local transactions that block this connection."""
        interceptor = self._transaction
        interceptor.connection.prepare_threshold = 2
        interceptor.execute_internally("SET statement_timeout = 0; SET lock_timeout = 0; SET jit = off")
        interceptor.execute_internally("SET idle_session_timeout = 0")
        if interceptor.connection.info.server_version >= 170000:
            interceptor.execute_internally("SET transaction_timeout = 0")
        interceptor.applier.node_id = load_settings().node_id
        interceptor.applier.on_error = partial(rule_out_unfinished, interceptor.connection)
        interceptor.unblocker = Unblocker(interceptor.connection)
        interceptor.unblocker.start()

    def leave(self) -> None:
        """Return the connection to application use."""
        self.end_short_transactions()
        self._transaction.__class__ = StatementInterceptor  # type: ignore[assignment]
        self._transaction.applier.versions.forget()
        if self._was_read_only:
            self._transaction.execute_internally("SET default_transaction_read_only = on")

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

    def primary_epoch(self) -> int:
        with self._transaction.internal():
            self._ensure_open()
            primary = self.applier.versions.open().primary
        return primary.epoch if primary is not None and primary.node_id == self._transaction.applier.node_id else 0

    def may_commit_later(self) -> bool:
        return self._transaction.applier.may_commit_later

    def close_gate(self) -> None:
        with self._transaction.applier.gate() as gate:
            gate.close()

    def queue_command(self, cursor: Any, index: int, term: int, log_time: int, payload: bytes) -> None:
        queued_commands.add(cursor, index, term, log_time, payload)

    def take_command_result(self) -> CommandResult | None:
        applier = self._transaction.applier
        found, applier.command_result = applier.command_result, None
        return found

    def was_changed_elsewhere(self) -> bool:
        """The capture triggers reject other programs' writes, but the database may have been replaced."""
        self._transaction.execute_internally("SELECT 'raftlog.markers'::regclass")  # fails if it has been dropped
        is_first, self._is_checked = not self._is_checked, True
        return is_first

    def close_versions(self, index: int) -> bytes:
        self._ensure_open()
        self._transaction.applier.merged.flush()
        return super().close_versions(index)
