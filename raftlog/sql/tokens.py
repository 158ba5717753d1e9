"""Tokenizes SQL, so that a word in a comment, string or quoted name is not mistaken for a keyword.

SQLite and PostgreSQL have different lexical rules, and sqlparse, which Django depends on, follows neither.

Everything here is immutable and therefore thread-safe. Rule: observed effects.
"""

import re
import string
from collections.abc import Collection, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple


class TokenKind:
    """The kinds of a token."""

    WORD: Final = "word"  # a keyword or a name without quotes; its text is in upper case
    NAME: Final = "name"  # a quoted name, without its quotes
    STRING: Final = "string"  # without its quotes
    OTHER: Final = "other"  # a number, a placeholder, one character of an operator


class Token(NamedTuple):
    """The text from `start` to `stop`. Comments are not tokens."""

    kind: str
    text: str
    start: int
    stop: int


# Both databases accept any such character in a name. As a range, it would take milliseconds to compile for each use.
NON_ASCII: Final = r"[^\x00-\x7f]"
_FIRST_LETTER: Final = rf"(?:[A-Za-z_]|{NON_ASCII})"
_WORD: Final = rf"(?P<word>{_FIRST_LETTER}(?>(?:[\w$]++|{NON_ASCII})*))"
_NUMBER: Final = r"(?P<number>\d[\w.]*)"
_SQLITE: Final = (
    r"(?P<space>[\s\ufeff]+|--[^\n]*|/\*.*?(?:\*/|\Z))"  # SQLite skips a byte order mark before any token
    r"|(?P<string>[xX]?'(?:[^']|'')*')"
    r"""|(?P<name>"(?:[^"]|"")*"|`(?:[^`]|``)*`|\[[^\]]*\])"""
    rf"|{_WORD}|{_NUMBER}|(?P<other>.)"
)
_POSTGRESQL: Final = (
    r"(?P<space>\s+|--[^\n\r]*)"
    r"|(?P<comment>/\*)"
    r"|(?P<string>[eE]'(?:[^'\\]|\\.|'')*'|(?:[uU]&|[bBxXnN])?'(?:[^']|'')*'"
    rf"|\$(?P<tag>(?:{_FIRST_LETTER}(?>(?:\w++|{NON_ASCII})*))?)\$.*?\$(?P=tag)\$)"
    r'|(?P<name>(?:[uU]&)?"(?:[^"]|"")*")'
    rf"|{_WORD}|{_NUMBER}|(?P<other>%s|%\(\w+\)s|.)"
)
_UPPER: Final = str.maketrans(string.ascii_lowercase, string.ascii_uppercase)  # str.upper() would turn ß into SS
_NESTING: Final = {"(": 1, ")": -1}
_COMMENT_EDGE: Final = re.compile(r"/\*|\*/")


def nesting(word: str) -> int:
    """Return by how much a word changes the depth of parentheses."""
    return _NESTING.get(word, 0)


def sqlite_tokens(sql: str) -> list[Token]:
    return list(_tokens(sql, _SQLITE))


def postgresql_tokens(sql: str) -> list[Token]:
    return list(_tokens(sql, _POSTGRESQL))


def statements(sql: str, vendor: str) -> Iterator[Words]:
    """Split `sql` at every semicolon. Any other vendor than SQLite is read by PostgreSQL's rules."""
    tokens = sqlite_tokens(sql) if vendor == "sqlite" else postgresql_tokens(sql)
    start = 0
    ends = [position for position, token in enumerate(tokens) if (token.kind, token.text) == (TokenKind.OTHER, ";")]
    for end in (*ends, len(tokens)):
        if start < end:
            yield Words(tokens[start:end])
        start = end + 1


def postgresql_statements(sql: str, tokens: Sequence[Token]) -> tuple[str, ...]:
    """Split `sql` into statements, keeping their comments. A BEGIN ATOMIC body or a rule's actions are not split."""
    parts: list[str] = []
    start = 0
    blocks = 0  # how many BEGIN ATOMIC, and CASE inside them, still wait for their END
    parentheses = 0
    before = ""
    is_empty = True
    for token in tokens:
        word = token.text if token.kind in (TokenKind.WORD, TokenKind.OTHER) else ""
        if before in ("AS", ".") and word in ("BEGIN", "CASE", "END"):  # the name of a column
            word = ""
        if (before == "BEGIN" and word == "ATOMIC") or (blocks and word == "CASE"):
            blocks += 1
        elif blocks and word == "END":
            blocks -= 1
        parentheses += nesting(word)
        if word == ";" and not blocks and parentheses <= 0:
            if not is_empty:
                parts.append(sql[start : token.start])
            start, is_empty = token.stop, True
        else:
            is_empty = False
        before = word
    if not is_empty:
        parts.append(sql[start:])
    return tuple(parts)


@cache
def _compiled(dialect: str) -> re.Pattern[str]:
    """Compile a dialect's pattern on first use, because a process needs at most one dialect."""
    return re.compile(dialect, re.DOTALL)


def _tokens(sql: str, dialect: str) -> Iterator[Token]:
    pattern, position = _compiled(dialect), 0
    while match := pattern.match(sql, position):
        kind = match.lastgroup
        start, position = match.span()
        if kind == "comment":
            position = _end_of_comment(sql, position)
        elif kind == "word":
            yield Token(TokenKind.WORD, match.group().translate(_UPPER), start, position)
        elif kind == "name":
            yield Token(TokenKind.NAME, _unquoted(match.group()), start, position)
        elif kind in ("string", "tag"):
            yield Token(TokenKind.STRING, _contents(match.group()), start, position)
        elif kind != "space":
            yield Token(TokenKind.OTHER, match.group(), start, position)


def _end_of_comment(sql: str, position: int) -> int:
    """Return the end of the comment that starts before `position`. PostgreSQL's comments can be nested."""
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
    """The keywords of one statement by token position, with "" for a token that is not a keyword."""

    def __init__(self, tokens: Sequence[Token]) -> None:
        self.tokens = tokens
        self._words = [token.text if token.kind in (TokenKind.WORD, TokenKind.OTHER) else "" for token in tokens]

    def __len__(self) -> int:
        return len(self._words)

    def __getitem__(self, position: int) -> str:  # type: ignore[override]  # no slices
        """Return the keyword at this position, or "" if there is none or the position is outside the statement."""
        return self._words[position] if 0 <= position < len(self._words) else ""

    def text(self, position: int) -> str:
        """Return the lowercase text of this token, quoted or not, or "" past the end."""
        return self.tokens[position].text.lower() if position < len(self.tokens) else ""

    def find(self, *sequence: Collection[str]) -> int:
        """Return the position of consecutive words that match these collections in order, or -1."""
        first = sequence[0]
        for position in range(len(self._words) - len(sequence) + 1):
            if self._words[position] not in first:
                continue
            if all(self._words[position + offset] in words for offset, words in enumerate(sequence)):
                return position
        return -1

    def has(self, *sequence: Collection[str]) -> bool:
        return self.find(*sequence) >= 0

    def at_top(self) -> Iterator[int]:
        """Yield the positions that are outside all parentheses, including those of the outermost opening ones."""
        depth = 0
        for position, word in enumerate(self._words):
            if not depth and word != ")":
                yield position
            depth += nesting(word)

    def main_keyword(self) -> int:
        """Return the position of the keyword that identifies the statement, after any common table expressions."""
        position = 0
        while self[position] == "(":
            position += 1
        if self[position] != "WITH":
            return position
        position += 2 if self[position + 1] == "RECURSIVE" and self[position + 2] not in ("AS", "(") else 1
        while position < len(self):
            position = self.behind_parentheses(position + 1)  # the name, and perhaps its columns
            position += 1  # AS
            while self[position] in ("NOT", "MATERIALIZED"):
                position += 1
            position = self.behind_parentheses(position)
            while self[position] in ("SEARCH", "CYCLE"):  # PostgreSQL only; skip to the next comma or the main keyword
                position = self._after_clause(position)
            if self[position] != ",":
                return position
            position += 1
        return position

    def insert_target(self) -> tuple[str, frozenset[str]]:
        """Return the table and the listed columns, if any, of INSERT INTO table (columns), in lowercase."""
        position = self.find(("INTO",)) + 1
        while self[position + 1] == ".":
            position += 2
        table = self.text(position)
        position += 3 if self[position + 1] == "AS" else 1
        is_query = self[position + 1] in ("SELECT", "WITH", "VALUES") and self[position + 2] not in (",", ")")
        if self[position] != "(" or is_query:
            return table, frozenset()
        end = self.behind_parentheses(position)
        return table, frozenset(self.text(column) for column in range(position + 1, end - 1, 2))

    def write_target(self) -> str:
        """Return the lowercase target table of an SQLite INSERT, UPDATE or DELETE, or "" for other statements."""
        keyword = self.main_keyword()
        if self[keyword] in ("INSERT", "REPLACE"):
            return self.insert_target()[0]
        if self[keyword] not in ("UPDATE", "DELETE"):
            return ""
        position = keyword + 1
        if self[keyword] == "DELETE":
            position += 1  # FROM
        elif self[position] == "OR":
            position += 2  # OR REPLACE and the like
        while self[position + 1] == ".":
            position += 2
        return self.text(position)

    def behind_parentheses(self, position: int) -> int:
        """Return the position after the parentheses that open here, or `position` itself if none do."""
        if self[position] != "(":
            return position
        depth = 0
        for inside in range(position, len(self)):
            depth += nesting(self[inside])
            if not depth:
                return inside + 1
        return len(self)

    def _after_clause(self, position: int) -> int:
        """Return the position after the SEARCH or CYCLE clause that begins here.

        The forms are `SEARCH … BY a, b SET name` and `CYCLE a, b SET name [TO x DEFAULT y] USING name`.
        """
        is_search = self[position] == "SEARCH"
        while position < len(self) and self[position] != ("SET" if is_search else "USING"):
            position += 1
        return position + 2


def without_comments(sql: str, tokens: Sequence[Token]) -> str:
    """Return `sql` with comments removed and strings emptied, for matching whole statements against patterns."""
    pieces = []
    end = tokens[0].start if tokens else 0
    for token in tokens:
        if token.start > end:
            between = sql[end : token.start]
            pieces.append(between if between.isspace() else " ")
        pieces.append("''" if token.kind == TokenKind.STRING else sql[token.start : token.stop])
        end = token.stop
    return "".join(pieces)
