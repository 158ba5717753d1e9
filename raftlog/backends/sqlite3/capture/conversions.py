"""Finds the columns into which a statement may convert a float to a text, or a text to a float.

Releases of SQLite do both differently: 3.53 writes up to 17 digits, and 3.40 writes 15. The values of such a column
must therefore be replicated, and not the statement alone (rules: the origin's rows, large statements).

Everything here is stateless. A name counts as a column of any table that the statement names, so more may be found
than are converted, but never fewer.
"""

from collections.abc import Iterator, Mapping
from enum import Flag, auto
from itertools import pairwise
from typing import Any, Final

from raftlog.backends.sqlite3.schema.columns import affinity
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.sql.large_statements import name_at
from raftlog.sql.tokens import TokenKind, Words

# Django's types with NUMERIC affinity whose values never look like a float.
_NEVER_FLOAT: Final = frozenset({"bool", "date", "datetime", "time"})
_CONVERTING_FUNCTIONS: Final = frozenset({"ROUND", "PRINTF", "FORMAT", "QUOTE"})  # each writes a float's digits
_FLOAT_FUNCTIONS: Final = frozenset(  # each may return a float for integers
    {"AVG", "TOTAL", "JULIANDAY", "PI", "SQRT", "POW", "POWER", "EXP", "LN", "LOG", "LOG2", "LOG10", "MOD"}
    | {"SIN", "COS", "TAN", "COT", "ASIN", "ACOS", "ATAN", "ATAN2", "DEGREES", "RADIANS"}
    | {"SINH", "COSH", "TANH", "ASINH", "ACOSH", "ATANH", "STDDEV_POP", "STDDEV_SAMP", "VAR_POP", "VAR_SAMP"}
)
_END_OF_VALUES: Final = ("FROM", "WHERE", ";")


class Holds(Flag):
    """The kinds of value that a column or an expression may have, of those that matter here."""

    FLOAT = auto()
    TEXT = auto()


def converted_columns(words: Words, parameters: Any, target: SQLiteTable, schema: Schema) -> set[str]:
    """Return the lowercase names of those columns for an UPDATE or an INSERT … SELECT."""
    types = {column.lower(): declared for column, declared in schema.declared_types(target.name).items()}
    holds = _columns_of_named_tables(words, schema)
    floats = _float_placeholders(words, parameters)
    converted = set()
    for columns, value in _assignments(words, list(types)):
        found = _kinds_in(words, value, holds, floats)
        for column in columns:
            is_text = affinity(types.get(column, "")) == "TEXT"
            if found == Holds.FLOAT | Holds.TEXT or found == (Holds.FLOAT if is_text else Holds.TEXT):
                converted.add(column)
    return converted


def query_may_convert(words: Words, schema: Schema) -> bool:
    """Return whether a CREATE TABLE … AS SELECT may convert any value. Its columns have the types of its values."""
    holds = _columns_of_named_tables(words, schema)
    return _kinds_in(words, range(len(words)), holds, set()) == Holds.FLOAT | Holds.TEXT


def _float_placeholders(words: Words, parameters: Any) -> set[int]:
    """Return the positions of the placeholders that may stand for a float."""
    placeholders = [at for at in range(len(words)) if words[at].startswith(("?", ":", "@", "$"))]
    values = list(parameters.values() if isinstance(parameters, Mapping) else parameters or ())
    are_in_order = all(words[at] == "?" and not words[at + 1].isdigit() for at in placeholders)
    if are_in_order:
        return {at for at, value in zip(placeholders, values, strict=False) if isinstance(value, float)}
    return set(placeholders) if any(isinstance(value, float) for value in values) else set()


def _columns_of_named_tables(words: Words, schema: Schema) -> dict[str, Holds]:
    """Map each lowercase column name, and "*", to the values that it may stand for."""
    holds: dict[str, Holds] = {}
    tables = {name_at(words, at + 1) for at in range(len(words)) if words[at] in ("FROM", "JOIN", "UPDATE", ",")}
    for table in tables:
        for column, declared in schema.declared_types(table).items():
            for name in (column.lower(), "*"):
                holds[name] = holds.get(name, Holds(0)) | _held_by(declared)
    return holds


def _held_by(declared: str) -> Holds:
    match affinity(declared):
        case "TEXT":
            return Holds.TEXT
        case "REAL":
            return Holds.FLOAT
        case "NUMERIC" if declared.lower() not in _NEVER_FLOAT:
            return Holds.FLOAT
        case "BLOB" if not declared:
            return Holds.FLOAT | Holds.TEXT
        case _:
            return Holds(0)


def _assignments(words: Words, all_columns: list[str]) -> Iterator[tuple[list[str], range]]:
    """Yield the positions of each assigned value, with the columns that may get it."""
    top = list(words.at_top())
    start = next(at for at in top if words[at] in ("SET", "SELECT"))
    stop = next((at for at in top if at > start and words[at] in _END_OF_VALUES), len(words))
    commas = [at for at in top if start < at < stop and words[at] == ","]
    items = [range(before + 1, after) for before, after in pairwise([start, *commas, stop])]
    if words[0] == "UPDATE":
        yield from (([words.text(item[0])], item[2:]) for item in items)  # column = value
        return
    opening = words.find(("(",))
    # The columns that the INSERT lists, in which every other token is a comma.
    listed = [words.text(at) for at in range(opening + 1, start - 1, 2)] if 0 <= opening < start else all_columns
    for number, item in enumerate(items):
        yield [listed[number]] if len(items) == len(listed) else listed, item


def _kinds_in(words: Words, value: range, holds: Mapping[str, Holds], floats: set[int]) -> Holds:
    found = Holds(0)
    for at in value:
        word, kind = words[at], words.tokens[at].kind
        is_product = word == "*" and at > value.start and words[at - 1] != "."
        if word in _CONVERTING_FUNCTIONS and words[at + 1] == "(":
            found |= Holds.FLOAT | Holds.TEXT
        elif word in _FLOAT_FUNCTIONS and words[at + 1] == "(":
            found |= Holds.FLOAT
        elif word == "AS" and words[at + 2] in ("(", ")"):  # the type of a CAST
            found |= _held_by(words[at + 1])
        elif word == "|":
            found |= Holds.TEXT
        elif _is_float_literal(words, at) or at in floats:
            found |= Holds.FLOAT
        elif kind != TokenKind.STRING and not is_product:
            found |= holds.get(words.text(at), Holds(0))
    return found


def _is_float_literal(words: Words, at: int) -> bool:
    return words[at][:1].isdigit() and (not words[at].isdigit() or words[at - 1] == ".")
