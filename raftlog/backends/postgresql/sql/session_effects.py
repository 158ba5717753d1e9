"""What a statement or a function may leave in its database session, as far as the text shows (rule: sessions).

PostgreSQL does not list custom settings such as `app.tenant`, so their names must be found here. The text is also all
that is known about a session that was lost before answering. If in doubt, an effect is assumed.

Everything here is immutable, so all threads share these objects.
"""

import enum
import re
from collections import defaultdict
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from raftlog.sql.tokens import NON_ASCII, TokenKind, Words, postgresql_tokens

MAX_IDENTIFIER_BYTES: Final = 63  # PostgreSQL truncates a longer one
_BEFORE_STATEMENT: Final = (";", "BEGIN", "THEN", "ELSE", "LOOP")
_BEFORE_EXECUTE: Final = (*_BEFORE_STATEMENT, "IN", "QUERY", "FOR")
# The forms of SET and RESET in which keywords stand for the name of a built-in setting.
_KEYWORD_FORMS: Final = ("ALL", "AUTHORIZATION", "CHARACTERISTICS", "NAMES", "ROLE", "SCHEMA", "SESSION", "TIME", "XML")
_PLAIN_NAME: Final = re.compile(rf"(?>(?:[\w$.]++|{NON_ASCII})+)")  # without an escape sequence or a placeholder
_LOCKS: Final = re.compile(r"pg_(try_)?advisory_lock(_shared)?")
# With a space before the word, a string is more likely the second part of an UPDATE.
_QUOTED_SET: Final = re.compile(r"(^|^\s*\n\s*|;\s*)set(\s|$)|set_config|setseed", re.IGNORECASE)
_MENTIONS: Final = re.compile(r"set_config|setseed|advisory_lock|['\"]\s*set\s", re.IGNORECASE)


class Effect(enum.Flag):
    SETTING = enum.auto()  # a setting that outlasts the transaction
    OBJECT = enum.auto()  # a temporary object or a held cursor, which a rollback removes
    LOCK = enum.auto()  # a session-level advisory lock, which outlasts a rollback
    PREPARED = enum.auto()  # a prepared statement, which does too
    UNLISTED = enum.auto()  # what no query can find: a setting whose name is computed, or the seed of random()
    PID = enum.auto()  # the application learns the session's process ID
    # A function may run SQL that it gets from its caller. Only these two together count, as UNLISTED.
    RUNS_ANY_SQL = enum.auto()
    QUOTES_SET = enum.auto()  # a string looks like a statement that changes a setting


LISTED: Final = Effect.OBJECT | Effect.LOCK | Effect.PREPARED  # the session can be asked for these
OUTLASTS_ROLLBACK: Final = Effect.LOCK | Effect.PREPARED | Effect.UNLISTED


def combine(first: Effect, second: Effect) -> Effect:
    flags = first | second
    if Effect.RUNS_ANY_SQL in flags and Effect.QUOTES_SET in flags:
        flags |= Effect.SETTING | Effect.UNLISTED
    return flags


class SessionEffects(NamedTuple):
    """What some SQL may leave in its database session.

    `setting_names` names the settings that the SQL sets, also with SET LOCAL, in lowercase.
    """

    flags: Effect = Effect(0)
    setting_names: frozenset[str] = frozenset()

    def merge(self, other: SessionEffects) -> SessionEffects:
        return SessionEffects(combine(self.flags, other.flags), self.setting_names | other.setting_names)


NO_EFFECTS: Final = SessionEffects()
_UNKNOWN: Final = SessionEffects(Effect.SETTING | Effect.UNLISTED)


def of_statement(words: Words) -> SessionEffects:
    """Return the effects of one statement, without the effects of called functions."""
    if words[0] == "DO":
        bodies = [token.text for token in words.tokens if token.kind == TokenKind.STRING]
        language = words.text(words.find(("LANGUAGE",)) + 1) if words.has(("LANGUAGE",)) else "plpgsql"
        return _merged(_of_code(body, language) for body in bodies) if bodies else _UNKNOWN
    found = [_of_call(words, position) for position in range(len(words)) if words[position + 1] == "("]
    return _merged([_of_command(words, 0), _of_strings(words), *found])


def of_stored_code(
    functions: Iterable[tuple[str, str, str]], uses: Iterable[tuple[str, str]]
) -> dict[str, SessionEffects]:
    """Return the effects of naming a function or relation, for each one that has any.

    Args:
        functions: The name, source and language of each function.
        uses: Pairs of a relation and a function or relation that the relation uses, for example through a trigger.
    """
    users: dict[str, set[str]] = defaultdict(set)
    pending = []
    for user, used in uses:
        users[used].add(user)
    for name, source, language in functions:
        pending.append((name, _of_code(source, language)))
        for used in names_in(source):
            users[used].add(name)

    found: dict[str, SessionEffects] = {}
    while pending:
        name, effects = pending.pop()
        known = found.get(name, NO_EFFECTS)
        if (merged := known.merge(effects)) != known:
            found[name] = merged
            pending += [(user, merged) for user in users[name]]
    return found


def names_in(source: str) -> set[str]:
    """Return everything that may be a name in a function's source, including its dynamic SQL."""
    return {*re.findall(r"[\w$]+", source.lower()), *re.findall(r'"([^"]+)"', source)}


def _merged(found: Iterable[SessionEffects]) -> SessionEffects:
    merged = NO_EFFECTS
    for effects in found:
        if effects is not NO_EFFECTS:
            merged = merged.merge(effects)
    return merged


@lru_cache(maxsize=4096)
def _of_code(source: str, language: str) -> SessionEffects:
    if language not in ("sql", "plpgsql"):
        return _UNKNOWN if _MENTIONS.search(source) else NO_EFFECTS
    words = Words(postgresql_tokens(source))
    found = [_of_strings(words)]
    for position in range(len(words)):
        before = words[position - 1] if position else ";"
        if words[position] == "EXECUTE" and language == "plpgsql" and before in _BEFORE_EXECUTE:
            found.append(_of_dynamic_sql(words, position + 1))
        elif words[position + 1] == "(":
            found.append(_of_call(words, position))
        elif before in _BEFORE_STATEMENT:
            found.append(_of_command(words, position))
        elif words.text(position) in ("temp", "temporary", "pg_temp", "hold"):
            found.append(SessionEffects(Effect.OBJECT))
    return _merged(found)


def _of_strings(words: Words) -> SessionEffects:
    has_set = any(token.kind == TokenKind.STRING and _QUOTED_SET.search(token.text) for token in words.tokens)
    return SessionEffects(Effect.QUOTES_SET) if has_set else NO_EFFECTS


def _of_dynamic_sql(words: Words, start: int) -> SessionEffects:
    """Examine the strings from which EXECUTE builds its statement, with a placeholder for whatever is between them."""
    while words.text(start) in ("(", ".", "format", "concat", "pg_catalog", "raftlog", "rewritten"):
        start += 1
    strings = []
    for position in range(start, len(words)):
        if words[position] in (";", "USING", "LOOP"):
            break
        if words.tokens[position].kind == TokenKind.STRING:
            strings.append(words.tokens[position].text)
        elif not strings:
            break
    if not strings or strings[0].lstrip().startswith("%"):
        return SessionEffects(Effect.RUNS_ANY_SQL)
    return _of_code("%s".join(strings), "sql")


def _of_call(words: Words, position: int) -> SessionEffects:
    function = words.text(position)
    if function == "set_config":
        return _of_set_config(words, position + 1)
    if function == "setseed":
        return SessionEffects(Effect.UNLISTED)
    if function == "pg_backend_pid":
        return SessionEffects(Effect.PID)
    return SessionEffects(Effect.LOCK) if _LOCKS.fullmatch(function) else NO_EFFECTS


def _of_set_config(words: Words, opening: int) -> SessionEffects:
    end = words.behind_parentheses(opening)
    is_local = end - 3 > opening and words[end - 3] == "," and words[end - 2] == "TRUE"
    is_string = opening + 1 < len(words) and words.tokens[opening + 1].kind == TokenKind.STRING
    is_cast = words[opening + 2] == words[opening + 3] == ":"
    is_constant = is_string and words[opening + (5 if is_cast else 2)] == ","
    return _of_setting(words.tokens[opening + 1].text if is_constant else "", is_local=is_local)


def _of_command(words: Words, start: int) -> SessionEffects:
    """Return the effects of the statement that begins at this position, apart from its calls."""
    if words[start] == "PREPARE":
        return SessionEffects(Effect.PREPARED)
    if words[start] == "UPDATE" and "pg_settings" in (words.text(start + 1), words.text(start + 3)):
        return SessionEffects(Effect.SETTING)
    if words[start] not in ("SET", "RESET"):
        return NO_EFFECTS
    is_local = words[start + 1] == "LOCAL" and words[start + 2] != "."
    has_scope = is_local or (words[start + 1] == "SESSION" and words[start + 2] != ".")
    position = start + (2 if has_scope else 1)
    if words[position + 1] != ".":
        if words[position] in ("CONSTRAINTS", "TRANSACTION"):
            return NO_EFFECTS
        if words[position] in _KEYWORD_FORMS:
            return NO_EFFECTS if is_local else SessionEffects(Effect.SETTING)
    return _of_setting(_dotted_name(words, position), is_local=is_local)


def _dotted_name(words: Words, start: int) -> str:
    """Return the name of the setting in a SET or RESET, or "" if the name is not written out."""
    parts = []
    for position in range(start, len(words), 2):
        token = words.tokens[position]
        if token.kind not in (TokenKind.WORD, TokenKind.NAME) or len(token.text.encode()) > MAX_IDENTIFIER_BYTES:
            break
        parts.append(token.text)
        ends_reset = position + 1 == len(words) and words[start - 1] == "RESET"
        if ends_reset or words[position + 1] in ("=", "TO", "FROM", ";"):
            return ".".join(parts)
        if words[position + 1] != ".":
            break
    return ""


def _of_setting(name: str, *, is_local: bool) -> SessionEffects:
    if not _PLAIN_NAME.fullmatch(name):
        return NO_EFFECTS if is_local else _UNKNOWN
    name = name.encode().lower().decode()  # PostgreSQL ignores the case of ASCII letters only
    if name == "seed":
        return SessionEffects(Effect.UNLISTED)
    if name.startswith("raftlog."):
        return NO_EFFECTS
    return SessionEffects(Effect(0) if is_local else Effect.SETTING, frozenset([name]))
