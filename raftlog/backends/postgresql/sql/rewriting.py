"""Puts raftlog.pg_notify() in place of NOTIFY and pg_notify() (capture/notifications.py).

They are replaced in a statement as it is sent, and in the stored definition of a function, view or rule. Every host
rewrites those in the same way.

These functions run in the connection's thread. Rule: notifications.
"""

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, Final

import psycopg

from raftlog.apply.transactions.table_schema import quoted
from raftlog.sql.files import load_sql
from raftlog.sql.tokens import Token, TokenKind, Words, postgresql_tokens

_CALLS: Final = r"(?<![\w.])(?:pg_catalog\.)?(pg_notify)\s*\("
_MENTIONS: Final = re.compile(r"\b(pg_)?notify\b", re.IGNORECASE)
_NOTIFY: Final = "raftlog.pg_notify"
_WRAPPER: Final = "raftlog.rewritten"
_EMPTY: Final = "raftlog.no_rows"
# What precedes a statement in each language that is parsed.
_STARTS: Final = {"sql": (";",), "plpgsql": (";", "BEGIN", "THEN", "ELSE", "LOOP"), "rule": (";", "(", "DO", "INSTEAD")}

_SQL: Final = load_sql(__name__, call_pattern=_CALLS)
STATEMENTS: Final = (_SQL["rewritten_function"], _SQL["no_rows_table"])

# A rule's NOTIFY runs once, even for no rows, and has no result. So does this action. PostgreSQL adds the tables of the
# rule's statement to it, which WHERE false leaves unread.
_ACTION: Final = f"INSERT INTO {_EMPTY} SELECT WHERE false HAVING {_NOTIFY}({{}}, {{}})::text IS NULL"
# An action of the same kind as the statement could replace its row count.
_ACTION_ON_INSERT: Final = f"WITH raftlog_notify AS ({_ACTION}) DELETE FROM {_EMPTY} WHERE false"


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def is_rewritten(words: Words) -> bool:
    """Return whether a statement needs rewritten()."""
    if words[0] == "DO":
        return any(token.kind == TokenKind.STRING and _MENTIONS.search(token.text) for token in words.tokens)
    return words[0] == "NOTIFY" or any(_is_call(words, position) for position in range(len(words)))


def _is_call(words: Words, position: int) -> bool:
    if words.text(position) != "pg_notify" or words[position + 1] != "(":
        return False
    return position < 2 or words[position - 1] != "." or words.text(position - 2) == "pg_catalog"


def _end(words: Words, start: int, *ends: str) -> int:
    """Return the position of the first of `ends` outside parentheses, or the end of the text."""
    while start < len(words) and words[start] not in ends:
        start = max(start + 1, words.behind_parentheses(start))
    return start


def _edits(sql: str, words: Words, language: str) -> Iterator[tuple[int, int, str]]:
    """Yield (start, stop, new text) in the order of the text, except for the end of a wrapped EXECUTE."""
    tokens = words.tokens
    for position, token in enumerate(tokens):
        before = words[position - 1] if position else ";"
        if _is_call(words, position):
            first = tokens[position - 2] if before == "." else token  # with its schema
            yield first.start, token.stop, f"raftlog.{words.text(position)}"
        elif words[position] == "NOTIFY" and _is_notify(words, position, language):
            yield _edit_of_notify(sql, words, position, language)
        elif words[position] == "EXECUTE" and language == "plpgsql" and _is_dynamic(words, position):
            last = _end(words, position, ";", "INTO", "USING", "LOOP") - 1
            yield token.stop, token.stop, f" {_WRAPPER}(("
            yield tokens[last].stop, tokens[last].stop, ")::text)"
        elif token.kind == TokenKind.STRING and words[0] == "DO" and _MENTIONS.search(token.text):
            yield token.start, token.stop, _requoted(sql, token, rewritten(token.text, "plpgsql"))


def _edit_of_notify(sql: str, words: Words, position: int, language: str) -> tuple[int, int, str]:
    """Return the edit that replaces the NOTIFY statement at this position with a call."""
    tokens = words.tokens
    channel = tokens[position + 1]
    name = _literal(channel.text if channel.kind == TokenKind.NAME else _lower_ascii(sql[channel.start : channel.stop]))
    last = _end(words, position, ";") - 1
    payload = sql[tokens[position + 3].start : tokens[last].stop] if last > position + 2 else "NULL"
    if language == "rule":
        action = _ACTION_ON_INSERT if words.has(("AS",), ("ON",), ("INSERT",)) else _ACTION
        text = action.format(name, payload)
    else:
        keyword = "PERFORM" if language == "plpgsql" else "SELECT"
        text = f"{keyword} {_NOTIFY}({name}::name, {payload})"
    return tokens[position].start, tokens[last].stop, text


def _lower_ascii(name: str) -> str:
    """Change the case as PostgreSQL does for a name without quotes."""
    return re.sub("[A-Z]+", lambda match: match[0].lower(), name)


def _is_notify(words: Words, position: int, language: str) -> bool:
    is_first = not position or words[position - 1] in _STARTS[language]
    is_named = position + 1 < len(words) and words.tokens[position + 1].kind in (TokenKind.WORD, TokenKind.NAME)
    is_declaration = words.find(("BEGIN",)) > position  # of a variable with that name
    return is_first and is_named and not is_declaration and words[position + 2] in (",", ";", "")


def _is_dynamic(words: Words, position: int) -> bool:
    is_wrapped = (words.text(position + 1), words.text(position + 3)) == tuple(_WRAPPER.split("."))
    return not is_wrapped and words[position - 1] in (";", "BEGIN", "THEN", "ELSE", "LOOP", "IN", "QUERY", "FOR")


def _requoted(sql: str, token: Token, text: str) -> str:
    raw = sql[token.start : token.stop]
    if raw.startswith("$"):
        tag = raw[: raw.index("$", 1) + 1]
        return tag + text + tag
    return raw[: raw.index("'")] + _literal(text)


@lru_cache(maxsize=256)
def rewritten(sql: str, language: str = "sql") -> str:
    """Return a statement, a rule or the body of a function, with raftlog's functions in place of PostgreSQL's."""
    if language not in _STARTS:
        return re.sub(_CALLS, r"raftlog.\1(", sql, flags=re.IGNORECASE)
    words = Words(postgresql_tokens(sql))
    # The name of a channel does not count, or a second pass could have another result.
    has_dynamic = any(
        token.kind == TokenKind.STRING and _MENTIONS.search(token.text) and words.text(position - 2) != "pg_notify"
        for position, token in enumerate(words.tokens)
    )
    edits = [edit for edit in _edits(sql, words, language) if has_dynamic or edit[0] < edit[1]]
    for start, stop, text in sorted(edits, reverse=True):
        sql = sql[:start] + text + sql[stop:]
    return sql


def _restored(sql: str, language: str) -> str:
    words = Words(postgresql_tokens(sql) if language == "rule" else [])
    for start in reversed(range(1, len(words))):
        text = " ".join(words.text(start + offset) for offset in range(5))
        is_action = text.startswith(("with raftlog_notify ", "insert into raftlog . no_rows"))
        if is_action and words.text(start - 3) != "raftlog_notify":
            tokens = words.tokens[start : _end(words, start, ";")]
            channel, *payload = (token for token in tokens if token.kind == TokenKind.STRING)
            action = ", ".join([f"NOTIFY {quoted(channel.text)}", *(sql[each.start : each.stop] for each in payload)])
            sql = sql[: tokens[0].start] + action + sql[tokens[-1].stop :]
    return re.sub(r"(?i)raftlog\.(pg_notify)\b", r"\1", sql).replace(_WRAPPER, "")


def rewrite_definitions(cursor: psycopg.Cursor[Any]) -> None:
    """Put raftlog's functions in place of NOTIFY and pg_notify() in the project's stored definitions.

    Call this after each schema statement.
    """
    _replace_definitions(cursor, "pg_catalog", rewritten)


def restore_definitions(cursor: psycopg.Cursor[Any]) -> None:
    """Make the definitions independent of raftlog's schema, before that is dropped."""
    _replace_definitions(cursor, "raftlog", _restored)


def _replace_definitions(cursor: psycopg.Cursor[Any], schema: str, change: Callable[[str, str], str]) -> None:
    for definition, body, language in sorted(
        cursor.execute(_SQL["definitions"].encode(), (schema,)).fetchall(), key=str
    ):
        old = definition if body is None else body
        if (new := change(old, language)) != old:
            before, _, after = definition.rpartition(old)
            ((checks,),) = cursor.execute("SHOW check_function_bodies").fetchall()
            statement = f"SET LOCAL check_function_bodies = off; {before}{new}{after}"
            cursor.execute(f"{statement}; SET LOCAL check_function_bodies = {checks}".encode())
