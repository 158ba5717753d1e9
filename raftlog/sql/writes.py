"""Decides whether SQL writes, for every part of raftlog that sees a statement before a database has run it."""

from typing import Any, Final

from raftlog.sql.text import text_of
from raftlog.sql.tokens import Words, statements

# Queries, and the statements of sessions, cursors and transactions. Anything else counts as a write.
_READS: Final = frozenset(
    {"SELECT", "VALUES", "TABLE", "SHOW", "EXPLAIN", "SET", "RESET", "PRAGMA", "DECLARE", "FETCH", "MOVE", "CLOSE"}
    | {"BEGIN", "START", "SAVEPOINT", "RELEASE", "ROLLBACK", "COMMIT"}
)
_ROW_CHANGES: Final = ("INSERT", "UPDATE", "DELETE", "MERGE")


def may_write(sql: Any, connection: Any) -> bool:
    """Return whether any statement in `sql` may change rows or the schema. The functions that it calls are not seen.

    Args:
        sql: In any form that a cursor of `connection` accepts.
        connection: Django's connection.
    """
    text = text_of(sql, connection.connection)
    if text.startswith("SELECT ") and ";" not in text and "into" not in text.lower():  # nearly all of the ORM's queries
        return False
    if text.startswith(("INSERT ", "UPDATE ", "DELETE ")):  # these may have megabytes
        return True
    return any(map(_is_write, statements(text, connection.vendor)))


def _is_write(words: Words) -> bool:
    keyword = words[words.main_keyword()]
    if keyword == "EXPLAIN":
        return words.has(("ANALYZE", "ANALYSE")) and _is_write(_explained(words))
    has_writing_cte = words.has(("AS", "MATERIALIZED"), ("(",), _ROW_CHANGES)
    return keyword not in _READS or has_writing_cte or (keyword == "SELECT" and words.has(("INTO",)))


def _explained(words: Words) -> Words:
    """Return the statement that follows EXPLAIN and its options."""
    position = words.behind_parentheses(1)
    while words[position] in ("ANALYZE", "ANALYSE", "VERBOSE"):
        position += 1
    return Words(words.tokens[position:])
