"""Runs a test's commands and hooks in a new thread, so that they see no more of their caller than a worker would.

The thread opens its own connections where it can. It borrows those that are inside a TestCase's transaction or whose
database is in memory, because no other connection could read the test's rows.
"""

import decimal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from contextvars import Context
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.signals import connection_created

from raftlog.django_internals.transactions import blocks_of_test_case, borrowed_blocks, open_blocks
from raftlog.testing.query_cache import transaction_caches
from raftlog.testing.uncommitted import UncommittedWrites


class WorkerThread:
    """A context manager, within which the connections are watched so that run() can lend them."""

    def __init__(self) -> None:
        self._decimal_context = decimal.getcontext().copy()  # as the settings have left it

    def __enter__(self) -> WorkerThread:
        for connection in connections.all(initialized_only=True):
            if connection.connection is not None:
                self._watch(connection)
        connection_created.connect(self._watch)
        return self

    def __exit__(self, *_: object) -> None:
        connection_created.disconnect(self._watch)
        for connection in connections.all(initialized_only=True):
            if watch := self._watch_of(connection):
                connection.execute_wrappers.remove(watch)

    def run[T](self, function: Callable[[], T]) -> T:
        """Call the function in a new thread, and return its result or raise its exception."""
        lent = [connection for connection in connections.all(initialized_only=True) if _must_be_lent(connection)]
        query_caches = transaction_caches()
        default = connections[DEFAULT_DB_ALIAS]
        callers_blocks = len(open_blocks(default)) if default in lent else 0
        result: Future[T] = Future()

        def main() -> None:
            try:
                decimal.setcontext(self._decimal_context.copy())
                borrowed_blocks.set(callers_blocks)
                for connection in lent:
                    connections[connection.alias] = connection
                    transaction_caches()[connection.alias] = query_caches.get(connection.alias, [])
                result.set_result(function())
            except BaseException as error:  # noqa: BLE001  (the caller raises it)
                result.set_exception(error)
            finally:
                for connection in connections.all(initialized_only=True):
                    if connection not in lent:
                        connection.close()

        with ExitStack() as stack:
            for connection in lent:
                self._lend(connection, stack)
            thread = threading.Thread(target=Context().run, args=[main], name="inline-commands", daemon=True)
            thread.start()
            thread.join()
        return result.result()

    def _lend(self, connection: Any, stack: ExitStack) -> None:
        connection.inc_thread_sharing()
        stack.callback(connection.dec_thread_sharing)
        if watch := self._watch_of(connection):
            stack.enter_context(watch.hiding_caller())
        if hasattr(connection, "set_schema_to_public"):  # django-tenants keeps the request's tenant on the connection
            stack.callback(connection.set_tenant, connection.tenant, connection.include_public_schema)
            connection.set_schema_to_public()

    def _watch(self, connection: Any, **_: object) -> None:
        if self._watch_of(connection) is None:
            # Not appended, because an open execute_wrapper() block ends by removing the last wrapper.
            connection.execute_wrappers.insert(0, _ConnectionWatch(connection, self))

    def _watch_of(self, connection: Any) -> _ConnectionWatch | None:
        watches = (wrapper for wrapper in connection.execute_wrappers if isinstance(wrapper, _ConnectionWatch))
        return next((watch for watch in watches if watch.owner is self), None)


class _ConnectionWatch(UncommittedWrites):
    def __init__(self, connection: Any, owner: WorkerThread) -> None:
        super().__init__(connection)
        self.owner = owner
        self._initial_wrappers = [self, *connection.execute_wrappers]  # a worker's connection would have these too

    @contextmanager
    def hiding_caller(self) -> Iterator[None]:
        """Suspend the caller's execute wrappers, and refuse to read the caller's uncommitted rows."""
        original = self._connection.execute_wrappers
        wrappers = [wrapper for wrapper in original if wrapper in self._initial_wrappers]
        if guard := self.guard():
            wrappers.append(guard)
        self._connection.execute_wrappers = wrappers
        try:
            yield
        finally:
            self._connection.execute_wrappers = original


def _must_be_lent(connection: Any) -> bool:
    is_in_memory = connection.vendor == "sqlite" and connection.is_in_memory_db()
    return is_in_memory or bool(blocks_of_test_case(connection))
