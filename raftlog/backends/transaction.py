"""One connection's transaction, as far as it is the same for both vendors: its states, and its way into the log.

A local transaction is never committed. At its commit it is rolled back, and its changes are proposed as an entry.
"""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any, Final

from raftlog.backends.altering import BaseAltering
from raftlog.backends.keys import TakenKeys
from raftlog.client import effects, retry
from raftlog.client.exceptions import NotReplicable, TransactionConflict, TransactionTooLarge, conflict, too_large
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.write_lock import TransactionWriteLock
from raftlog.exceptions import NotProposed
from raftlog.state_machine.commands.context import is_applying, runs_command
from raftlog.state_machine.transactions.altered import KeptTable
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.write_set import FORMAT, SNAPSHOT, StepBuilder, WriteSet, encode_write_set

MAX_ATTEMPTS: Final = 50  # of a single statement outside a transaction


class State(enum.Enum):
    IDLE = "idle"
    # Django has begun a transaction, and the database has not heard of it.
    BEGUN = "begun"
    # The database has a transaction, and with it a snapshot.
    OPEN = "open"
    # Only on SQLite: the transaction holds the host's write lock, and its changes are captured.
    WRITING = "writing"
    # raftlog or the database has rolled it back. Every statement raises the reason, until the outermost block ends.
    DEAD = "dead"


@dataclass
class Reads:
    """The reads of a transaction. Rows go by (table, key), with the shape of their table."""

    tables: set[str] = field(default_factory=set)
    rows: dict[tuple[str, tuple[Any, ...]], Any] = field(default_factory=dict)
    # The part of these reads that a SELECT … FOR UPDATE has locked.
    locked_tables: set[str] = field(default_factory=set)
    locked_rows: dict[tuple[str, tuple[Any, ...]], Any] = field(default_factory=dict)


class BaseTransaction(ABC):
    """The transaction that is open on one raw connection.

    The connection's thread changes the fields. On SQLite the watchdog does, too, and both hold the connection's lock.
    """

    keys: TakenKeys  # set by the vendor's StatementInterceptor
    altering: BaseAltering
    applier: Any

    def __init__(self, log: TransactionLog, *, max_bytes: int, snapshot_isolation: bool) -> None:
        self.log = log
        self.cluster = TransactionWriteLock(log)
        self.max_bytes = max_bytes
        self.snapshot_isolation = snapshot_isolation
        # set_autocommit(False): the next statement begins a transaction. On SQLite, a read does not.
        self.manual = False
        # The log is applied through this connection: its transactions are committed, not proposed. See ApplyPort.
        self.applies = False
        self.state = State.IDLE
        # The applied index on which the entry builds. PostgreSQL sets it in begin() and look(), SQLite at the first
        # write and after a pause. Until then it is an earlier transaction's.
        self.base = 0
        # Why the state is DEAD; None in every other state.
        self._death: Exception | None = None

    @abstractmethod
    def internal(self) -> AbstractContextManager[None]:
        """Inside, statements are raftlog's own, and nothing checks them."""

    @property
    def in_autocommit(self) -> bool:
        """Whether the next statement stands alone, outside a transaction."""
        return self.state is State.IDLE and not self.manual

    # Death

    def raise_if_dead(self) -> None:
        if self._death is not None:
            raise type(self._death)(*self._death.args)

    def die(self, death: Exception) -> None:
        """Roll back now. Every statement raises `death` until the outermost block ends."""
        self._abandon()
        self.state = State.DEAD
        self._death = death

    def _end_dead(self) -> None:
        death = self._death
        self._reset()
        if death is not None:
            raise death

    # A statement in a transaction of its own

    def alone(self, run: Callable[[], None], sql: str) -> None:
        """Run a statement in a transaction of its own, and run it again while it conflicts."""
        is_hot = retry.conflicted_lately(sql)
        for attempt in range(1, MAX_ATTEMPTS + 1):
            try:
                self._run_alone(run, attempt + is_hot)
                return
            except TransactionConflict:
                retry.note_conflict(sql)
                if attempt == MAX_ATTEMPTS or not self._may_try_again(attempt):
                    raise

    @abstractmethod
    def _run_alone(self, run: Callable[[], None], attempt: int) -> None:
        """Begin, run and commit. From the second attempt on, the statement takes the cluster's write lock."""

    def _may_try_again(self, attempt: int) -> bool:
        """Called after a conflict. It may wait, so that two transactions do not meet again at once."""
        return True

    def replay_in_entry(self, run: Callable[[], None], sql: str) -> None:
        """Run a statement that goes into the entry as such: it needs an exclusive lock (rule: schema entries)."""
        if not self.in_autocommit:
            self._begin_schema_change()
            run()
        elif self.cluster.is_settled or self.applies:
            self.alone(run, sql)
        else:
            self.cluster.lock_schema()
            try:
                self.alone(run, sql)
            finally:
                self.cluster.unlock_schema()

    def _begin_schema_change(self) -> None:
        if not self.applies:
            self.cluster.take(is_schema_lock=True)

    def lock_schema(self) -> None:
        """A schema editor opens: take the cluster's write lock for it."""
        if not self.applies:
            self.cluster.lock_schema()

    def unlock_schema(self) -> None:
        self.cluster.unlock_schema()

    # The end

    def check_end(self, *, has_changes: bool = False) -> None:
        """The project's code ends a transaction. A command would cut its batch, and a hook's rows have no entry."""
        if self.applies and (is_applying() if has_changes else runs_command()):
            raise NotReplicable("make changes inside the command, without COMMIT or ROLLBACK: else hosts would differ")

    def rollback(self) -> None:
        self._abandon()

    def _commit_changes(self) -> None:
        """End the transaction through the log, if it changed anything. Raises what the log says against it."""
        try:
            write_set, body = self._make_entry()
            self._roll_back_locally()
            if (
                write_set is not None
                and (apply_result := self.apply_result_of(write_set, body)).kind is not ApplyStatus.APPLIED
            ):
                raise self._refused(apply_result)
        finally:
            self._abandon()

    def _make_entry(self) -> tuple[WriteSet | None, bytes]:
        write_set = self._gather()
        if write_set is None:
            return None, b""
        if write_set.is_schema:
            self._dry_run(write_set)
        body = encode_write_set(write_set)
        if len(body) > self.max_bytes:
            raise self.too_large(write_set.row_count, len(body))
        return write_set, body

    def write_set(self, builder: StepBuilder, reads: Reads, flags: int = 0) -> WriteSet:
        def named(rows: Mapping[tuple[str, tuple[Any, ...]], Any]) -> list[list[Any]]:
            return [[builder.table_of(table_schema), *key] for (_, key), table_schema in rows.items()]

        rows = named(reads.rows)
        flags |= SNAPSHOT if self.snapshot_isolation else 0
        write_set = WriteSet(FORMAT, self.base, flags, builder.tables, builder.steps, sorted(reads.tables), rows)
        if self.snapshot_isolation:
            write_set.locked_tables, write_set.locked_rows = sorted(reads.locked_tables), named(reads.locked_rows)
        return write_set

    def too_large(self, rows: int, size: int) -> TransactionTooLarge:
        return too_large(rows, size, self.max_bytes)

    def _dry_run(self, write_set: WriteSet) -> None:
        """Apply a schema entry as every host will, and take it back. Raises what the log would say against it."""
        kept: list[KeptTable] = []
        try:
            with self.internal():
                kept = self.altering.keep()
                self._roll_back_locally()
                apply_result = self.altering.dry_run(write_set, kept, applies_inline=self.log.holds_write_lock)
        finally:
            for table in kept:
                table.close()
        if apply_result.kind is not ApplyStatus.APPLIED:
            raise self._refused(apply_result)

    def apply_result_of(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """Propose an entry. Without a verdict, this raises TransactionNotProposed or TransactionOutcomeUnknown."""
        try:
            apply_result = self._commit_entry(write_set, body)
        except NotProposed:
            raise
        except BaseException:  # the outcome is unknown
            self.keys.used()
            effects.note_final_effect()
            raise
        if apply_result.kind is ApplyStatus.APPLIED:
            self.keys.used()
            effects.note_final_effect()
        return apply_result

    def _refused(self, apply_result: ApplyResult) -> Exception:
        if apply_result.kind not in (ApplyStatus.INTEGRITY, ApplyStatus.REFUSED):
            effects.note_conflict()
        if apply_result.kind is ApplyStatus.UNIQUE_CONFLICT:
            self.keys.collided()
        return conflict(apply_result)

    @abstractmethod
    def _gather(self) -> WriteSet | None:
        """The write set of the open transaction; None: it changed nothing. Raises for what it violates by itself."""

    @abstractmethod
    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """Give the entry to the log, after the local rollback."""

    @abstractmethod
    def _roll_back_locally(self) -> None:
        """Take the changes back from this host's database. The write set lives on."""

    @abstractmethod
    def _abandon(self) -> None:
        """Roll back, release every lock, and be IDLE."""

    @abstractmethod
    def _reset(self) -> None:
        """Forget the transaction that has ended, and be IDLE."""
