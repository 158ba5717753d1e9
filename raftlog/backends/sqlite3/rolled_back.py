"""SQLite's transactions are never committed locally (rules: certification, cluster's write lock).

On commit, the transaction is rolled back, and its changes are proposed as an entry together with what it has read.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from operator import length_hint
from typing import Any, Final

from raftlog.backends.sqlite3.locks.cluster_lock import TransactionWriteLock
from raftlog.backends.sqlite3.schema.base_altering import BaseAltering
from raftlog.backends.transaction import BaseTransaction
from raftlog.client import effects
from raftlog.client.exceptions import (
    TransactionConflict,
)
from raftlog.client.retry import retry
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.write_lock import lost
from raftlog.state_machine.transactions import fragments
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.row_ids import Key, is_packed, pack
from raftlog.state_machine.transactions.step_builder import StepBuilder
from raftlog.state_machine.transactions.versions import MAX_VERSIONED_ROWS
from raftlog.state_machine.transactions.write_set import (
    FORMAT,
    SNAPSHOT,
    WriteSet,
)

MAX_ATTEMPTS: Final = 50  # for a single statement in autocommit mode
MAX_PACKED_BYTES: Final = 32 << 20  # of the keys that a transaction has read; enough for 3.7 million


def has_large_values(parameters: Any) -> bool:
    """Return whether a statement's parameters take more than one fragment."""
    return isinstance(parameters, (list, tuple)) and sum(map(length_hint, parameters)) > fragments.FRAGMENT_BYTES


@dataclass
class Reads:
    """What a transaction has read. `rows` maps (table, key) to the table's schema."""

    tables: set[str] = field(default_factory=set)
    rows: dict[tuple[str, tuple[Any, ...]], Any] = field(default_factory=dict)
    # The subset that SELECT … FOR UPDATE has locked.
    locked_tables: set[str] = field(default_factory=set)
    locked_rows: dict[tuple[str, tuple[Any, ...]], Any] = field(default_factory=dict)
    packed: int = 0  # how many of `rows` stand for many keys
    packed_bytes: int = 0

    def lock(self, tables: set[str], rows: Mapping[tuple[str, tuple[Any, ...]], Any]) -> None:
        """Record a locking read. `tables` are locked whole, because it did not find their rows by primary key."""
        self.tables |= tables  # another transaction's lock on a row does not change the versions of the row's lookups
        self.locked_tables |= tables
        self.locked_rows.update((row, table_schema) for row, table_schema in rows.items() if row[0] not in tables)

    def bound_memory(self) -> None:
        """Pack the keys if there are many. Once the packed ones are too large, whole tables count as read instead."""
        if len(self.locked_rows) > MAX_VERSIONED_ROWS:
            self.locked_tables.update(name for name, _ in self.locked_rows)
            self.locked_rows.clear()
        if len(self.rows) - self.packed <= MAX_VERSIONED_ROWS:
            return
        loose: dict[str, tuple[Any, list[Key]]] = {}
        for name, key in [row for row in self.rows if not is_packed(row[1])]:
            loose.setdefault(name, (self.rows.pop((name, key)), []))[1].append(key)
        for name, (table_schema, keys) in loose.items():
            if self.packed_bytes > MAX_PACKED_BYTES:
                self.tables.add(name)
            elif name not in self.tables:
                self.rows[name, (key := pack(keys))] = table_schema
                self.packed_bytes += len(key[1])
        self.packed = len(self.rows)


class RolledBackTransaction(BaseTransaction):
    """The watchdog changes the attributes too. Both threads hold the connection's lock for that."""

    altering: BaseAltering

    def __init__(self, log: TransactionLog, *, max_bytes: int, snapshot_isolation: bool) -> None:
        super().__init__(log, max_bytes=max_bytes)
        self.cluster = TransactionWriteLock(log, self.lock_timeout)
        self.snapshot_isolation = snapshot_isolation
        # The applied index that the entry is based on. It is set at the first write and after a pause. Until then it
        # has the previous transaction's value.
        self.base = 0

    def _is_fresh_anyway(self) -> bool:
        return (held := self.cluster.held) is not None and held.is_fresh and not held.loss

    @abstractmethod
    def lock_timeout(self) -> float:
        """Return the seconds to wait for another holder of the write lock."""

    @abstractmethod
    def automatic_keys(self, table: str, count: int) -> list[int] | None:
        """Return primary keys for rows that the ORM is about to insert, or None to let the database assign them."""

    def alone(self, run: Callable[[], None], parameters: Any = ()) -> None:
        """Run a statement in a transaction of its own, and retry it if it conflicts."""
        is_hot = has_large_values(parameters)  # those are costly to repeat
        with effects.own_retries():
            retry(lambda attempt: self._run_alone(run, attempt + is_hot), self._may_try_again)

    @abstractmethod
    def _run_alone(self, run: Callable[[], None], attempt: int) -> None:
        """Begin, run and commit. From the second attempt on, the statement takes a lock."""

    def _may_try_again(self, attempt: int, conflict: TransactionConflict) -> bool:
        return attempt < MAX_ATTEMPTS

    def replay_in_entry(self, run: Callable[[], None]) -> None:
        """Run a statement that is replicated as SQL, which requires an exclusive lock (rule: schema entries)."""
        if not self.in_autocommit:
            self._begin_schema_change()
            run()
        else:
            with self.changing_schema():
                self.alone(run)

    @contextmanager
    def changing_schema(self) -> Iterator[None]:
        """Hold the schema lock outside a transaction, unless a schema editor already does."""
        if self.cluster.is_requested or self.cluster.has_schema_lock:
            yield
            return
        self.cluster.lock_schema()
        try:
            yield
        finally:
            self.cluster.unlock_schema()

    def _begin_schema_change(self) -> None:
        self.cluster.take(is_schema_lock=True)

    def lock_schema(self) -> None:
        """Take the cluster's write lock for a schema editor."""
        self.cluster.lock_schema()

    def unlock_schema(self) -> None:
        self.cluster.unlock_schema()

    def _commit_changes(self) -> None:
        """Commit through the log if anything changed. Raises an error unless the entry is applied."""
        try:
            write_set = self._make_entry()
            self._roll_back_locally()
            if write_set is not None and (apply_result := self._send(write_set)).kind is not ApplyStatus.APPLIED:
                raise self._refused(apply_result)
        finally:
            self._abandon()

    def _make_entry(self) -> WriteSet | None:
        write_set = self._collect()
        if write_set is not None and write_set.is_schema:
            self._dry_run(write_set)
        return write_set

    def write_set(self, builder: StepBuilder, reads: Reads, flags: int = 0) -> WriteSet:
        def named(rows: Mapping[tuple[str, tuple[Any, ...]], Any]) -> list[list[Any]]:
            return [[builder.table_of(table_schema), *key] for (_, key), table_schema in rows.items()]

        rows = named(reads.rows)
        flags |= builder.flags | (SNAPSHOT if self.snapshot_isolation else 0)
        tables = sorted(reads.tables | builder.read_tables)
        write_set = WriteSet(FORMAT, self.base, flags, builder.tables, builder.all_steps(), tables, rows)
        if self.snapshot_isolation:
            write_set.locked_tables, write_set.locked_rows = sorted(reads.locked_tables), named(reads.locked_rows)
        return write_set

    def _dry_run(self, write_set: WriteSet) -> None:
        """Apply a schema entry as every host will, then roll it back. Raises the error that the log would cause."""
        with self.internal():
            unread, kept = self.altering.classify()
            self._roll_back_locally()
            apply_result = self.altering.dry_run(write_set, unread, kept, applies_inline=self.log.holds_write_lock)
        if apply_result.kind is not ApplyStatus.APPLIED:
            raise self._refused(apply_result)

    def _queue_to_commit(self, holder: str) -> None:
        self.cluster.take_to_commit(holder)

    @abstractmethod
    def _collect(self) -> WriteSet | None:
        """Return the write set, or None if nothing changed. Raises if the transaction itself violates a constraint."""

    @abstractmethod
    def _roll_back_locally(self) -> None:
        """Roll back the changes in this host's database. The write set is unaffected."""

    def _refused(self, apply_result: ApplyResult) -> Exception:
        error = super()._refused(apply_result)
        is_conflict = apply_result.kind not in (ApplyStatus.INTEGRITY, ApplyStatus.REFUSED)
        return lost(apply_result.reason) if is_conflict and self.cluster.rules_out_conflicts else error
