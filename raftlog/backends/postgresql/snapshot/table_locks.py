"""Locks the primary's tables before a snapshot begins, so that none can be emptied (rule: rewritten tables).

In a conflict, the snapshot gives way and starts again, because PostgreSQL might otherwise resolve a deadlock by failing
the application's transaction. The functions run on the caller's thread, and raise psycopg.Error.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import psycopg
from psycopg import errors

from raftlog.backends.postgresql.connecting.side import fetch_value
from raftlog.backends.postgresql.gate.backup_lock import BEGIN_BACKUP
from raftlog.backends.postgresql.gate.gate import begin_consistent
from raftlog.backends.postgresql.snapshot.pg_dump import application_name
from raftlog.exceptions.storage import SnapshotError
from raftlog.sql.files import load_sql
from raftlog.utils import clock

LOCK_TIMEOUT: Final = 0.5  # seconds, which is less than PostgreSQL's default deadlock_timeout
POLL: Final = 0.005  # seconds between attempts to lock the tables
_CONFLICT: Final = "the snapshot gave way to a transaction that locks a table exclusively. Try again"
_SQL: Final = load_sql(__name__)


class LockConflict(SnapshotError):
    """A snapshot's locks conflict with another session's.

    The snapshot must close its connection, which releases its locks, and start again.
    """


def is_primary(connection: psycopg.Connection[Any]) -> bool:
    return bool(fetch_value(connection, _SQL["is_primary"]))


@contextmanager
def locked_snapshot(connection: psycopg.Connection[Any], meanwhile: Callable[[], object]) -> Iterator[None]:
    """Lock all tables, and begin a read-only transaction for the block as begin_consistent() does.

    `meanwhile` is called periodically during a wait. Raises LockConflict.
    """
    connection.execute(f"SET lock_timeout = {round(LOCK_TIMEOUT * 1000)}".encode())
    _take_backup_lock(connection, meanwhile)
    _begin_with_table_locks(connection)
    try:
        yield
    except errors.LockNotAvailable as error:  # for example on a materialized view, which LOCK does not accept
        raise LockConflict(_CONFLICT) from error


def _take_backup_lock(connection: psycopg.Connection[Any], meanwhile: Callable[[], object]) -> None:
    """Take the backup lock, which waits for the transactions that truncate or alter tables.

    Each time that the wait times out, the transactions that are queued behind it can proceed.
    """
    while True:
        with suppress(errors.LockNotAvailable):
            connection.execute(BEGIN_BACKUP.encode())
            return
        meanwhile()


def _begin_with_table_locks(connection: psycopg.Connection[Any]) -> None:
    deadline = clock.monotonic() + LOCK_TIMEOUT
    while clock.monotonic() < deadline:
        lock = f"LOCK {fetch_value(connection, _SQL['dumped_tables'])} IN ACCESS SHARE MODE NOWAIT"
        with suppress(errors.LockNotAvailable, errors.UndefinedTable, errors.InvalidSchemaName):
            begin_consistent(lambda sql: connection.execute(sql.encode()), lock_tables=lock)
            return
        connection.execute("ROLLBACK")
        clock.sleep(POLL)
    raise LockConflict(_CONFLICT)


def check_pg_dump(connection: psycopg.Connection[Any]) -> None:
    """Raise LockConflict if pg_dump is queued behind a statement that waits for this connection.

    PostgreSQL cannot detect that deadlock, because it does not know that this connection waits for pg_dump.
    """
    connection.execute("SELECT pg_stat_clear_snapshot()")
    if connection.execute(_SQL["terminate_if_waiting_for_us"], [application_name(connection)]).rowcount:
        raise LockConflict(_CONFLICT)
