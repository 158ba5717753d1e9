"""Recognizes an UPDATE that adds to integer columns, as `update(n=F("n") + 1)` generates it (rule: additions).

The statement runs locally like any other. The statement's captured rows are then replaced with an Addition step, which
each host evaluates at the entry's position (apply/additions.py), and the statement is left out of the read set. Any
statement that is not recognized here keeps its captured rows.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from raftlog.apply.transactions.table_schema import is_replicated
from raftlog.apply.transactions.write_set import Addition
from raftlog.backends.sqlite3.capture.sink import changed_rows
from raftlog.backends.sqlite3.capture.triggers import Capture
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.sql.tokens import Token, TokenKind, nesting, sqlite_tokens

MAX_ROWS: Final = 100  # of one statement. Every host searches for them again
MAX_LENGTH: Final = 4_000  # of a statement's text, which is cached

_STATEMENT: Final = r'UPDATE "(?P<table>\w+)" SET (?P<assignments>.+?)(?: WHERE (?P<where>.+))?'
# These two apply to text in which the table's name has been removed from each column.
_ASSIGNMENT: Final = (
    r'"(?P<column>\w+)" = (?:'
    r'\("(?P=column)" (?P<sign>[-+]) \?\)'  # F("n") + 1
    r'|\(\? (?P<reversed>\+) "(?P=column)"\)'  # 1 + F("n")
    r"|\?|NULL|STRFTIME\('[^'?]*', 'NOW'\)"  # a constant, or Now()
    r")(?:, (?=.)|\Z)"
)
_TEST: Final = (
    r'(?P<negated>NOT )?"(?P<column>\w+)"'
    r"(?: IS (?:NOT )?NULL| [<>]=? \?|(?P<equality> = \?| IN \((?:\?, )*\?\)))?"
)
# What a CHECK may consist of, besides columns and constants. None of these can raise an error, whatever the row holds.
_SAFE_WORDS: Final = frozenset({"AND", "OR", "NOT", "IS", "NULL", "IN", "BETWEEN", "JSON_VALID"})
_SAFE_SIGNS: Final = r"[-+*/<>=!(),.]|\d+(\.\d+)?"
_CUSTOM_COLLATION: Final = r'(?i)\bCOLLATE\b(?!\s*"?(?:BINARY|NOCASE|RTRIM)\b)'


class Amount(NamedTuple):
    """What is added to a column: a parameter, or its negative."""

    sign: int
    position: int  # of the parameter


class ParsedAddition(NamedTuple):
    """An UPDATE in which each column gets a constant, or its own value plus or minus a parameter."""

    table: str
    added: dict[str, Amount]  # by column
    assigned: list[str]  # the columns that get a constant
    where: str
    first_where_parameter: int  # the position of the first parameter in `where`
    tested: set[str]  # the columns in `where`
    searched: set[str]  # the ones that must equal a parameter


class AdditionColumns(NamedTuple):
    """What an addition may do with the columns of one table."""

    changeable: frozenset[str] = frozenset()  # the columns that are neither unique nor part of a foreign key
    searchable: frozenset[str] = frozenset()  # the first column of the key and of each index
    indexed: frozenset[str] = frozenset()  # the columns in any index
    names: frozenset[str] = frozenset()  # all columns


def parse_addition(sql: str, parameters: Any) -> ParsedAddition | None:
    """Parse an UPDATE that has the form of an addition. Return None for any other statement."""
    if not sql.startswith("UPDATE") or len(sql) > MAX_LENGTH or not isinstance(parameters, (list, tuple)):
        return None
    return _parse(sql) if len(parameters) == sql.count("?") else None


@lru_cache(maxsize=512)
def _parse(sql: str) -> ParsedAddition | None:
    if not (statement := re.fullmatch(_STATEMENT, sql)):
        return None
    table, where = statement["table"], statement["where"] or ""
    set_clause = statement["assignments"].replace(f'"{table}".', "")
    assignments = _parse_assignments(set_clause)
    tests = _parse_tests(where.replace(f'"{table}".', ""))
    if assignments is None or tests is None:
        return None
    added, assigned = {}, []
    for assignment in assignments:
        if assignment["sign"] or assignment["reversed"]:
            sign = -1 if assignment["sign"] == "-" else 1
            added[assignment["column"]] = Amount(sign, set_clause.count("?", 0, assignment.start()))
        else:
            assigned.append(assignment["column"])
    if not added:
        return None
    tested = {test["column"] for test in tests}
    searched = {test["column"] for test in tests if test["equality"] and not test["negated"]}
    return ParsedAddition(table, added, assigned, where, set_clause.count("?"), tested, searched)


def _parse_assignments(set_clause: str) -> list[re.Match[str]] | None:
    """Return the assignments of a SET clause, or None unless all have a known form and each sets another column."""
    assignments = list(re.finditer(_ASSIGNMENT, set_clause))
    is_complete = "".join(assignment.group() for assignment in assignments) == set_clause
    columns = {assignment["column"] for assignment in assignments}
    return assignments if is_complete and len(columns) == len(assignments) else None


def _parse_tests(where: str) -> list[re.Match[str]] | None:
    """Return the tests of a WHERE clause, or None unless all have a known form and are joined with AND."""
    if not where:
        return []
    if where.startswith("(") and where.endswith(")"):
        where = where[1:-1]
    terms = where.split(" AND ")
    tests = [test for term in terms if (test := re.fullmatch(_TEST, term))]
    return tests if len(tests) == len(terms) else None


def _has_unsafe_check(definition: str) -> bool:
    """Return whether a CHECK could raise anything but an IntegrityError, which would stop apply everywhere."""
    depth = 0  # of parentheses inside a CHECK
    for before, token in pairwise(sqlite_tokens(definition)):
        if not depth and (before.kind, before.text) != (TokenKind.WORD, "CHECK"):
            continue
        if not _is_safe(before, token):
            return True
        if token.kind == TokenKind.OTHER:
            depth += nesting(token.text)
    return False


def _is_safe(before: Token, token: Token) -> bool:
    if token.kind == TokenKind.WORD:
        return token.text in _SAFE_WORDS
    if token.kind != TokenKind.OTHER:
        return True
    calls_quoted_function = before.kind == TokenKind.NAME and token.text == "("
    is_json_operator = before.text == "-" and token.text == ">"
    return bool(re.fullmatch(_SAFE_SIGNS, token.text)) and not calls_quoted_function and not is_json_operator


def _columns_of(schema: Schema, table: SQLiteTable) -> AdditionColumns:
    """Return which columns of a table an addition may change or search by.

    No column is changeable if the database computes anything from the table's rows.
    """
    name, definition, declared = table.name, schema.definition(table.name), schema.declared_types(table.name)
    indexes = schema.indexes(name)
    if (
        name in schema.triggered
        or table.watched is not None
        or table.resolves
        or any(index.is_computed for index in indexes)
        or not declared.keys() <= table.positions.keys()  # the table has a generated column
        or "ANY" in map(str.upper, declared.values())  # that type's affinity depends on whether the table is STRICT
        or _has_unsafe_check(definition)
        or re.search(_CUSTOM_COLLATION, definition)
    ):
        return AdditionColumns()
    fixed = {table.columns[position] for position in table.unique}
    fixed.update(column for key in table.foreign_keys for column in key.columns)
    return AdditionColumns(
        changeable=frozenset(table.columns) - fixed,
        searchable=frozenset([table.first_key_column, *(index.columns[0] for index in indexes)]),
        indexed=frozenset(column for index in indexes for column in index.columns),
        names=frozenset(declared),
    )


class Additions:
    """Turns the statements of one connection into Addition steps. Callers are inside the transaction's internal()."""

    def __init__(self, capture: Capture) -> None:
        self._capture = capture
        # The cached results of columns(), and the table schemas that they were computed from.
        self._columns: dict[str, AdditionColumns] = {}
        self._table_schemas: dict[str, SQLiteTable] = {}
        self.tables: set[str] = set()  # the tables that the open transaction has added to

    def columns(self, name: str) -> AdditionColumns:
        if not is_replicated(name) or (table := self._capture.schema.find(name)) is None:
            return AdditionColumns()
        if self._table_schemas.get(name) is not table:  # the schema has been read again
            self._columns[name] = _columns_of(self._capture.schema, table)
            self._table_schemas[name] = table
        return self._columns[name]

    def _step_for(self, parsed: ParsedAddition, parameters: Sequence[Any]) -> Addition | None:
        """Return the step without its `count` and `assigned`, or None if the table or a parameter rules it out."""
        columns = self.columns(parsed.table)
        if not columns.changeable.issuperset([*parsed.added, *parsed.assigned]):
            return None
        if parsed.where and (columns.searchable.isdisjoint(parsed.searched) or parsed.tested - columns.names):
            return None
        amounts = [parameters[amount.position] for amount in parsed.added.values()]
        compared = list(parameters[parsed.first_where_parameter :])
        if not all(type(amount) is int and abs(amount) < 2**63 for amount in amounts) or not any(amounts):
            return None
        if {*map(type, compared)} - {int, bool, str, bytes}:  # SQLite may adapt a value of any other type
            return None
        added = {name: sign * parameters[position] for name, (sign, position) in parsed.added.items()}
        return Addition(parsed.table, parsed.where, compared, count=0, added=added, assigned={})

    def replace_rows(self, parsed: ParsedAddition, parameters: Sequence[Any], start: int) -> bool:
        """Replace the captured changes from `start` on with an Addition, and return whether that was possible."""
        sink = self._capture.sink
        count = len(sink.changes) - start
        if not 0 < count <= MAX_ROWS or (step := self._step_for(parsed, parameters)) is None:
            return False
        rows = list(changed_rows(sink.changes.between(start, start + count), sink.table_schemas))
        table, _, new = rows[0]
        positions = table.positions
        images = [image for _, old_image, new_image in rows for image in (old_image, new_image)]
        if any(type(image[positions[name]]) is not int for image in images for name in step.added):
            return False
        sink.truncate(start)
        sink.changes.append(
            replace(step, count=count, assigned={name: new[positions[name]] for name in parsed.assigned})
        )
        self.tables.add(table.name)
        return True
