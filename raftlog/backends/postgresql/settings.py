"""Settings of a session that decide what a statement does: read where it runs, set where it is applied.

An entry carries the settings that differ from PostgreSQL's built-in values. So neither a host's configuration nor its
roles decide anything. Time limits, and settings of the planner and of PostgreSQL's log, change no result and stay out.
No catalog lists a project's own settings (`app.tenant`). Their names are looked for in the statements of the session,
and PostgreSQL gives their values. The connection's thread runs this, with no lock. Rule: observed effects.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import psycopg

_DECIDES: Final = """
s.context IN ('user', 'superuser') AND (s.category LIKE 'Client Connection Defaults / Statement Behavior'
    OR s.category LIKE 'Client Connection Defaults / Locale and Formatting'
    OR s.category LIKE 'Version and Platform Compatibility%' OR s.category = 'Customized Options')
AND s.name NOT IN ('client_encoding', 'client_min_messages', 'session_replication_role', 'event_triggers')
AND s.name !~ '(_timeout$|^(default_)?transaction_|^vacuum_|^lc_|^raftlog\\.)'"""
_READ: Final = f"""
SELECT s.name, s.setting FROM pg_settings s
WHERE s.setting IS DISTINCT FROM s.boot_val AND {_DECIDES.replace("%", "%%")}
UNION ALL SELECT given.name, current_setting(given.name, true)
FROM unnest(ARRAY['role'] || %s::text[]) AS given (name)
WHERE current_setting(given.name, true) IS DISTINCT FROM 'none'"""
_SET: Final = f"""
WITH given AS (SELECT * FROM unnest(%s::text[], %s::text[]) AS given (name, value)),
own AS (SELECT set_config(given.name, given.value, true) FROM given
        WHERE given.name LIKE '%%.%%' AND given.name NOT IN (SELECT name FROM pg_settings))
SELECT set_config(s.name, coalesce(given.value, s.boot_val), true)
FROM pg_settings s LEFT JOIN given ON given.name = s.name
WHERE s.setting IS DISTINCT FROM coalesce(given.value, s.boot_val) AND {_DECIDES.replace("%", "%%")}
UNION ALL SELECT count(*)::text FROM own"""
_ROLE: Final = "SELECT set_config('role', %s, true)"
_OWN_NAME: Final = re.compile(r"\b[A-Za-z_]\w*\.[A-Za-z_]\w*\b")
_SETS: Final = re.compile(r"\bset", re.IGNORECASE)


def own_names(sql: str, parameters: Any) -> set[str]:
    """Words that may name settings of the project's own, if a statement may set some. Too many do no harm."""
    if not _SETS.search(sql):
        return set()
    values = parameters.values() if isinstance(parameters, Mapping) else parameters or ()
    texts: Iterable[str] = [sql, *(value for value in values if isinstance(value, str))]
    return {name for text in texts for name in _OWN_NAME.findall(text) if not name.lower().startswith("raftlog.")}


def read(cursor: psycopg.Cursor[Any], names: Iterable[str]) -> dict[str, str]:
    """The settings under which the next statement runs. `names`: settings that the project may have made."""
    found = cursor.execute(_READ.encode(), (sorted(names),)).fetchall()
    return {name: value for name, value in found if value is not None}


def set_all(cursor: psycopg.Cursor[Any], settings: Mapping[str, str]) -> None:
    """Set these for the rest of the transaction, and all others to PostgreSQL's built-in values. The role is none."""
    cursor.execute(_SET.encode(), (list(settings), list(settings.values())))
    if "role" in settings:
        cursor.execute(_ROLE, (settings["role"],))
