"""Tells from a query's text which tables it may read (rule: read leases).

The authorizer knows that too, but only after it has prepared the query, which is too late to wait for a table.
"""

import sqlite3
from typing import Final

from raftlog.client.freshness import marks_of_names
from raftlog.raft.server.table_marks import EVERYTHING, mark_of
from raftlog.sql.files import load_sql

_TABLES: Final = load_sql(__name__)["tables"]
_READ_NO_ROWS: Final = ("sqlite_master", "sqlite_schema", "json_each", "json_tree")  # a schema entry marks everything


class ReadTables:
    """The tables of one connection's database. Call it for raftlog's own statements, with the connection's lock."""

    def __init__(self, cursor: sqlite3.Cursor) -> None:
        self._cursor = cursor
        self._schema_version = -1
        self._marks_by_name: dict[str, int] = {}

    def marks(self, names: frozenset[str], relations: frozenset[str]) -> int:
        """Return the tables that a query may read, as bits (table_marks.py). The arguments are its QueryInfo's."""
        [(version,)] = self._cursor.execute("PRAGMA schema_version").fetchall()
        if version != self._schema_version:
            self._marks_by_name = dict.fromkeys(_READ_NO_ROWS, 0)
            for name, is_plain in self._cursor.execute(_TABLES).fetchall():
                # SQLite ignores the case of ASCII letters only, so two tables can have the same lowercase name.
                known = self._marks_by_name.get(name.lower(), 0)
                self._marks_by_name[name.lower()] = known | (mark_of(name) if is_plain else EVERYTHING)
            self._schema_version = version
        if not relations <= self._marks_by_name.keys():  # a built-in virtual table, for example
            return EVERYTHING
        return marks_of_names(names, self._marks_by_name)
