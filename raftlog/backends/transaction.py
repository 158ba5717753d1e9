"""The vendor-neutral part of a connection's transaction: its states, and how it is proposed to the log.

The local transaction is never committed. On commit it is rolled back, and its changes are proposed as an entry.
"""

from __future__ import annotations

import enum
import logging
import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from operator import length_hint
from typing import Any, Final

from raftlog.backends.altering import BaseAltering
from raftlog.backends.freshness import Freshness
from raftlog.backends.locking import TransactionWriteLock
from raftlog.client import effects
from raftlog.client.exceptions import (
    DatabaseLocked,
    NotReplicable,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
    WriteLockLost,
    conflict,
    too_large,
)
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.write_lock import lost
from raftlog.exceptions import NotProposed, WriteLockHeld
from raftlog.log_fields import log_fields
from raftlog.runtime import clock
from raftlog.state_machine.commands.context import is_applying, runs_command
from raftlog.state_machine.transactions import fragments
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.row_ids import Key, is_packed, pack
from raftlog.state_machine.transactions.step_builder import StepBuilder
from raftlog.state_machine.transactions.versions import MAX_VERSIONED_ROWS
from raftlog.state_machine.transactions.write_set import (
    FORMAT,
    SNAPSHOT,
    Upkeep,
    WriteSet,
    encode_write_set,
)

logger = logging.getLogger("raftlog.backends")

MAX_ATTEMPTS: Final = 50  # for a single statement in autocommit mode
MAX_PACKED_BYTES: Final = 32 << 20  # of the keys that a transaction has read; enough for 3.7 million


def has_large_values(parameters: Any) -> bool:
    """Return whether a statement's parameters take more than one fragment."""
    return isinstance(parameters, (list, tuple)) and sum(map(length_hint, parameters)) > fragments.FRAGMENT_BYTES


class State(enum.Enum):
    IDLE = "idle"
    # Django has begun a transaction, but nothing has been sent to the database yet.
    BEGUN = "begun"
    # The database has an open transaction, and therefore a snapshot.
    OPEN = "open"
    # SQLite only: the transaction holds the host's write lock, and its changes are being captured.
    WRITING = "writing"
    # SQLite only: it has given the host's write lock back, and redoes its changes before its next statement.
    PAUSED = "paused"
    # Rolled back by raftlog or the database. Every statement raises the reason until the outermost block exits.
    DEAD = "dead"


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


class BaseTransaction(ABC):
    """The open transaction of one raw connection.

    Only the connection's thread changes the attributes, except on SQLite, where the watchdog does too and both hold the
    connection's lock.
    """

    altering: BaseAltering
    applier: Any

    def __init__(self, log: TransactionLog, *, max_bytes: int, snapshot_isolation: bool) -> None:
        self.log = log
        self.cluster = TransactionWriteLock(log, self.lock_timeout)
        self.freshness = Freshness()
        self.max_bytes = max_bytes
        self.snapshot_isolation = snapshot_isolation
        # set_autocommit(False): the next statement begins a transaction. On SQLite, a read does not.
        self.manual = False
        # This connection applies the log, so its transactions are committed rather than proposed. See ApplyPort.
        self.applies = False
        self.state = State.IDLE
        # The applied index that the entry is based on. PostgreSQL sets it in begin() and look(), SQLite at the first
        # write and after a pause. Until then it has the previous transaction's value.
        self.base = 0
        # The bytes by which statements that every host replays have enlarged the database, if _gather() can tell.
        self.growth = 0
        # Why the state is DEAD, or None in any other state.
        self._death: Exception | None = None
        self._upkeep: list[Callable[[], None]] = []  # see when_committed(); _reset() clears it

    @abstractmethod
    def internal(self) -> AbstractContextManager[None]:
        """Return a context manager in which statements are raftlog's own and bypass all checks."""

    @abstractmethod
    def lock_timeout(self) -> float:
        """Return the seconds to wait for another holder of the write lock."""

    @abstractmethod
    def automatic_keys(self, table: str, count: int) -> list[int] | None:
        """Return primary keys for rows that the ORM is about to insert, or None to let the database assign them."""

    @property
    def in_autocommit(self) -> bool:
        """Whether the next statement runs outside a transaction."""
        return self.state is State.IDLE and not self.manual

    # Fresh reads

    def wait_until_fresh(self, *, writes: bool = False) -> None:
        """Call this before a statement chooses its snapshot, without the host's write lock (rule: fresh reads).

        Raises ReadNotConfirmed or, if the statement `writes`, TransactionNotProposed.
        """
        if self.applies or self.log.holds_write_lock or self.freshness.is_recent():
            return
        starts_work = self.freshness.starts_work
        if (held := self.cluster.held) and held.is_fresh and not held.loss:
            self.freshness.confirmed(clock.monotonic())
        else:
            try:
                self._wait_for_confirmation()
            except ReadNotConfirmed as error:
                if writes:
                    raise TransactionNotProposed(f"nothing was done: {error}") from error
                raise
        if starts_work:
            self.read_ahead()

    def _wait_for_confirmation(self) -> None:
        self.freshness.wait(self.log)

    def read_ahead(self) -> None:  # noqa: B027
        """Fetch the rest of every open result that would keep the next statement on an old snapshot."""

    # Aborted transactions

    def raise_if_dead(self) -> None:
        if self._death is not None:
            effects.note_error(self._death)
            raise type(self._death)(*self._death.args)

    def die(self, death: Exception) -> None:
        """Roll back now, and make every statement raise `death` until the outermost block exits."""
        self._abandon()
        self.state = State.DEAD
        self._death = death

    def _end_dead(self) -> None:
        death = self._death
        self._reset()
        if death is not None:
            effects.note_error(death)
            raise death

    # Statements in autocommit mode

    def alone(self, run: Callable[[], None], parameters: Any = ()) -> None:
        """Run a statement in a transaction of its own, and retry it if it conflicts."""
        is_hot = has_large_values(parameters)  # those are costly to repeat
        with effects.own_retries():
            for attempt in range(1, MAX_ATTEMPTS + 1):
                try:
                    self._run_alone(run, attempt + is_hot)
                    return
                except TransactionConflict:
                    if attempt == MAX_ATTEMPTS or not self._may_try_again(attempt):
                        raise

    @abstractmethod
    def _run_alone(self, run: Callable[[], None], attempt: int) -> None:
        """Begin, run and commit. From the second attempt on, the statement takes a lock."""

    def _may_try_again(self, attempt: int) -> bool:
        """Return whether to retry after a conflict. This may wait, so that the transactions do not collide again."""
        return True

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
        if self.cluster.is_settled or self.cluster.has_schema_lock or self.applies:
            yield
            return
        self.cluster.lock_schema()
        try:
            yield
        finally:
            self.cluster.unlock_schema()

    def _begin_schema_change(self) -> None:
        if not self.applies:
            self.cluster.take(is_schema_lock=True)

    def lock_schema(self) -> None:
        """Take the cluster's write lock for a schema editor."""
        if not self.applies:
            self.cluster.lock_schema()

    def unlock_schema(self) -> None:
        self.cluster.unlock_schema()

    # Statistics (rule: upkeep)

    def when_committed(self, upkeep: Callable[[], None]) -> None:
        """Call `upkeep` now or, inside a transaction, once that has committed."""
        if self.state is State.IDLE:
            upkeep()
        else:
            self._upkeep.append(upkeep)

    @contextmanager
    def committing(self) -> Iterator[None]:
        """Wrap a commit. A failure of the upkeep after it must not make the transaction look failed."""
        due = list(self._upkeep)
        yield
        for upkeep in due:
            try:
                upkeep()
            except Exception as error:  # noqa: BLE001  (of any driver)
                text = "a transaction has committed, but its ANALYZE then failed: %s. Run that again"
                logger.warning(text, error, extra=log_fields("upkeep_failed", reason=str(error)))

    def propose_upkeep(self, step: Upkeep) -> None:
        """Outside a transaction, send a step that changes no rows. It has no base, so it never conflicts."""
        write_set = WriteSet(FORMAT, 0, 0, [], [step], [], [])
        try:
            apply_result = self.apply_result_of(write_set, encode_write_set(write_set))
        finally:
            self._abandon()
        if apply_result.kind is not ApplyStatus.APPLIED:
            raise self._refused(apply_result)

    # Commit and rollback

    def check_end(self, *, has_changes: bool = False) -> None:
        """Refuse a COMMIT or ROLLBACK during apply: it would split a command's batch, or commit a hook's rows."""
        if self.applies and (is_applying() if has_changes else runs_command()):
            raise NotReplicable(
                "COMMIT and ROLLBACK are not allowed while the log is applied, because hosts would diverge; make "
                "changes inside the command, without ending the transaction"
            )

    def rollback(self) -> None:
        self._abandon()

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
        write_set = self._gather()
        if write_set is not None and write_set.is_schema:
            self._dry_run(write_set)
        return write_set

    def _send(self, write_set: WriteSet) -> ApplyResult:
        """Propose the write set as one entry or, if it is large, in fragments (rule: fragments)."""
        body = fragments.encode_rest(write_set)
        in_parts = write_set.steps.size if isinstance(write_set.steps, fragments.Parts) else 0
        size = len(body) + in_parts
        if size > self.max_bytes:
            raise too_large(size, self.max_bytes, (name for name, _ in write_set.tables))
        if max(size, self.growth) > fragments.FRAGMENT_BYTES:
            # The fragments are stored in the database before the rows are, and the rows pass through its WAL.
            self._require_space(size, size + 2 * max(size, self.growth))
        if not in_parts and size <= fragments.FRAGMENT_BYTES:
            return self.apply_result_of(write_set, body)
        stream = os.urandom(16)
        try:
            for entry in fragments.cut(write_set, body, stream):
                if not entry.is_fragment:
                    return self.apply_result_of(entry, encode_write_set(entry))
                self._commit_entry(entry, encode_write_set(entry))
        except (DatabaseLocked, WriteLockLost):
            self._discard(stream)
            raise
        raise AssertionError("the fragments have no entry that commits them: this is a bug in raftlog")

    def _require_space(self, log: int, database: int) -> None:
        self.log.require_space(log, database)

    def _discard(self, stream: bytes) -> None:
        """Have the fragments deleted now. After any other failure the log may be out of reach, and they expire."""
        entry = fragments.discard(stream)
        with suppress(TransactionNotProposed):
            self._commit_entry(entry, encode_write_set(entry))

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
            unread, kept = self.altering.settle()
            self._roll_back_locally()
            apply_result = self.altering.dry_run(write_set, unread, kept, applies_inline=self.log.holds_write_lock)
        if apply_result.kind is not ApplyStatus.APPLIED:
            raise self._refused(apply_result)

    def apply_result_of(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """Propose an entry and return its result. Raises TransactionNotProposed or TransactionOutcomeUnknown."""
        while True:
            try:
                apply_result = self._commit_entry(write_set, body)
                break
            except WriteLockHeld as refusal:
                holder = str(refusal)
            except NotProposed:
                raise
            except BaseException:  # the outcome is unknown
                effects.note_final_effect()
                raise
            self._queue_to_commit(holder)
        if apply_result.kind is ApplyStatus.APPLIED:
            effects.note_final_effect()
        return apply_result

    def _queue_to_commit(self, holder: str) -> None:
        self.cluster.take_to_commit(holder)

    def _refused(self, apply_result: ApplyResult) -> Exception:
        if apply_result.kind not in (ApplyStatus.INTEGRITY, ApplyStatus.REFUSED):
            effects.note_conflict()
            if self.cluster.rules_out_conflicts:
                return lost(apply_result.reason)
        return conflict(apply_result)

    @abstractmethod
    def _gather(self) -> WriteSet | None:
        """Return the write set, or None if nothing changed. Raises if the transaction itself violates a constraint."""

    @abstractmethod
    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """Propose the entry. The local transaction has already been rolled back."""

    @abstractmethod
    def _roll_back_locally(self) -> None:
        """Roll back the changes in this host's database. The write set is unaffected."""

    @abstractmethod
    def _abandon(self) -> None:
        """Roll back, release every lock, and return to IDLE."""

    @abstractmethod
    def _reset(self) -> None:
        """Clear the state of the finished transaction, and return to IDLE."""
