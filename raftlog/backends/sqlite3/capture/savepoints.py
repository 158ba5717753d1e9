"""The open savepoints of a transaction, which survive when SQLite's own transaction is restarted."""

import sqlite3
from collections.abc import Callable
from typing import NamedTuple

from raftlog.apply.transactions.table_schema import quoted
from raftlog.sql.statements import StatementKind


class Savepoint(NamedTuple):
    name: str  # in lower case
    change_count: int  # how many changes had been captured when it was created


class Savepoints:
    """A stack of savepoints. Callers hold the connection's lock. `execute` runs an internal statement."""

    def __init__(self, execute: Callable[[str], None]) -> None:
        self._execute = execute
        self.open: list[Savepoint] = []  # oldest first

    def check(self, kind: StatementKind, name: str) -> None:
        """Raise SQLite's own error if a RELEASE or ROLLBACK TO names an unknown savepoint."""
        if kind is not StatementKind.SAVEPOINT and not self._positions_of(name):
            raise sqlite3.OperationalError(f"no such savepoint: {name}")

    def record(self, kind: StatementKind, name: str, change_count: int) -> int:
        """Record a SAVEPOINT, RELEASE or ROLLBACK TO. Return the number of changes before that savepoint."""
        if kind is StatementKind.SAVEPOINT:
            self.open.append(Savepoint(name.lower(), change_count))
            return change_count
        position = max(self._positions_of(name))  # if several savepoints have the name, SQLite means the newest
        savepoint = self.open[position]
        del self.open[position + 1 :]
        if kind is StatementKind.RELEASE:  # ROLLBACK TO leaves the savepoint itself open
            del self.open[position]
        return savepoint.change_count

    def _positions_of(self, name: str) -> list[int]:
        return [position for position, savepoint in enumerate(self.open) if savepoint.name == name.lower()]

    def recreate(self) -> None:
        """Create the savepoints in a transaction that SQLite has just begun."""
        for savepoint in self.open:
            self._execute(f"SAVEPOINT {quoted(savepoint.name)}")
