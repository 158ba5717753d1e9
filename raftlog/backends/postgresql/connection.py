"""The raw connection and its cursors, which route every statement through StatementInterceptor, whatever the API.

As in Django, only one thread at a time uses the connection.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NoReturn

import psycopg
from django.db.backends.postgresql import base as stock
from psycopg.generators import PQGen  # type: ignore[attr-defined]

from raftlog.backends.derived import guarded_cursor
from raftlog.backends.postgresql.interceptor import StatementInterceptor
from raftlog.backends.postgresql.locking_clauses import ADDED_COLUMN
from raftlog.backends.postgresql.statements import TWO_PHASE_REFUSAL
from raftlog.client.exceptions import NotReplicable

_ADDED: Final = ADDED_COLUMN.encode()


class GuardedCursor:
    """A mixin for Django's cursors that passes each statement to StatementInterceptor to be run or rejected."""

    connection: Connection
    hides_columns = False  # whether a result may have columns that raftlog has added. The interceptor sets it

    def _shown_columns(self) -> int | None:
        result: Any = self.pgresult if self.hides_columns else None  # type: ignore[attr-defined]
        return next((at for at in range(result.nfields if result else 0) if result.fname(at) == _ADDED), None)

    @property
    def description(self) -> Any:
        columns = super().description  # type: ignore[misc]
        return columns[: self._shown_columns()] if columns and self.hides_columns else columns

    def _make_row_maker(self) -> Any:
        make_row = super()._make_row_maker()  # type: ignore[misc]
        shown = self._shown_columns() if self.hides_columns else None
        return make_row if shown is None else lambda values: make_row(values[:shown])

    def execute(self, query: Any, params: Any = None, **keywords: Any) -> Any:
        run = super().execute  # type: ignore[misc]
        self.connection.interceptor.execute(query, params, self, lambda sql, values: run(sql, values, **keywords))
        return self

    def executemany(self, query: Any, params_seq: Iterable[Any], **keywords: Any) -> None:
        run = super().executemany  # type: ignore[misc]
        rows = list(params_seq)
        self.connection.interceptor.execute(query, None, self, lambda sql, _: run(sql, rows, **keywords), is_many=True)

    def stream(self, query: Any, params: Any = None, **keywords: Any) -> Iterator[Any]:
        # Other statements may run between two rows, so all rows are fetched at once.
        self.execute(query, params)
        yield from self.fetchall()  # type: ignore[attr-defined]

    @contextmanager
    def copy(self, statement: Any, params: Any = None, **keywords: Any) -> Iterator[Any]:
        copy = partial(super().copy, statement, params, **keywords)  # type: ignore[misc]
        interceptor = self.connection.interceptor
        with interceptor.copying(statement) as info, interceptor.sequences.copying(info, self, copy) as opened:
            yield opened


class Cursor(GuardedCursor, stock.Cursor):
    """Django's default cursor, which interpolates parameters on the client."""


class ServerBindingCursor(GuardedCursor, stock.ServerBindingCursor):
    """The cursor for OPTIONS["server_side_binding"], which sends parameters separately."""


class NamedServerBindingCursor(GuardedCursor, psycopg.ServerCursor):
    """A named cursor under OPTIONS["server_side_binding"]."""


def guarded_class(own: type) -> Any:
    """Return the cursor class `own`, extended so that its statements go through StatementInterceptor."""
    return own if issubclass(own, GuardedCursor) else guarded_cursor(own, _guard_for)


def _guard_for(own: type) -> type:
    """Return a guarded version of the class of Django or psycopg that `own` derives from."""
    base = next(each for each in own.__mro__ if each.__module__.partition(".")[0] in ("django", "psycopg"))
    return type(base.__name__, (GuardedCursor, base), {})


class Connection(psycopg.Connection):
    """Always in autocommit mode for psycopg. StatementInterceptor sends BEGIN and decides how a transaction ends."""

    interceptor: StatementInterceptor  # set by DatabaseWrapper._intercept(), once
    has_pooler = False  # likewise: whether it goes through PgBouncer or the like (pooling.py)

    @property
    def cursor_factory(self) -> Any:
        return self._cursor_factory

    @cursor_factory.setter
    def cursor_factory(self, own: type) -> None:
        """A backend that derives from raftlog's may choose a cursor class of its own."""
        self._cursor_factory = guarded_class(own)

    @property
    def autocommit(self) -> bool:
        return not self.interceptor.manual

    @autocommit.setter
    def autocommit(self, value: bool) -> None:
        self.set_autocommit(value)

    def set_autocommit(self, value: bool) -> None:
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
        if hasattr(self, "interceptor"):
            self.interceptor.close()

    def _check_open(self) -> None:
        if self.closed:
            self.interceptor.rollback()
            raise psycopg.OperationalError("the connection is closed")  # the same message as psycopg's

    def _start_query(self) -> PQGen[None]:
        # Statements from a cursor that was created some other way would bypass StatementInterceptor.
        if hasattr(self, "interceptor") and not self.interceptor.internal_depth:
            raise NotReplicable("raftlog does not see the statements of this cursor; use connection.cursor()")
        return super()._start_query()

    def transaction(self, *arguments: Any, **keywords: Any) -> NoReturn:
        raise NotReplicable("psycopg's own transactions would be committed on this host alone; use atomic()")

    def tpc_begin(self, xid: Any) -> NoReturn:
        raise NotReplicable(TWO_PHASE_REFUSAL)
