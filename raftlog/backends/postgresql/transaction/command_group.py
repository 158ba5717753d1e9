"""A command worker's transaction on PostgreSQL, where other transactions run beside it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from django.db import Error

from raftlog.apply.port import GroupPort
from raftlog.apply.transactions.write_set import CallGroup, EndOfCall
from raftlog.backends.postgresql.apply.unblocker import Unblocker
from raftlog.backends.postgresql.transaction import stored_code
from raftlog.backends.postgresql.transaction.lifecycle import Transaction

# With more than 64 savepoints in a transaction, every database session on the server has to look them up on disk. This
# leaves room for the savepoints of the last call, and for raftlog's own.
MAX_SAVEPOINTS: Final = 32
# Seconds for which a transaction may block a command. This is below the default time limit.
BLOCKING_TIMEOUT: Final = 2.0

_SAVEPOINT: Final = "raftlog_call"
# At this level, a command cannot overwrite a change that it has not seen.
_MODES: Final = "ISOLATION LEVEL REPEATABLE READ, READ WRITE"
# Without this, the server would finish the statement of a worker that was stopped, and keep its locks until
# then.
_WATCH_CLIENT: Final = "SET LOCAL client_connection_check_interval = 250"
# After a second, PostgreSQL looks for a deadlock and may abort an application's transaction, so this times out first.
_LOCK: Final = "SET LOCAL lock_timeout = 500; LOCK {} IN EXCLUSIVE MODE; SET LOCAL lock_timeout TO DEFAULT"
_CHECK_DEFERRED: Final = "SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED"
_HAS_INITIALLY_IMMEDIATE: Final = "SELECT EXISTS (SELECT FROM pg_trigger WHERE tgdeferrable AND NOT tginitdeferred)"


class PostgreSQLGroup(GroupPort):
    """GroupPort documents the methods. `wrapper` is the DatabaseWrapper."""

    def __init__(self, wrapper: Any, *, locks_tables: bool) -> None:
        self._wrapper = wrapper
        self._transaction: Transaction = wrapper.local_transaction
        # Whether _CHECK_DEFERRED leaves a constraint in another mode than a new transaction has. None until it is
        # needed.
        self._changes_modes: bool | None = None
        self._calls = 0  # each has taken a savepoint that Django does not count
        with self._request():
            self._begin(locks_tables=locks_tables)
        self._current = self._transaction.current

    @contextmanager
    def _request(self) -> Iterator[None]:
        with self._wrapper.wrap_database_errors, self._transaction.request():
            yield

    def _begin(self, *, locks_tables: bool) -> None:
        transaction = self._transaction
        schema = transaction.local.schema
        # The names are read first, because a query in the transaction would take its snapshot before the locks.
        tables = ", ".join(map(schema.sql_name, schema.table_names())) if locks_tables else ""
        if transaction.unblocker is None:
            # An application's transaction must not hold up the commands that renew the locks of contrib.locks.
            transaction.unblocker = Unblocker(transaction.connection, exempts_readers=False)
            transaction.unblocker.start()
        transaction.ensure_open(writes=True, modes=f"{_MODES}; {_WATCH_CLIENT}")
        transaction.unblocker.on_begin(BLOCKING_TIMEOUT)
        if tables:
            transaction.execute_internally(_LOCK.format(tables))

    @contextmanager
    def savepoint(self) -> Iterator[None]:
        """end_call() releases the savepoint, in the round trip that is needed anyway."""
        wrapper = self._wrapper
        self._calls += 1
        with self._request():
            self._transaction.raise_if_dead()
            self._current.session.run(f"SAVEPOINT {_SAVEPOINT}")
        self._current.pending.add_savepoint(_SAVEPOINT)
        try:
            yield
        except BaseException:
            wrapper.needs_rollback = False
            try:
                wrapper.savepoint_rollback(_SAVEPOINT)
                wrapper.savepoint_commit(_SAVEPOINT)
            except Error:
                wrapper.needs_rollback = True
            raise

    def end_call(self, position: int) -> None:
        current = self._current
        self.raise_if_aborted()
        with self._request():
            statements = [current.session.capture.statement_to_note(EndOfCall(position)), f"RELEASE {_SAVEPOINT}"]
            if stored_code.may_have_deferred_triggers(current):
                with stored_code.forbid_schema_changes(current):
                    current.session.run(_CHECK_DEFERRED)
            else:
                statements.insert(0, _CHECK_DEFERRED)
            current.session.run("; ".join(statements))
        current.pending.release(_SAVEPOINT)

    def raise_if_aborted(self) -> None:
        self._transaction.raise_if_dead()

    def can_continue(self) -> bool:
        current = self._current
        effects = current.effects
        if self._calls + self._wrapper.savepoint_state >= MAX_SAVEPOINTS or self.has_changed_session():
            return False
        if effects.has_local_settings or effects.has_advisory_lock or effects.ran_code or effects.prevents_prepare:
            return False
        # PostgreSQL sends equal notifications only once in each transaction.
        if current.altering is not None or current.session.capture.has_notifications:
            return False
        if self._changes_modes is None:
            with self._request():
                self._changes_modes = bool(current.session.fetch_value(_HAS_INITIALLY_IMMEDIATE))
        return not self._changes_modes

    def has_changed_session(self) -> bool:
        effects = self._current.effects
        return bool(
            effects.may_change_settings or effects.may_pin or effects.in_session or self._current.pending.listens
        )

    def attach(self, group: CallGroup) -> None:
        self._current.group = group
