"""Session settings that affect a statement's result: read where it first runs, and set wherever it is applied.

An entry carries the settings that differ from PostgreSQL's built-in defaults, so a host's configuration has no
influence. It also names the statement's role, and the one that has logged in (rule: roles).

Timeouts, planner settings and logging settings don't affect results and are left out. No catalog lists a
project's custom settings (such as `app.tenant`), so their names are found in the session's statements
(sql/session_effects.py), and their values are read from PostgreSQL.

Runs in the connection's thread, without a lock. Rule: observed effects.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import psycopg
from psycopg.sql import quote

# The condition that pg_settings s can affect the result of a statement.
_AFFECTS_RESULTS: Final = """
s.context IN ('user', 'superuser') AND (s.category LIKE 'Client Connection Defaults / Statement Behavior'
    OR s.category LIKE 'Client Connection Defaults / Locale and Formatting'
    OR s.category LIKE 'Version and Platform Compatibility%%' OR s.category = 'Customized Options'
    OR s.name = 'allow_system_table_mods')
AND s.name NOT IN ('client_encoding', 'client_min_messages', 'session_replication_role', 'event_triggers')
AND s.name !~ '(_timeout$|^(default_)?transaction_|^vacuum_|^lc_|^raftlog\\.)'"""
# The names and values of the settings that an entry carries. Parameter: the names of the custom ones.
_READ: Final = f"""
SELECT s.name, s.setting FROM pg_settings s
WHERE s.setting IS DISTINCT FROM s.boot_val AND {_AFFECTS_RESULTS}
UNION ALL SELECT given.name, current_setting(given.name, true)
FROM unnest(%s::text[]) AS given (name)
UNION ALL VALUES ('role', current_user::text), ('session_authorization', session_user::text)"""
# Sets the given settings, and all others that affect results to their built-in values.
# Parameters: arrays of the names and the values, and twice whether they end with the transaction.
_SET: Final = f"""
WITH given AS (SELECT * FROM unnest(%s::text[], %s::text[]) AS given (name, value)),
own AS (SELECT set_config(given.name, given.value, %s) FROM given
        WHERE given.name LIKE '%%.%%' AND given.name NOT IN (SELECT name FROM pg_settings))
SELECT set_config(s.name, coalesce(given.value, s.boot_val), %s)
FROM pg_settings s LEFT JOIN given ON given.name = s.name
WHERE s.setting IS DISTINCT FROM coalesce(given.value, s.boot_val) AND {_AFFECTS_RESULTS}
UNION ALL SELECT count(*)::text FROM own"""
RESET: Final = "RESET SESSION AUTHORIZATION; RESET ALL"
# The names and values of the settings that another session needs in order to act like this one.
# Parameter: the names of the custom ones.
# Servers may have other defaults for the time zone and the encoding, and just one may be read-only by default.
# The role comes last, as it may lack privileges.
_SESSION: Final = """
SELECT name, current_setting(CASE name WHEN 'jit' THEN 'raftlog.jit' ELSE name END, true) FROM (
    SELECT 0, name FROM pg_settings WHERE (source = 'session' OR name IN ('TimeZone', 'client_encoding')
            OR (name, setting) = ('default_transaction_read_only', 'on'))
        AND context IN ('user', 'superuser') AND name !~ '^transaction_(isolation|read_only|deferrable)'
    UNION SELECT 0, given FROM unnest(%s::text[]) AS given
        WHERE lower(given) NOT IN (SELECT name FROM pg_settings)
    UNION SELECT 1, 'session_authorization' WHERE session_user <> (SELECT usename FROM pg_stat_get_activity(
        pg_backend_pid()) a JOIN pg_user ON pg_user.usesysid = a.usesysid)
    UNION SELECT 2, 'role' ORDER BY 1) AS made (step, name) WHERE current_setting(name, true) IS NOT NULL"""
# A template for a query, which is the second of three statements.
_WITHOUT_JIT: Final = (
    "SELECT set_config('raftlog.jit', current_setting('jit'), true), set_config('jit', 'off', true); {}; "
    "SELECT set_config('jit', current_setting('raftlog.jit'), true)"
)
_ROLE: Final = "SELECT set_config('role', %s, %s)"


def read(cursor: psycopg.Cursor[Any], names: Iterable[str]) -> dict[str, str]:
    """Return the settings for the next statement. `names` are custom settings that the project may have set."""
    return {name: value for name, value in query(cursor, _READ, sorted(names)) if value is not None}


def set_all(cursor: psycopg.Cursor[Any], settings: Mapping[str, str], *, lasting: bool = False) -> None:
    """Set these, and all others to PostgreSQL's built-in values, for the transaction or session. The role is none."""
    cursor.execute(_SET.encode(), (list(settings), list(settings.values()), not lasting, not lasting))
    if "role" in settings:
        cursor.execute(_ROLE, (settings["role"], not lasting))


def copy_session(source: psycopg.Cursor[Any], target: psycopg.Cursor[Any], names: Iterable[str]) -> None:
    """Give one session the settings that were made in another. Neither is in a transaction."""
    sets = [f"set_config({quote(name)}, {quote(value)}, false)" for name, value in query(source, _SESSION, list(names))]
    target.execute(f"{RESET}; SELECT {', '.join(sets)}".encode(target.connection.info.encoding))


def query(cursor: psycopg.Cursor[Any], sql: str, *parameters: object) -> list[Any]:
    """Return the rows of one of raftlog's queries, without JIT.

    A setting such as `enable_seqscan = off` inflates their costs, and compiling one then takes seconds.
    """
    merged = psycopg.ClientCursor(cursor.connection).mogrify(sql, parameters) if parameters else sql
    cursor.execute(_WITHOUT_JIT.format(merged).encode(cursor.connection.info.encoding)).nextset()
    return cursor.fetchall()
