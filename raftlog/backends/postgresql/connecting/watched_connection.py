"""A psycopg connection that does not wait forever for a server that has gone silent."""

import selectors
from collections.abc import Callable, Generator
from typing import Any, Final

import psycopg
from psycopg import errors, waiting
from psycopg.pq import TransactionStatus

from raftlog.utils import clock

WATCH_INTERVAL: Final = 0.5  # seconds
LOCK_CHECK_INTERVAL: Final = 0.01  # seconds


class WatchedConnection(psycopg.Connection[Any]):
    """Calls `watch` every WATCH_INTERVAL while the connection waits for the server.

    If `watch` raises, the connection is closed.
    """

    watch: Callable[[], None] | None = None
    has_pooler = False  # whether the connection goes through a pooler such as PgBouncer. Session sets this
    # While a command runs, this is called every LOCK_CHECK_INTERVAL of a wait, with the seconds that have passed. It
    # opens `observer`, a second connection to the same server (transaction/lock_waits.py).
    check_locks: Callable[[float], None] | None = None
    observer: WatchedConnection | None = None

    def wait(self, gen: Any, *arguments: Any, **keywords: Any) -> Any:
        if self.pgconn.transaction_status == TransactionStatus.ACTIVE:
            gen = self._also_reading(gen)
        if self.watch is not None:
            gen = self._with_watch(gen, self.watch)
        if self.check_locks is not None:
            gen = self._checking_locks(gen, self.check_locks)
            if not arguments:
                keywords.setdefault("interval", LOCK_CHECK_INTERVAL)
        return super().wait(gen, *arguments, **keywords)

    def close(self) -> None:
        self.close_observer()
        super().close()

    def close_observer(self) -> None:
        observer, self.observer = self.observer, None
        if observer is not None:
            observer.close()

    def expire_in(self, seconds: float) -> None:
        """Raise errors.ConnectionTimeout from a statement that still waits after this time."""
        deadline = clock.monotonic() + seconds

        def watch() -> None:
            if clock.monotonic() > deadline:
                raise errors.ConnectionTimeout(f"the server has not answered for {seconds:g} s")

        self.watch = watch

    def has_input(self) -> bool:
        """Return whether the server has sent something that has not been read, without a round trip."""
        with selectors.DefaultSelector() as selector:
            selector.register(self.pgconn.socket, selectors.EVENT_READ)
            return bool(selector.select(0))

    def _also_reading(self, gen: Generator[Any, Any, Any]) -> Generator[Any, Any, Any]:
        """Wrap one of psycopg's generators, to also read from the socket while waiting to write.

        During COPY FROM, the capture triggers send each row back. If the client did not read those messages, the server
        would stop reading too, and each would wait for the other.
        """
        ready = None
        while True:
            try:
                wanted = gen.send(ready)
            except StopIteration as end:
                return end.value
            ready = yield wanted | waiting.Wait.R
            if wanted == waiting.Wait.W and ready & waiting.Ready.R:
                self.pgconn.consume_input()
                self.pgconn.is_busy()  # calls the notice handler
                ready &= waiting.Ready.W

    def _with_watch(self, gen: Generator[Any, Any, Any], watch: Callable[[], None]) -> Generator[Any, Any, Any]:
        """Wrap one of psycopg's generators, so that `watch` is called while the socket is not ready."""
        due = clock.monotonic() + WATCH_INTERVAL
        ready = None
        while True:
            try:
                wanted = gen.send(ready)
            except StopIteration as end:
                return end.value
            ready = yield wanted
            if clock.monotonic() > due and not ready:
                try:
                    watch()
                except Exception:
                    self.pgconn.finish()
                    raise
                due = clock.monotonic() + WATCH_INTERVAL

    def _checking_locks(
        self, gen: Generator[Any, Any, Any], check: Callable[[float], None]
    ) -> Generator[Any, Any, Any]:
        """Wrap one of psycopg's generators, so that `check` is called while the socket is not ready."""
        checked_at = clock.monotonic()
        ready = None
        while True:
            try:
                wanted = gen.send(ready)
            except StopIteration as end:
                return end.value
            ready = yield wanted
            if (now := clock.monotonic()) >= checked_at + LOCK_CHECK_INTERVAL and not ready:
                check(now - checked_at)
                checked_at = now
