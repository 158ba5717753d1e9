"""The raw connection and its cursors, which route every statement through StatementInterceptor, whatever the API.

As in Django, only one thread at a time uses the connection.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

import psycopg
from psycopg.adapt import AdaptersMap
from psycopg.pq import TransactionStatus

from raftlog.backends.derived import guarded_cursor
from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.connecting.watched_connection import WatchedConnection
from raftlog.backends.postgresql.interceptor import CLOSED, StatementInterceptor
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.statements import TWO_PHASE_REFUSAL
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.backends.transaction import State
from raftlog.client.in_command import refuse_end_of_transaction
from raftlog.client.waits import Wait, WaitEvent
from raftlog.exceptions.database import NotReplicable


class GuardedCursor:
    """A mixin for Django's cursors that passes each statement to StatementInterceptor to be run or rejected."""

    connection: Connection
    adapters: AdaptersMap
    _local_connection: Connection | None = None  # to this host's server, from the cursor's first statement on
    _own_adapters: AdaptersMap | None = None  # as the application has made them, once a session has needed others

    def use_session(self, session: Session) -> None:
        """Run the next statement in this database session. A named cursor also fetches from it."""
        psycopg_internals.move_cursor(self, session.connection)
        if session.status is TransactionStatus.INERROR:  # the session could not look up the OIDs of types
            return
        own_adapters = self._own_adapters or self.adapters
        adapters = session.adapters_for_server(own_adapters)
        if adapters is not self.adapters:
            self._own_adapters = own_adapters
            psycopg_internals.set_adapters(self, adapters)

    @property
    def _interceptor(self) -> StatementInterceptor:
        """The interceptor of the connection that created this cursor.

        That connection is remembered, because after use_session(), `connection` may be a session on the primary that
        has ended since.
        """
        if self._local_connection is None:
            self._local_connection = self.connection.local_transaction.connection
        return self._local_connection.interceptor

    def execute(self, query: Any, params: Any = None, **keywords: Any) -> Any:
        run = super().execute  # type: ignore[misc]
        try:
            self._interceptor.execute(query, params, self, lambda sql, values: run(sql, values, **keywords))
        except Exception:
            psycopg_internals.forget_declaration(self)  # if the commit has failed, a named cursor is gone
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
        copy = super().copy  # type: ignore[misc]
        with self._interceptor.copying(statement, self), copy(statement, params, **keywords) as opened:
            yield opened


def guarded_class(own: type) -> Any:
    """Return the cursor class `own`, extended so that its statements go through StatementInterceptor."""
    return own if issubclass(own, GuardedCursor) else guarded_cursor(own, _guard_for)


def _guard_for(own: type) -> type:
    """Return a guarded version of the class of Django or psycopg that `own` derives from."""
    base = next(each for each in own.__mro__ if each.__module__.partition(".")[0] in ("django", "psycopg"))
    return type(base.__name__, (GuardedCursor, base), {})


class RoutedInfo(psycopg.ConnectionInfo):
    """The `info` of a connection, whose process ID is the one that pg_cancel_backend() needs on the primary."""

    def __init__(self, pgconn: Any, transaction: Transaction) -> None:
        super().__init__(pgconn)
        self._transaction = transaction

    @property
    def backend_pid(self) -> int:
        return self._transaction.backend_pid()


class Connection(WatchedConnection, psycopg_internals.HookedConnection):
    """The raw connection, which sends every statement through its interceptor.

    For psycopg it is always in autocommit mode, because Transaction sends BEGIN and decides how a transaction ends.

    The session on the primary has this class too, and shares `local_transaction`.
    """

    # DatabaseWrapper sets these two after connecting. ApplyPort replaces the interceptor while applying the log.
    local_transaction: Transaction
    interceptor: StatementInterceptor

    def unwrapped(self) -> Connection:
        """Return the connection itself, even if this is called through a tracing library's proxy."""
        return self

    @property
    def _is_intercepted(self) -> bool:
        return hasattr(self, "local_transaction")

    @property
    def cursor_factory(self) -> Any:
        return self._cursor_factory

    @cursor_factory.setter
    def cursor_factory(self, own: type) -> None:
        """Guard whichever class Django, the project's OPTIONS or a derived backend has chosen."""
        self._cursor_factory = guarded_class(own)

    @property
    def autocommit(self) -> bool:
        return not self.local_transaction.manual

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        self.set_autocommit(value)

    def set_autocommit(self, value: bool) -> None:
        if not value:  # atomic() also calls this after a commit, which must not seem to have failed
            self._check_open()
        self.local_transaction.set_manual(not value)

    def commit(self) -> None:
        self._check_open()
        self.local_transaction.commit()

    def rollback(self) -> None:
        refuse_end_of_transaction()
        self.local_transaction.rollback()
        self._check_open()

    def close(self) -> None:
        super().close()
        if self._is_intercepted and self.local_transaction.connection is self:
            self.local_transaction.close()

    @property
    def info(self) -> psycopg.ConnectionInfo:
        """psycopg's information about the connection or, in a transaction, about the session on the primary."""
        if not self._is_intercepted:
            return psycopg.ConnectionInfo(self.pgconn)
        transaction = self.local_transaction
        connection = self if transaction.internal_depth else transaction.session.connection
        return RoutedInfo(connection.pgconn, transaction)

    def cancel(self) -> None:
        psycopg.Connection.cancel(self._to_cancel())

    def cancel_safe(self, *, timeout: float = 30.0) -> None:
        psycopg.Connection.cancel_safe(self._to_cancel(), timeout=timeout)

    def _to_cancel(self) -> Any:
        return self.local_transaction.router.cancel() if self._is_intercepted else self

    def wait(self, gen: Any, *arguments: Any, **keywords: Any) -> Any:
        transaction = getattr(self, "local_transaction", None)
        # A named cursor fetches its rows from the primary directly, while the local session must not time out.
        if transaction is not None and not transaction.internal_depth and self is not transaction.connection:
            with transaction.internal():
                transaction.router.keep_busy(transaction.local)
        if self.watch is None:
            return super().wait(gen, *arguments, **keywords)
        with Wait(WaitEvent.PRIMARY, str(self.pgconn.backend_pid)):
            return super().wait(gen, *arguments, **keywords)

    def _check_open(self) -> None:
        if self.closed:
            self.local_transaction.rollback()
            raise psycopg.OperationalError(CLOSED)

    def before_statement(self) -> None:
        # Statements from a cursor that was created some other way would bypass StatementInterceptor.
        transaction = getattr(self, "local_transaction", None)
        if transaction is not None and not transaction.internal_depth:
            raise NotReplicable("raftlog does not see the statements of this cursor; use connection.cursor()")

    def transaction(self, *arguments: Any, **keywords: Any) -> Any:
        if psycopg_internals.is_called_by_type_lookup():
            return self._looking_up_type()
        raise NotReplicable("psycopg's own transactions would be committed only on this host; use atomic()")

    @contextmanager
    def _looking_up_type(self) -> Iterator[None]:
        """Let psycopg read the catalog of this host's server, as pgvector's register_vector() has psycopg do.

        The adapters that are then registered work on the primary too (sessions/type_oids.py).
        """
        transaction = self.local_transaction
        if transaction.state is State.IDLE:
            transaction.wait_until_fresh(lambda lease: 0)  # a change to the schema marks everything
        with transaction.internal(), super().transaction():
            yield

    def tpc_begin(self, xid: Any) -> NoReturn:
        raise NotReplicable(TWO_PHASE_REFUSAL)
