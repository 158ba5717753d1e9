"""Finds the locks that SQL text asks for: FOR UPDATE and its relatives, advisory locks, and LOCK TABLE.

Everything here is immutable, so all threads share it. Rule: statement locks.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import Final, NamedTuple

from raftlog.runtime.lock_modes import LockMode
from raftlog.state_machine.tokens import Kind, Token, Words, postgresql_tokens

# PostgreSQL's own mapping of the row-level modes to the table-level ones, which have the same conflicts.
KEY_SHARE: Final = LockMode.ACCESS_SHARE
SHARE: Final = LockMode.ROW_SHARE
NO_KEY_UPDATE: Final = LockMode.EXCLUSIVE
UPDATE: Final = LockMode.ACCESS_EXCLUSIVE
ROW_MODES: Final = {"KEY SHARE": KEY_SHARE, "SHARE": SHARE, "NO KEY UPDATE": NO_KEY_UPDATE, "UPDATE": UPDATE}
CLAUSES: Final = {mode: f"FOR {words}" for words, mode in ROW_MODES.items()}

ADDED_COLUMN: Final = "raftlog_locked_row"
ANY_TABLE: Final = "*"

_CLAUSES_OF_WRITES: Final = {"UPDATE": ("SET", "FROM"), "DELETE": ("USING",)}
_AFTER_FROM: Final = ("WHERE", "GROUP", "HAVING", "WINDOW", "ORDER", "LIMIT", "OFFSET", "FETCH", "FOR", ";")
_AFTER_TABLE: Final = (
    *_AFTER_FROM,
    *("ON", "USING", "JOIN", "INNER", "LEFT", "RIGHT", "FULL", "CROSS", "NATURAL", "TABLESAMPLE"),
)

# The ways in which a job queue changes exactly the rows that a query, written @, has locked. See _outline().
_CHANGE: Final = (
    r"(?:update|delete from) (?:only )?(?:\w+ \. )?(?P<table>\w+) (?:as )?(?:\w+ )??"
    r"(?:set (?:(?!(?:from|where) )\S+ )+)?"
)
_COLUMN: Final = r"where (?:\w+ \. )?(?P<column>\w+)"
_JOINED: Final = r"(?:as )?(?:\w+ )?where (?P<left>\w+) \. (?P<column>\w+) = (?!(?P=left) )\w+ \. (?P=column)"
_WITH: Final = r"with (?P<query>\w+) as (?:materialized )?@"
_CLAIMS: Final = tuple(
    re.compile(rf" {pattern}(?: returning | \)|$)")
    for pattern in (
        rf"{_CHANGE}{_COLUMN} (?:in @|= @|= any @|= any \( array @ \))",
        rf"{_CHANGE}(?:from|using) @ {_JOINED}",
        rf"{_WITH} {_CHANGE}(?:from|using) (?P=query) {_JOINED}",
        rf"{_WITH} {_CHANGE}{_COLUMN} (?:in|=) \( select (?:\w+ \. )?(?P=column) from (?P=query) \)",
    )
)


class Source(NamedTuple):
    """A table in a FROM clause."""

    table: str
    alias: str  # as the SQL has it
    mode: LockMode  # in which its rows are locked


class Requests(NamedTuple):
    """The locks that a statement or a function's body may ask for."""

    rows: LockMode | None = None  # the strongest mode of its locking clauses
    is_advisory: bool = False  # it takes or releases advisory locks
    locks_tables: bool = False
    may_not_wait: bool = False  # it has NOWAIT or SKIP LOCKED, or tries an advisory lock
    # For a plain SELECT whose locking clauses are all at its end: the tables that they lock, and where FROM begins.
    sources: tuple[Source, ...] = ()
    from_at: int = 0
    # The table and column of each subquery whose rows are then all changed, and names that include the tables of all
    # other locking clauses, or ANY_TABLE.
    claims: frozenset[tuple[str, str]] = frozenset()
    names: frozenset[str] = frozenset()

    def __bool__(self) -> bool:
        return self.rows is not None or self.is_advisory or self.locks_tables

    def joined(self, other: Requests) -> Requests:
        return Requests(
            max(filter(None, (self.rows, other.rows)), default=None),
            self.is_advisory or other.is_advisory,
            self.locks_tables or other.locks_tables,
            self.may_not_wait or other.may_not_wait,
            claims=self.claims | other.claims,
            names=self.names | other.names if self.names else other.names,
        )

    @property
    def shares_keys(self) -> bool:
        return self.rows is KEY_SHARE or any(each.mode is KEY_SHARE for each in self.sources)

    @property
    def added_columns(self) -> str:
        """SQL for the end of the select list: the table's OID and the tuple ID of the row of each source."""
        return "".join(
            f", {each.alias}.tableoid || ' ' || {each.alias}.ctid AS {ADDED_COLUMN} " for each in self.sources
        )


NO_REQUESTS: Final = Requests()


def requests_in(sql: str, words: Words) -> Requests:
    clauses = dict(_clauses(words))
    calls = [words.text(position) for position in range(len(words)) if words[position + 1] == "("]
    tries = any(name.startswith("pg_try_advisory_") for name in calls)
    found = Requests(
        rows=max((mode for mode, _ in clauses.values()), default=None),
        is_advisory=tries or any(name.startswith("pg_advisory_") for name in calls),
        locks_tables=words[0] == "LOCK" or words.has(("LOCK",), ("TABLE",)),
        may_not_wait=tries or words.has(("NOWAIT",)) or words.has(("SKIP",), ("LOCKED",)),
    )
    claims = {_claim(sql, words, position) for position in clauses}
    if None in claims:
        names = frozenset(_name(words.tokens[at]) for at in range(len(words)) if _is_name(words, at))
        found = found._replace(names=names if "from" in names else frozenset([ANY_TABLE]))
    if any(claims):
        found = found._replace(claims=frozenset(filter(None, claims)))
    top = list(words.at_top()) if clauses and words[0] == "SELECT" else []
    start = next((at for at in top if words[at] == "FROM" and words[at - 1] != "DISTINCT"), 0)
    if start < 2 or not set(top) >= clauses.keys() or any(words[at] == "OFFSET" for at in top):
        return found  # OFFSET locks rows that are not in the result
    sources = []
    for table, name, alias in _tables(sql, words, [at for at in top if at >= start]):
        if not table:
            return found
        if modes := [mode for mode, of in clauses.values() if not of or name in of]:
            sources.append(Source(table, alias, max(modes)))
    return found._replace(sources=tuple(sources), from_at=words.tokens[start].start)


def requests_in_code(source: str) -> Requests:
    """Like requests_in(), but also for the strings in it, which may be executed."""
    words = Words(postgresql_tokens(source))
    found = Requests().joined(requests_in(source, words))
    for token in words.tokens:
        if token.kind == Kind.STRING and (" " in token.text or "(" in token.text):
            inner = requests_in_code(token.text)
            is_dynamic = inner.rows is not None and words[0] != "DO"  # the name of its table may be added later
            found = found.joined(inner._replace(names=frozenset([ANY_TABLE])) if is_dynamic else inner)
    return found


def _claim(sql: str, words: Words, clause: int) -> tuple[str, str] | None:
    """If the statement changes every row that the subquery with this clause locks, return its table and column."""
    opened = (at for at in reversed(range(clause)) if words[at] == "(" and words.behind_parentheses(at) > clause)
    if (start := next(opened, None)) is None:
        return None
    stop = words.behind_parentheses(start)
    outline = (
        f" {_outline(words, range(start)).rpartition(';')[2].strip()} @ {_outline(words, range(stop, len(words)))}"
    )
    if not (match := next(filter(None, (each.search(outline.partition(";")[0].rstrip()) for each in _CLAIMS)), None)):
        return None
    query = Words(words.tokens[start + 1 : stop - 1])
    selects = re.match(rf"select (\w+ \. )?(\*|{match['column']}( as {match['column']})?) (,|from) ", _outline(query))
    sources = requests_in(sql, query).sources if selects and not query.has(("OFFSET",)) else ()
    return (match["table"], match["column"]) if [each.table for each in sources] == [match["table"]] else None


def _outline(words: Words, positions: range | None = None) -> str:
    """Return the tokens with a space between them, and ? for strings, @ and unusual names."""
    tokens = (words.tokens[at] for at in (range(len(words)) if positions is None else positions))
    texts = ((token.kind, _name(token)) for token in tokens)
    return " ".join(
        "?" if kind == Kind.STRING or text == "@" or (kind == Kind.NAME and not text.isidentifier()) else text
        for kind, text in texts
    )


def query_for_targets(sql: str) -> tuple[str, Source] | None:
    """Return a query for the rows that an UPDATE or DELETE would change, with Requests.added_columns."""
    words = Words(postgresql_tokens(sql))
    if words[0] not in ("UPDATE", "DELETE"):
        return None
    first, tokens = 1 if words[0] == "UPDATE" else 2, words.tokens
    starts = {  # of the first of each. USING is also part of a join
        words[at]: at
        for at in reversed(list(words.at_top()))
        if words[at] in (*_CLAUSES_OF_WRITES[words[0]], "WHERE", "RETURNING", ";") and words[at - 1] != "DISTINCT"
    }
    bounds = [first - 1, *sorted(starts.values()), len(words)]
    parts = {words[at] if at >= first else "": tokens[at + 1 : end] for at, end in pairwise(bounds)}
    texts = {word: sql[part[0].start : part[-1].stop] for word, part in parts.items() if part}
    name = next(token for token in reversed(parts[""]) if token.kind != Kind.OTHER)  # the alias, if there is one
    source = Source("", sql[name.start : name.stop], NO_KEY_UPDATE if words[0] == "UPDATE" else UPDATE)
    tables = ", ".join(texts[word] for word in ("", "FROM", "USING") if word in texts)
    return (
        f"SELECT 1{Requests(sources=(source,)).added_columns}FROM {tables} WHERE {texts.get('WHERE', 'true')}",
        source,
    )


def named_by_lock(sql: str) -> tuple[list[str], LockMode] | None:
    """Return the tables of a LOCK statement, as the SQL has them, and its mode."""
    words = Words(postgresql_tokens(sql))
    start = words.find(("IN",)) if words[0] == "LOCK" else -1
    mode = "_".join(words[at] for at in range(start + 1, len(words)) if words[at] not in ("MODE", "NOWAIT", ";"))
    if words[0] != "LOCK" or (start >= 0 and mode not in LockMode.__members__):
        return None
    names = [""]
    for at, token in enumerate(words.tokens[: start if start >= 0 else None]):
        if words[at] == ",":
            names.append("")
        elif at and words[at] not in ("TABLE", "ONLY", "*", ";"):
            names[-1] += sql[token.start : token.stop]
    return names, LockMode[mode] if start >= 0 else LockMode.ACCESS_EXCLUSIVE


def _name(token: Token) -> str:
    return token.text.lower() if token.kind == Kind.WORD else token.text


def _is_name(words: Words, position: int) -> bool:
    return position < len(words) and words.tokens[position].kind in (Kind.WORD, Kind.NAME)


def _clauses(words: Words) -> Iterator[tuple[int, tuple[LockMode, list[str]]]]:
    """Yield the position of each locking clause, its mode, and the names after OF."""
    for position in (position for position in range(len(words)) if words[position] == "FOR"):
        for length in (1, 2, 3):
            if mode := ROW_MODES.get(" ".join(words[position + 1 + offset] for offset in range(length))):
                names, at = list[str](), position + 1 + length
                while words[at] == ("," if names else "OF") and _is_name(words, at + 1):
                    names.append(_name(words.tokens[at + 1]))
                    at += 2
                yield position, (mode, names)


def _tables(sql: str, words: Words, top: list[int]) -> Iterator[tuple[str, str, str]]:
    """Yield each item of a FROM clause as (table, its name in the query, SQL for that). "": it is not a table."""
    for position in top:
        if words[position] in _AFTER_FROM:
            return
        if position != top[0] and words[position] not in (",", "JOIN"):
            continue
        first = last = position + 1 + (words[position + 1] == "ONLY")
        while words[last + 1] == ".":
            last += 2
        if not _is_name(words, last) or words[first] == "LATERAL" or words[last + 1] in ("(", "*"):
            yield "", "", ""
            continue
        table, alias = _name(words.tokens[last]), last + 1 + (words[last + 1] == "AS")
        if _is_name(words, alias) and words[alias] not in _AFTER_TABLE:
            first = last = alias
        yield table, _name(words.tokens[last]), sql[words.tokens[first].start : words.tokens[last].stop]
