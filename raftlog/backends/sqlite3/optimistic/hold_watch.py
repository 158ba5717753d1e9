"""Pauses or aborts a transaction that keeps its host from applying the log (rule: host's write lock).

An optimistic transaction is paused once it passes a limit of hold_limit.py. An idle one later continues
optimistically, and a slow one takes the cluster's write lock. A transaction is aborted instead if one of its statements
had to be interrupted, or if the transaction has lost the cluster's write lock. A transaction that holds the cluster's
write lock has no limit.
"""

import weakref
from collections.abc import Callable

from raftlog.backends.sqlite3.connection.raw import Connection
from raftlog.backends.sqlite3.locks.cluster_lock import TransactionWriteLock
from raftlog.backends.sqlite3.locks.watchdog import watchdog
from raftlog.backends.sqlite3.locks.write_lock import WriteLock
from raftlog.backends.sqlite3.optimistic.hold_limit import HoldLimit
from raftlog.client import effects
from raftlog.client.rejections import retry_error
from raftlog.client.write_lock import lost
from raftlog.exceptions.database import TransactionConflict


class HoldWatch:
    """Watches the writing transactions of one connection. Callers hold the connection's lock.

    Args:
        pause: Pauses the open transaction.
        abort: Aborts the transaction with this error, unless it has already ended.
    """

    def __init__(
        self,
        connection: Connection,
        cluster_lock: TransactionWriteLock,
        *,
        pause: Callable[[], None],
        abort: Callable[[Exception], None],
    ) -> None:
        self._connection = connection
        self._cluster_lock = cluster_lock
        self._pause = pause
        self._abort = abort
        # The limit of the last writing transaction. None before the first, and once an interrupt has been reported.
        self._limit: HoldLimit | None = None

    def start(self, write_lock: WriteLock) -> None:
        """Start watching a transaction that has taken the host's write lock."""
        connection = self._connection
        self._limit = HoldLimit(connection.lock, connection.interrupt, self._is_exempt, self._release_host)
        # The limit refers to the connection. A strong reference from the watchdog would keep the connection alive, with
        # its write lock, after the connection's thread has dropped the connection unclosed.
        reference = weakref.ref(self._limit)

        def check() -> float | None:
            limit = reference()
            return None if limit is None else limit.check()

        watchdog.watch(write_lock, self._limit.first_check(), check)

    def stop(self) -> None:
        """Stop watching the transaction. Call this before it is rolled back."""
        if self._limit is None:
            return
        self._limit.end()
        if self._limit.has_interrupted:
            # After an interrupt, SQLite also interrupts every new statement until all open ones have ended.
            for cursor in self._connection.application_cursors():
                cursor.fail_fetches(self._interruption())

    def before_statement(self) -> None:
        """Pause the transaction if it has held the lock for too long."""
        if self._limit is not None:
            self._limit.before_statement()

    def allow_idling(self, seconds: float) -> None:
        if self._limit is not None:
            self._limit.allow_idling(seconds)

    @property
    def is_slow(self) -> bool:
        """Whether the transaction was paused while busy, and so would only be paused again."""
        return self._limit is not None and bool(self._limit.exceeded_at)

    def raise_if_interrupted(self, error: BaseException) -> None:
        """Raise TransactionConflict if `error` is an interrupt from the watchdog."""
        is_interrupt = getattr(error, "sqlite_errorname", "") == "SQLITE_INTERRUPT"
        if not is_interrupt or self._limit is None or not self._limit.has_interrupted:
            return
        interruption = self._interruption()
        self._abort(interruption)
        self._limit = None
        effects.note_conflict()
        raise interruption from error

    def _is_exempt(self) -> bool:
        return not self._cluster_lock.is_optimistic and not self._cluster_lock.loss

    def _release_host(self) -> None:
        """Release the host's write lock, by pausing the transaction if possible and otherwise by aborting it."""
        assert self._limit is not None
        if not self._cluster_lock.is_optimistic or self._limit.has_interrupted:
            self._abort(self._interruption())
            return
        try:
            self._pause()
        except Exception as error:  # noqa: BLE001  (or the watchdog's thread, which all connections share, would end)
            self._abort(retry_error(f"it could not be paused ({type(error).__name__}: {error})"))

    def _interruption(self) -> TransactionConflict:
        if loss := self._cluster_lock.loss:
            return lost(loss)
        return retry_error("a long statement without the cluster's write lock kept this host from applying the log")
