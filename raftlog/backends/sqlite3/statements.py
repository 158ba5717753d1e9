"""Describes a statement by its text: its kind, and the tables that it reads.

SQLite asks the authorizer only when it prepares a statement, not on each run of a cached one. So the tables that the
authorizer names are remembered by the statement's text. A text that was never prepared counts as reading everything.

Rule: certification.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from raftlog.backends.statements import KINDS, Kind
from raftlog.state_machine.tokens import Kind as TokenKind
from raftlog.state_machine.tokens import Token, Words, sqlite_tokens, without_comments

_KINDS: Final = KINDS | {
    "SELECT": Kind.READ,
    "VALUES": Kind.READ,
    "REPLACE": Kind.WRITE,
    "REINDEX": Kind.SCHEMA,
    "EXPLAIN": Kind.EXPLAIN,
}

# Statements, as Django writes them, that look at one table by conditions on its columns, with AND between them. An
# UPDATE may have any expression without SELECT before its last WHERE: such an expression sees only the row itself.
_NAME: Final = r'"([^"]+)"'
_COLUMN: Final = r'"\1"\."[^"]+"'
_TEST: Final = rf"{_COLUMN}(?: (?:(?:=|<>|<|>|<=|>=) \?|IN \((?:\?, )*\?\)|IS (?:NOT )?NULL|LIKE \? ESCAPE ''))?"
# Parentheses hold one test only: a row may meet NOT (a = ? AND b = ?) and fail either test.
_TERM: Final = rf"(?:{_TEST}|NOT {_TEST}|(?:NOT )?\({_TEST}\))"
_TERMS: Final = rf"{_TERM}(?: AND {_TERM})*"
_WHERE: Final = rf" WHERE ({_TERMS}|\({_TERMS}\))"
_ORDER: Final = rf"(?: ORDER BY {_COLUMN} (?:ASC|DESC)(?:, {_COLUMN} (?:ASC|DESC))*)?"
# re.match() compiles these at their first use. That takes some 30 ms, which not every process needs.
_BY_COLUMN: Final = {
    "UPDATE": rf"^UPDATE {_NAME} SET .*{_WHERE}$",
    "DELETE": rf"^DELETE FROM {_NAME}{_WHERE}$",
    "SELECT": rf"^SELECT .* FROM {_NAME}{_WHERE}{_ORDER}(?: LIMIT \d+)?(?: OFFSET \d+)?$",
}
_EQUALITY: Final = re.compile(r'^\(?"[^"]+"\.("[^"]+") (?:= \?|IN \((?:\?, )*\?\))\)?$')
EVERYTHING: Final = "*"


class Equality(NamedTuple):
    """A condition on a statement's rows: `column` has one of the values parameters[start:stop]."""

    column: str
    start: int
    stop: int | None


@dataclass(slots=True)
class StatementInfo:
    """One text of a statement. The authorizer and virtual_tables.py add to its sets, with the connection's lock held."""

    kind: Kind
    has_select: bool  # it names a second table: see _has_second_table()
    adds_rows_only: bool  # A plain INSERT: no change of an existing row can make it conflict.
    # The statement looks only at rows of this table that meet these conditions. None: it may look at any row.
    by_column: tuple[str, list[Equality]] | None
    reads: set[str] = field(default_factory=set)
    writes: set[str] = field(default_factory=set)
    # Tables that the project's own triggers read or write, and the derived table that the statement writes to.
    trigger_reads: set[str] = field(default_factory=set)
    prepared: bool = False  # SQLite has asked the authorizer
    sets_sequence: bool = False  # it names sqlite_sequence
    sets_temp_store: bool = False  # PRAGMA temp_store or temp_store_directory, with a value
    replaces: bool = False  # REPLACE, OR REPLACE
    target: str = ""  # the table that it writes to, in lower case
    makes_trigger: bool = False  # Changes: the authorizer
    # The table of an INSERT, and the columns for which it has values.
    inserts_into: tuple[str, frozenset[str]] | None = None

    def tables_read(self) -> set[str]:
        """The tables that a run of this statement reads."""
        if not self.prepared:
            return {EVERYTHING}
        if self.kind is not Kind.WRITE:
            return self.reads | self.trigger_reads
        if self.has_select:  # an INSERT … SELECT that inserts nothing has still seen that its table exists
            return self.reads | self.writes | self.trigger_reads
        if self.adds_rows_only:  # it reads only for its foreign keys, which are certified by key
            return set(self.trigger_reads)
        # SQLite reports no read for a DELETE without WHERE. Its other reads are for foreign keys.
        return self.writes | self.trigger_reads


def describe(sql: str) -> StatementInfo:
    """Raises ValueError, which says why, for a statement that is never allowed."""
    tokens = sqlite_tokens(sql)
    words = Words(tokens)
    subcommand = words.main_keyword()
    word = words[subcommand]
    if word == "VACUUM":
        raise ValueError(
            "VACUUM gives new rowids to tables without a primary key on this host alone; do without it, since SQLite "
            "uses free pages again"
        )
    kind = _KINDS.get(word, Kind.OTHER)
    if kind is Kind.ROLLBACK and words.has(("TO",)):
        kind = Kind.ROLLBACK_TO
    clause = words[subcommand + 2] if words[subcommand + 1] == "OR" else ""
    if kind is Kind.WRITE and clause in ("FAIL", "ROLLBACK"):
        raise ValueError(
            f"OR {clause} leaves part of a failed statement behind, or ends the transaction; "
            "use OR ABORT, OR IGNORE or OR REPLACE"
        )
    has_second_table = _has_second_table(words, subcommand)
    has_conflict_clause = clause in ("IGNORE", "REPLACE") or words.has(("ON",), ("CONFLICT",))
    return StatementInfo(
        kind,
        has_select=has_second_table,
        replaces="REPLACE" in (word, clause),
        target=words.write_target() if kind is Kind.WRITE else "",
        inserts_into=words.insert_target() if word in ("INSERT", "REPLACE") else None,
        adds_rows_only=word == "INSERT" and not has_second_table and not has_conflict_clause,
        by_column=None if has_second_table else _by_column(word, without_comments(sql, tokens), tokens),
        sets_sequence=any(token.text.lower() == "sqlite_sequence" for token in tokens),
        sets_temp_store=word == "PRAGMA" and bool(re.search(r"(?is)temp_store.*[=(]", without_comments(sql, tokens))),
    )


def _has_second_table(words: Words, subcommand: int) -> bool:
    """Whether a statement names a second table: by SELECT, WITH, UPDATE … FROM or `x IN table`."""
    if subcommand and words[0] == "WITH":
        return True
    if any(words[place] == "SELECT" for place in range(subcommand + 1, len(words))):
        return True
    if words[subcommand] == "UPDATE" and words.has(("FROM",)):
        return True
    return any(words[place] == "IN" and words[place + 1] != "(" for place in range(len(words)))


def _by_column(word: str, sql: str, tokens: Sequence[Token]) -> tuple[str, list[Equality]] | None:
    match = re.match(_BY_COLUMN[word], sql) if word in _BY_COLUMN else None
    if match is None or any("?" in token.text for token in tokens if token.kind == TokenKind.NAME):
        return None
    where = match.group(2)
    # Places count from the end: there may be parameters before the WHERE, too.
    start = -where.count("?")
    found = []
    for term in where.split(" AND "):
        stop = start + term.count("?")
        if equality := _EQUALITY.match(term):
            found.append(Equality(equality.group(1)[1:-1], start, stop or None))
        start = stop
    return match.group(1), found


def savepoint_name(sql: str) -> str:
    """The last word of SAVEPOINT, RELEASE and ROLLBACK TO."""
    return next(token.text for token in reversed(sqlite_tokens(sql)) if token.text != ";").lower()
