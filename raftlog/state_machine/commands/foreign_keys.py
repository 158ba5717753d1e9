"""Checks foreign keys and other deferred constraints so that each entry gets the result that it would get alone.

Django's foreign keys are deferred until the commit, which many entries share. One entry could violate a key and a later
one repair it, whereas alone the first would fail. Batches differ between nodes, but results must not.

PostgreSQL can check pending constraints early, with `SET CONSTRAINTS ALL IMMEDIATE`. SQLite cannot, so it needs
state_machine/sqlite/guard.py.
"""

from __future__ import annotations

from typing import Any, Protocol

from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.state_machine.sqlite.guard import SqliteGuard


class Guard(Protocol):
    """Watches the deferred constraints of one connection. Only that connection's thread calls it, without a lock."""

    # Whether entries may share a transaction. begin() sets it.
    can_batch: bool

    def connected(self) -> None:
        """Called after each connect, outside a transaction."""

    def begin(self, *, has_commands: bool = True) -> bool:
        """Called at the start of each transaction. Returns False if the guard needs a new connection."""

    def forget_entry(self) -> None:
        """Skip check_entry() for the last entry, because certification has checked its foreign keys."""

    def check_entry(self) -> bool:
        """Check a command. Returns True if it may have violated a foreign key, which only its own commit can tell.

        Raises IntegrityError, which becomes the command's result.
        """

    def has_missed(self) -> bool:
        """Called before the commit. Returns whether an entry changed the schema, leaving the guard out of date."""


class PostgresqlGuard:
    """Lets PostgreSQL check all constraints after each entry."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        self.can_batch = True
        self._has_commands = True  # whether check_entry() may run in this transaction

    def connected(self) -> None:
        # If a crash of the server lost entries, the node would confirm reads that miss them until it noticed.
        self._execute("SET synchronous_commit = local")

    def begin(self, *, has_commands: bool = True) -> bool:
        # check_entry() leaves all constraints deferred. That is wrong for DEFERRABLE INITIALLY IMMEDIATE constraints,
        # and PostgreSQL cannot restore their default.
        self._has_commands = has_commands
        self.can_batch = not self._has_initially_immediate()
        return True

    def forget_entry(self) -> None:
        """There is nothing to forget, because PostgreSQL checks each entry itself."""

    def check_entry(self) -> bool:
        self._execute("SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED")
        return False

    def has_missed(self) -> bool:
        return self.can_batch and self._has_initially_immediate()

    def _has_initially_immediate(self) -> bool:
        if not self._has_commands:  # no other entry depends on when PostgreSQL checks
            return False
        row = self._execute("SELECT EXISTS (SELECT 1 FROM pg_constraint WHERE condeferrable AND NOT condeferred)")
        return bool(row[0])

    def _execute(self, statement: str) -> Any:
        with self._connection.cursor() as cursor:
            cursor.execute(statement)
            return cursor.fetchone() if cursor.description else None


def make_guard(connection: BaseDatabaseWrapper) -> Guard:
    return SqliteGuard(connection) if connection.vendor == "sqlite" else PostgresqlGuard(connection)
