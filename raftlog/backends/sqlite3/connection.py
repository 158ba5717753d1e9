"""The raw connection and its cursors, which send every statement through the StatementInterceptor."""

from __future__ import annotations

import contextlib
import sqlite3
import weakref
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from operator import call
from typing import TYPE_CHECKING, Any, Literal

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from raftlog.backends.derived import guarded_cursor
from raftlog.client.exceptions import NotReplicable

if TYPE_CHECKING:
    from raftlog.backends.sqlite3.interceptor import StatementInterceptor
    from raftlog.backends.sqlite3.transaction import Transaction


class GuardedCursor(sqlite3.Cursor):
    """A cursor whose statements go through the StatementInterceptor, which calls clear() before each one.

    Callers of run(), read_ahead() and lose() hold the connection's lock. The fetch methods take it themselves.
    """

    connection: Connection
    # The remaining rows of a result that was read ahead, or None if they are still in SQLite.
    _rows: Iterator[Any] | None = None
    # The error that lose() recorded, if the rest of the result cannot be fetched.
    _loss: Exception | None = None
    # The number of rows that raftlog has changed for the statement, or None if this cursor ran it.
    _changed: int | None = None

    @property
    def rowcount(self) -> int:
        return super().rowcount if self._changed is None else self._changed

    def execute(self, sql: str, parameters: Any = ()) -> GuardedCursor:
        self.connection.interceptor.execute(self, sql, parameters)
        return self

    def executemany(self, sql: str, parameters: Iterable[Any]) -> GuardedCursor:
        self.connection.interceptor.executemany(self, sql, list(parameters))
        return self

    def executescript(self, script: str) -> GuardedCursor:
        # Like the sqlite3 module, commit any open transaction first and then run each statement in autocommit mode.
        self.connection.commit()
        statement = ""
        for part in script.split(";"):
            statement += part + ";"
            if sqlite3.complete_statement(statement):
                if statement.strip(" \t\r\n;"):
                    self.connection.interceptor.execute(self, statement, ())
                statement = ""
        if statement.strip(" \t\r\n;"):
            self.connection.interceptor.execute(self, statement.rstrip(";"), ())
        return self

    def run(self, sql: str, parameters: Any) -> None:
        """Pass the statement to SQLite, discarding any previous result that was read ahead in the meantime."""
        self.clear()
        super().execute(sql, parameters)

    def clear(self) -> None:
        """Forget the previous statement's result."""
        self._rows = self._loss = self._changed = None

    def inserted(self, keys: list[int]) -> None:
        """Provide the result of an INSERT that took the fast path."""
        self._rows, self._changed = zip(keys), len(keys)

    def replayed(self, count: int) -> None:
        """Provide the result of a statement that this cursor did not run."""
        self.run("PRAGMA raftlog_replayed", ())  # it does nothing, but the cursor reads lastrowid
        self._rows, self._changed = iter(()), count

    def read_ahead(self) -> None:
        """Fetch the rest of the result, so that its statement no longer pins a snapshot."""
        if self._rows is None and self._loss is None:
            with contextlib.suppress(sqlite3.ProgrammingError):  # the cursor is closed, and pins nothing
                self._rows = iter(super().fetchall())

    def lose(self, loss: Exception) -> None:
        """Make further fetches raise `loss`, so that an interrupted result is not mistaken for a complete one."""
        if self._rows is None:
            with contextlib.suppress(Exception):  # the same error. An interrupt also ends the statement
                super().fetchone()
            self._loss = loss

    def _fetch(self, from_sqlite: Callable[..., Any], from_rows: Callable[..., Any], *arguments: Any) -> Any:
        if self._rows is None:
            with self.connection.transaction.lock:
                if self._loss is not None:
                    raise self._loss
                if self._rows is None:  # the watchdog may have read ahead while this thread waited for the lock
                    return from_sqlite(*arguments)
        return from_rows(self._rows, *arguments)

    def close(self) -> None:
        with self.connection.transaction.lock:
            super().close()

    def fetchone(self) -> Any:
        return self._fetch(super().fetchone, lambda rows: next(rows, None))

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        rows = list(self._fetch(super().fetchmany, islice, size))
        if len(rows) < size:  # the result has ended, so Django's next call needs no lock
            self._rows = iter(())
        return rows

    def fetchall(self) -> list[Any]:
        return list(self._fetch(super().fetchall, iter))

    def __next__(self) -> Any:
        return self._fetch(super().__next__, next)


class Cursor(SQLiteCursorWrapper, GuardedCursor):  # type: ignore[misc]  # GuardedCursor returns itself
    """Django's cursor, which converts placeholders."""

    def convert_query(self, query: str, *, param_names: list[str] | None = None) -> str:
        if param_names is None and "%%" not in query:  # the same result, without a regular expression
            return query.replace("%s", "?")
        return str(super().convert_query(query, param_names=param_names))


class Connection(sqlite3.Connection):
    """The raw connection. Its shortcut methods also use guarded cursors."""

    # DatabaseWrapper sets both right after opening the connection. ApplyPort replaces the interceptor.
    interceptor: StatementInterceptor
    transaction: Transaction

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        # raftlog's own cursors and the application's. Unlike a WeakSet, these sets can be copied from any thread.
        self._own: set[weakref.ref[Any]] = set()
        self._given: set[weakref.ref[Any]] = set()
        super().__init__(*arguments, **keywords)

    def cursor(self, factory: Any = GuardedCursor) -> Any:
        # The application may have a cursor class of its own. Only raftlog's statements bypass the interceptor.
        if factory is not sqlite3.Cursor and isinstance(factory, type) and factory.__module__[:8] != "raftlog.":
            factory = guarded_cursor(factory, lambda own: GuardedCursor)
        cursor = super().cursor(factory)
        cursors = self._given if isinstance(cursor, GuardedCursor) else self._own
        cursors.add(weakref.ref(cursor, cursors.discard))
        return cursor

    def given_cursors(self) -> Iterator[GuardedCursor]:
        return filter(None, map(call, self._given.copy()))

    # The sqlite3 module's versions of these methods create their cursor in C, without calling cursor() above.
    def execute(self, sql: str, parameters: Any = ()) -> Any:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any]) -> Any:
        return self.cursor().executemany(sql, parameters)

    def commit(self) -> None:
        self.interceptor.commit()

    def rollback(self) -> None:
        self.interceptor.rollback()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> Literal[False]:
        # The inherited method would end SQLite's transaction but leave the captured changes for the next commit.
        (self.commit if kind is None else self.rollback)()
        return False

    def executescript(self, script: str) -> Any:
        return self.cursor().executescript(script)

    def blobopen(self, *arguments: Any, readonly: bool = False, **keywords: Any) -> Any:
        if not readonly:
            raise NotReplicable("raftlog cannot capture writes through blobopen(); use readonly=True")
        return super().blobopen(*arguments, readonly=True, **keywords)

    def reset(self) -> None:
        """Close the application's cursors and undo its settings, so that idle_pool.py can reuse the connection."""
        for cursor in self.given_cursors():
            cursor.close()
        self.row_factory, self.text_factory = None, str
        self.set_progress_handler(None, 0)
        self.set_trace_callback(None)

    def close(self) -> None:
        with self.transaction.lock:
            self.transaction.rollback()
            self.transaction.close()

    def close_files(self) -> None:
        """Close all cursors first, because SQLite keeps a connection's files open until its last statement ends."""
        for cursor in filter(None, map(call, self._own | self._given)):
            sqlite3.Cursor.close(cursor)  # without the lock, whose holder does not exist in a forked child
        self._own, self._given = set(), set()
        super().close()
