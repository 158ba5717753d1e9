"""Reads a derived table (virtual_tables.py) through its module, so that hosts can compare it however each of them stores it.

The functions have no state, and run in the thread of the caller's connection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from sqlite3 import sqlite_version_info
from typing import Any, Final

from raftlog.state_machine.sqlite.virtual_tables import VirtualTables
from raftlog.state_machine.transactions.table_schema import quoted

# Module of a search index -> the module that lists the words of such an index, and its further arguments.
_VOCABULARIES: Final = {"fts5": ("fts5vocab", ", 'instance'"), "fts4": ("fts4aux", ""), "fts3": ("fts4aux", "")}
_VOCABULARY: Final = "raftlog_words"


def keeps_content(virtual_tables: VirtualTables, name: str) -> bool:
    """Whether the table has content of its own. Some show that of other tables."""
    return any(shadow.startswith(f"{name}_") for shadow in virtual_tables.shadows)


def is_whole(run: Callable[[str], Any], virtual_tables: VirtualTables, name: str) -> bool:
    """Whether the module finds no damage. On an SQLite before 3.44 only R*Trees can be asked without a write."""
    if virtual_tables.modules[name].startswith("rtree"):
        return bool(run(f"SELECT rtreecheck('main', '{name.replace(chr(39), chr(39) * 2)}')").fetchone() == ("ok",))
    found = run(f"PRAGMA main.integrity_check({quoted(name)})").fetchall() if sqlite_version_info >= (3, 44) else []
    return found in ([], [("ok",)])


def answers(run: Callable[[str], Iterable[Any]], virtual_tables: VirtualTables, name: str) -> Iterator[tuple[Any, ...]]:
    """All rows of a derived table, and all words of its index. `run` runs a statement, and gives its rows."""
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
