"""The database connection through which a node applies its log."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from django.db import IntegrityError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import Error as DjangoDatabaseError

from raftlog.apply.applying import runs_command
from raftlog.apply.batch import SHORT, Entry
from raftlog.apply.failures import is_infrastructure
from raftlog.apply.metadata.applied import Applied, read_applied
from raftlog.apply.metadata.tables import has_tables
from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.port import TransactionPort, port_of
from raftlog.apply.transactions.results import ApplyResult
from raftlog.apply.transactions.write_set import decode_write_set
from raftlog.exceptions import DatabaseReplaced, InvalidEntry, MalformedEntry, UnknownEntry
from raftlog.raft.consensus.entries import COMMAND, HEADER_BYTES, WRITE_SET_KINDS

INCOMPLETE_CHANGES: Final = (
    "the command caught a database error outside its own atomic() block, so its changes are incomplete. Wrap the "
    "statement in atomic(), or let the error propagate"
)
ENDS_BATCH: Final = "a command shares its transaction with other entries: remove close(), COMMIT and ROLLBACK"


def _close_unless_in_command(connection: Any) -> None:
    if runs_command():
        raise transaction.TransactionManagementError(ENDS_BATCH)
    type(connection).close(connection)


def refuse_close_in_commands(connection: Any) -> None:
    """Make close(), which would end the transaction, raise an error if a command calls it."""
    connection.close = partial(_close_unless_in_command, connection)


class ApplyConnection:
    """Wraps the creating thread's `connections[alias]`. Only that thread uses it, so it needs no lock."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self.connection: BaseDatabaseWrapper = connections[alias]
        self.driver_error: type[Exception] = self.connection.Database.Error  # type: ignore[attr-defined]
        self.is_open = False  # False: open() must come before the next transaction. Changes: open(), close(), _begin()
        self.port = port_of(self.connection)
        self.guard = self.port.batch_guard()
        self.transactions: TransactionPort  # set by open()
        # For example "SQLite 3.40.1". Set by open(), because a server may be upgraded. Any thread may read it.
        self.release = ""
        # Whether the latest transaction is a short one. Changes: transaction().
        self._is_short = False
        # The first infrastructure failure or RAISE(ROLLBACK) of the current entry, even if its command caught it.
        # Set by _watch(). Cleared by transaction(), and by judge() in commands/runner.py.
        self.failure: BaseException | None = None

    def open(self) -> Applied:
        """Connect or reconnect, and return the database's log position.

        Raises DatabaseReplaced if raftlog's tables are gone, and Django's database errors.
        """
        self.close()
        self.transactions = self.port.apply_port()
        self.connection.ensure_connection()
        for owner in (self.connection, self.connection.connection):
            refuse_close_in_commands(owner)
        self.port.configure_for_apply()
        with self.connection.wrap_database_errors:
            self.guard.connected()
        self.release = f"{self.connection.display_name} {'.'.join(map(str, self.connection.get_database_version()))}"
        if not has_tables(self.connection):
            raise DatabaseReplaced(
                f"DATABASES[{self.alias!r}] no longer contains raftlog's tables, so it must have been replaced. "
                "The node will rebuild it automatically"
            )
        applied = read_applied(self.connection)
        self.is_open = True
        return applied

    def close(self) -> None:
        self.is_open = False
        self.connection.close()

    @contextlib.contextmanager
    def transaction(self, mode: Mode, payloads: Sequence[bytes]) -> Iterator[Any]:
        """Open the apply transaction for the entries in `payloads`, and yield a cursor for raftlog's own tables.

        The transaction is *short* if no entry runs project code or changes the schema. A short transaction bypasses
        Django's savepoints, hooks and wrappers, which cost more than applying a row.
        Raises RetryBatch and Django's database errors.
        """
        self.failure = None
        kinds = {payload[0] for payload in payloads}
        if self.transactions.queues_commands:
            kinds.discard(COMMAND)
        short = self.transactions.short_transaction(mode) if mode is not Mode.SINGLE and kinds <= SHORT else None
        self._is_short = short is not None
        if short is not None:
            with self.connection.wrap_database_errors, short as cursor:
                self._begin(mode, kinds)
                yield cursor
            return
        with self.connection.wrap_database_errors:
            self.transactions.end_short_transactions()
        around: contextlib.AbstractContextManager[None] = contextlib.nullcontext()
        if mode is Mode.SINGLE and payloads[0][0] in WRITE_SET_KINDS:
            with contextlib.suppress(InvalidEntry):  # apply_transaction() deals with it
                around = self.transactions.foreign_keys_for(decode_write_set(payloads[0][HEADER_BYTES:]))
        watched = self.connection.execute_wrapper(self._watch)
        atomic = transaction.atomic(using=self.alias, durable=True)
        with self.connection.wrap_database_errors, around, watched, atomic:
            self._begin(mode, kinds)
            with self.connection.cursor() as cursor:
                yield cursor

    def _begin(self, mode: Mode, kinds: set[int]) -> None:
        if not self.guard.begin(has_commands=COMMAND in kinds):
            self.is_open = False  # so that the next attempt reconnects
            raise RetryBatch(mode)
        if mode is not Mode.SINGLE and not self.guard.can_batch:
            raise RetryBatch(Mode.SINGLE)

    def check_command(self, index: int, mode: Mode) -> None:
        """Check that the command at `index`, whose function has returned, made a complete and valid change.

        Raises:
            A database error: The command hit one, even if it caught the exception. Other nodes may not hit it.
            TransactionManagementError: The command caught the failure of a statement.
            IntegrityError: A foreign key is violated.
            RetryBatch: The result is only known at commit.
        """
        if self.failure is not None:
            raise self.failure
        if self.connection.needs_rollback:
            raise transaction.TransactionManagementError(INCOMPLETE_CHANGES)
        if self.guard.check_entry() and mode is not Mode.SINGLE:
            raise RetryBatch(Mode.SINGLE)
        with self.connection.wrap_database_errors:
            self.transactions.record(index)

    def apply_transaction(self, entry: Entry, mode: Mode) -> ApplyResult:
        """Apply a transaction or schema entry. Raises RetryBatch, UnknownEntry, database errors."""
        try:
            apply_result = self.transactions.apply(entry.index, entry.payload[HEADER_BYTES:], mode, entry.log_time)
        except MalformedEntry as error:
            return self.transactions.applier.malformed(error)
        except InvalidEntry as error:
            raise UnknownEntry(f"entry {entry.index}: {error}") from error
        self.guard.check_entry()  # certification has already checked the entry's foreign keys, so clear the flag
        return apply_result

    def was_changed_elsewhere(self) -> bool:
        """See TransactionPort. Raises Django's database errors."""
        with self.connection.wrap_database_errors:
            return self.transactions.was_changed_elsewhere()

    def end(self, mode: Mode) -> None:
        """Call after the last entry. Raises RetryBatch if the entries turn out to need separate transactions."""
        if mode is not Mode.SINGLE and not self._is_short and self.guard.has_missed():
            raise RetryBatch(Mode.SINGLE)

    def take_hooks(self) -> list[Callable[[], Any]]:
        """Remove and return the on_commit hooks. Apply runs them itself, so that a hook can't fail the commit."""
        hooks = [hook[1] for hook in self.connection.run_on_commit]
        self.connection.run_on_commit = []
        return hooks

    def _watch(self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Any) -> Any:
        try:
            return execute(sql, params, many, context)
        except DjangoDatabaseError as error:
            is_undone = isinstance(error, IntegrityError) and not self.port.has_open_transaction()
            if self.failure is None and (is_undone or is_infrastructure(error, self.driver_error)):
                self.failure = error
            raise
