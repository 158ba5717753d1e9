"""Recognizes an UPDATE that adds to integer columns, as `update(n=F("n") + 1)` generates it (rule: additions).

The statement runs locally like any other. Its captured rows are then replaced with an Addition step, which each host
evaluates at the entry's position (entry.py), and the statement is left out of the read set. Any statement that is not
recognized here keeps its captured rows.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from raftlog.apply.transactions.table_schema import is_replicated
from raftlog.apply.transactions.write_set import Addition
from raftlog.backends.sqlite3.capture.triggers import Capture, changed_rows
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.sql.tokens import TokenKind, sqlite_tokens

MAX_ROWS: Final = 100  # of one statement. Every host searches for them again
MAX_LENGTH: Final = 4_000  # of a statement's text, which is cached

_STATEMENT: Final = r'UPDATE "(\w+)" SET (.+?)(?: WHERE (.+))?'
# These two apply to text in which the table's name has been removed from each column.
_ASSIGNMENT: Final = (
    r'"(\w+)" = (?:\("\1" ([-+]) \?\)|\(\? (\+) "\1"\)|\?|NULL|' r"STRFTIME\('[^'?]*', 'NOW'\))(?:, (?=.)|\Z)"
)
_TEST: Final = r'(?:NOT )?"(\w+)"(?: IS (?:NOT )?NULL| [<>]=? \?|( = \?| IN \((?:\?, )*\?\)))?'
# What a CHECK may consist of, besides columns and constants. None of it can raise an error, whatever the row holds.
_SAFE_WORDS: Final = frozenset({"AND", "OR", "NOT", "IS", "NULL", "IN", "BETWEEN", "JSON_VALID"})
_SAFE_SIGNS: Final = r"[-+*/<>=!(),.]|\d+(\.\d+)?"
_OWN_COLLATION: Final = r'(?i)\bCOLLATE\b(?!\s*"?(?:BINARY|NOCASE|RTRIM)\b)'


class Parsed(NamedTuple):
    """An UPDATE in which each column gets a constant, or its own value plus or minus a parameter."""

    table: str
    added: dict[str, tuple[int, int]]  # column -> its sign, and the position of its parameter
    assigned: list[str]  # the columns that get a constant
    where: str
    first_of_where: int  # the position of its first parameter
    tested: set[str]  # the columns in `where`
    searched: set[str]  # those of them that must equal a parameter


class Columns(NamedTuple):
    """What an addition may do with the columns of one table."""

    changeable: frozenset[str] = frozenset()
    searchable: frozenset[str] = frozenset()  # the first column of the key and of each index
    indexed: frozenset[str] = frozenset()
    names: frozenset[str] = frozenset()


def parse(sql: str, parameters: Any) -> Parsed | None:
    """Return None unless the statement has the form of an addition."""
    if not sql.startswith("UPDATE") or len(sql) > MAX_LENGTH or not isinstance(parameters, (list, tuple)):
        return None
    return _parse(sql) if len(parameters) == sql.count("?") else None


@lru_cache(maxsize=512)
def _parse(sql: str) -> Parsed | None:
    if not (statement := re.fullmatch(_STATEMENT, sql)):
        return None
    table, where = statement[1], statement[3] or ""
    sets, tests = (text.replace(f'"{table}".', "") for text in (statement[2], where))
    assignments = list(re.finditer(_ASSIGNMENT, sets))
    if "".join(each[0] for each in assignments) != sets or len({each[1] for each in assignments}) < len(assignments):
        return None
    added = {
        each[1]: (-1 if each[2] == "-" else 1, sets.count("?", 0, each.start()))
        for each in assignments
        if each[2] or each[3]
    }
    terms = (tests[1:-1] if tests.startswith("(") and tests.endswith(")") else tests).split(" AND ") if tests else []
    found = [test for term in terms if (test := re.fullmatch(_TEST, term))]
    if not added or len(found) < len(terms):
        return None
    assigned = [each[1] for each in assignments if each[1] not in added]
    searched = {test[1] for test in found if test[2] and not test[0].startswith("NOT")}
    return Parsed(table, added, assigned, where, sets.count("?"), {test[1] for test in found}, searched)


def _has_unsafe_check(definition: str) -> bool:
    """Return whether a CHECK could raise another error than its own, which would stop apply on every host."""
    tokens, depth = sqlite_tokens(definition), 0
    for before, token in zip(tokens, tokens[1:], strict=False):  # noqa: RUF007
        if not depth and (before.kind, before.text) != (TokenKind.WORD, "CHECK"):
            continue
        if token.kind == TokenKind.WORD and token.text not in _SAFE_WORDS:
            return True
        if token.kind == TokenKind.OTHER:
            if not re.fullmatch(_SAFE_SIGNS, token.text) or (before.kind, token.text) == (TokenKind.NAME, "("):
                return True
            if (before.text, token.text) == ("-", ">"):  # JSON's operator
                return True
            depth += (token.text == "(") - (token.text == ")")
    return False


def _columns_of(schema: Schema, table: SQLiteTable) -> Columns:
    """No column is changeable if the database computes anything from the table's rows."""
    name, definition, declared = table.name, schema.definition(table.name), schema.declared_types(table.name)
    indexes = schema.indexes(name)
    if (
        name in schema.triggered
        or table.watched is not None
        or table.resolves
        or any(index.is_computed for index in indexes)
        or not declared.keys() <= table.positions.keys()  # it has a generated column
        or "ANY" in map(str.upper, declared.values())  # its affinity depends on whether the table is STRICT
        or _has_unsafe_check(definition)
        or re.search(_OWN_COLLATION, definition)
    ):
        return Columns()
    fixed = {table.columns[position] for position in table.unique}
    fixed.update(column for key in table.foreign_keys for column in key.columns)
    return Columns(
        frozenset(table.columns) - fixed,
        frozenset([table.columns[table.key[0]], *(index.columns[0] for index in indexes)]),
        frozenset(column for index in indexes for column in index.columns),
        frozenset(declared),
    )


class Additions:
    """Turns the statements of one connection into Addition steps. Callers are inside the transaction's internal()."""

    def __init__(self, capture: Capture) -> None:
        self._capture = capture
        self._known: dict[str, tuple[SQLiteTable, Columns]] = {}
        self.tables: set[str] = set()  # those that the open transaction has added to

    def columns(self, name: str) -> Columns:
        if not is_replicated(name) or (table := self._capture.schema.find(name)) is None:
            return Columns()
        if name not in self._known or self._known[name][0] is not table:  # the schema has been read again
            self._known[name] = table, _columns_of(self._capture.schema, table)
        return self._known[name][1]

    def _step_for(self, parsed: Parsed, parameters: Sequence[Any]) -> Addition | None:
        """Return the step without its `count` and `assigned`, or None if the table or a parameter rules it out."""
        columns = self.columns(parsed.table)
        if not columns.changeable.issuperset([*parsed.added, *parsed.assigned]):
            return None
        if parsed.where and (columns.searchable.isdisjoint(parsed.searched) or parsed.tested - columns.names):
            return None
        amounts = [parameters[position] for _, position in parsed.added.values()]
        compared = list(parameters[parsed.first_of_where :])
        if not all(type(amount) is int and abs(amount) < 2**63 for amount in amounts) or not any(amounts):
            return None
        if {*map(type, compared)} - {int, bool, str, bytes}:  # SQLite may adapt a value of any other type
            return None
        added = {name: sign * parameters[position] for name, (sign, position) in parsed.added.items()}
        return Addition(parsed.table, parsed.where, compared, 0, added, {})

    def replace_rows(self, parsed: Parsed, parameters: Sequence[Any], start: int) -> bool:
        """Replace the captured changes from `start` on with an Addition, and return whether that was possible."""
        sink = self._capture.sink
        count = len(sink.changes) - start
        if not 0 < count <= MAX_ROWS or (step := self._step_for(parsed, parameters)) is None:
            return False
        rows = list(changed_rows(sink.changes.between(start, start + count), sink.table_schemas))
        table, _, new = rows[0]
        positions = table.positions
        if any(type(image[positions[name]]) is not int for row in rows for image in row[1:] for name in step.added):
            return False
        sink.cut(start)
        sink.changes.append(
            replace(step, count=count, assigned={name: new[positions[name]] for name in parsed.assigned})
        )
        self.tables.add(table.name)
        return True
