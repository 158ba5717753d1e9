"""Finds the values that each host computes for itself: generated columns, index expressions and index conditions.

Entries carry only the other columns, and two releases of a database may compute different values from them. For
example, SQLite 3.40 rounds 2.675 to 2.68, and later releases round the same number to 2.67. Rule: computed values.
"""

import sqlite3
from typing import Final

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.schema.columns import GENERATED_STORED, GENERATED_VIRTUAL, read_columns
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Words, sqlite_tokens

_EXPRESSION: Final = -2  # in place of a column's number in PRAGMA index_xinfo
_SQL: Final = load_sql(__name__, expression=_EXPRESSION, generated_virtual=GENERATED_VIRTUAL)


def computed_values(connection: sqlite3.Connection, table: str) -> dict[str, str]:
    """Return the SQL of each value computed from a row, by label. Part 0 of an index is its condition."""
    found = {
        column.name: quoted(column.name)
        for column in read_columns(connection, table)
        if column.hidden in (GENERATED_VIRTUAL, GENERATED_STORED)
    }
    for index, sql in connection.execute(_SQL["index_definitions"], (table,)).fetchall():
        parts, condition = _parts_of_index(sql)
        if condition:
            found[f"index {index}, part 0"] = f"CASE WHEN {condition} THEN 1 END"
        for (number,) in connection.execute(_SQL["expressions_of_index"], (index,)).fetchall():
            found[f"index {index}, part {number + 1}"] = f"CASE WHEN {condition or 1} THEN {parts[number]} END"
    return dict(sorted(found.items()))


def computed_indexes(connection: sqlite3.Connection, table: str) -> list[str]:
    """Return the indexes of this SQLite table whose content or order depends on the host that built them."""
    return [name for (name,) in connection.execute(_SQL["computed_indexes"], {"table": table})]


def _parts_of_index(sql: str) -> tuple[list[str], str]:
    """Return the indexed expressions and the condition of a CREATE INDEX statement. No PRAGMA reports them."""
    words = Words(sqlite_tokens(sql))
    tokens = words.tokens
    opening = words.find(("(",))
    closing = words.behind_parentheses(opening) - 1
    listed = Words(tokens[opening + 1 : closing])
    commas = [position for position in listed.at_top() if listed[position] == ","]
    parts = []
    first = 0
    for stop in [*commas, len(listed)]:
        last = stop - 2 if listed[stop - 1] in ("ASC", "DESC") else stop - 1
        parts.append(sql[listed.tokens[first].start : listed.tokens[last].stop])
        first = stop + 1
    condition = tokens[closing + 2 :]  # after WHERE
    return parts, sql[condition[0].start : condition[-1].stop] if condition else ""
