"""Finds the names that a query uses as tables, so that an unknown one is noticed (rule: read leases)."""

from dataclasses import dataclass
from typing import Final

from raftlog.sql.tokens import Words

_BEGIN_QUERY: Final = ("SELECT", "WITH", "VALUES", "TABLE")
# Both databases reserve these. Any other clause counts as part of FROM, which can only add names.
_END_FROM: Final = ("SELECT", "WITH", "VALUES", "WHERE", "GROUP", "HAVING", "ORDER", "LIMIT")


@dataclass(slots=True)
class _Level:
    """The text between a pair of parentheses."""

    is_in_from: bool = False
    is_query: bool = False  # unlike the arguments of EXTRACT(… FROM …)


def relation_positions(words: Words) -> list[int]:
    """Return the position of each name in the place of a table, without its schema. In doubt, a name is included."""
    found: list[int] = []
    levels = [_Level()]
    expects_table = False
    for position in range(len(words)):
        word = words[position]
        if word == "(":
            levels.append(_Level(is_in_from=expects_table))
        elif word == ")":
            levels = levels[:-1] or levels
            expects_table = False
        elif not expects_table or (word in _BEGIN_QUERY and words[position - 1] == "("):
            expects_table = _precedes_table(words, position, levels[-1])
        elif word not in ("ONLY", "LATERAL", ".") and words[position + 1] != ".":
            found.append(position)
            expects_table = False
    return found


def _precedes_table(words: Words, position: int, level: _Level) -> bool:
    """Return whether a table follows this word, and note which clause the word begins."""
    word, before = _keyword(words, position), _keyword(words, position - 1)
    level.is_query |= word == "SELECT"
    if word in _END_FROM:
        level.is_in_from = False
    elif word == "FROM" and level.is_query and before != "DISTINCT":
        level.is_in_from = True
        return True
    if word == "IN":  # SQLite allows `x IN table`
        return words[position + 1] != "("
    return word in ("JOIN", "TABLE") or (word == "," and level.is_in_from) or (word == "COPY" and not position)


def _keyword(words: Words, position: int) -> str:
    """Return the word at this position, or "" where any keyword may be a column's name."""
    before = words[position - 1]
    is_name = before == "." or (before == "AS" and words[position - 2] != "." and words[position] not in _BEGIN_QUERY)
    return "" if is_name else words[position]
