"""Asks PostgreSQL whether every host would get the same rows from a statement (rule: large statements).

EXPLAIN lists the tables and functions of a statement, including the ones of column defaults. The catalog knows the
rest. These functions run in the connection's thread, inside its transaction.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import psycopg

from raftlog.apply.transactions.write_set import Replay
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.catalog.table_schema import IS_REPLICATED, Schema
from raftlog.sql.files import load_sql
from raftlog.sql.large_statements import AGGREGATES, OPERATIONS, name_at, proved_columns, with_clock_read
from raftlog.sql.tokens import TokenKind, Words, postgresql_tokens

_CLOCKS: Final = ("NOW", "STATEMENT_TIMESTAMP", "TRANSACTION_TIMESTAMP")
# Words and strings whose value depends on the moment, the session or the host.
_NONDETERMINISTIC_WORDS: Final = frozenset(
    {"LOCALTIME", "LOCALTIMESTAMP", "USER", "SESSION_USER", "SYSTEM_USER", "IDENTITY"}
    | {f"CURRENT_{what}" for what in ("DATE", "TIME", "TIMESTAMP", "USER", "ROLE", "CATALOG", "SCHEMA")}
    | {f"{size}SERIAL" for size in ("", "SMALL", "BIG")}
    | {"SERIAL2", "SERIAL4", "SERIAL8"}
)
_NONDETERMINISTIC_NAMES: Final = frozenset(
    {"ctid", "xmin", "xmax", "cmin", "cmax", "tableoid", "oid", "regclass", "regtype"}
)
_LABELS: Final = ("Name", "Alias", "Schema", "Type")  # of what is not an expression in a plan
_MOMENTS: Final = ("now", "today", "tomorrow", "yesterday")
# Functions that are only stable, because they depend on settings. Those settings are replicated with the statement.
_BY_SETTINGS: Final = [
    *("concat", "concat_ws", "format", "length", "to_char", "to_jsonb", "jsonb_build_object", "jsonb_build_array"),
    *("date", "time", "timetz", "timestamp", "timestamptz", "interval", "numeric", "varchar", "text", "bpchar"),
    *("date_part", "date_trunc", "extract", "timezone", "to_tsvector", *map(str.lower, AGGREGATES)),
]
_SQL: Final = load_sql(__name__, is_replicated=IS_REPLICATED)


class _Relation(NamedTuple):
    """A table in a statement's plan."""

    is_plain: bool  # a query of the table sees just the rows that the log has put there
    has_no_cascades: bool  # a DELETE from the table changes no other table


def as_replay(cursor: psycopg.Cursor[Any], schema: Schema, sql: str, settings: dict[str, str]) -> Replay | None:
    """Return the statement as a step without its proof, or None if the statement's rows must be replicated instead."""
    words = Words(postgresql_tokens(sql))
    sql = with_clock_read(sql, words, _clock_calls(words), lambda call: _literal(cursor, call))
    words = Words(postgresql_tokens(sql))
    if not schema.views().isdisjoint(_names(words)):
        return None
    [(plan,)] = cursor.execute(f"EXPLAIN (VERBOSE, FORMAT JSON) {sql}".encode(), prepare=False).fetchall()
    nodes = list(_nodes(plan))
    relations = [(node["Schema"], node["Relation Name"]) for node in nodes if "Relation Name" in node]
    expressions = [Words(postgresql_tokens(text)) for node in nodes for text in _expressions(node)]
    if len(plan) != 1 or not relations or computes(cursor, words, *expressions):
        return None
    schemas, names = (list(column) for column in zip(*relations, strict=True))
    found = {(row[0], row[1]): _Relation(*row[2:]) for row in query(cursor, _SQL["relations"], schemas, names)}
    if not all(relation.is_plain for relation in found.values()):
        return None
    is_delete = words[0] == "DELETE"
    target = schema.table(schema.name(*relations[0]))
    if target.is_opaque or (is_delete and not found[relations[0]].has_no_cascades):
        return None
    columns = proved_columns(words, target, schema.find)
    if columns is None:
        return None
    reads = {schema.name(*relation) for relation in relations} | schema.referenced(target, is_parent=is_delete)
    if not all(map(schema.find, reads)):  # a foreign key refers to a partitioned table
        return None
    return Replay(target.name, OPERATIONS[words[0]], sql, [], settings, sorted(reads), columns)


def computes(cursor: psycopg.Cursor[Any], *texts: Words) -> bool:
    """Return whether these statements or expressions may compute values that differ between hosts."""
    calls = set()
    names = set()
    for words in texts:
        for position, token in enumerate(words.tokens):
            if token.kind == TokenKind.STRING and token.text.strip().lower().partition(" ")[0] in _MOMENTS:
                return True
            if words[position] in _NONDETERMINISTIC_WORDS:
                return True
            if token.kind in (TokenKind.WORD, TokenKind.NAME) and words[position + 1] == "(":
                calls.add(name_at(words, position))
        names |= _names(words)
    parameters = (list(calls), _BY_SETTINGS, list(names))
    return bool(names & _NONDETERMINISTIC_NAMES or query(cursor, _SQL["nondeterministic_names"], *parameters))


def _names(words: Words) -> set[str]:
    return {
        name_at(words, at) for at, token in enumerate(words.tokens) if token.kind in (TokenKind.WORD, TokenKind.NAME)
    }


def _clock_calls(words: Words) -> Iterator[range]:
    for at in range(len(words)):
        if words[at] == "CURRENT_TIMESTAMP" and words[at + 1] != "(":
            yield range(at, at + 1)
        elif words[at] in _CLOCKS and (words[at + 1], words[at + 2]) == ("(", ")"):
            yield range(at, at + 3)


def _literal(cursor: psycopg.Cursor[Any], call: str) -> str:
    [(moment,)] = cursor.execute(f"SELECT to_json({call}) #>> '{{}}'".encode()).fetchall()  # ISO 8601 in any DateStyle
    return f"'{moment}'::timestamptz"


def _nodes(plan: Any) -> Iterator[dict[str, Any]]:
    """Yield the nodes of a plan, beginning with the one that modifies the table."""
    if isinstance(plan, dict):
        yield plan
        for inner in plan.values():
            yield from _nodes(inner)
    elif isinstance(plan, list):
        for inner in plan:
            yield from _nodes(inner)


def _expressions(node: dict[str, Any]) -> Iterator[str]:
    """Yield a node's texts, except for the ctid and tableoid by which any plan finds the rows to change."""
    for label, value in node.items():
        if not isinstance(value, list) and label.endswith(_LABELS):
            continue
        texts = value if isinstance(value, list) else [value]
        for text in texts:
            if isinstance(text, str) and text.rpartition(".")[2] not in ("ctid", "tableoid"):
                yield text
