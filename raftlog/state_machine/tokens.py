"""Splits a statement that a backend looks at into tokens: a word in a comment, string or quoted name is no keyword.

SQLite and PostgreSQL have different rules for this. sqlparse, which comes with Django, follows neither.

Nothing here changes once it is made, so any thread may use it. Rule: observed effects.
"""

from __future__ import annotations

import re
import string
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple


class Kind:
    """The kinds of a token."""

    WORD: Final = "word"  # a keyword or a name without quotes; its text is in upper case
    NAME: Final = "name"  # a quoted name, without its quotes
    STRING: Final = "string"  # without its quotes
    OTHER: Final = "other"  # a number, a placeholder, one character of an operator


class Token(NamedTuple):
    """One piece of the text between `start` and `stop` that is no comment."""

    kind: str
    text: str
    start: int
    stop: int


_WORD: Final = r"(?P<word>[A-Za-z_\x80-\U0010ffff][\w$\x80-\U0010ffff]*)"
_NUMBER: Final = r"(?P<number>\d[\w.]*)"
_SQLITE: Final = re.compile(
    r"(?P<space>\s+|--[^\n]*|/\*.*?(?:\*/|\Z))"
    r"|(?P<string>[xX]?'(?:[^']|'')*')"
    r"""|(?P<name>"(?:[^"]|"")*"|`(?:[^`]|``)*`|\[[^\]]*\])"""
    rf"|{_WORD}|{_NUMBER}|(?P<other>.)",
    re.DOTALL,
)
_POSTGRESQL: Final = re.compile(
    r"(?P<space>\s+|--[^\n\r]*)"
    r"|(?P<comment>/\*)"
    r"|(?P<string>[eE]'(?:[^'\\]|\\.|'')*'|(?:[uU]&|[bBxXnN])?'(?:[^']|'')*'"
    r"|\$(?P<tag>(?:[A-Za-z_\x80-\U0010ffff][\w\x80-\U0010ffff]*)?)\$.*?\$(?P=tag)\$)"
    r'|(?P<name>(?:[uU]&)?"(?:[^"]|"")*")'
    rf"|{_WORD}|{_NUMBER}|(?P<other>%s|%\(\w+\)s|.)",
    re.DOTALL,
)
_UPPER: Final = str.maketrans(string.ascii_lowercase, string.ascii_uppercase)  # str.upper() would make SS of ß
_COMMENT_EDGE: Final = re.compile(r"/\*|\*/")


def sqlite_tokens(sql: str) -> list[Token]:
    return list(_tokens(sql, _SQLITE))


def postgresql_tokens(sql: str) -> list[Token]:
    return list(_tokens(sql, _POSTGRESQL))


def postgresql_statements(sql: str, tokens: Sequence[Token]) -> tuple[str, ...]:
    """The statements of a text, each with the comments around it. BEGIN ATOMIC … END belongs to its function."""
    parts: list[str] = []
    start = depth = 0
    before = ""
    is_empty = True
    for token in tokens:
        word = token.text if token.kind in (Kind.WORD, Kind.OTHER) else ""
        depth += (before == "BEGIN" and word == "ATOMIC") or (depth > 0 and word == "CASE")
        depth -= depth > 0 and word == "END"
        if word == ";" and not depth:
            if not is_empty:
                parts.append(sql[start : token.start])
            start, is_empty = token.stop, True
        else:
            is_empty = False
        before = word
    if not is_empty:
        parts.append(sql[start:])
    return tuple(parts)


def _tokens(sql: str, pattern: re.Pattern[str]) -> Iterator[Token]:
    position = 0
    while match := pattern.match(sql, position):
        kind = match.lastgroup
        start, position = match.span()
        if kind == "comment":
            position = _end_of_comment(sql, position)
        elif kind == "word":
            yield Token(Kind.WORD, match.group().translate(_UPPER), start, position)
        elif kind == "name":
            yield Token(Kind.NAME, _unquoted(match.group()), start, position)
        elif kind in ("string", "tag"):
            yield Token(Kind.STRING, _contents(match.group()), start, position)
        elif kind != "space":
            yield Token(Kind.OTHER, match.group(), start, position)


def _end_of_comment(sql: str, position: int) -> int:
    """The position after a comment that begins before `position`. Comments of PostgreSQL may contain comments."""
    depth = 1
    while depth and (edge := _COMMENT_EDGE.search(sql, position)):
        depth += 1 if edge.group() == "/*" else -1
        position = edge.end()
    return len(sql) if depth else position


def _unquoted(text: str) -> str:
    text = text[text.index('"') :] if text[0] in "uU" else text
    return text[1:-1].replace(text[-1] * 2, text[-1])


def _contents(text: str) -> str:
    if text[0] == "$":
        edge = text.index("$", 1) + 1
        return text[edge:-edge]
    return text[text.index("'") + 1 : -1].replace("''", "'")


class Words(Sequence[str]):
    """The tokens of one statement, for looking up words by their place: "" stands where there is no keyword."""

    def __init__(self, tokens: Sequence[Token]) -> None:
        self.tokens = tokens
        self._words = [token.text if token.kind in (Kind.WORD, Kind.OTHER) else "" for token in tokens]

    def __len__(self) -> int:
        return len(self._words)

    def __getitem__(self, place: int) -> str:  # type: ignore[override]  # no slices
        """The keyword at this place; "" if there is none, or the place is behind the end."""
        return self._words[place] if place < len(self._words) else ""

    def text(self, place: int) -> str:
        """The text at this place in lower case, with or without quotes; "" behind the end."""
        return self.tokens[place].text.lower() if place < len(self.tokens) else ""

    def find(self, *sequence: Collection[str]) -> int:
        """Where words follow each other that are in these collections, one each; -1: nowhere."""
        for place in range(len(self._words) - len(sequence) + 1):
            if all(self._words[place + offset] in words for offset, words in enumerate(sequence)):
                return place
        return -1

    def has(self, *sequence: Collection[str]) -> bool:
        return self.find(*sequence) >= 0

    def at_top(self) -> Iterator[int]:
        """The places that are in no parentheses."""
        depth = 0
        for place, word in enumerate(self._words):
            depth -= word == ")"
            if not depth and word != ")":
                yield place
            depth += word == "("

    def main_subcommand(self) -> int:
        """Place of the word that says what kind of statement this is, behind its common table expressions."""
        place = 0
        while self[place] == "(":
            place += 1
        if self[place] != "WITH":
            return place
        place += 2 if self[place + 1] == "RECURSIVE" and self[place + 2] not in ("AS", "(") else 1
        while place < len(self):
            place = self.behind_parentheses(place + 1)  # the name, and perhaps its columns
            place += 1  # AS
            while self[place] in ("NOT", "MATERIALIZED"):
                place += 1
            place = self.behind_parentheses(place)
            while self[place] in ("SEARCH", "CYCLE"):  # PostgreSQL's, up to the next comma of the list or the verb
                place = self._behind_clause(place)
            if self[place] != ",":
                return place
            place += 1
        return place

    def insert_target(self) -> tuple[str, frozenset[str]]:
        """Of INSERT INTO table (columns): both, in lower case; no columns where none is named."""
        place = self.find(("INTO",)) + 1
        while self[place + 1] == ".":
            place += 2
        table = self.text(place)
        place += 3 if self[place + 1] == "AS" else 1
        if self[place] != "(" or self[place + 1] in ("SELECT", "WITH", "VALUES"):
            return table, frozenset()
        end = self.behind_parentheses(place)
        return table, frozenset(self.text(column) for column in range(place + 1, end - 1, 2))

    def write_target(self) -> str:
        """The table that an INSERT, UPDATE or DELETE of SQLite writes to, in lower case; "": it is none of them."""
        subcommand = self.main_subcommand()
        if self[subcommand] in ("INSERT", "REPLACE"):
            return self.insert_target()[0]
        if self[subcommand] not in ("UPDATE", "DELETE"):
            return ""
        place = subcommand + (2 if self[subcommand] == "DELETE" else 3 if self[subcommand + 1] == "OR" else 1)
        while self[place + 1] == ".":
            place += 2
        return self.text(place)

    def behind_parentheses(self, place: int) -> int:
        if self[place] != "(":
            return place
        depth = 0
        for inside in range(place, len(self)):
            depth += (self[inside] == "(") - (self[inside] == ")")
            if not depth:
                return inside + 1
        return len(self)

    def _behind_clause(self, place: int) -> int:
        """SEARCH … BY a, b SET name; CYCLE a, b SET name [TO x DEFAULT y] USING name."""
        is_search = self[place] == "SEARCH"
        while place < len(self) and self[place] != ("SET" if is_search else "USING"):
            place += 1
        return place + 2


def without_comments(sql: str, tokens: Sequence[Token]) -> str:
    """The text with its comments taken out and its strings emptied, for patterns of whole statements."""
    pieces = []
    end = tokens[0].start if tokens else 0
    for token in tokens:
        if token.start > end:
            between = sql[end : token.start]
            pieces.append(between if between.isspace() else " ")
        pieces.append("''" if token.kind == Kind.STRING else sql[token.start : token.stop])
        end = token.stop
    return "".join(pieces)
