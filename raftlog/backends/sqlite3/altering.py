"""Finds the tables that schema statements altered on SQLite, by a changed definition or root page.

The authorizer also reports the tables whose rows such a statement writes.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from raftlog.backends.altering import BaseAltering
from raftlog.backends.sqlite3.applier import TransactionApplier
from raftlog.backends.sqlite3.capture import Capture
from raftlog.state_machine.transactions.altered import KeptTable


class Altering(BaseAltering):
    """The SQLite implementation of BaseAltering. Callers hold the connection's lock."""

    def __init__(self, cursor: sqlite3.Cursor, applier: TransactionApplier, capture: Capture) -> None:
        super().__init__(applier)
        self._cursor = cursor
        self._capture = capture

    def after_statement(self, written: Iterable[str]) -> None:
        self._written.update(written)

    def _written_names(self) -> set[str]:
        return self._written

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
