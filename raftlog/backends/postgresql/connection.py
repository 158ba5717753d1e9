"""The raw connection and its cursors, which route every statement through StatementInterceptor, whatever the API.

As in Django, only one thread at a time uses the connection.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

import psycopg
from psycopg.generators import PQGen  # type: ignore[attr-defined]
from psycopg.pq import TransactionStatus

from raftlog.backends.derived import guarded_cursor
from raftlog.backends.postgresql.interceptor import CLOSED, StatementInterceptor
from raftlog.backends.postgresql.sessions import Session
from raftlog.backends.postgresql.sql.statements import TWO_PHASE_REFUSAL
from raftlog.backends.postgresql.watched import WatchedConnection
from raftlog.client import in_flight
from raftlog.client.waits import Wait, WaitEvent
from raftlog.exceptions.database import NotReplicable


class GuardedCursor:
    """A mixin for Django's cursors that passes each statement to StatementInterceptor to be run or rejected."""

    connection: Connection
    _first_interceptor: StatementInterceptor | None = None
    _own_adapters: Any = None  # as the application has made them, once a session has needed others

    def use_session(self, session: Session) -> None:
        """Run the next statement in this session. A named cursor also fetches from it."""
        cursor: Any = self
        if cursor._conn is not session.connection:
            cursor._conn, cursor._pgconn, cursor._last_query = session.connection, session.connection.pgconn, None
        own = self._own_adapters or cursor._adapters
        if session.status is not TransactionStatus.INERROR and (adapted := session.adapt(own)) is not cursor._adapters:
            self._own_adapters, cursor._adapters, cursor._last_query = own, adapted, None

    @property
    def _interceptor(self) -> StatementInterceptor:
        """Its session on the primary may have ended."""
        self._first_interceptor = self._first_interceptor or self.connection.interceptor
        return self._first_interceptor

    def execute(self, query: Any, params: Any = None, **keywords: Any) -> Any:
        run = super().execute  # type: ignore[misc]
        try:
            self._interceptor.execute(query, params, self, lambda sql, values: run(sql, values, **keywords))
        except Exception:
            self._described = False  # if the commit has failed, a named cursor is gone and must not be closed
            raise
        return self

    def executemany(self, query: Any, params_seq: Iterable[Any], **keywords: Any) -> None:
        run = super().executemany  # type: ignore[misc]
        rows = list(params_seq)
        self._interceptor.execute(query, None, self, lambda sql, _: run(sql, rows, **keywords), is_many=True)

    def stream(self, query: Any, params: Any = None, **keywords: Any) -> Iterator[Any]:
        # Other statements may run between two rows, so all rows are fetched at once.
        self.execute(query, params)
        yield from self.fetchall()  # type: ignore[attr-defined]

    @contextmanager
    def copy(self, statement: Any, params: Any = None, **keywords: Any) -> Iterator[Any]:
        with self._interceptor.copying(statement, self), super().copy(statement, params, **keywords) as opened:  # type: ignore[misc]
            yield opened


def guarded_class(own: type) -> Any:
    """Return the cursor class `own`, extended so that its statements go through StatementInterceptor."""
    return own if issubclass(own, GuardedCursor) else guarded_cursor(own, _guard_for)


def _guard_for(own: type) -> type:
    """Return a guarded version of the class of Django or psycopg that `own` derives from."""
    base = next(each for each in own.__mro__ if each.__module__.partition(".")[0] in ("django", "psycopg"))
    return type(base.__name__, (GuardedCursor, base), {})


class RoutedInfo(psycopg.ConnectionInfo):
    """Has the process ID that pg_cancel_backend() needs."""

    def __init__(self, pgconn: Any, interceptor: StatementInterceptor) -> None:
        super().__init__(pgconn)
        self._interceptor = interceptor

    @property
    def backend_pid(self) -> int:
        return self._interceptor.backend_pid()


class Connection(WatchedConnection):
    """Always in autocommit mode for psycopg. StatementInterceptor sends BEGIN and decides how a transaction ends.

    The session on the primary has this class too, and shares the interceptor.
    """

    interceptor: StatementInterceptor  # set by DatabaseWrapper._intercept(), once
    has_pooler = False  # likewise: whether it goes through PgBouncer or the like (pooling.py)

    @property
    def cursor_factory(self) -> Any:
        return self._cursor_factory

    @cursor_factory.setter
    def cursor_factory(self, own: type) -> None:
        """Guard whichever class Django, the project's OPTIONS or a derived backend has chosen."""
        self._cursor_factory = guarded_class(own)

    @property
    def autocommit(self) -> bool:
        return not self.interceptor.manual

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        self.set_autocommit(value)

    def set_autocommit(self, value: bool) -> None:
        if not value:  # atomic() also calls this after a commit, which must not seem to have failed
            self._check_open()
        self.interceptor.set_manual(not value)

    def commit(self) -> None:
        self._check_open()
        self.interceptor.commit()

    def rollback(self) -> None:
        self.interceptor.check_end()
        self.interceptor.rollback()
        self._check_open()

    def close(self) -> None:
        super().close()
        if hasattr(self, "interceptor") and self.interceptor.connection is self:
            self.interceptor.close()

    @property
    def info(self) -> psycopg.ConnectionInfo:
        """In a transaction, that of the session on the primary."""
        if not hasattr(self, "interceptor"):
            return psycopg.ConnectionInfo(self.pgconn)
        connection = self if self.interceptor.internal_depth else self.interceptor.session.connection
        return RoutedInfo(connection.pgconn, self.interceptor)

    def cancel(self) -> None:
        psycopg.Connection.cancel(self._to_cancel())

    def cancel_safe(self, *, timeout: float = 30.0) -> None:
        psycopg.Connection.cancel_safe(self._to_cancel(), timeout=timeout)

    def _to_cancel(self) -> Any:
        return self.interceptor.router.cancel() if hasattr(self, "interceptor") else self

    def wait(self, gen: Any, *arguments: Any, **keywords: Any) -> Any:
        interceptor = getattr(self, "interceptor", None)
        # A named cursor fetches its rows from its session directly.
        if interceptor is not None and not interceptor.internal_depth and self is not interceptor.connection:
            with interceptor.internal():
                interceptor.router.keep_busy(interceptor.local)
        if self.watch is None:
            return super().wait(gen, *arguments, **keywords)
        request = in_flight.current_request(checks_urlconf=False)  # the transaction has done that when it began
        with Wait(WaitEvent.PRIMARY, str(self.pgconn.backend_pid), request=request):
            return super().wait(gen, *arguments, **keywords)

    def _check_open(self) -> None:
        if self.closed:
            self.interceptor.rollback()
            raise psycopg.OperationalError(CLOSED)

    def _start_query(self) -> PQGen[None]:
        # Statements from a cursor that was created some other way would bypass StatementInterceptor.
        if hasattr(self, "interceptor") and not self.interceptor.internal_depth:
            raise NotReplicable("raftlog does not see the statements of this cursor; use connection.cursor()")
        return super()._start_query()

    def transaction(self, *arguments: Any, **keywords: Any) -> NoReturn:
        raise NotReplicable("psycopg's own transactions would be committed on this host alone; use atomic()")

    def tpc_begin(self, xid: Any) -> NoReturn:
        raise NotReplicable(TWO_PHASE_REFUSAL)
