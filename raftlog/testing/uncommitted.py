"""Keeps a command in a test from reading rows that its caller has not committed to another database.

A cluster's worker has its own connections, and cannot see such rows. A test shares its connection with the command and
cannot hide them, so a query that might see them fails. Rows of a TestCase's own transaction count as committed.
"""

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from raftlog.django_internals.transactions import blocks_of_project
from raftlog.sql.text import text_of
from raftlog.sql.writes import may_write

_WRITTEN_TABLE: Final = re.compile(
    r"""\s* (?: INSERT \s+ (?:OR\s+\w+\s+)? INTO | UPDATE (?!\s+(?:OR|ONLY)\b) | DELETE \s+ FROM (?!\s+ONLY\b) )
    \s+ ["`]? (\w+) ["`]? (?: [\s(] | $ )""",
    re.IGNORECASE | re.VERBOSE,
)
_TRANSACTION_CONTROL: Final = ("SAVEPOINT", "RELEASE", "ROLLBACK")
# By vendor, a query that finds triggers and referential actions, through which a write can change any other table.
_INDIRECT_WRITES: Final = {
    "sqlite": "SELECT 1 FROM sqlite_master WHERE type = 'trigger' OR sql LIKE '%ON DELETE%' OR sql LIKE '%ON UPDATE%'",
    "postgresql": (
        "SELECT 1 FROM pg_trigger WHERE NOT tgisinternal "
        "UNION SELECT 1 FROM pg_constraint WHERE confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')"
    ),
}


class UncommittedRead(BaseException):
    """Not an Exception, because a function that catches those would hide the reason and let the test pass."""


class UncommittedWrites:
    """An execute wrapper that records which tables a connection writes in the project's own atomic() block."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._block: object = None  # the outermost of those blocks at the last statement, if any
        self._tables: set[str | None] = set()  # None for a statement whose table is unknown

    def __call__(self, execute: Callable[..., Any], sql: Any, *arguments: Any) -> Any:
        self._forget_ended_block()
        if self._block is not None and may_write(sql, self._connection):
            match = _WRITTEN_TABLE.match(text_of(sql, self._connection.connection))
            self._tables.add(match[1] if match else None)
        return execute(sql, *arguments)

    def guard(self) -> _Guard | None:
        """Return an execute wrapper that refuses to read the writes so far, or None if there are none."""
        self._forget_ended_block()
        return _Guard(set(self._tables)) if self._tables else None

    def _forget_ended_block(self) -> None:
        block = next(iter(blocks_of_project(self._connection)), None)
        if block is not self._block:
            self._block = block
            self._tables.clear()


class _Guard:
    def __init__(self, tables: set[str | None]) -> None:
        self._tables = tables

    def __call__(
        self, execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: Mapping[str, Any]
    ) -> Any:
        connection = context["connection"]
        if self._may_see_writes(connection, text_of(sql, connection.connection)):
            tables = ", ".join(sorted(table or "an unknown table" for table in self._tables))
            raise UncommittedRead(
                f"the command queries DATABASES[{connection.alias!r}], where its caller has uncommitted changes to "
                f"{tables}. Outside a test, the command would not see them. Pass the values as arguments, or propose "
                f"the command in transaction.on_commit(…, using={connection.alias!r})"
            )
        return execute(sql, params, many, context)

    def _may_see_writes(self, connection: Any, sql: str) -> bool:
        if sql.startswith(_TRANSACTION_CONTROL):
            return False
        if None in self._tables or connection.vendor not in _INDIRECT_WRITES:
            return True
        with connection.cursor() as wrapper:
            cursor = wrapper.cursor  # the driver's, which bypasses this guard and assertNumQueries()
            cursor.execute(_INDIRECT_WRITES[connection.vendor])
            if cursor.fetchall():
                return True
            views = [table.name for table in connection.introspection.get_table_list(cursor) if table.type != "t"]
        return any(re.search(rf"\b{re.escape(str(name))}\b", sql, re.IGNORECASE) for name in [*self._tables, *views])
