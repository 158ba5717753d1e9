"""Tells from a query's text which tables it may read (rule: read leases).

The authorizer knows that too, but only after it has prepared the query, which is too late to wait for a table.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from raftlog.client.freshness import marks_of_names
from raftlog.raft.server.table_marks import EVERYTHING, mark_of

# The name of each table and view, and whether only the entries that name it change its rows. That is not so for a view,
# a virtual table, the shadow tables that are named after one, and SQLite's and raftlog's own tables.
_TABLES: Final = r"""
SELECT name, type = 'table' AND rootpage > 0
    AND name NOT LIKE 'sqlite\_%' ESCAPE '\' AND name NOT LIKE 'raftlog\_%' ESCAPE '\'
    AND NOT EXISTS (
        SELECT 1 FROM main.sqlite_master AS virtual
        WHERE virtual.type = 'table' AND virtual.rootpage = 0
            AND substr(found.name, 1, length(virtual.name) + 1) = virtual.name || '_')
FROM main.sqlite_master AS found WHERE type IN ('table', 'view')"""


class ReadTables:
    """The tables of one connection's database. Call it for raftlog's own statements, with the connection's lock."""

    def __init__(self, cursor: sqlite3.Cursor) -> None:
        self._cursor = cursor
        self._schema_version = -1
        self._marks_by_name: dict[str, int] = {}

    def marks(self, names: frozenset[str]) -> int:
        """Return the marks of a query with these names, which are in lower case."""
        [(version,)] = self._cursor.execute("PRAGMA schema_version").fetchall()
        if version != self._schema_version:
            self._marks_by_name = {}
            for name, is_plain in self._cursor.execute(_TABLES).fetchall():
                known = self._marks_by_name.get(name.lower(), 0)  # SQLite ignores the case of ASCII letters only
                self._marks_by_name[name.lower()] = known | (mark_of(name) if is_plain else EVERYTHING)
            self._schema_version = version
        return marks_of_names(names, self._marks_by_name)
