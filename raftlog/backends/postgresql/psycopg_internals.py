"""Everything that raftlog does with psycopg's private attributes and undocumented modules.

psycopg may change these in any release. tests/backends/postgresql/test_psycopg_internals.py fails after such a change.
"""

import sys
from collections.abc import Collection, Mapping
from typing import Any

import psycopg
from psycopg import generators
from psycopg.abc import PQGen
from psycopg.adapt import AdaptersMap
from psycopg.errors import Diagnostic
from psycopg.pq import Format
from psycopg.pq.abc import PGresult

# The results of a cursor


def results_of(cursor: psycopg.Cursor[Any]) -> list[PGresult]:
    """Return the result of each statement in the cursor's last message."""
    results: list[PGresult] = cursor._results
    return results


def set_results(cursor: psycopg.Cursor[Any], results: list[PGresult]) -> None:
    """Replace the cursor's results, and make the first one current."""
    cursor._results = results
    cursor._select_current_result(0)


def set_rowcount(cursor: psycopg.Cursor[Any], count: int) -> None:
    cursor._rowcount = count


def logged_query(cursor: Any) -> bytes:
    """Return the text that Django logs for the cursor's last statement."""
    text: bytes = cursor._query.query
    return text


def set_logged_query(cursor: Any, text: bytes) -> None:
    if cursor._query is not None:
        cursor._query.query = text


def encoding_of(cursor: psycopg.Cursor[Any]) -> str:
    """Return the encoding of the cursor's database session, faster than `connection.info` does."""
    encoding: str = cursor.connection.pgconn._encoding
    return encoding


class ResultCollector:
    """Makes a cursor that has sent several messages look as if it had sent their statements in one."""

    def __init__(self, cursor: psycopg.Cursor[Any]) -> None:
        self._cursor = cursor
        self._results: list[PGresult] = []
        self._queries: list[Any] = []  # psycopg's objects, because set_logged_query() may still change their text

    def add(self) -> None:
        """Collect the results of the cursor's last message. Call this after each message."""
        self._results.extend(self._cursor._results)
        self._queries.append(self._cursor._query)

    def finish(self) -> None:
        set_results(self._cursor, self._results)
        set_logged_query(self._cursor, b";".join(each.query for each in self._queries))


# The state of a cursor


def move_cursor(cursor: Any, connection: psycopg.Connection[Any]) -> None:
    """Make the cursor send its statements through this connection."""
    if cursor._conn is not connection:
        cursor._conn = connection
        cursor._pgconn = connection.pgconn
        cursor._last_query = None  # otherwise a repeated query would reuse the old connection's transformer


def set_adapters(cursor: Any, adapters: AdaptersMap) -> None:
    cursor._adapters = adapters
    cursor._last_query = None


def forget_declaration(cursor: Any) -> None:
    """Make a named cursor ask whether it still exists on the server before sending CLOSE."""
    cursor._described = False


# Adapters


def loader_oids(adapters: AdaptersMap) -> Collection[int]:
    """Return the OIDs of the types that have a text loader."""
    return adapters._loaders[Format.TEXT]


def renumber_adapters(adapters: AdaptersMap, new_oids: Mapping[int, int]) -> AdaptersMap:
    """Return a copy of the adapters for a server on which some types have other OIDs."""

    def renumber(adapter: Any, attribute: str) -> Any:
        oid = getattr(adapter, attribute, 0)
        if oid not in new_oids:
            return adapter
        return type(adapter.__name__, (adapter,), {attribute: new_oids[oid]})

    def renumber_loaders(loaders: Mapping[int, Any]) -> dict[int, Any]:
        unchanged = {oid: loader for oid, loader in loaders.items() if oid not in new_oids}
        moved = {new_oids[oid]: renumber(loader, "base_oid") for oid, loader in loaders.items() if oid in new_oids}
        return unchanged | moved

    copy = AdaptersMap(adapters)
    copy._loaders = [renumber_loaders(loaders) for loaders in adapters._loaders]
    copy._dumpers = {
        style: {kind: renumber(dumper, "oid") for kind, dumper in dumpers.items()}
        for style, dumpers in adapters._dumpers.items()
    }
    return copy


# Connections


class HookedConnection(psycopg.Connection[Any]):
    """A connection that calls before_statement() whenever any of its cursors is about to send one."""

    def before_statement(self) -> None:
        """Raise an exception to keep the statement from being sent."""

    def _start_query(self) -> PQGen[None]:
        self.before_statement()
        return super()._start_query()


def is_called_by_type_lookup() -> bool:
    """Return whether the caller's caller is TypeInfo.fetch(), which runs one query in a transaction of its own."""
    return sys._getframe(2).f_globals.get("__name__") == "psycopg._typeinfo"


def call_notice_handlers(connection: psycopg.Connection[Any], notice: Diagnostic) -> None:
    for handler in connection._notice_handlers:
        handler(notice)


def send_without_waiting(connection: psycopg.Connection[Any], sql: str) -> None:
    """Send a message, whose results fetch_results() must read before the next one."""
    connection.pgconn.send_query(sql.encode())
    connection.wait(generators.send(connection.pgconn))


def fetch_results(connection: psycopg.Connection[Any]) -> list[PGresult]:
    """Wait for the message that is under way. An error of the server is returned as a result."""
    results: list[PGresult] = connection.wait(generators.execute(connection.pgconn))
    return results
