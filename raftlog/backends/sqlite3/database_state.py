"""Cached facts about the database behind one connection: its cluster, raftlog's tables, and its settings."""

from __future__ import annotations

import sqlite3

from raftlog.backends.sqlite3.file import cluster_id_of
from raftlog.backends.sqlite3.sql.authorizer import Authorizer


class DatabaseState:
    """Queries the database with the connection's lock held."""

    def __init__(self, cursor: sqlite3.Cursor, authorizer: Authorizer) -> None:
        self._cursor = cursor
        self._authorizer = authorizer
        self._has_tables = False
        self._pragmas: dict[str, int] = {}

    def cluster_id(self) -> str:
        with self._authorizer:
            return cluster_id_of(self._cursor)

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
        if not self._has_tables:
            sql = "SELECT 1 FROM main.sqlite_master WHERE name = 'raftlog_tables'"
            self._has_tables = bool(self._cursor.execute(sql).fetchall())
        return self._has_tables
