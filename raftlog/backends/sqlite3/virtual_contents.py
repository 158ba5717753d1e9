"""Reads a virtual table through its module, so that hosts can compare its contents however each one stores them.

The functions are stateless and run in the thread of the caller's connection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from sqlite3 import sqlite_version_info
from typing import Any, Final

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.schema.virtual_tables import VirtualTables

# Full-text module -> the module that lists the terms in its index, and that module's extra arguments.
_VOCABULARIES: Final = {"fts5": ("fts5vocab", ", 'instance'"), "fts4": ("fts4aux", ""), "fts3": ("fts4aux", "")}
_VOCABULARY: Final = "raftlog_vocabulary"


def keeps_content(virtual_tables: VirtualTables, name: str) -> bool:
    """Return whether the table stores content of its own, rather than only presenting that of other tables."""
    return any(shadow.startswith(f"{name}_") for shadow in virtual_tables.shadows)


def is_whole(run: Callable[[str], Any], virtual_tables: VirtualTables, name: str) -> bool:
    """Run the module's integrity check. Before SQLite 3.44, only an R*Tree can be checked without writing."""
    if virtual_tables.modules[name].startswith("rtree"):
        return bool(run(f"SELECT rtreecheck('main', '{name.replace(chr(39), chr(39) * 2)}')").fetchone() == ("ok",))
    found = run(f"PRAGMA main.integrity_check({quoted(name)})").fetchall() if sqlite_version_info >= (3, 44) else []
    return found in ([], [("ok",)])


def answers(run: Callable[[str], Iterable[Any]], virtual_tables: VirtualTables, name: str) -> Iterator[tuple[Any, ...]]:
    """Yield all rows of a virtual table and all terms in its index. `run` executes a statement and returns its rows."""
    if not keeps_content(virtual_tables, name):
        return
    vocabulary, more = _VOCABULARIES.get(virtual_tables.modules[name], ("", ""))
    yield from run(f"SELECT {'rowid, ' if vocabulary else ''}* FROM main.{quoted(name)}")
    if vocabulary:
        run(f"CREATE VIRTUAL TABLE temp.{_VOCABULARY} USING {vocabulary}(main, {quoted(name)}{more})")
        try:
            yield from run(f"SELECT * FROM temp.{_VOCABULARY}")
        finally:
            run(f"DROP TABLE temp.{_VOCABULARY}")
