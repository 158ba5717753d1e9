"""Shortens the lists that Django writes with an item for each value, so that an analysis need not tokenize them all.

Every length is a new text with thousands of tokens. The short text is only analysed, and never run.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple

from raftlog.sql.tokens import Token, TokenKind, postgresql_tokens, sqlite_tokens

_LONG_TEXT: Final = 400  # characters
_IN: Final = r"IN \((?P<item>%s|\?)(?>(?:, (?P=item)){50,})\)"
# The branches of a CASE of bulk_update(), which all compare the same column.
_CASE: Final = (
    r'(?P<branch>(?P<when>WHEN \("\w+"\."\w+" = (?P<value>%s|\?)\) THEN )(?:(?P=value)|NULL) )'
    r"(?>(?:(?P=when)(?:(?P=value)|NULL) ){8,})"
)
# A row of bulk_create(), with placeholders, DEFAULT, casts, simple calls and SQLite's Now(). Nothing in it can end a
# comment or a statement.
_ROW: Final = r"\((?>(?:[\w ,?%:]++|\[\]|\([\w ,?%]*+\)|\('[\w %:-]*+', 'NOW'\))*)\)"
_VALUES: Final = rf"VALUES (?P<rows>{_ROW}(?>(?:, {_ROW}){{8,}}))"
_LONG_LIST: Final = re.compile(f"{_IN}|{_CASE}|{_VALUES}")
_START_OF_LIST: Final = re.compile(r"(?:IN|WHEN|VALUES) \(")

TOKENIZERS: Final[dict[str, Callable[[str], list[Token]]]] = {"?": sqlite_tokens, "%s": postgresql_tokens}


class Shortened(NamedTuple):
    """A statement with every different item of its lists, but without most of the repeats."""

    sql: str
    # The offset in `sql` of a list's last placeholder -> how many placeholders were left out before it.
    omitted: dict[int, int]


def shorten_lists(sql: str, placeholder: str) -> Shortened:
    """Shorten each long IN, CASE and VALUES. `placeholder` is "?" for SQLite and "%s" for PostgreSQL."""
    if len(sql) <= _LONG_TEXT:
        return Shortened(sql, {})
    short, end = "", 0
    omitted = {}
    for match in _LONG_LIST.finditer(sql):
        items = _few_items(match)
        short += sql[end : match.start()] + items
        end = match.end()
        if count := match[0].count(placeholder) - items.count(placeholder):
            omitted[short.rindex(placeholder)] = count
    short += sql[end:]
    if short == sql or _has_quoted_list(short, placeholder):
        return Shortened(sql, {})
    return Shortened(short, omitted)


def _few_items(match: re.Match[str]) -> str:
    if item := match["item"]:
        return f"IN ({item}, {item})"
    if branch := match["branch"]:
        return 2 * branch
    rows = re.findall(_ROW, match["rows"])
    different = dict.fromkeys(rows)
    if 2 * len(different) > len(rows):  # the short text is tokenized twice, so this would save nothing
        return match[0]
    return "VALUES " + ", ".join([rows[0], *different])


@lru_cache(maxsize=256)
def _has_quoted_list(sql: str, placeholder: str) -> bool:
    """Return whether what looks like a list may be part of a name or a string, which must stay as it is."""
    quoted = (token for token in TOKENIZERS[placeholder](sql) if token.kind in (TokenKind.NAME, TokenKind.STRING))
    return any(_START_OF_LIST.search(token.text) for token in quoted)
