"""Advisory locks. The local server counts them, and the connection holds at the leader what pg_locks shows.

So counts, scopes and savepoints follow PostgreSQL's own rules, whichever statement, function or trigger takes a lock.
One that a statement has already released is no longer in pg_locks, so the functions that release it report it.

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

# These replace PostgreSQL's functions (rewriting.py). They report with a message, because no rollback undoes an unlock.
_RELEASED: Final = "RL003"
_REPORT: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.report_unlock(key text, is_shared boolean) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('raftlog.rows', true) NOT IN ('', '-') THEN
        RAISE INFO USING ERRCODE = '{_RELEASED}', MESSAGE = key, DETAIL = is_shared::text;
    END IF;
    RETURN true;
END $$"""
_UNLOCK: Final = """
CREATE OR REPLACE FUNCTION raftlog.{name}({types}) RETURNS boolean LANGUAGE plpgsql STRICT AS $$
BEGIN
    RETURN CASE WHEN pg_catalog.{name}({key}) THEN raftlog.report_unlock(concat_ws(', ', {key}), {is_shared})
        ELSE false END;
END $$"""
_UNLOCK_ALL: Final = f"""
CREATE OR REPLACE FUNCTION raftlog.pg_advisory_unlock_all() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM raftlog.report_unlock(key, is_shared) FROM ({_HELD}) AS held (key, is_shared);
    PERFORM pg_catalog.pg_advisory_unlock_all();
END $$"""
FUNCTIONS: Final = (
    _REPORT,
    _UNLOCK_ALL,
    *(
        _UNLOCK.format(name=name, is_shared=name.endswith("shared"), types=types, key=key)
        for name in ("pg_advisory_unlock", "pg_advisory_unlock_shared")
        for types, key in (("bigint", "$1"), ("int, int", "$1, $2"))
    ),
)


def _lock(key: str, is_shared: bool) -> Lock:
    return Lock("", PREFIX + key, LockMode.SHARE if is_shared else LockMode.EXCLUSIVE)


def held_locally(cursor: psycopg.Cursor[Any]) -> list[Lock]:
    return [_lock(*row) for row in cursor.execute(_HELD).fetchall()]


def reported_unlocks(connection: psycopg.Connection[Any]) -> dict[Lock, None]:
    """Return a dictionary to which the locks are added that the connection's statements release."""
    released: dict[Lock, None] = {}

    def on_notice(notice: psycopg.errors.Diagnostic) -> None:
        if notice.sqlstate == _RELEASED:
            released[_lock(notice.message_primary or "", notice.message_detail == "true")] = None

    connection.add_notice_handler(on_notice)
    return released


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
