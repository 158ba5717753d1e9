"""Foreign keys and other deferred constraints: each entry gets the verdict that it would get alone.

Django's foreign keys are deferred until the commit, and many entries share one. One entry may break a key, and a later
one may mend it. Alone, the first would fail at its commit. The batches of other nodes differ, and verdicts must not.

PostgreSQL can check early: `SET CONSTRAINTS ALL IMMEDIATE` checks all pending constraints.

SQLite cannot: see state_machine/sqlite/guard.py.
"""

from __future__ import annotations

from typing import Any, Protocol

from django.db.backends.base.base import BaseDatabaseWrapper

from raftlog.state_machine.sqlite.guard import SqliteGuard


class Guard(Protocol):
    """Watches the deferred constraints of one connection. Only that connection's thread calls it, without a lock."""

    # Whether entries may share a transaction. Changes: begin().
    can_batch: bool

    def connected(self) -> None:
        """After each connect, outside a transaction."""

    def begin(self, *, has_commands: bool = True) -> bool:
        """At the start of each transaction. False: the guard needs a new connection for it."""

    def forget_entry(self) -> None:
        """The last entry needs no check_entry(), since certification has checked its references."""

    def check_entry(self) -> bool:
        """After each command. True: it may have broken a reference, and only a commit of it alone can tell.

        Raises IntegrityError, which is the verdict.
        """

    def has_missed(self) -> bool:
        """Before the commit: whether an entry changed the schema, and so what the guard would have had to watch."""


class PostgresqlGuard:
    """Lets PostgreSQL check all constraints after each entry."""

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection
        self.can_batch = True
        self._has_commands = True  # whether check_entry() may run in this transaction. Changes: begin()

    def connected(self) -> None:
        # After a crash the node applies the lost entries again, from its own log.
        self._execute("SET synchronous_commit = off")

    def begin(self, *, has_commands: bool = True) -> bool:
        # check_entry() leaves all constraints deferred. That is wrong for those that are deferrable but immediate at
        # first, and PostgreSQL cannot restore their default.
        self._has_commands = has_commands
        self.can_batch = not self._has_initially_immediate()
        return True

    def forget_entry(self) -> None:
        """Nothing is noted here: PostgreSQL is asked for each entry."""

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
