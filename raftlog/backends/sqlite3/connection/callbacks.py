"""The callbacks that an application sets on the raw connection: an authorizer, a trace callback, a progress handler.

SQLite has one of each for a connection, and would call them for raftlog's own statements too. They are therefore stored
here, and called only for the application's statements. Callers hold the connection's lock.
"""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


class Callbacks:
    """The callbacks of one connection. Like RowSink (capture/sink.py), this must not refer to the connection."""

    def __init__(self) -> None:
        # How many `with transaction.internal()` blocks are open. The Authorizer counts them.
        self.depth = 0
        # The depth at which running() has started the application's statement, or None. A callback at any other depth
        # is for a statement of raftlog.
        self._statement_depth: int | None = None
        self._traced = ""  # the last text that SQLite has reported for the application's statement
        self.authorizer: Callable[..., Any] | None = None
        self.trace: Callable[[str], object] | None = None
        self.progress: Callable[[], Any] | None = None
        self.progress_steps = 0

    @property
    def has_any(self) -> bool:
        return self.authorizer is not None or self.trace is not None or self.progress is not None

    @contextmanager
    def running(self) -> Iterator[None]:
        """Mark the block as the one that passes the application's statement to SQLite, so that its callbacks see it."""
        before = self._statement_depth
        self._statement_depth = self.depth
        self._traced = ""
        try:
            yield
        finally:
            self._statement_depth = before

    # Called by SQLite

    def on_action(self, *action: Any) -> Any:
        if self.authorizer is None or self._statement_depth != self.depth:
            return sqlite3.SQLITE_OK
        return self.authorizer(*action)

    def on_trace(self, sql: str) -> None:
        """Pass a statement of the application to its trace callback, once.

        SQLite reports a statement again for each trigger, including the capture triggers.
        """
        if self.trace is not None and self._statement_depth == self.depth and sql != self._traced:
            self._traced = sql
            self.trace(sql)

    def on_progress(self) -> Any:
        # SQLite also makes progress while the application fetches rows, which it does at depth 0, outside running().
        is_the_applications = self.depth in (0, self._statement_depth)
        return self.progress() if self.progress is not None and is_the_applications else 0

    # For the statements that raftlog carries out itself

    def announce(self, sql: str, action: int, first: str | None, second: str | None = None) -> bool:
        """Call the callbacks as SQLite would. Return False if the statement is ignored. Raises if it is denied."""
        answer = sqlite3.SQLITE_OK if self.authorizer is None else self.authorizer(action, first, second, None, None)
        if answer not in (sqlite3.SQLITE_OK, sqlite3.SQLITE_IGNORE):
            raise sqlite3.DatabaseError("not authorized")
        if self.trace is not None:
            self.trace(sql)
        return bool(answer == sqlite3.SQLITE_OK)
