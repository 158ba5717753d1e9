"""Finds out from a statement's tokens which table it writes to, and how it resolves conflicts.

INSERT, UPDATE, DELETE, INTO, SET and ON are reserved words, so no name can be mistaken for one. REPLACE is not, and
counts only before INTO or as a conflict clause.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftlog.sql.tokens import Words, sqlite_tokens

EVENTS: Final = ("INSERT", "UPDATE", "DELETE")


class RowWrite(NamedTuple):
    """One way in which a statement changes a table or a view. Names are in lower case."""

    event: str  # one of EVENTS
    table: str
    clause: str = ""  # the conflict clause, such as REPLACE or IGNORE
    columns: frozenset[str] = frozenset()  # those that an UPDATE sets


def row_writes(words: Words) -> tuple[RowWrite, ...]:
    """Return the writes of one statement. A query has none, and an upsert has both an INSERT and an UPDATE."""
    start = next((position for position in range(len(words)) if _begins_write(words, position)), None)
    if start is None:
        return ()
    if start:
        words = Words(words.tokens[start:])
    table = words.write_target()
    if words[0] == "DELETE":
        return (RowWrite("DELETE", table),)
    clause = words[2] if words[1] == "OR" else ""
    if words[0] == "REPLACE":
        clause = "REPLACE"
    writes = [] if words[0] == "UPDATE" else [RowWrite("INSERT", table, clause)]
    if words.has(("SET",)):
        writes.append(RowWrite("UPDATE", table, clause, frozenset(_assigned_columns(words))))
    return tuple(writes)


def _begins_write(words: Words, position: int) -> bool:
    return words[position] in EVENTS or (words[position], words[position + 1]) == ("REPLACE", "INTO")


def _assigned_columns(words: Words) -> Iterator[str]:
    """Yield the left side of each assignment. The tables after a comma in UPDATE … FROM are among them."""
    is_in_set = False
    for position in words.at_top():
        if words[position] in ("SET", "WHERE", "RETURNING"):
            is_in_set = words[position] == "SET"
        if not is_in_set or words[position] not in ("SET", ","):
            continue
        if words[position + 1] == "(":  # SET (a, b) = …
            yield from map(words.text, range(position + 2, words.behind_parentheses(position + 1), 2))
        else:
            yield words.text(position + 1)


def declared_clauses(definition: str) -> Iterator[tuple[str, str]]:
    """Yield the word before and the word after each ON CONFLICT in a CREATE TABLE statement."""
    if "conflict" not in definition.lower():  # most tables need not be tokenized
        return
    words = Words(sqlite_tokens(definition))
    for position in range(len(words)):
        if (words[position], words[position + 1]) == ("ON", "CONFLICT"):
            yield words[position - 1], words[position + 2]
