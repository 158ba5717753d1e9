"""Cached facts about the database behind one connection: its cluster, raftlog's tables, and its settings."""

import sqlite3

from raftlog.backends.sqlite3.connection.authorizer import Authorizer


class DatabaseState:
    """Queries the database with the connection's lock held."""

    def __init__(self, cursor: sqlite3.Cursor, authorizer: Authorizer) -> None:
        self._cursor = cursor
        self._authorizer = authorizer
        self._has_tables = False
        self._pragmas: dict[str, int] = {}

    def cluster_id(self) -> str:
        """Return the ID of the cluster whose log produced this database, or "" if it is not known yet."""
        with self._authorizer:
            if not self._has_table("raftlog_appliedindex"):
                return ""
            found = self._cursor.execute("SELECT cluster_id FROM main.raftlog_appliedindex").fetchall()
        return str(found[0][0]) if found else ""

    def pragma(self, name: str) -> int:
        """Return a setting of the connection. Call forget_pragmas() before the application can change one."""
        if name not in self._pragmas:
            with self._authorizer:
                [(self._pragmas[name],)] = self._cursor.execute(f"PRAGMA {name}").fetchall()
        return self._pragmas[name]

    def forget_pragmas(self) -> None:
        self._pragmas.clear()

    def tables_exist(self) -> bool:
        """Return whether raftlog's tables exist in the open snapshot. Once created, they are never dropped."""
        self._has_tables = self._has_tables or self._has_table("raftlog_tables")
        return self._has_tables

    def _has_table(self, name: str) -> bool:
        return bool(self._cursor.execute("SELECT 1 FROM main.sqlite_master WHERE name = ?", (name,)).fetchall())
