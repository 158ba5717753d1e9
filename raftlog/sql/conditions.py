"""Finds the tables of a SELECT, UPDATE or DELETE, and the equalities that each table's rows must satisfy to matter.

This reads the SQL text rather than Django's query tree, because only the text is what ran: execute wrappers, extra()
and custom lookups change the text, and the result can be cached by text. A condition that is not understood is left
out, which can only widen what counts as read. A statement whose tables may not all have been found is not analysed at
all.

The results are immutable, so all threads share them. Rule: reads by condition.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final, NamedTuple

from raftlog.sql.long_lists import TOKENIZERS, shorten_lists
from raftlog.sql.tokens import Token, TokenKind, without_comments

# The unquoted aliases that Django generates. Any other word after a table may be a keyword, such as RIGHT.
_ALIAS: Final = re.compile(r"[A-Z]+\d+|SUBQUERY")
_AFTER_WHERE: Final = ("GROUP", "HAVING", "ORDER", "LIMIT", "RETURNING")
_JOIN_KINDS: Final = (["LEFT", "OUTER"], ["LEFT"], ["INNER"])
_COMPOUND: Final = ("UNION", "INTERSECT", "EXCEPT")
# bulk_create(ignore_conflicts=True), which the add() of a many-to-many relation also uses, in SQLite's placeholders.
_INSERT_OR_IGNORE: Final = (
    r'INSERT (OR IGNORE )?INTO "(?P<table>\w+)" \((?P<columns>"\w+"(?:, "\w+")*)\) '
    r"VALUES \(\?(?:, \?|\), \(\?)*\)(?(1)| ON CONFLICT DO NOTHING) *"
)


class Column(NamedTuple):
    source: int  # a position in Query.sources
    name: str


class Equal(NamedTuple):
    """`column` equals one of the parameters at these positions, or a value of another table's column."""

    column: Column
    to: range | Column


class Either(NamedTuple):
    """All terms of at least one branch hold."""

    branches: tuple[tuple[Equal | Either, ...], ...]


type Terms = tuple[Equal | Either, ...]


class Source(NamedTuple):
    """One occurrence of a table. The statement would do the same without the rows that fail one of the terms."""

    table: str
    terms: Terms


class Query(NamedTuple):
    sources: tuple[Source, ...]  # the first is the table that an UPDATE or DELETE changes
    parameters: int  # how many the statement takes
    inserts: tuple[str, ...] = ()  # the columns of an INSERT that skips duplicates


@dataclass(frozen=True, slots=True)
class _Name:
    text: str


# A keyword or symbol (str), a _Name, a parameter's position (int), a string (None), or the items in parentheses (list).
type _Items = list[Any]
type _Scope = dict[str, int | None]  # lowercase alias -> its source, or None for a subquery


class _NotUnderstood(Exception):
    pass


@lru_cache(maxsize=4096)
def analyse(sql: str, placeholder: str) -> Query | None:
    """Return the tables of a statement and the conditions on their rows, or None if it is not understood.

    `placeholder` is "?" for SQLite and "%s" for PostgreSQL.
    """
    short, omitted = shorten_lists(sql, placeholder)
    tokens = TOKENIZERS[placeholder](short)
    offsets = [token.start for token in tokens if (token.kind, token.text) == (TokenKind.OTHER, placeholder)]
    parameters = sum(1 + omitted.get(offset, 0) for offset in offsets)
    if placeholder == "?":
        is_in_order = not re.search(r"\?\d", sql)
    else:  # psycopg also finds placeholders in strings, names and comments
        is_in_order = "%%s" not in sql and sql.replace("%%", "").count("%") == parameters
    if not is_in_order:
        return None
    if insert := re.fullmatch(_INSERT_OR_IGNORE, without_comments(short, tokens)):
        columns = tuple(insert["columns"][1:-1].split('", "'))
        return Query((Source(insert["table"], ()),), parameters, columns)
    parser = _Parser()
    try:
        parser.statement(_nested(tokens, placeholder, omitted))
    except _NotUnderstood, RecursionError:
        return None
    return Query(tuple(map(Source, parser.tables, map(tuple, parser.terms))), parameters)


def _require(condition: object) -> None:
    if not condition:
        raise _NotUnderstood


def _nested(tokens: Sequence[Token], placeholder: str, omitted: Mapping[int, int]) -> _Items:
    """Convert tokens to items, with a list for each pair of parentheses. `omitted` is that of Shortened."""
    stack: list[_Items] = [[]]
    position = -1  # of the last parameter
    for kind, text, start, _ in tokens:
        items = stack[-1]
        if kind == TokenKind.STRING:
            items.append(None)
        elif kind == TokenKind.NAME or (kind == TokenKind.WORD and items[-1:] == ["."]):
            items.append(_Name(text if kind == TokenKind.NAME else text.lower()))
        elif text == "(":
            stack.append([])
            items.append(stack[-1])
        elif text == ")":
            stack.pop()
            _require(stack)
        elif text == placeholder:
            position += 1 + omitted.get(start, 0)
            items.append(position)
        else:
            items.append(text)
    _require(len(stack) == 1)
    return stack[0][:-1] if stack[0][-1:] == [";"] else stack[0]


def _split(items: _Items, *separators: str) -> list[_Items]:
    """Split at these keywords, except inside CASE or brackets, and at the AND that belongs to a BETWEEN."""
    if items.count("CASE") != items.count("END"):  # SQLite allows END as a name
        return [items]
    parts: list[_Items] = [[]]
    depth = 0  # of CASE and brackets
    betweens = 0  # how many BETWEEN still wait for their AND
    for item in items:
        if item in ("CASE", "["):
            depth += 1
        elif item in ("END", "]"):
            depth -= 1
        if not depth and item in separators and not (item == "AND" and betweens):
            parts.append([])
            continue
        parts[-1].append(item)
        if not depth and item == "BETWEEN":
            betweens += 1
        elif not depth and item == "AND" and betweens:
            betweens -= 1
    return parts


def _end_of_where(items: _Items) -> int:
    """Return the position at which a WHERE clause ends.

    SQLite allows FOR and OFFSET as names, so these only count where a name cannot be meant.
    """
    for at, (item, following) in enumerate(zip(items, [*items[1:], None], strict=False)):
        is_offset = item == "OFFSET" and type(following) is str and following.isdigit()
        if item in _AFTER_WHERE or is_offset or (item == "FOR" and following in ("UPDATE", "NO", "SHARE", "KEY")):
            return at
    return len(items)


def _cut(items: _Items, keyword: str) -> tuple[_Items, _Items]:
    """Return what comes before and after a keyword, which may be missing."""
    _require(items.count(keyword) <= 1)
    at = items.index(keyword) if keyword in items else len(items)
    return items[:at], items[at + 1 :]


def _alias(item: _Name | str) -> str:
    return (item.text if isinstance(item, _Name) else item).lower()


def _joins(items: _Items) -> Iterator[tuple[_Items, _Items, bool]]:
    """Yield each table of a FROM clause with its ON condition, and whether it is the right side of a left join."""
    _require("," not in items)
    is_outer = False
    for part in _split(items, "JOIN"):
        # The words before JOIN say how the next table is joined.
        next_join = next((kind for kind in _JOIN_KINDS if part[-len(kind) :] == kind), [])
        table, on = _cut(part[: len(part) - len(next_join)], "ON")
        _require(not any(word in on for word in ("JOIN", "RIGHT", "FULL", "OUTER", "CROSS", "NATURAL", "LEFT")))
        yield table, on, is_outer
        is_outer = "LEFT" in next_join


def _about(terms: Iterable[Equal | Either], source: int) -> Terms:
    """Return what the terms imply for the rows of one source."""
    found: list[Equal | Either] = []
    for term in terms:
        if isinstance(term, Equal):
            if term.column.source == source:
                found.append(term)
        elif all(branches := tuple(_about(branch, source) for branch in term.branches)):
            found.append(Either(branches))
    return tuple(found)


class _Parser:
    """Collects the sources of one statement. Its methods raise _NotUnderstood."""

    def __init__(self) -> None:
        self.tables: list[str] = []
        self.terms: list[list[Equal | Either]] = []  # for each of the tables
        self._results: dict[int, Column | None] = {}  # id() of a subquery's items -> the one column that it returns

    def statement(self, items: _Items) -> None:
        match items:
            case ["UPDATE", _Name() as table, "SET", *rest]:
                assignments, where = _cut(rest, "WHERE")
                self._select([*assignments, "FROM", table, "WHERE", *where], {})
            case ["DELETE", "FROM", _Name(), *_]:
                self._select(items[1:], {})
            case ["SELECT" | list(), *_]:
                self._search(items, {})
            case _:
                raise _NotUnderstood

    def _search(self, items: _Items, scope: _Scope) -> None:
        """Analyse a query, or the subqueries in an expression."""
        parts = _split(items, *_COMPOUND)
        for whole in parts:
            part = whole[1:] if whole[:1] == ["ALL"] else whole
            if part[:1] == ["SELECT"]:
                result = self._select(part[1:], scope)
                self._results[id(items)] = result if len(parts) == 1 else None
            else:
                self._subqueries(part, scope)

    def _subqueries(self, items: _Items, scope: _Scope) -> None:
        _require(items[:1] != ["WITH"])
        for item, following in zip(items, [*items[1:], None], strict=False):
            # SQLite has `x IN table`, and PostgreSQL has `TABLE name` as a query.
            _require(item not in ("SELECT", "TABLE", ";") and (item != "IN" or isinstance(following, list)))
            if isinstance(item, list):
                self._search(item, scope)

    def _select(self, items: _Items, outer: _Scope) -> Column | None:
        """Analyse what follows the word SELECT. Return the query's result if that is just one column."""
        end = _end_of_where(items)
        _require("FROM" not in items[end:] and "WHERE" not in items[end:])
        head, where = _cut(items[:end], "WHERE")
        _require("FROM" not in where)
        result, tables = _cut(head, "FROM")
        scope = dict(outer)
        joins = list(_joins(tables)) if tables else []
        sources = [self._source(table, scope) for table, _, _ in joins]
        self._subqueries(items, scope)
        # An equality is false for the NULLs of an outer join, so WHERE limits the join's right side too. The join's ON
        # limits only that side, because the rows on the left are returned without a match.
        common = [*self._terms(where, scope)]
        common += [term for _, on, is_outer in joins if not is_outer for term in self._terms(on, scope)]
        for source, (_, on, is_outer) in zip(sources, joins, strict=True):
            if source is not None:
                self.terms[source] += _about([*common, *self._terms(on if is_outer else [], scope)], source)
        if result[:1] == ["DISTINCT"]:
            result = result[1:]
        if len(result) == 5 and result[3] == "AS":  # table.column AS name
            result = result[:3]
        column = self._column(result, scope)
        return column if column and column.source in sources else None

    def _source(self, items: _Items, scope: _Scope) -> int | None:
        match items:
            case [_Name() as table]:
                alias: Any = table
            case [table, "AS", _Name() | str() as alias] | [table, _Name() as alias]:
                pass
            case [table, str() as alias] if _ALIAS.fullmatch(alias):
                pass
            case [["SELECT", *_]]:
                return None
            case _:
                raise _NotUnderstood
        _require(_alias(alias) not in scope)  # the databases disagree on which one a reference would mean
        if isinstance(table, _Name):
            scope[_alias(alias)] = len(self.tables)
            self.tables.append(table.text)
            self.terms.append([])
        else:
            _require(isinstance(table, list) and table[:1] == ["SELECT"])
            scope[_alias(alias)] = None
        return scope[_alias(alias)]

    def _terms(self, items: _Items, scope: _Scope) -> Terms:
        """Return terms that hold whenever this condition is true."""
        if "SELECT" in items or "," in items or _end_of_where(items) < len(items):
            return ()
        if len(branches := _split(items, "OR")) > 1:
            return (Either(tuple(self._terms(branch, scope) for branch in branches)),)
        return tuple(term for part in _split(items, "AND") for term in self._comparison(part, scope))

    def _comparison(self, items: _Items, scope: _Scope) -> Terms:
        match items:
            case [list() as inner]:
                return self._terms(inner, scope)
            case [list() as left, "=", list() as right] if "," in left and "SELECT" not in left + right:
                pairs = zip(_split(left, ","), _split(right, ","), strict=False)  # a composite primary key
                return tuple(term for one, other in pairs for term in self._equal(one, other, scope))
            case [_, ".", _, "=", *other]:
                return self._equal(items[:3], other, scope)
            case [_, ".", _, "IN", list() as listed] if column := self._column(items[:3], scope):
                if result := self._results.get(id(listed)):
                    return (Equal(column, result),)
                values, separators = listed[::2], listed[1::2]
                if values and all(type(item) is int for item in values) and all(item == "," for item in separators):
                    return (Equal(column, range(values[0], values[-1] + 1)),)
        return ()

    def _equal(self, left: _Items, right: _Items, scope: _Scope) -> Terms:
        column, other = self._column(left, scope), self._column(right, scope)
        if column and other:
            return Equal(column, other), Equal(other, column)
        if column and len(right) == 1 and type(right[0]) is int:
            return (Equal(column, range(right[0], right[0] + 1)),)
        return ()

    def _column(self, items: _Items, scope: _Scope) -> Column | None:
        match items:
            case [list() as inner]:
                return self._column(inner, scope)
            case [_Name() | str() as alias, ".", _Name(name)] if (source := scope.get(_alias(alias))) is not None:
                return Column(source, name)
        return None
