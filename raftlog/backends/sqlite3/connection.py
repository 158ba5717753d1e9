"""Cursors and the raw connection: every statement goes through Control, whichever API the application uses."""

from __future__ import annotations

import contextlib
import sqlite3
import weakref
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Literal, Protocol

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from raftlog.backends.sqlite3.connection_lock import ConnectionLock
from raftlog.client.exceptions import NotReplicable


class StatementControl(Protocol):
    """The part of Control that cursors call."""

    lock: ConnectionLock

    def execute(self, cursor: GuardedCursor, sql: str, parameters: Any) -> None: ...

    def executemany(self, cursor: GuardedCursor, sql: str, rows: Iterable[Any]) -> None: ...

    def commit(self) -> None: ...

    def rollback(self) -> None: ...

    def close(self) -> None: ...


class GuardedCursor(sqlite3.Cursor):
    """A cursor whose statements go through Control, which resets both fields for each statement.

    The callers of read_ahead() and lose() hold the connection's lock. The other methods take it.
    """

    connection: Connection
    # The rest of a result that was read ahead; None: the rows are still in SQLite.
    _rows: Iterator[Any] | None = None
    # Why the rest of the result cannot be fetched.
    _loss: Exception | None = None

    def execute(self, sql: str, parameters: Any = ()) -> GuardedCursor:
        self.connection.control.execute(self, sql, parameters)
        return self

    def executemany(self, sql: str, parameters: Iterable[Any]) -> GuardedCursor:
        self.connection.control.executemany(self, sql, parameters)
        return self

    def executescript(self, script: str) -> GuardedCursor:
        # As the sqlite3 module does: commit the open transaction first. Then each statement stands alone.
        self.connection.commit()
        statement = ""
        for part in script.split(";"):
            statement += part + ";"
            if sqlite3.complete_statement(statement):
                if statement.strip(" \t\r\n;"):
                    self.connection.control.execute(self, statement, ())
                statement = ""
        if statement.strip(" \t\r\n;"):
            self.connection.control.execute(self, statement.rstrip(";"), ())
        return self

    def read_ahead(self) -> None:
        """Fetch the rest of the result, so that its statement pins no snapshot any more."""
        if self._rows is None:
            try:
                self._rows = iter(super().fetchall())
            except sqlite3.ProgrammingError:
                return  # the cursor is closed, and pins nothing

    def lose(self, loss: Exception) -> None:
        """An interrupt has ended the statement. The application must not take its first rows for all rows."""
        if self._rows is None:
            with contextlib.suppress(sqlite3.Error):  # the interrupt: it ends the statement
                super().fetchone()
            self._loss = loss

    def _fetch(self, fetch: Callable[..., Any], *arguments: Any) -> Any:
        with self.connection.control.lock:
            if self._loss is not None:
                raise self._loss
            return fetch(*arguments)

    def close(self) -> None:
        with self.connection.control.lock:
            super().close()

    def fetchone(self) -> Any:
        return self._fetch(super().fetchone) if self._rows is None else next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        size = self.arraysize if size is None else size
        return list(self._fetch(super().fetchmany, size) if self._rows is None else islice(self._rows, size))

    def fetchall(self) -> list[Any]:
        return list(self._fetch(super().fetchall) if self._rows is None else self._rows)

    def __iter__(self) -> GuardedCursor:
        return self

    def __next__(self) -> Any:
        return self._fetch(super().__next__) if self._rows is None else next(self._rows)


class Cursor(SQLiteCursorWrapper, GuardedCursor):  # type: ignore[misc]  # GuardedCursor returns itself
    """Django's cursor, which converts placeholders."""


class Connection(sqlite3.Connection):
    """The raw connection. Its shortcuts make guarded cursors, too."""

    control: StatementControl  # DatabaseWrapper sets it once, right after it has opened the connection

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        # raftlog's own cursors: close_files() closes them.
        self._own: weakref.WeakSet[sqlite3.Cursor] = weakref.WeakSet()
        # Those of the application: reset() closes them.
        self._given: weakref.WeakSet[sqlite3.Cursor] = weakref.WeakSet()
        super().__init__(*arguments, **keywords)

    def cursor(self, factory: Any = GuardedCursor) -> Any:
        cursor = super().cursor(factory)
        (self._given if issubclass(factory, GuardedCursor) else self._own).add(cursor)
        return cursor

    # The sqlite3 module's versions of these make their cursor in C, and do not call the cursor() above.
    def execute(self, sql: str, parameters: Any = ()) -> Any:
        return self.cursor().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any]) -> Any:
        return self.cursor().executemany(sql, parameters)

    def commit(self) -> None:
        self.control.commit()

    def rollback(self) -> None:
        self.control.rollback()

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> Literal[False]:
        # The sqlite3 module's own would end SQLite's transaction, and leave the captured changes for the next commit.
        (self.commit if kind is None else self.rollback)()
        return False

    def executescript(self, script: str) -> Any:
        return self.cursor().executescript(script)

    def blobopen(self, *arguments: Any, readonly: bool = False, **keywords: Any) -> Any:
        if not readonly:
            raise NotReplicable("blobopen() writes without triggers, so raftlog cannot capture it; use readonly=True")
        return super().blobopen(*arguments, readonly=True, **keywords)

    def reset(self) -> None:
        """Take back what an application can do to this object: it has closed the connection, and may not use it."""
        for cursor in list(self._given):
            cursor.close()
        self.row_factory, self.text_factory = None, str
        self.set_progress_handler(None, 0)
        self.set_trace_callback(None)

    def close(self) -> None:
        if not hasattr(self, "control"):
            self.close_files()
            return
        with self.control.lock:
            self.control.close()
            self.close_files()

    def close_files(self) -> None:
        """SQLite keeps the files of a closed connection open until its last statement has ended."""
        for cursor in list(self._own):
            cursor.close()
        self._own.clear()
        super().close()
