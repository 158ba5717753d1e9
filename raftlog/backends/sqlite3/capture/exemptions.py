"""Decides which statements of a TestCase can run without capture triggers (rule: test cases).

A statement is exempt only if capturing its rows could not make it fail. Anything doubtful is captured as usual.
"""

import re
import sqlite3
from functools import lru_cache
from typing import Final

from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.backends.sqlite3.sql.statements import WriteInfo

_DEFINITIONS: Final = (
    "SELECT type, sql FROM main.sqlite_master WHERE tbl_name = ? COLLATE NOCASE AND type IN ('table', 'trigger')"
)
# In a table's definition: a conflict clause that keeps or deletes rows, a generated column, or a computed default.
_SPECIAL_CLAUSE: Final = re.compile(r"\b(?:REPLACE|FAIL|AS)\b|\bDEFAULT\s*(?:\(|/\*|--)", re.IGNORECASE)
# Whatever precedes a parenthesis and may be the name of a function. After INTO, it is the name of a table.
_BEFORE_PARENTHESIS: Final = re.compile(r"""(\bINTO\s+)?("\w++"|\b\w++|[^\s\w,(=+*<>-])\s*+\(""", re.IGNORECASE)
_KEYWORDS: Final = frozenset({"AND", "CONFLICT", "ELSE", "IN", "NOT", "OR", "THEN", "VALUES", "WHEN", "WHERE"})
# The operators that return a text, and a comment, which could separate a function from its parenthesis.
_TEXT_OPERATORS: Final = ("||", "->", "--")


@lru_cache(maxsize=1024)
def may_compute_text(sql: str) -> bool:
    """Return whether a statement may compute a text. If that is not valid UTF-8, capturing it raises an error."""
    if any(operator in sql for operator in _TEXT_OPERATORS):
        return True
    return any(not into and name.upper() not in _KEYWORDS for into, name in _BEFORE_PARENTHESIS.findall(sql))


class Exemptions:
    """Caches its decisions until the schema changes. Callers hold the connection's lock, inside internal()."""

    def __init__(self, cursor: sqlite3.Cursor, schema: Schema) -> None:
        self._cursor = cursor
        self._schema = schema
        self._generation = schema.generation  # of the two sets below
        self.tables: set[str] = set()  # those that an exempt statement may write to
        self._captured_tables: set[str] = set()  # those that it may not

    def may_exempt(self, info: WriteInfo) -> bool:
        """Return whether the statement is exempt, provided that add_tables() accepts each table that it writes to."""
        if self._generation != self._schema.generation:
            self._generation = self._schema.generation
            self.tables.clear()
            self._captured_tables.clear()
        if info.sets_sequence or not self._captured_tables.isdisjoint(info.writes):
            return False
        if {write.event for write in info.row_writes} == {"DELETE"}:
            return True
        if any(write.clause not in ("", "IGNORE") for write in info.row_writes):
            return False
        # A second table may be a view that computes a text.
        return not info.has_second_table and not may_compute_text(info.sql)

    def add_tables(self, names: set[str]) -> bool:
        """Examine tables that a statement writes to, and return whether all of them are exempt."""
        for name in names:
            if self._is_exempt(name):
                self.tables.add(name)
            else:
                self._captured_tables.add(name)
        return names <= self.tables

    def _is_exempt(self, name: str) -> bool:
        table = self._schema.find(name)
        if table is None:  # a view, or a table that Capture.install() refuses
            return False
        if table.hidden_key:  # CREATE TABLE … AS may have filled it with texts that capturing has never checked
            return False
        definitions = self._cursor.execute(_DEFINITIONS, (name,)).fetchall()
        return all(kind == "table" and not _SPECIAL_CLAUSE.search(sql) for kind, sql in definitions)
