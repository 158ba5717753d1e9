"""Advisory locks. The local server keeps the books, and the connection holds at the leader what pg_locks shows.

So counts, scopes and savepoints follow PostgreSQL's own rules, whichever statement, function or trigger takes a lock.

Runs in the connection's thread, without a lock. Rule: statement locks.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import psycopg

from raftlog.runtime.lock_modes import Lock, LockMode

PREFIX: Final = "advisory "
# The key is one bigint or two integers. pg_locks shows both as two unsigned halves.
_HELD: Final = """
SELECT CASE objsubid WHEN 1 THEN ((classid::bigint << 32) | objid::bigint)::text
       ELSE concat(classid::bigint::bit(32)::int, ', ', objid::bigint::bit(32)::int) END, mode = 'ShareLock'
FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid() AND granted ORDER BY 1, 2"""


def held_locally(cursor: psycopg.Cursor[Any]) -> list[Lock]:
    found = cursor.execute(_HELD).fetchall()
    return [Lock("", PREFIX + key, LockMode.SHARE if is_shared else LockMode.EXCLUSIVE) for key, is_shared in found]


def is_advisory(lock: Lock) -> bool:
    return not lock.table and lock.item.startswith(PREFIX)


def arguments(lock: Lock) -> str:
    """Return the key as the arguments of PostgreSQL's functions."""
    keys = lock.item.removeprefix(PREFIX).split(", ")
    return ", ".join(f"'{key}'::{'bigint' if len(keys) == 1 else 'int'}" for key in keys)


def lock_locally(cursor: psycopg.Cursor[Any], locks: Iterable[Lock]) -> None:
    """Take each of these locks once, for the session."""
    _call(cursor, "pg_advisory_lock", locks)


def unlock_locally(cursor: psycopg.Cursor[Any], locks: Iterable[Lock]) -> None:
    """Release each of these session-level locks once. Rolling back to a savepoint does not."""
    _call(cursor, "pg_advisory_unlock", locks)


def _call(cursor: psycopg.Cursor[Any], function: str, locks: Iterable[Lock]) -> None:
    for lock in locks:
        cursor.execute(f"SELECT {function}{'_shared' * (lock.mode is LockMode.SHARE)}({arguments(lock)})".encode())
