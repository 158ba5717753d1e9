"""Reads a virtual table through its module, so that hosts can compare the contents however each one stores them.

The functions are stateless and run in the thread of the caller's connection.
"""

from collections.abc import Callable, Iterable, Iterator
from sqlite3 import sqlite_version_info
from typing import Any, Final

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.schema.virtual_tables import VirtualTables

# Full-text module -> the module that lists the terms in the index, and that module's extra arguments.
_VOCABULARIES: Final = {"fts5": ("fts5vocab", ", 'instance'"), "fts4": ("fts4aux", ""), "fts3": ("fts4aux", "")}
_VOCABULARY: Final = "raftlog_vocabulary"


def has_own_content(virtual_tables: VirtualTables, name: str) -> bool:
    """Return whether the table stores content of its own, rather than only presenting that of other tables."""
    return any(shadow.startswith(f"{name}_") for shadow in virtual_tables.shadows)


def passes_integrity_check(run: Callable[[str], Any], virtual_tables: VirtualTables, name: str) -> bool:
    """Run the module's integrity check. Before SQLite 3.44, only an R*Tree can be checked without writing."""
    if virtual_tables.modules[name].startswith("rtree"):
        escaped = name.replace("'", "''")
        return bool(run(f"SELECT rtreecheck('main', '{escaped}')").fetchone() == ("ok",))
    if sqlite_version_info < (3, 44):
        return True
    return run(f"PRAGMA main.integrity_check({quoted(name)})").fetchall() in ([], [("ok",)])


def read_virtual_table(
    run: Callable[[str], Iterable[Any]], virtual_tables: VirtualTables, name: str
) -> Iterator[tuple[Any, ...]]:
    """Yield all rows of a virtual table and all terms in its index. `run` executes a statement and returns the rows."""
    if not has_own_content(virtual_tables, name):
        return
    vocabulary, arguments = _VOCABULARIES.get(virtual_tables.modules[name], ("", ""))
    columns = "rowid, *" if vocabulary else "*"
    yield from run(f"SELECT {columns} FROM main.{quoted(name)}")
    if vocabulary:
        run(f"CREATE VIRTUAL TABLE temp.{_VOCABULARY} USING {vocabulary}(main, {quoted(name)}{arguments})")
        try:
            yield from run(f"SELECT * FROM temp.{_VOCABULARY}")
        finally:
            run(f"DROP TABLE temp.{_VOCABULARY}")
