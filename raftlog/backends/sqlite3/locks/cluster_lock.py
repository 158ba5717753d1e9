"""Decides when a connection's transaction takes the cluster's write lock (rules: retries, cluster's write lock).

A transaction runs *optimistically*, without the lock, only if raftlog would retry the transaction after a conflict: a
single statement, or a request or function that has not committed anything yet. Every other transaction takes the lock,
and so does a retry.

The lock is taken when SQLite would take its own write lock: at BEGIN IMMEDIATE, or at the first write. A retry
takes the lock earlier, before reading, so that the retry cannot conflict again. A schema change holds the lock across
any number of transactions, in which case the lock is called the *schema lock*. PostgreSQL uses the locks of the
primary's server instead.
"""

from collections.abc import Callable
from typing import Final

from raftlog.client import effects
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.write_lock import HeldWriteLock, lost
from raftlog.utils import forks

SCHEMA_LOCK_TIMEOUT: Final = 60.0  # seconds that a schema change waits at least, since another host may be migrating


class TransactionWriteLock:
    """The cluster's write lock as used by one connection. Not thread-safe.

    The methods that take the lock raise DatabaseLocked or TransactionNotProposed. The host's write lock must not be
    held, because the cluster's is granted only once this host has applied the log.

    Args:
        timeout: Returns the seconds to wait for other holders.
    """

    def __init__(self, log: TransactionLog, timeout: Callable[[], float]) -> None:
        self._log = log
        self._timeout = timeout
        # The locks of the open transaction and of an open schema editor. If another connection of this process holds
        # the schema lock, that covers this connection too. Taking the lock then succeeds, but leaves these None.
        self._transaction_lock: HeldWriteLock | None = None
        self._schema_lock: HeldWriteLock | None = None
        # Whether each of those locks has been taken, even if it is None for that reason.
        self._has_transaction_lock = False
        self.has_schema_lock = False
        self._is_only_for_commit = False  # whether the transaction wrote without the lock, and took the lock to commit
        # The lock is granted through the log, so the connection that applies the log must never wait for the lock.
        self.is_exempt = False

    @property
    def held(self) -> HeldWriteLock | None:
        return self._transaction_lock or self._schema_lock

    @property
    def loss(self) -> str:
        """Why the lock has been lost, or ""."""
        held = self.held
        return held.loss if held is not None else ""

    @property
    def is_needed(self) -> bool:
        """Whether this connection uses the lock. The one that applies the log does not, nor does a test database."""
        return not self.is_exempt

    @property
    def is_optimistic(self) -> bool:
        """Whether the transaction runs without the lock, so that a write on another host can make it conflict."""
        return not (self._has_transaction_lock or self.has_schema_lock) and self.is_needed

    @property
    def rules_out_conflicts(self) -> bool:
        """Whether the transaction took the lock to write, in which case it can conflict only by losing the lock."""
        return self._transaction_lock is not None and not self._is_only_for_commit

    def before_write(self, statement_attempt: int) -> None:
        """Take the lock for the transaction's first write, unless this is a first attempt that would be retried.

        Args:
            statement_attempt: The number of the attempt at a statement in autocommit mode, from 1. Otherwise 0.
        """
        work = effects.current()
        work_attempt = work.attempt if work is not None and work.can_retry else 0
        attempt = max(work_attempt, statement_attempt)  # 0 if nothing would retry the write after a conflict
        if attempt != 1:
            self.take()

    def take(self, *, is_schema_lock: bool = False) -> None:
        """Take the lock until the transaction ends.

        A schema statement inside a transaction passes `is_schema_lock`. Unlike the lock of lock_schema(), that one also
        ends with the transaction, and does not set `has_schema_lock`.
        """
        if self.is_optimistic:
            self._transaction_lock = self._take(is_schema_lock=is_schema_lock)
            self._has_transaction_lock = True

    def take_to_commit(self, holder: str) -> None:
        """Queue for the lock after the leader has refused the transaction's entry, because `holder` has the lock.

        Raises WriteLockLost if this connection had already taken the lock.
        """
        if self._has_transaction_lock or self.has_schema_lock:
            raise lost(holder)
        self._transaction_lock = self._take(is_schema_lock=False)
        self._has_transaction_lock = True
        self._is_only_for_commit = True

    def _take(self, *, is_schema_lock: bool) -> HeldWriteLock | None:
        timeout = max(self._timeout(), SCHEMA_LOCK_TIMEOUT if is_schema_lock else 0.0)
        with forks.using_node:
            held = self._log.take_write_lock(self, timeout, is_schema_lock=is_schema_lock)
            if held is not None:
                # A thread renews the lock, and uWSGI's master stops its threads when the master is not using the node.
                # So the node counts as in use until _release().
                forks.using_node.__enter__()
        return held

    def check(self) -> None:
        """Raise WriteLockLost if the lock has been lost."""
        if (held := self.held) is not None:
            held.check()

    def release(self) -> None:
        """Release the lock at the end of the transaction."""
        held, self._transaction_lock = self._transaction_lock, None
        self._has_transaction_lock = False
        self._is_only_for_commit = False
        _release(held)

    def lock_schema(self) -> None:
        """Take the schema lock until unlock_schema()."""
        if self.is_optimistic:
            self._schema_lock = self._take(is_schema_lock=True)
            self.has_schema_lock = True

    def unlock_schema(self) -> None:
        held, self._schema_lock = self._schema_lock, None
        self.has_schema_lock = False
        _release(held)


class NoClusterLock(TransactionWriteLock):
    """The lock of a test database. This lock is never taken, because the host's write lock orders all writers."""

    @property
    def is_needed(self) -> bool:
        return False


def _release(held: HeldWriteLock | None) -> None:
    if held is not None:
        try:
            held.release()
        finally:
            forks.using_node.__exit__()
