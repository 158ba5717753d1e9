"""Finds the values that each host computes for itself: generated columns, index expressions and index conditions.

Entries carry only the other columns, and two releases of a database may compute different values from them. For
example, SQLite 3.40 rounds 2.675 to 2.68, and later releases round it to 2.67. Rule: computed values.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from raftlog.apply.transactions.table_schema import quoted
from raftlog.sql.tokens import TokenKind, sqlite_tokens

_VIRTUAL, _STORED = 2, 3  # generated columns in PRAGMA table_xinfo
_EXPRESSION: Final = -2  # in position of a column's number in PRAGMA index_xinfo


def computed_values(connection: sqlite3.Connection, table: str) -> dict[str, str]:
    """Return the SQL of each value computed from a row, by label. Part 0 of an index is its condition."""
    columns = connection.execute("SELECT name, hidden FROM pragma_table_xinfo(?, 'main')", (table,)).fetchall()
    found = {name: quoted(name) for name, hidden in columns if hidden in (_VIRTUAL, _STORED)}
    indexes = "SELECT name, sql FROM main.sqlite_master WHERE type = 'index' AND tbl_name = ? AND sql NOT NULL"
    for index, sql in connection.execute(indexes, (table,)).fetchall():
        parts, condition = _parts_of_index(sql)
        if condition:
            found[f"index {index}, part 0"] = f"CASE WHEN {condition} THEN 1 END"
        numbers = "SELECT seqno FROM pragma_index_xinfo(?, 'main') WHERE cid = ?"
        for (number,) in connection.execute(numbers, (index, _EXPRESSION)).fetchall():
            found[f"index {index}, part {number + 1}"] = f"CASE WHEN {condition or 1} THEN {parts[number]} END"
    return dict(sorted(found.items()))


def has_computed_keys(connection: sqlite3.Connection, table: str) -> bool:
    """Whether the content or the order of an index of this SQLite table depends on the host that built it."""
    sql = """
        SELECT 1 FROM pragma_index_list(:table, 'main') AS list, pragma_index_xinfo(list.name, 'main') AS part
        WHERE list.partial OR part.cid = :expression OR upper(part.coll) NOT IN ('BINARY', 'NOCASE', 'RTRIM')
            OR part.cid IN (SELECT cid FROM pragma_table_xinfo(:table, 'main') WHERE hidden = :virtual)"""
    return bool(connection.execute(sql, {"table": table, "expression": _EXPRESSION, "virtual": _VIRTUAL}).fetchall())


def _parts_of_index(sql: str) -> tuple[list[str], str]:
    """The indexed expressions and the condition of a CREATE INDEX statement. No PRAGMA returns them."""
    tokens = sqlite_tokens(sql)
    parts: list[str] = []
    depth = first = 0
    for position, token in enumerate(tokens):
        symbol = token.text if token.kind == TokenKind.OTHER else ""
        if depth == 1 and symbol in (",", ")"):
            has_order = tokens[position - 1][:2] in ((TokenKind.WORD, "ASC"), (TokenKind.WORD, "DESC"))
            parts.append(sql[tokens[first].start : tokens[position - 1 - has_order].stop])
            if symbol == ")":
                rest = tokens[position + 2 :]  # after WHERE
                return parts, sql[rest[0].start : rest[-1].stop] if rest else ""
        depth += (symbol == "(") - (symbol == ")")
        if depth == 1 and symbol in ("(", ","):
            first = position + 1
    return parts, ""
