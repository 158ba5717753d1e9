"""The open savepoints of a transaction, which survive when SQLite's own transaction is restarted."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable

from raftlog.apply.transactions.table_schema import quoted
from raftlog.sql.statements import StatementKind


class Savepoints:
    """A stack of savepoints. Callers hold the connection's lock. `execute` runs an internal statement."""

    def __init__(self, execute: Callable[[str], None]) -> None:
        self._execute = execute
        self.open: list[tuple[str, int]] = []  # each name in lower case, with the number of changes captured before it

    def check(self, kind: StatementKind, name: str) -> None:
        """Raise SQLite's own error if a RELEASE or ROLLBACK TO names an unknown savepoint."""
        if kind is not StatementKind.SAVEPOINT and name.lower() not in dict(self.open):
            raise sqlite3.OperationalError(f"no such savepoint: {name}")

    def record(self, kind: StatementKind, name: str, change_count: int) -> int:
        """Record a SAVEPOINT, RELEASE or ROLLBACK TO. Returns the number of changes before that savepoint."""
        if kind is StatementKind.SAVEPOINT:
            self.open.append((name.lower(), change_count))
            return change_count
        # If several savepoints have the name, SQLite means the newest.
        position = max(position for position, (known, _) in enumerate(self.open) if known == name.lower())
        _, change_count = self.open[position]
        del self.open[position + 1 :]
        if kind is StatementKind.RELEASE:  # ROLLBACK TO leaves the savepoint itself open
            del self.open[position]
        return change_count

    def recreate(self) -> None:
        """Create the savepoints in a transaction that SQLite has just begun."""
        for name, _ in self.open:
            self._execute(f"SAVEPOINT {quoted(name)}")
