"""Turns the conditions of a statement (sql/conditions.py) and its parameters into the keys that certify its result.

A *source* is one occurrence of a table in the statement. A *cover* is a set of values of the source's primary key or of
other lookups that selects every row that can affect the result. The statement depends only on the rows of the cover, or
on the whole table if there is none.

Sources are covered one after the other, so that a join can be *followed*. For example, with `product.id =
line.product_id`, only those products matter that the covered lines refer to, and a small query finds them. That query
may run on a later state than the statement did, because if the covered lines have changed in between, the transaction
conflicts anyway. The query must run before the transaction itself changes them, though.

Everything here runs in the connection's thread. Rule: reads by condition.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import product
from math import prod
from operator import attrgetter
from typing import Any, Final, NamedTuple

from raftlog.apply.transactions.row_ids import Key
from raftlog.apply.transactions.table_schema import MANY_VALUES, Lookup, TableSchema, is_replicated, quoted
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.sql.conditions import Column, Either, Equal, Query, Terms, analyse

MAX_FOLLOWED: Final = 100  # a join is followed from at most this many rows
MAX_COMBINED: Final = 1_000  # keys that several IN lists may multiply to

type Rows = dict[tuple[str, Key], TableSchema]  # (table, key) of each row that was read -> the table's schema


class StatementReads(NamedTuple):
    """What one execution of a statement has read."""

    tables: set[str]  # as a whole
    rows: Rows

    @property
    def table_names(self) -> set[str]:
        return self.tables | {name for name, _ in self.rows}


class LookupValues(NamedTuple):
    """The rows that have one of the given values in each of a lookup's columns."""

    lookup: Lookup
    values: list[Collection[Any]]


type Cover = list[LookupValues]  # together they select all rows of a source that matter


class _Option(NamedTuple):
    """A source that could be covered next."""

    source: int
    values: dict[str, Collection[Any]]  # the ones that the source's conditions allow, by column
    covers: list[Cover]
    rank: int


def find_keys(
    schema: Schema, cursor: sqlite3.Cursor, sql: str, parameters: Any, follows_joins: bool
) -> StatementReads | None:
    """Return the tables and keys that a statement has read, or None if it cannot be analysed.

    Pass `follows_joins` only if the transaction has neither made nor undone changes since the statement began.
    """
    query = analyse(sql, "?") if isinstance(parameters, (list, tuple)) else None
    if query is None or query.parameters != len(parameters):
        return None
    tables = [schema.find(source.table) if is_replicated(source.table) else None for source in query.sources]
    if None in tables:
        return None
    execution = _Execution(cursor, query, tables, parameters, follows_joins)
    return execution.reads_of_insert(query) if query.inserts else execution.reads()


def are_exact(values: Iterable[Any], kind: type) -> bool:
    """Return whether each value matches only itself in a column of this kind. SQLite converts values of other types."""
    return all(type(value) is kind for value in values)


class _Execution:
    """One statement with its parameters. A source's cover depends only on earlier covers, so there is no cycle."""

    def __init__(
        self, cursor: sqlite3.Cursor, query: Query, tables: list[Any], parameters: Sequence[Any], follows_joins: bool
    ) -> None:
        self._cursor = cursor
        self._sources = query.sources
        self._tables: list[TableSchema] = tables
        self._parameters = parameters
        self._follows_joins = follows_joins
        self._covers: dict[int, Cover | None] = {}  # of the sources that are done; None is the whole table
        # The values that a column of those sources can have, or None if they are unknown.
        self._values: dict[Column, Collection[Any] | None] = {}
        self._joined_to: defaultdict[int, set[int]] = defaultdict(set)  # the sources whose conditions name each source

    def reads(self) -> StatementReads:
        found = StatementReads(set(), {})
        options = {source: self._option(source) for source in range(len(self._sources))}
        while options:
            source, known, covers, _ = min(options.values(), key=attrgetter("rank"))
            del options[source]
            self._values.update((Column(source, name), values) for name, values in known.items())
            cover = self._narrowest(source, covers)
            self._covers[source] = cover
            self._add(found, self._tables[source], cover)
            options |= {other: self._option(other) for other in self._joined_to[source] if other in options}
        return found

    def reads_of_insert(self, query: Query) -> StatementReads | None:
        """Return what an INSERT that skips duplicates has read, or None if that cannot be determined.

        Such an INSERT reads the rows that have one of its unique values.
        """
        table_schema, width, given = self._tables[0], len(query.inserts), self._parameters
        if not table_schema.unique_lookups:
            return None
        by_name = {name: given[start::width] for start, name in enumerate(query.inserts)}
        cover: Cover = []
        for lookup in table_schema.unique_lookups:
            for name in lookup.columns:
                kind = table_schema.comparable[name]
                if not are_exact(by_name.get(name, [None]), kind):
                    return None
            rows = zip(*(by_name[name] for name in lookup.columns), strict=False)
            cover += [LookupValues(lookup, [[value] for value in row]) for row in rows]
        found = StatementReads(set(), {})
        self._add(found, table_schema, cover or None)
        return found

    def _option(self, source: int) -> _Option:
        values, covers = self._possible(source, self._sources[source].terms)
        return _Option(source, values, covers, self._rank(covers))

    @staticmethod
    def _rank(covers: list[Cover]) -> int:
        """Return the rank of a source with these covers. The source with the lowest rank is covered next.

        Sources with unique lookups are covered first, because a join from them selects the fewest rows.
        """
        if not covers:
            return 2
        return 0 if any(map(_is_unique, covers)) else 1

    def _possible(self, source: int, terms: Terms) -> tuple[dict[str, Collection[Any]], list[Cover]]:
        """Return the values that the terms allow in each column, and every way to cover the rows."""
        table_schema = self._tables[source]
        known: dict[str, Collection[Any]] = {}
        alternatives: list[Cover] = []
        for term in terms:
            if isinstance(term, Equal):
                if isinstance(term.to, Column):
                    self._joined_to[term.to.source].add(source)
                name = term.column.name
                values = self._allowed(table_schema.comparable.get(name), term.to)
                if values is not None and len(values) <= len(known.get(name, values)):
                    known[name] = values
            elif (cover := self._cover_of_branches(source, term)) is not None:
                alternatives.append(cover)
        covers = []
        for lookup in (table_schema.primary, *table_schema.lookups):
            if lookup and all(name in known for name in lookup.columns):
                listed = [known[name] for name in lookup.columns]
                if len(listed) == 1 or prod(map(len, listed)) <= max(MAX_COMBINED, *map(len, listed)):
                    covers.append([LookupValues(lookup, listed)])
        return known, covers + alternatives

    def _cover_of_branches(self, source: int, term: Either) -> Cover | None:
        """Return a cover for an OR, or None if one of its branches has none."""
        covers_by_branch = [self._possible(source, branch)[1] for branch in term.branches]
        if not all(covers_by_branch):
            return None
        return [each for covers in covers_by_branch for each in self._narrowest(source, covers) or ()]

    def _allowed(self, kind: type | None, to: range | Column) -> Collection[Any] | None:
        """Return the values for a column of this kind, or None if the column may also match others."""
        if kind is None:
            return None
        if isinstance(to, range):
            values = self._parameters[to.start : to.stop]
            return values if are_exact(values, kind) else None
        if to.source not in self._covers or self._tables[to.source].comparable.get(to.name) is not kind:
            return None
        if to not in self._values:
            cover = self._covers[to.source]
            rows = self._select(to.source, to.name, cover) if cover and self._follows_joins else None
            present = [value for value in rows or () if value is not None]
            is_usable = rows is not None and are_exact(present, kind)
            self._values[to] = dict.fromkeys(present).keys() if is_usable else None
        return self._values[to]

    def _narrowest(self, source: int, covers: list[Cover]) -> Cover | None:
        """Return the cover with the fewest rows, or None if there is no cover.

        Any cover is safe, but other transactions are the least likely to write to that one.
        """
        if len(covers) < 2:
            return covers[0] if covers else None
        if unique := next(filter(_is_unique, covers), None):
            return unique
        references = {key.columns for key in self._tables[source].foreign_keys}

        def size(cover: Cover) -> tuple[int, bool]:
            lookup = cover[0].lookup
            rows = self._select(source, lookup.columns[0], cover)
            count = MAX_FOLLOWED + 1 if rows is None else len(rows)
            return count, lookup.columns not in references  # among equals, a foreign key comes first

        return min(covers, key=size)

    def _select(self, source: int, column: str, cover: Cover) -> list[Any] | None:
        """Return a column of the covered rows, or None if there are too many."""
        cover = [selection for selection in cover if all(selection.values)]
        parameters = [value for selection in cover for values in selection.values for value in values]
        if not cover:
            return []
        if len(parameters) > 2 * MAX_FOLLOWED:
            return None
        where = " OR ".join(
            " AND ".join(
                f"{quoted(name)} IN ({', '.join('?' * len(values))})"
                for name, values in zip(selection.lookup.columns, selection.values, strict=True)
            )
            for selection in cover
        )
        # The plus sign hides the declared type from the converters of the sqlite3 module.
        sql = f"SELECT +{quoted(column)} FROM main.{quoted(self._tables[source].name)} WHERE {where}"
        rows = [value for (value,) in self._cursor.execute(f"{sql} LIMIT {MAX_FOLLOWED + 1}", parameters)]
        return rows if len(rows) <= MAX_FOLLOWED else None

    def _add(self, found: StatementReads, table_schema: TableSchema, cover: Cover | None) -> None:
        name = table_schema.name
        if cover is None:
            found.tables.add(name)
        for lookup, values in cover or ():
            if lookup.prefix or not all(values):  # even without any key, the table's schema must be certified
                found.rows[name, MANY_VALUES] = table_schema
            for combination in product(*values):
                found.rows[name, (*lookup.prefix, *combination)] = table_schema


def _is_unique(cover: Cover) -> bool:
    return all(selection.lookup.is_unique for selection in cover)
