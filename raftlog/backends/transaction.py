"""The vendor-neutral part of a connection's transaction: its states, and how it is proposed to the log."""

import enum
import logging
import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress

from raftlog.apply.transactions import fragments
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.apply.transactions.write_set import Upkeep, WriteSet, encode_write_set
from raftlog.client import effects, freshness
from raftlog.client.actor import current_actor
from raftlog.client.freshness import Freshness, ReadTables
from raftlog.client.holds import open_transaction
from raftlog.client.open_work import OpenWork
from raftlog.client.rejections import conflict, too_large
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.waits import count_conflict
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.database import (
    DatabaseLocked,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
    WriteLockLost,
)
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.backends")


class State(enum.Enum):
    IDLE = "idle"
    # Django has begun a transaction, but nothing has been sent to the database yet.
    BEGUN = "begun"
    # The database has an open transaction, and therefore a snapshot.
    OPEN = "open"
    # SQLite only: the transaction holds the host's write lock, and its changes are being captured.
    WRITING = "writing"
    # SQLite only: the transaction has released the host's write lock, and redoes its changes on resuming.
    PAUSED = "paused"
    # Rolled back by raftlog or the database. Every statement raises the reason until the outermost block exits.
    DEAD = "dead"


class BaseTransaction(ABC):
    """The open transaction of one raw connection, which belongs to that connection's thread."""

    def __init__(self, log: TransactionLog, *, max_bytes: int) -> None:
        self.log = log
        # Whether the next statement is the first of a request, task or transaction. Any result that is still open is
        # then fetched first, because that result would keep the statement on an old snapshot.
        self.starts_work = True
        self.max_bytes = max_bytes
        # Whether set_autocommit(False) is in effect, so that a statement begins a transaction (on SQLite, not a read).
        self.manual = False
        # Called before changes are proposed. It refuses them by raising an error.
        self.before_send: Callable[[], None] = lambda: None
        # Called before a statement that may write although no execute wrapper can tell: COPY, or a function's query.
        self.before_unseen_write: Callable[[], None] = lambda: None
        self.state = State.IDLE
        # The bytes by which statements that every host replays have enlarged the database, if the backend can tell.
        self.growth = 0
        # Why the state is DEAD, or None in any other state.
        self._fatal_error: Exception | None = None
        self._upkeep: list[Callable[[], None]] = []  # see when_committed(); _abandon() clears this
        self._open_work: OpenWork | None = None

    @abstractmethod
    def internal(self) -> AbstractContextManager[None]:
        """Return a context manager in which statements are raftlog's own and bypass all checks."""

    @property
    def in_autocommit(self) -> bool:
        """Whether the next statement runs outside a transaction."""
        return self.state is State.IDLE and not self.manual

    # A node that is asked to stop waits for an application's transaction (rule: graceful shutdown)

    def _delay_shutdown(self) -> None:
        """Register the transaction as open work, for which a stopping node waits.

        Call this before the transaction takes any lock, because it waits while the node holds back new work.
        """
        if self._open_work is None and not self.log.is_inline:
            self._open_work = open_transaction()

    def _allow_shutdown(self) -> None:
        work, self._open_work = self._open_work, None
        if work is not None:
            work.end()

    # Fresh reads

    def wait_until_fresh(self, read_tables: ReadTables = freshness.all_tables, *, writes: bool = False) -> Freshness:
        """Wait until this host's database is fresh enough for a statement, and return which tables are fresh.

        Call this before the statement chooses its snapshot, without the host's write lock (rule: fresh reads). Raises
        ReadNotConfirmed or, if the statement `writes`, TransactionNotProposed.
        """
        if self.starts_work and not freshness.allowed_staleness():
            self.starts_work = False
            self.read_ahead()
        known = Freshness.ALL_TABLES if self._is_fresh_by_lock() else freshness.check(self.log, read_tables)
        if known is not Freshness.UNKNOWN:
            return known
        try:
            self._wait_for_confirmation()
        except ReadNotConfirmed as error:
            if writes:
                raise TransactionNotProposed(f"nothing was done: {error}") from error
            raise
        return Freshness.ALL_TABLES

    def _is_fresh_by_lock(self) -> bool:
        """Return whether the connection holds a lock that guarantees that this host has applied every commit."""
        return False

    def _wait_for_confirmation(self) -> None:
        freshness.wait(self.log)

    def read_ahead(self) -> None:  # noqa: B027
        """Fetch the rest of every open result that would keep the next statement on an old snapshot."""

    # Aborted transactions

    def raise_if_dead(self) -> None:
        if self._fatal_error is not None:
            effects.note_error(self._fatal_error)
            raise type(self._fatal_error)(*self._fatal_error.args)

    def has_conflicted(self) -> bool:
        return isinstance(self._fatal_error, TransactionConflict)

    def die(self, fatal_error: Exception) -> None:
        """Roll back now, and make every statement raise `fatal_error` until the outermost block exits."""
        self._abandon()
        self.state = State.DEAD
        self._fatal_error = fatal_error

    def _end_dead(self) -> None:
        """End an aborted transaction that the application tries to commit, and raise the reason for the abort."""
        fatal_error = self._fatal_error
        self._abandon()
        if fatal_error is not None:
            effects.note_error(fatal_error)
            raise fatal_error

    # Statistics (rule: upkeep)

    def when_committed(self, upkeep: Callable[[], None]) -> None:
        """Call `upkeep` now or, inside a transaction, once that has committed."""
        if self.state is State.IDLE:
            upkeep()
        else:
            self._upkeep.append(upkeep)

    @contextmanager
    def committing(self) -> Iterator[None]:
        """Wrap a commit, and then call the functions passed to when_committed().

        Their errors are only logged, because the application would otherwise assume that the commit has failed.
        """
        due = list(self._upkeep)
        yield
        for upkeep in due:
            try:
                upkeep()
            except Exception as error:  # noqa: BLE001  (of any driver)
                text = "a transaction has committed, but its ANALYZE then failed: %s. Run that again"
                logger.warning(text, error, extra=log_fields("upkeep_failed", reason=str(error)))

    def propose_upkeep(self, step: Upkeep) -> None:
        """Propose a step that changes no rows, as an entry of its own.

        Call this outside a transaction. The step has no base, so it never conflicts.
        """
        write_set = WriteSet.of_steps([step])
        try:
            apply_result = self.apply_result_of(write_set, encode_write_set(write_set))
        finally:
            self._abandon()
        if apply_result.kind is not ApplyStatus.APPLIED:
            raise self._refused(apply_result)

    # Commit and rollback

    def rollback(self) -> None:
        self._abandon()

    def _send(self, write_set: WriteSet) -> ApplyResult:
        """Propose the write set as one entry or, if it is large, in fragments (rule: fragments)."""
        self.before_send()
        if write_set.group is None:
            write_set.actor = current_actor()
        body = fragments.encode_rest(write_set)
        # The steps of a large transaction have already been encoded in parts, and are not in `body`.
        parts_bytes = write_set.steps.size if isinstance(write_set.steps, fragments.Parts) else 0
        size = len(body) + parts_bytes
        if size > self.max_bytes:
            raise too_large(size, self.max_bytes, (name for name, _ in write_set.tables))
        if max(size, self.growth) > fragments.FRAGMENT_BYTES:
            # The fragments are stored in the database before the rows are, and the rows pass through the database's
            # WAL.
            self._require_space(log=size, database=size + 2 * max(size, self.growth))
        if not parts_bytes and size <= fragments.FRAGMENT_BYTES:
            return self.apply_result_of(write_set, body)
        stream = os.urandom(16)  # identifies the fragments of this transaction
        try:
            for entry in fragments.cut(write_set, body, stream):
                if not entry.is_fragment:
                    return self.apply_result_of(entry, encode_write_set(entry))
                self._commit_entry(entry, encode_write_set(entry))
        except DatabaseLocked, WriteLockLost:
            self._discard(stream)
            raise
        raise AssertionError("the fragments have no entry that commits them: this is a bug in raftlog")

    def _require_space(self, log: int, database: int) -> None:
        self.log.require_space(log, database)

    def _discard(self, stream: bytes) -> None:
        """Propose to delete the fragments of a transaction that did not get the write lock, or has lost the lock.

        After other failures the log may be unreachable, so the fragments are left to expire.
        """
        entry = fragments.discard(stream)
        with suppress(TransactionNotProposed):
            self._commit_entry(entry, encode_write_set(entry))

    def apply_result_of(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """Propose an entry and return its result. Raises TransactionNotProposed or TransactionOutcomeUnknown."""
        try:
            apply_result = self._commit_entry(write_set, body)
        except NotInLog:
            raise
        except BaseException:  # the outcome is unknown
            effects.note_final_effect()
            raise
        if apply_result.kind is ApplyStatus.APPLIED:
            effects.note_final_effect()
        return apply_result

    def _refused(self, apply_result: ApplyResult) -> Exception:
        """Return the error for an entry that was not applied, and count a conflict."""
        if apply_result.kind not in (ApplyStatus.INTEGRITY, ApplyStatus.REFUSED):
            count_conflict(apply_result.tables)
            effects.note_conflict()
        return conflict(apply_result)

    @abstractmethod
    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """Propose the entry. The last one of a transaction commits the transaction."""

    @abstractmethod
    def _abandon(self) -> None:
        """Roll back, release every lock, and return to IDLE."""
