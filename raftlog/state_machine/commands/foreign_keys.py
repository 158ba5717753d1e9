"""Checks foreign keys and other deferred constraints so that each entry gets the result that it would get alone.

Django's foreign keys are deferred until the commit, which many entries share. One entry could violate a key and a later
one repair it, whereas alone the first would fail. Batches differ between nodes, but results must not.

This concerns only SQLite (state_machine/sqlite/guard.py). On PostgreSQL, each command has a transaction of its own.
"""

from __future__ import annotations

from typing import Protocol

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
    """Has nothing to check, because apply only queues PostgreSQL's commands (rule: queued commands)."""

    can_batch = True

    def __init__(self, connection: BaseDatabaseWrapper) -> None:
        self._connection = connection

    def connected(self) -> None:
        # If a crash of the server lost entries, the node would confirm reads that miss them until it noticed.
        with self._connection.cursor() as cursor:
            cursor.execute("SET synchronous_commit = local")

    def begin(self, *, has_commands: bool = True) -> bool:
        return True

    def forget_entry(self) -> None:
        """There is nothing to forget, because PostgreSQL checks each entry itself."""

    def check_entry(self) -> bool:
        raise NotImplementedError("apply runs no commands on PostgreSQL: this call is a bug in raftlog")

    def has_missed(self) -> bool:
        return False


def make_guard(connection: BaseDatabaseWrapper) -> Guard:
    return SqliteGuard(connection) if connection.vendor == "sqlite" else PostgresqlGuard(connection)
