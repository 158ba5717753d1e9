"""Session settings that affect a statement's result: read where it first runs, and set wherever it is applied.

An entry carries the settings that differ from PostgreSQL's built-in defaults, so a host's configuration has no
influence. It also names the statement's role, and the one that has logged in (rule: roles).

Timeouts, planner settings and logging settings don't affect results and are left out. No catalog lists a
project's custom settings (such as `app.tenant`), so their names are found in the session's statements
(sql/session_effects.py), and their values are read from PostgreSQL.

Runs in the connection's thread, without a lock. Rule: observed effects.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import psycopg
from psycopg.sql import quote

from raftlog.backends.postgresql.sql.literals import as_literal
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)
RESET: Final = "RESET SESSION AUTHORIZATION; RESET ALL"
# A template that switches JIT off, runs a query, and restores the setting. The query has the second result.
_WITHOUT_JIT: Final = (
    "SELECT set_config('raftlog.jit', current_setting('jit'), true), set_config('jit', 'off', true); {}; "
    "SELECT set_config('jit', current_setting('raftlog.jit'), true)"
)
# The options of a function that looks up a few rows of the catalogs. Its plans are kept, and must still be fast after
# the catalogs have grown.
BY_INDEX: Final = (
    "SET search_path = pg_catalog, pg_temp SET jit = off SET plan_cache_mode = force_generic_plan "
    "SET enable_seqscan = off SET enable_hashjoin = off SET enable_mergejoin = off"
)
_ROLE: Final = "SELECT set_config('role', %s, %s)"


def read(cursor: psycopg.Cursor[Any], names: Iterable[str]) -> dict[str, str]:
    """Return the settings for the next statement. `names` are custom settings that the project may have set."""
    return {name: value for name, value in query(cursor, _SQL["read_settings"], sorted(names)) if value is not None}


def set_all(cursor: psycopg.Cursor[Any], settings: Mapping[str, str], *, lasting: bool = False) -> None:
    """Apply a result of read(), and give the settings that it omits PostgreSQL's built-in values.

    They hold until the transaction ends or, if `lasting`, for the session. Without a "role", the role is none.
    """
    is_local = not lasting
    cursor.execute(_SQL["set_settings"].encode(), (list(settings), list(settings.values()), is_local, is_local))
    if "role" in settings:
        cursor.execute(_ROLE, (settings["role"], is_local))


def copy_session(source: psycopg.Cursor[Any], target: psycopg.Cursor[Any], names: Iterable[str]) -> None:
    """Give one session the settings that were made in another. Neither is in a transaction."""
    sets = [
        f"set_config({quote(name)}, {quote(value)}, false)"
        for name, value in query(source, _SQL["session_settings"], list(names))
    ]
    target.execute(f"{RESET}; SELECT {', '.join(sets)}".encode(target.connection.info.encoding))


def query(cursor: psycopg.Cursor[Any], sql: str, *parameters: object) -> list[Any]:
    """Return the rows of one of raftlog's queries, without JIT.

    A setting such as `enable_seqscan = off` inflates their costs, and compiling one then takes seconds.
    """
    merged = psycopg.ClientCursor(cursor.connection).mogrify(sql, parameters) if parameters else sql
    cursor.execute(_WITHOUT_JIT.format(merged).encode(cursor.connection.info.encoding)).nextset()
    return cursor.fetchall()


def call(cursor: psycopg.Cursor[Any], function: str, *arguments: object) -> list[Any]:
    """Return the rows of a call to one of raftlog's functions, which switches JIT off by itself."""
    merged = f"SELECT * FROM {function}" % tuple(map(as_literal, arguments))
    return cursor.execute(merged.encode(cursor.connection.info.encoding), prepare=False).fetchall()
