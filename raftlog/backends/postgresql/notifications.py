"""Makes NOTIFY and pg_notify() part of a transaction's entry, so that every host sends them (rule: notifications).

PostgreSQL shows a notification to nobody before the commit, and the local transaction never commits. So each call is
rewritten to one of raftlog.pg_notify(), which adds it to the captured changes: in a statement as it is sent, and in
the stored definition of a function, view or rule. Every host rewrites those in the same way.

These functions run in the connection's thread.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache
from typing import Any, Final

import psycopg

from raftlog.state_machine.tokens import Kind, Token, Words, postgresql_tokens
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.table_schema import quoted

SEND: Final = (
    "SELECT pg_catalog.pg_notify(channel, payload) FROM unnest(%s::text[], %s::text[]) AS given (channel, payload)"
)
RULE_REFUSAL: Final = "raftlog cannot capture a rule's NOTIFY; write SELECT pg_notify(…) instead, or use a trigger"
_CALL: Final = "raftlog.pg_notify"
_WRAPPER: Final = "raftlog.notifying"
_MENTIONS: Final = re.compile(r"\b(pg_)?notify\b", re.IGNORECASE)

# Outside raftlog's transactions, and in a statement that every host runs, it is PostgreSQL's own function. In
# autocommit mode, the error makes raftlog run the statement again in a transaction.
_NOTIFY: Final = f"""
CREATE OR REPLACE FUNCTION {_CALL}(text, text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    held text := coalesce(current_setting('raftlog.rows', true), '');
BEGIN
    IF held = '' AND current_setting('transaction_read_only') = 'on' THEN
        RAISE read_only_sql_transaction USING MESSAGE = 'cannot execute this pg_notify() in a read-only transaction';
    ELSIF held IN ('', '-') OR coalesce(octet_length($1), 0) NOT BETWEEN 1 AND 63 OR octet_length($2) >= 8000 THEN
        PERFORM pg_catalog.pg_notify($1, $2);
    ELSE
        PERFORM raftlog.add('S', 0, $1, $2);
    END IF;
END $$"""
# Rewrites the dynamic SQL of a function.
_NOTIFYING: Final = rf"""
CREATE OR REPLACE FUNCTION {_WRAPPER}(command text) RETURNS text LANGUAGE plpgsql STRICT AS $body$
DECLARE
    parts text[] := regexp_match(command, $$^\s*NOTIFY\s+("(?:[^"]|"")+"|[^\s,;]+)\s*(?:,(.*[^\s;]))?[\s;]*$ $$, 'ix');
BEGIN
    IF parts IS NOT NULL THEN
        RETURN format('SELECT {_CALL}(%L, %s)', (parse_ident(parts[1]))[1]::name, coalesce(parts[2], 'NULL'));
    END IF;
    RETURN regexp_replace(command, $$(?<![\w.])(pg_catalog\.)?pg_notify\s*\($$, '{_CALL}(', 'gi');
END $body$"""
FUNCTIONS: Final = (_NOTIFY, _NOTIFYING)

# The definitions that may notify, each with its body if that is a string. 3036 is pg_notify(), and the project's
# objects have OIDs from 16384.
_DEFINITIONS: Final = """
SELECT pg_get_functiondef(p.oid), CASE WHEN prosqlbody IS NULL THEN prosrc END, lanname::text
FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE p.oid >= 16384 AND CASE WHEN lanname NOT IN ('c', 'internal') AND pg_has_role(proowner, 'USAGE')
    THEN pronamespace <> to_regnamespace('raftlog') AND (prosrc ~* 'notify' OR prosqlbody::text ~ %(call)s) END
UNION ALL SELECT 'CREATE OR REPLACE' || substr(pg_get_ruledef(r.oid), length('CREATE') + 1), NULL, 'rule'
FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class
WHERE r.oid >= 16384 AND relkind <> 'm' AND pg_has_role(relowner, 'USAGE') AND ev_action::text ~ %(call)s"""


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def notifies(words: Words) -> bool:
    """Return whether a statement itself has a NOTIFY or a call of pg_notify()."""
    if words[0] == "DO":
        return any(token.kind == Kind.STRING and _MENTIONS.search(token.text) for token in words.tokens)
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
            yield tokens[position - 2 * (before == ".")].start, token.stop, _CALL
        elif words[position] == "NOTIFY" and _is_notify(words, position, language):
            channel = tokens[position + 1]
            name = channel.text if channel.kind == Kind.NAME else _folded(sql[channel.start : channel.stop])
            last = _end(words, position, ";") - 1
            verb = "PERFORM" if language == "plpgsql" else "SELECT"
            payload = sql[channel.stop : tokens[last].stop] if last > position + 1 else ", NULL"
            yield token.start, tokens[last].stop, f"{verb} {_CALL}({_literal(name)}::name{payload})"
        elif words[position] == "EXECUTE" and language == "plpgsql" and _is_dynamic(words, position):
            last = _end(words, position, ";", "INTO", "USING", "LOOP") - 1
            yield token.stop, token.stop, f" {_WRAPPER}(("
            yield tokens[last].stop, tokens[last].stop, ")::text)"
        elif token.kind == Kind.STRING and words[0] == "DO" and _MENTIONS.search(token.text):
            yield token.start, token.stop, _requoted(sql, token, rewritten(token.text, "plpgsql"))


def _folded(name: str) -> str:
    return re.sub("[A-Z]+", lambda match: match[0].lower(), name)


def _is_notify(words: Words, position: int, language: str) -> bool:
    starts = (";", "BEGIN", "THEN", "ELSE", "LOOP") if language == "plpgsql" else (";",)
    is_first = not position or words[position - 1] in starts
    is_named = position + 1 < len(words) and words.tokens[position + 1].kind in (Kind.WORD, Kind.NAME)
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
    """Return a statement or the body of a function, with raftlog's function in place of PostgreSQL's."""
    if language not in ("sql", "plpgsql"):
        return re.sub(r"(?i)(?<![\w.])(pg_catalog\.)?pg_notify\s*\(", f"{_CALL}(", sql)
    words = Words(postgresql_tokens(sql))
    # The name of a channel does not count, or a second pass could have another result.
    has_dynamic = any(
        token.kind == Kind.STRING and _MENTIONS.search(token.text) and words.text(position - 2) != "pg_notify"
        for position, token in enumerate(words.tokens)
    )
    edits = [edit for edit in _edits(sql, words, language) if has_dynamic or edit[0] < edit[1]]
    for start, stop, text in sorted(edits, reverse=True):
        sql = sql[:start] + text + sql[stop:]
    return sql


def rewrite_definitions(cursor: psycopg.Cursor[Any]) -> None:
    """Call this after each schema statement."""
    _replace_definitions(cursor, ":funcid 3036 ", rewritten)


def restore_definitions(cursor: psycopg.Cursor[Any]) -> None:
    """Make the definitions independent of raftlog's schema, before that is dropped."""
    ((oid,),) = cursor.execute(f"SELECT to_regprocedure('{_CALL}(text, text)')::oid::bigint".encode()).fetchall()
    _replace_definitions(
        cursor, f":funcid {oid} ", lambda sql, _: sql.replace(_CALL, "pg_notify").replace(_WRAPPER, "")
    )


def _replace_definitions(cursor: psycopg.Cursor[Any], call: str, change: Callable[[str, str], str]) -> None:
    for definition, body, language in sorted(cursor.execute(_DEFINITIONS, {"call": call}).fetchall(), key=str):
        old = definition if body is None else body
        if (new := change(old, "sql" if body is None else language)) != old:
            before, _, after = definition.rpartition(old)
            ((checks,),) = cursor.execute("SHOW check_function_bodies").fetchall()
            statement = f"SET LOCAL check_function_bodies = off; {before}{new}{after}"
            cursor.execute(f"{statement}; SET LOCAL check_function_bodies = {checks}".encode())


def send_listening(
    cursor: psycopg.Cursor[Any], settings: Iterable[tuple[str, Any]], send: Callable[[], ApplyResult]
) -> ApplyResult:
    """Propose an entry. Its transaction's LISTEN takes effect first, so that it receives its own notifications."""
    listens = [each for each in settings if re.match(r"(?i)\s*(un)?listen\b", each[0])]
    if not listens:
        return send()
    channels, apply_result = cursor.execute("SELECT pg_listening_channels()").fetchall(), None
    for sql, parameters in listens:
        psycopg.ClientCursor(cursor.connection).execute(sql, parameters)
    try:
        apply_result = send()
        return apply_result
    finally:
        if (apply_result is None or apply_result.kind is not ApplyStatus.APPLIED) and not cursor.connection.closed:
            cursor.execute("; ".join(["UNLISTEN *", *(f"LISTEN {quoted(name)}" for (name,) in channels)]).encode())
