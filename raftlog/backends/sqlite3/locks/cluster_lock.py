"""Decides when a connection's transaction takes the cluster's write lock (rules: retries, cluster's write lock).

A transaction runs *optimistically*, without the lock, only if raftlog would retry it after a conflict: a single
statement, or a request or function that has not committed anything yet. Every other transaction takes the lock, and so
does a retry.

The lock stands for SQLite's own, and is taken at the same moments. The exception is the transaction that conflicted,
whose retry takes it before it reads. A schema change holds it across any number of transactions. This is called the
schema lock. PostgreSQL uses the locks of the primary's server instead.
"""

from __future__ import annotations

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
    held.

    Args:
        timeout: Returns the seconds to wait for other holders.
    """

    def __init__(self, log: TransactionLog, timeout: Callable[[], float]) -> None:
        self._log = log
        self._timeout = timeout
        # The lock of the open transaction, and that of an open schema editor.
        self._own: HeldWriteLock | None = None
        self._schema_lock: HeldWriteLock | None = None
        # Whether the transaction has asked for the lock, and whether a schema change has. The log may have needed none.
        self._was_asked = self.has_schema_lock = False
        self._was_late = False  # whether the transaction took the lock only to commit
        # The lock is granted through the log, so the connection that applies the log must never wait for it.
        self.is_exempt = False

    @property
    def held(self) -> HeldWriteLock | None:
        return self._own or self._schema_lock

    @property
    def is_requested(self) -> bool:
        """Whether take() would do nothing, because the lock was already requested or is not needed."""
        return self._was_asked or self.has_schema_lock or self.is_exempt or self._log.is_inline

    def before_write(self, *, attempt: int) -> None:
        """Called before the first write.

        Args:
            attempt: The attempt number of an autocommit statement, which the backend retries; otherwise 0.
        """
        work = effects.current()
        is_wanted = work.attempt > 1 if work and work.can_retry else not attempt
        if is_wanted or attempt > 1:
            self.take()

    def take(self, *, is_schema_lock: bool = False) -> None:
        """Take the lock until the transaction ends."""
        if self.is_requested:
            return
        self._own = self._take(is_schema_lock=is_schema_lock)
        self._was_asked = True

    def take_to_commit(self, holder: str) -> None:
        """Queue for the lock, because the leader has refused the transaction's entry in favour of `holder`."""
        if self._was_asked or self.has_schema_lock:
            raise lost(holder)
        self._own, self._was_asked, self._was_late = self._take(is_schema_lock=False), True, True

    @property
    def rules_out_conflicts(self) -> bool:
        """Whether the transaction has written under the lock, so that a conflict means that it has lost the lock."""
        return self._own is not None and not self._was_late

    def _take(self, *, is_schema_lock: bool) -> HeldWriteLock | None:
        timeout = max(self._timeout(), SCHEMA_LOCK_TIMEOUT if is_schema_lock else 0.0)
        return acquire_lock(lambda: self._log.take_write_lock(self, timeout, is_schema_lock=is_schema_lock))

    def check(self) -> None:
        """Raise WriteLockLost if the lock has been lost."""
        if (held := self.held) is not None:
            held.check()

    def release(self) -> None:
        """Release the lock at the end of the transaction."""
        held, self._own = self._own, None
        self._was_asked = self._was_late = False
        release_lock(held)

    def lock_schema(self) -> None:
        """Take the schema lock until unlock_schema()."""
        if not self.is_requested:
            self._schema_lock = self._take(is_schema_lock=True)
            self.has_schema_lock = True

    def unlock_schema(self) -> None:
        held, self._schema_lock, self.has_schema_lock = self._schema_lock, None, False
        release_lock(held)


def acquire_lock(request: Callable[[], HeldWriteLock | None]) -> HeldWriteLock | None:
    """A lock counts as a use of the node until release_lock(), because uWSGI's master stops its threads when idle."""
    with forks.using_node:
        if (held := request()) is not None:
            forks.using_node.__enter__()
    return held


def release_lock(held: HeldWriteLock | None) -> None:
    if held is not None:
        try:
            held.release()
        finally:
            forks.using_node.__exit__()
