"""Shows a statement the locks that are held on other hosts, by taking them here on a second connection.

PostgreSQL itself then decides what SKIP LOCKED skips, what NOWAIT raises and what pg_try_advisory_lock() returns, even
inside a function. The mirrored locks may block the log, so they last for one run of the statement.

Runs in the connection's thread, without a lock. Rule: statement locks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql import advisory
from raftlog.backends.postgresql.lock_names import Row
from raftlog.backends.postgresql.locking_clauses import CLAUSES, KEY_SHARE, NO_KEY_UPDATE, SHARE, UPDATE
from raftlog.backends.postgresql.setup import CANONICAL
from raftlog.backends.postgresql.unblocker import WAS_CANCELLED, parameters_of
from raftlog.runtime.lock_modes import Lock, LockMode

_BEGIN: Final = "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; " + "; ".join(
    f"SET LOCAL {name} = '{value}'" for name, value in CANONICAL.items() if name != "search_path"
)
# The weakest mode that conflicts with each, so that other transactions of this host are disturbed least.
_OPPOSITE: Final = {UPDATE: KEY_SHARE, NO_KEY_UPDATE: SHARE, SHARE: NO_KEY_UPDATE, KEY_SHARE: UPDATE}


class Mirror:
    """The second connection of one application connection. It is opened when it is first needed."""

    def __init__(self, original: psycopg.Connection[Any]) -> None:
        self._original = original
        self._connection: psycopg.Connection[Any] | None = None

    @contextmanager
    def blocking(self, locks: Mapping[Lock, Row | None]) -> Iterator[None]:
        """Keep others from getting these locks on this host. Each is that of a row, or else an advisory lock."""
        cursor = self._begin()
        try:
            cursor.execute("; ".join(self._statement(cursor, *each) for each in locks.items()).encode())
            yield
        finally:
            try:
                cursor.execute("ROLLBACK")
            except psycopg.Error:
                self.close()

    def was_cancelled(self, pid: int) -> bool:
        """Ask on behalf of the original connection, whose transaction has failed."""
        try:
            cursor = self._begin()
            ((was_cancelled,),) = cursor.execute(WAS_CANCELLED, (pid,)).fetchall()
            cursor.execute("ROLLBACK")
        except psycopg.OperationalError:  # such as too many connections
            self.close()
            return False
        return bool(was_cancelled)

    def _begin(self) -> psycopg.ClientCursor[Any]:
        if self._connection is not None:
            try:
                return psycopg.ClientCursor(self._connection).execute(_BEGIN.encode())
            except psycopg.OperationalError:  # the server has ended it in the meantime
                self.close()
        self._connection = psycopg.Connection.connect(**parameters_of(self._original), autocommit=True)
        return psycopg.ClientCursor(self._connection).execute(_BEGIN.encode())

    def _statement(self, cursor: psycopg.ClientCursor[Any], lock: Lock, row: Row | None) -> str:
        if row is None:
            shared = "" if lock.mode is LockMode.SHARE else "_shared"
            return f"SELECT pg_try_advisory_xact_lock{shared}({advisory.arguments(lock)})"
        condition, values = row.condition()
        query = f"SELECT FROM ONLY {row.table.sql_name} AS raftlog_row WHERE {cursor.mogrify(condition, values)}"
        return f"{query} {CLAUSES[_OPPOSITE[lock.mode]]} SKIP LOCKED"

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
