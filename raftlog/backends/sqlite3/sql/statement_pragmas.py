"""Records the PRAGMAs that can change a statement's result, so that every host runs it under the same values.

Rule: observed effects.
"""

import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

_DEFAULTS: Final = {
    "legacy_alter_table": "0",
    "full_column_names": "0",
    "short_column_names": "1",
    "reverse_unordered_selects": "0",
    "case_sensitive_like": "0",
}
_PROBES: Final = {"case_sensitive_like": "SELECT 'a' NOT LIKE 'A'"}  # for PRAGMAs that cannot be read


def read_pragmas(cursor: sqlite3.Cursor) -> dict[str, str]:
    """Return the PRAGMAs in _DEFAULTS that have a non-default value on this connection."""
    found = {name: str(cursor.execute(_PROBES.get(name, f"PRAGMA {name}")).fetchone()[0]) for name in _DEFAULTS}
    return {name: value for name, value in found.items() if value != _DEFAULTS[name]}


@contextmanager
def pragmas_set(cursor: sqlite3.Cursor, settings: Mapping[str, str]) -> Iterator[None]:
    """Temporarily set the PRAGMAs to the values that they had on the origin."""
    wanted = _DEFAULTS | {name: value for name, value in settings.items() if name in _DEFAULTS}
    before = _DEFAULTS | read_pragmas(cursor)
    changed = [name for name in _DEFAULTS if wanted[name] != before[name]]
    for name in changed:
        cursor.execute(f"PRAGMA {name} = {int(wanted[name])}")
    try:
        yield
    finally:
        for name in changed:
            cursor.execute(f"PRAGMA {name} = {before[name]}")
