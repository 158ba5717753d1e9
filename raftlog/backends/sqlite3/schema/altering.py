"""Finds the tables that schema statements altered on SQLite, by a changed definition or root page.

The authorizer also reports the tables whose rows such a statement writes.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.capture.triggers import Capture
from raftlog.backends.sqlite3.schema.base_altering import BaseAltering
from raftlog.backends.sqlite3.sql.replayable import copies_only
from raftlog.backends.sqlite3.sql.statements import StatementInfo
from raftlog.state_machine.transactions.altered import KeptTable
from raftlog.state_machine.transactions.table_schema import is_replicated, quoted


class Altering(BaseAltering):
    """The SQLite implementation of BaseAltering. Callers are inside the transaction's internal()."""

    def __init__(self, cursor: sqlite3.Cursor, applier: TransactionApplier, capture: Capture) -> None:
        super().__init__(applier)
        self._cursor = cursor
        self._capture = capture
        self._tables: dict[str, tuple[int, str]] = {}  # the root page and SQL of each, before the current statement

    def before_statement(self) -> None:
        self.note_definitions()
        self._tables = self._read_tables()

    def after_statement(self, sql: str, parameters: Any, info: StatementInfo) -> set[str]:
        """Record a schema statement's effects, and return the tables in which it may have broken references."""
        before, after = self._tables, self._read_tables()
        filled = {name for name in after if name not in before or before[name][0] != after[name][0]}
        filled |= info.writes & after.keys()
        reshaped = {name for name in after.keys() - filled if before[name] != after[name]}
        self.note_effects(filled, reshaped, lambda: self._computes(sql, parameters, info))
        return filled | (before.keys() - after.keys()) | (reshaped if info.has_references else set())

    def _computes(self, sql: str, parameters: Any, info: StatementInfo) -> bool:
        if info.may_be_large and info.word == "INSERT":
            table = next((name for name in info.writes if name.lower() == info.target), "")
            return not copies_only(self._cursor, self._capture.schema, sql, parameters, table)
        return info.word != "ALTER"  # SQLite adds a column to existing rows only with a constant default

    def _read_tables(self) -> dict[str, tuple[int, str]]:
        rows = self._cursor.execute("SELECT name, rootpage, sql FROM main.sqlite_master WHERE type = 'table'")
        return {name: (page, sql) for name, page, sql in rows.fetchall() if page and is_replicated(name)}

    def _names(self, tables: set[str]) -> set[str]:
        return tables

    def _with_rows(self, tables: set[str]) -> set[str]:
        return {
            name for name in tables if self._cursor.execute(f"SELECT 1 FROM main.{quoted(name)} LIMIT 1").fetchall()
        }

    @contextmanager
    def _rolled_back(self, kept: list[KeptTable]) -> Iterator[None]:
        cursor = self._cursor
        cursor.execute("BEGIN IMMEDIATE")
        try:
            self._capture.drop()
            yield
        finally:
            if cursor.connection.in_transaction:
                cursor.execute("ROLLBACK")
            self._applier.versions.forget()
            self._applier.schema.forget()
            self._capture.rolled_back()
