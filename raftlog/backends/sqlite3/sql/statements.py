"""Analyses the SQL of a statement to find its kind and the tables that it reads.

SQLite calls the authorizer only when it prepares a statement, not each time it runs a cached one, so the tables that
the authorizer reports are remembered by SQL text. A statement that was never prepared counts as reading everything.

Rule: certification.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from raftlog.backends.sqlite3.sql import pragmas
from raftlog.backends.sqlite3.sql.row_writes import RowWrite, row_writes
from raftlog.sql.large_statements import may_be_large
from raftlog.sql.long_lists import shorten_lists
from raftlog.sql.relations import relation_positions
from raftlog.sql.statements import KINDS, StatementKind
from raftlog.sql.tokens import Token, Words, sqlite_tokens, without_comments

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
type Parameters = Sequence[Any] | Mapping[str, Any]


@dataclass(slots=True)
class StatementInfo:
    """Facts about any SQL text. A kind of statement about which there is more to know has a subclass."""

    sql: str
    kind: StatementKind
    word: str  # the main keyword in upper case. For WITH … INSERT it is INSERT
    asks_about_last_statement: bool  # it calls changes() or last_insert_rowid()

    # The authorizer fills in the rest, under the connection's lock. Even a query can write or create a trigger, because
    # its functions can run statements of their own.
    prepared: bool = field(default=False, init=False)  # whether SQLite has called the authorizer
    reads: set[str] = field(default_factory=set, init=False)
    writes: set[str] = field(default_factory=set, init=False)
    # Tables that the project's triggers read or write. virtual_tables.py adds a virtual table that is written to.
    trigger_reads: set[str] = field(default_factory=set, init=False)
    makes_trigger: bool = field(default=False, init=False)

    def tables_read(self) -> set[str]:
        """Return the tables that this statement reads when it runs."""
        if not self.prepared:
            return {EVERYTHING}
        return self._direct_reads() | self.trigger_reads

    def _direct_reads(self) -> set[str]:
        return self.reads


@dataclass(slots=True)
class QueryInfo(StatementInfo):
    """A SELECT or VALUES."""

    names: frozenset[str]  # all of its words in lower case. A string can name a table too
    relations: frozenset[str]  # those of `names` that are in the place of a table
    joins: bool  # it has a join or a subquery


@dataclass(slots=True)
class WriteInfo(StatementInfo):
    """An INSERT, REPLACE, UPDATE or DELETE."""

    target: str  # the table that it writes to, in lower case
    has_second_table: bool  # through SELECT, WITH, UPDATE … FROM or `x IN table`
    row_writes: tuple[RowWrite, ...]  # without those of its triggers
    sets_sequence: bool  # it names sqlite_sequence
    may_be_large: bool  # see large_statements.may_be_large()

    def declared_target(self) -> str:
        """Return `target` as the schema spells it, or "" if the authorizer has not reported a write to it."""
        return next((name for name in self.writes if name.lower() == self.target), "")

    def _direct_reads(self) -> set[str]:
        if self.has_second_table:  # an INSERT … SELECT that inserts nothing has still seen that its table exists
            return self.reads | self.writes
        # SQLite reports no read for a DELETE without WHERE. Its other reads are for foreign keys.
        return self.writes


@dataclass(slots=True)
class PlainInsertInfo(WriteInfo):
    """An INSERT without a second table or a conflict clause, which no change to an existing row can conflict with."""

    columns: frozenset[str]  # those that it lists, in lower case
    has_null: bool  # it contains NULL or DEFAULT

    def may_omit(self, column: str, parameters: Parameters) -> bool:
        """Return whether the statement may leave the value of this column to SQLite."""
        values = parameters.values() if isinstance(parameters, Mapping) else parameters
        is_unlisted = bool(self.columns) and column not in self.columns
        return is_unlisted or self.has_null or any(value is None for value in values)

    def _direct_reads(self) -> set[str]:
        return set()  # it reads only for its foreign keys, which are certified by key


@dataclass(slots=True)
class SchemaChangeInfo(StatementInfo):
    """A CREATE, ALTER, DROP or REINDEX."""

    has_references: bool  # it defines a foreign key


@dataclass(slots=True)
class BeginInfo(StatementInfo):
    is_immediate: bool  # BEGIN IMMEDIATE or EXCLUSIVE


@dataclass(slots=True)
class SavepointInfo(StatementInfo):
    """A SAVEPOINT, RELEASE or ROLLBACK TO."""

    savepoint: str  # its name


@dataclass(slots=True)
class PragmaInfo(StatementInfo):
    """Any PRAGMA except `optimize`."""

    is_of_connection: bool  # it reads nothing from the database
    sets_temp_store: bool  # PRAGMA temp_store or temp_store_directory, with a value


@dataclass(slots=True)
class OptimizeInfo(StatementInfo):
    """PRAGMA optimize."""

    mask: int  # its argument


@dataclass(slots=True)
class VacuumInfo(StatementInfo):
    target: str  # "INTO" if it makes a copy, or else the word after VACUUM, such as "TEMP"


type _Common = tuple[
    str, StatementKind, str, bool
]  # the arguments of StatementInfo, with which those of a subclass begin


def describe(whole_sql: str) -> StatementInfo:
    """Analyse a statement. Raises ValueError, with the reason, if the statement is never allowed."""
    sql = shorten_lists(whole_sql, "?").sql
    words = Words(sqlite_tokens(sql))
    keyword_position = words.main_keyword()
    word = words[keyword_position]
    kind = _kind_of(sql, words, word)
    common = (whole_sql, kind, word, bool(_ABOUT_LAST_STATEMENT.search(sql)))
    match kind:
        case StatementKind.READ:
            return _describe_query(common, words, keyword_position)
        case StatementKind.WRITE:
            return _describe_write(common, words, keyword_position)
        case StatementKind.SCHEMA:
            return SchemaChangeInfo(*common, has_references=words.has(("REFERENCES",)))
        case StatementKind.BEGIN:
            return BeginInfo(*common, is_immediate=words[keyword_position + 1] in ("IMMEDIATE", "EXCLUSIVE"))
        case StatementKind.SAVEPOINT | StatementKind.RELEASE | StatementKind.ROLLBACK_TO:
            return SavepointInfo(*common, savepoint=_last_name(sql, words.tokens))
        case StatementKind.MAINTENANCE if word == "PRAGMA":
            return OptimizeInfo(*common, mask=_optimize_mask(sql))
        case StatementKind.MAINTENANCE if word == "VACUUM":
            return VacuumInfo(*common, target="INTO" if words.has(("INTO",)) else words[1])
        case StatementKind.OTHER if word == "PRAGMA":
            return _describe_pragma(common, words, sql)
        case _:
            return StatementInfo(*common)


def _describe_query(common: _Common, words: Words, keyword_position: int) -> QueryInfo:
    return QueryInfo(
        *common,
        names=frozenset(token.text.lower() for token in words.tokens),
        relations=frozenset(map(words.text, relation_positions(words))),
        joins=_has_second_table(words, keyword_position) or words.has(("JOIN",)),
    )


def _describe_write(common: _Common, words: Words, keyword_position: int) -> WriteInfo:
    word = words[keyword_position]
    clause = words[keyword_position + 2] if words[keyword_position + 1] == "OR" else ""
    if clause in ("FAIL", "ROLLBACK"):
        raise ValueError(
            f"OR {clause} can keep part of a failed statement or end the transaction; "
            "use OR ABORT, OR IGNORE or OR REPLACE"
        )
    target = words.write_target()
    has_second_table = _has_second_table(words, keyword_position)
    sets_sequence = any(token.text.lower() == "sqlite_sequence" for token in words.tokens)
    of_write = (*common, target, has_second_table, row_writes(words), sets_sequence, may_be_large(words))

    has_conflict_clause = clause in ("IGNORE", "REPLACE") or words.has(("ON",), ("CONFLICT",))
    if word != "INSERT" or has_second_table or has_conflict_clause:
        return WriteInfo(*of_write)
    _, columns = words.insert_target()
    return PlainInsertInfo(*of_write, columns=columns, has_null=words.has(("NULL", "DEFAULT")))


def _describe_pragma(common: _Common, words: Words, sql: str) -> PragmaInfo:
    name = words.text(3 if words[2] == "." else 1)  # PRAGMA [schema.]name
    return PragmaInfo(
        *common,
        is_of_connection=name in pragmas.OF_CONNECTION,
        sets_temp_store=bool(re.search(_SETS_TEMP_STORE, without_comments(sql, words.tokens))),
    )


def _kind_of(sql: str, words: Words, word: str) -> StatementKind:
    if word == "PRAGMA" and re.match(_OPTIMIZE, without_comments(sql, words.tokens)):
        return StatementKind.MAINTENANCE
    if word == "ROLLBACK" and words.has(("TO",)):
        return StatementKind.ROLLBACK_TO
    return _KINDS.get(word, StatementKind.OTHER)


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
