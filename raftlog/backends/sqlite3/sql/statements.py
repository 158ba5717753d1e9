"""Analyses the SQL of a statement to find its kind and the tables that it reads.

SQLite calls the authorizer only when it prepares a statement, not each time it runs a cached one, so the tables that
the authorizer reports are remembered by SQL text. A statement that was never prepared counts as reading everything.

Rule: certification.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from raftlog.backends.sqlite3.sql import pragmas
from raftlog.sql.large_statements import may_be_large
from raftlog.sql.relations import relation_positions
from raftlog.sql.statements import KINDS, StatementKind
from raftlog.sql.tokens import Token, Words, shorten_lists, sqlite_tokens, without_comments

_KINDS: Final = KINDS | {
    "SELECT": StatementKind.READ,
    "VALUES": StatementKind.READ,
    "REPLACE": StatementKind.WRITE,
    "REINDEX": StatementKind.SCHEMA,
    "EXPLAIN": StatementKind.EXPLAIN,
    "ANALYZE": StatementKind.MAINTENANCE,
    "VACUUM": StatementKind.MAINTENANCE,
}
_OPTIMIZE: Final = r"(?i)\s*PRAGMA\W+(?:main\W+)?optimize\b"
_OPTIMIZE_MASK: Final = r"(?i)optimize\W*?[=(]\W*?(-?(?:0x[0-9a-f]+|\d+))"
_SETS_TEMP_STORE: Final = r"(?is)temp_store.*[=(]"
_ABOUT_LAST_STATEMENT: Final = re.compile(r"\b(?:last_insert_rowid|changes)\s*\(", re.IGNORECASE)
DEFAULT_MASK: Final = 0xFFFE  # of PRAGMA optimize
EVERYTHING: Final = "*"  # in place of a table's name, for all tables

# The parameters of one execution of a statement, by position or by name, as the application has passed them.
Parameters = Sequence[Any] | Mapping[str, Any]


@dataclass(slots=True)
class StatementInfo:
    """Facts about one SQL text. The authorizer and virtual_tables.py add to the sets under the connection's lock."""

    sql: str
    kind: StatementKind
    word: str  # the main keyword in upper case. For WITH … INSERT it is INSERT
    has_second_table: bool  # through SELECT, WITH, UPDATE … FROM or `x IN table`
    adds_rows_only: bool  # a plain INSERT, which no change to an existing row can conflict with
    names: frozenset[str] = frozenset()  # all words of a query in lower case. A string can name a table too
    relations: frozenset[str] = frozenset()  # those of `names` that are in the place of a table
    reads: set[str] = field(default_factory=set)
    writes: set[str] = field(default_factory=set)
    # Tables that the project's triggers read or write, and the virtual table that the statement writes to.
    trigger_reads: set[str] = field(default_factory=set)
    prepared: bool = False  # whether SQLite has called the authorizer
    sets_sequence: bool = False  # it names sqlite_sequence
    is_of_connection: bool = False  # a PRAGMA that reads nothing from the database
    sets_temp_store: bool = False  # PRAGMA temp_store or temp_store_directory, with a value
    replaces: bool = False  # REPLACE, OR REPLACE
    target: str = ""  # the table that it writes to, in lower case
    makes_trigger: bool = False  # set by the authorizer
    is_immediate: bool = False  # BEGIN IMMEDIATE or EXCLUSIVE
    columns: frozenset[str] = frozenset()  # those that an INSERT lists, in lower case
    may_be_large: bool = False  # see large_statements.may_be_large()
    has_null: bool = False  # it contains NULL or DEFAULT
    joins: bool = False  # it is a query with a join or a subquery
    savepoint: str = ""  # the name in a SAVEPOINT, RELEASE or ROLLBACK TO
    has_references: bool = False  # it defines a foreign key
    asks_about_last_statement: bool = False  # it calls changes() or last_insert_rowid()
    vacuum_target: str = ""  # "INTO" for a VACUUM that makes a copy, or the word after VACUUM, such as "TEMP"
    optimize_mask: int = DEFAULT_MASK  # the argument of PRAGMA optimize

    def declared_target(self) -> str:
        """Return `target` as the schema spells it, or "" if the authorizer has not reported a write to it."""
        return next((name for name in self.writes if name.lower() == self.target), "")

    def may_omit(self, column: str, parameters: Parameters) -> bool:
        """Return whether an INSERT may leave the value of this column to SQLite."""
        values = parameters.values() if isinstance(parameters, Mapping) else parameters
        is_unlisted = bool(self.columns) and column not in self.columns
        return is_unlisted or self.has_null or any(value is None for value in values)

    def tables_read(self) -> set[str]:
        """Return the tables that this statement reads when it runs."""
        if not self.prepared:
            return {EVERYTHING}
        if self.kind is not StatementKind.WRITE:
            return self.reads | self.trigger_reads
        if self.has_second_table:  # an INSERT … SELECT that inserts nothing has still seen that its table exists
            return self.reads | self.writes | self.trigger_reads
        if self.adds_rows_only:  # it reads only for its foreign keys, which are certified by key
            return set(self.trigger_reads)
        # SQLite reports no read for a DELETE without WHERE. Its other reads are for foreign keys.
        return self.writes | self.trigger_reads


def describe(whole_sql: str) -> StatementInfo:
    """Analyse a statement. Raises ValueError, with the reason, if the statement is never allowed."""
    sql = shorten_lists(whole_sql)
    tokens = sqlite_tokens(sql)
    words = Words(tokens)
    keyword_position = words.main_keyword()
    word = words[keyword_position]
    kind = _kind_of(sql, words, word)
    clause = words[keyword_position + 2] if words[keyword_position + 1] == "OR" else ""
    if kind is StatementKind.WRITE and clause in ("FAIL", "ROLLBACK"):
        raise ValueError(
            f"OR {clause} can keep part of a failed statement or end the transaction; "
            "use OR ABORT, OR IGNORE or OR REPLACE"
        )
    has_second_table = _has_second_table(words, keyword_position)
    has_conflict_clause = clause in ("IGNORE", "REPLACE") or words.has(("ON",), ("CONFLICT",))
    names_savepoint = kind in (StatementKind.SAVEPOINT, StatementKind.RELEASE, StatementKind.ROLLBACK_TO)
    return StatementInfo(
        whole_sql,
        kind,
        word,
        has_second_table=has_second_table,
        names=frozenset(token.text.lower() for token in tokens) if kind is StatementKind.READ else frozenset(),
        relations=frozenset(map(words.text, relation_positions(words) if kind is StatementKind.READ else ())),
        replaces="REPLACE" in (word, clause),
        target=words.write_target() if kind is StatementKind.WRITE else "",
        is_immediate=kind is StatementKind.BEGIN and words[keyword_position + 1] in ("IMMEDIATE", "EXCLUSIVE"),
        columns=words.insert_target()[1] if word == "INSERT" else frozenset(),
        has_null=word == "INSERT" and words.has(("NULL", "DEFAULT")),
        may_be_large=may_be_large(words),
        adds_rows_only=word == "INSERT" and not has_second_table and not has_conflict_clause,
        joins=kind is StatementKind.READ and (has_second_table or words.has(("JOIN",))),
        sets_sequence=any(token.text.lower() == "sqlite_sequence" for token in tokens),
        is_of_connection=word == "PRAGMA" and words.text(3 if words[2] == "." else 1) in pragmas.OF_CONNECTION,
        sets_temp_store=word == "PRAGMA" and bool(re.search(_SETS_TEMP_STORE, without_comments(sql, tokens))),
        savepoint=_last_name(sql, tokens) if names_savepoint else "",
        has_references=kind is not StatementKind.WRITE and words.has(("REFERENCES",)),
        asks_about_last_statement=bool(_ABOUT_LAST_STATEMENT.search(sql)),
        vacuum_target=_vacuum_target(words) if word == "VACUUM" else "",
        optimize_mask=_optimize_mask(sql) if kind is StatementKind.MAINTENANCE else DEFAULT_MASK,
    )


def _kind_of(sql: str, words: Words, word: str) -> StatementKind:
    if word == "PRAGMA" and re.match(_OPTIMIZE, without_comments(sql, words.tokens)):
        return StatementKind.MAINTENANCE
    if word == "ROLLBACK" and words.has(("TO",)):
        return StatementKind.ROLLBACK_TO
    return _KINDS.get(word, StatementKind.OTHER)


def _vacuum_target(words: Words) -> str:
    return "INTO" if words.has(("INTO",)) else words[1]


def _optimize_mask(sql: str) -> int:
    if (match := re.search(_OPTIMIZE_MASK, sql)) is None:
        return DEFAULT_MASK
    number = match[1].lower()
    return int(number, 16 if "x" in number else 10)


def _last_name(sql: str, tokens: Sequence[Token]) -> str:
    """Return the name that ends the statement, as it was written. The text of an unquoted token is in upper case."""
    last = next(token for token in reversed(tokens) if token.text != ";")
    written = sql[last.start : last.stop]
    return written if written.upper() == last.text else last.text


def _has_second_table(words: Words, keyword_position: int) -> bool:
    if keyword_position and words[0] == "WITH":
        return True
    if any(words[position] == "SELECT" for position in range(keyword_position + 1, len(words))):
        return True
    if words[keyword_position] == "UPDATE" and words.has(("FROM",)):
        return True
    return any(words[position] == "IN" and words[position + 1] != "(" for position in range(len(words)))
