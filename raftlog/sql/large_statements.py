"""Decides from a statement's text whether it gives the same rows in whatever order a host visits them.

A statement that changes many rows is replicated as SQL if every host is sure to get the same result, and otherwise as
rows (rule: large statements). Hosts may choose different query plans, and store their rows in different orders. Each
backend also asks its database about functions, triggers and tables (replayable.py).

Everything here is stateless. Whatever is not recognized counts as depending on the order.
"""

from collections.abc import Callable, Iterator
from typing import Final

from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import DELETE, INSERT, UPDATE
from raftlog.sql.tokens import TokenKind, Words

LARGE_ROWS: Final = 10_000  # a statement that changes more rows is large
AGGREGATES: Final = frozenset({"COUNT", "MIN", "MAX"})  # a sum of floats depends on the order
OPERATIONS: Final = {"INSERT": INSERT, "UPDATE": UPDATE, "DELETE": DELETE}

_NEVER: Final = frozenset({"WITH", "OVER", "RETURNING", "CONFLICT", "TABLESAMPLE", "FETCH", "OFFSET", "COLLATE"})
_NOT_AT_TOP: Final = frozenset({"LIMIT", "GROUP", "DISTINCT", "UNION", "INTERSECT", "EXCEPT", "USING"})

type FindTable = Callable[[str], TableSchema | None]


def may_be_large(words: Words) -> bool:
    """Return whether this is an UPDATE, DELETE or INSERT … SELECT whose form allows it to be replicated as SQL."""
    return (
        words[0] in OPERATIONS
        and words[1] != "OR"
        and (words[0] != "INSERT" or any(words[position] == "SELECT" for position in words.at_top()))
        and not words.has(_NEVER)
    )


def proved_columns(words: Words, target: TableSchema, find: FindTable) -> list[int] | None:
    """Return the columns whose checksum proves the result, or None if the result may depend on the order of rows."""
    at_top = {words[position] for position in words.at_top()}
    if target.hidden_key or at_top & _NOT_AT_TOP or (words[0] == "UPDATE" and "FROM" in at_top):
        return None
    if words.has(("DISTINCT",), ("ON",)) or words.has(("FOR",), ("UPDATE", "SHARE", "KEY", "NO")):
        return None
    starts = [position for position in range(len(words)) if words[position] == "(" and words[position + 1] == "SELECT"]
    for start in starts:
        subquery = Words(words.tokens[start + 1 : words.behind_parentheses(start) - 1])
        if not _is_deterministic(subquery, words[start - 1], find):
            return None
    if words[0] == "UPDATE":
        assigned = _assigned(words, target)
        # Whether `SET position = position + 1` violates a unique index depends on the order.
        return [*target.key, *assigned] if assigned and target.unique.isdisjoint(assigned) else None
    return list(target.key if words[0] == "DELETE" else range(len(target.columns)))


def _assigned(words: Words, target: TableSchema) -> list[int] | None:
    """Return the columns that an UPDATE sets, unless a value reads the table, which SQLite has changed in part."""
    top = list(words.at_top())
    start = next(position for position in top if words[position] == "SET")
    stop = next((position for position in top if words[position] == "WHERE"), len(words))
    name = target.name.rpartition(".")[2].lower()
    if any(words.text(position) == name and words[position + 1] != "." for position in range(start, stop)):
        return None
    positions = {column.lower(): position for column, position in target.positions.items()}
    named = [words.text(at + 1) for at in top if at == start or (start < at < stop and words[at] == ",")]
    is_clear = len(positions) == len(target.columns) and positions.keys() >= set(named)
    return [positions[column] for column in named] if is_clear else None


def _is_deterministic(query: Words, before: str, find: FindTable) -> bool:
    """Return whether a subquery gives the outer statement the same answer in any order.

    `before` is the word before the subquery.
    """
    top = {query[position]: position for position in reversed(list(query.at_top()))}
    if before == "EXISTS":
        return True
    if "FROM" not in top or top.keys() & {"UNION", "INTERSECT", "EXCEPT"}:
        return False
    after_call = query.behind_parentheses(2)
    is_aggregate = query[1] in AGGREGATES and top["FROM"] == after_call + (2 if query[after_call] == "AS" else 0)
    if before == "IN" and "LIMIT" not in top and (is_aggregate or "GROUP" not in top):
        return True
    if is_aggregate and "GROUP" not in top:
        return True
    return _selects_one_row(query, top["FROM"], find, is_aggregate=is_aggregate)


def _selects_one_row(query: Words, at: int, find: FindTable, *, is_aggregate: bool) -> bool:
    """Return whether a subquery finds one row by its key, or one group by the grouping column.

    From position `at`, the subquery must read `FROM table alias WHERE alias.column = (value)`, in Django's spelling.
    """
    table_at, alias_at, where_at, qualifier_at, dot_at, column_at, equals_at, value_at = range(at + 1, at + 9)
    alias, column = query.text(alias_at), query.text(column_at)
    if (query[where_at], query.text(qualifier_at), query[dot_at], query[equals_at]) != ("WHERE", alias, ".", "="):
        return False
    end = query.behind_parentheses(value_at)
    if is_aggregate:
        grouping = ["group", "by", alias, ".", column]
        following = [query.text(end + offset) for offset in range(len(grouping))]
        return following == grouping and query[end + len(grouping)] in ("", "ORDER", "LIMIT")
    table = find(name_at(query, table_at))
    if table is None or table.hidden_key or [table.columns[position].lower() for position in table.key] != [column]:
        return False
    return end > value_at and (end == len(query) or query[end] in ("ORDER", "LIMIT"))


def name_at(words: Words, position: int) -> str:
    """Return a name as written if it is quoted, and otherwise in lowercase."""
    is_quoted = position < len(words) and words.tokens[position].kind == TokenKind.NAME
    return words.tokens[position].text if is_quoted else words.text(position)


def with_clock_read(sql: str, words: Words, calls: Iterator[range], literal: Callable[[str], str]) -> str:
    """Return the statement with the origin's time written in.

    Args:
        calls: The token positions of each expression that gives the current time, in order.
        literal: Evaluates such an expression, and returns the value as SQL.
    """
    values: dict[str, str] = {}
    last = next(token for token in reversed(words.tokens) if token.text != ";" or token.kind != TokenKind.OTHER)
    sql = sql[: last.stop]
    for call in reversed(list(calls)):
        start, stop = words.tokens[call[0]].start, words.tokens[call[-1]].stop
        if words[call[0] - 1] != ".":
            text = sql[start:stop]
            values[text] = values.get(text) or literal(text)
            sql = f"{sql[:start]}({values[text]}){sql[stop:]}"
    return sql
