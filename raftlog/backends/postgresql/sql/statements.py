"""Everything that the engine knows about a statement from its text: its kind, its names, and any reason to reject it.

Descriptions are immutable, so all threads share them.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from raftlog.apply.transactions.table_schema import OWN_TABLES
from raftlog.backends.postgresql.sql import session_effects
from raftlog.backends.postgresql.sql.rewriting import is_rewritten
from raftlog.backends.postgresql.sql.session_effects import NO_EFFECTS, Effect, SessionEffects
from raftlog.sql.large_statements import may_be_large
from raftlog.sql.long_lists import shorten_lists
from raftlog.sql.relations import relation_positions
from raftlog.sql.statements import KINDS, StatementKind
from raftlog.sql.tokens import Token, TokenKind, Words, postgresql_statements, postgresql_tokens

MAX_NAME_BYTES: Final = 63
_KINDS: Final = {
    **KINDS,
    **dict.fromkeys(("MERGE", "TRUNCATE"), StatementKind.WRITE),
    **dict.fromkeys(("COMMENT", "GRANT", "REVOKE", "REFRESH", "SECURITY", "REASSIGN", "IMPORT"), StatementKind.SCHEMA),
    # Only these may run on a host's own copy. A keyword that is not listed, such as DO or EXECUTE, means CODE.
    **dict.fromkeys(("SELECT", "VALUES", "TABLE", "SHOW", "FETCH", "MOVE", "LOAD"), StatementKind.READ),
    # These return no rows and write none, but need the primary.
    **dict.fromkeys(("DECLARE", "CLOSE", "PREPARE", "DEALLOCATE", "LOCK", "NOTIFY"), StatementKind.READ),
    "START": StatementKind.BEGIN,
    "ABORT": StatementKind.ROLLBACK,
    **dict.fromkeys(("SET", "RESET", "LISTEN", "UNLISTEN", "DISCARD"), StatementKind.SESSION),
    **dict.fromkeys(("VACUUM", "ANALYZE", "ANALYSE", "REINDEX", "CLUSTER", "CHECKPOINT"), StatementKind.MAINTENANCE),
}
_MODE: Final = (
    "(ISOLATION LEVEL (SERIALIZABLE|REPEATABLE READ|READ COMMITTED|READ UNCOMMITTED)"
    "|READ ONLY|READ WRITE|(NOT )?DEFERRABLE)"
)
_BEGIN: Final = re.compile(f"(BEGIN( WORK| TRANSACTION)?|START TRANSACTION)(?P<modes> {_MODE}(( ,)? {_MODE})*)?")
_END: Final = re.compile("(COMMIT|END|ROLLBACK|ABORT)( WORK| TRANSACTION)?( AND( NO)? CHAIN)?")
# raftlog carries these statements out itself, so it must understand each of their words. Otherwise they are OTHER.
_GRAMMAR: Final = {StatementKind.BEGIN: _BEGIN, StatementKind.COMMIT: _END, StatementKind.ROLLBACK: _END}
_SAVEPOINTS: Final = (StatementKind.SAVEPOINT, StatementKind.RELEASE, StatementKind.ROLLBACK_TO)
CONTROL: Final = (*_GRAMMAR, *_SAVEPOINTS, StatementKind.OTHER)

# Django writes these words before a parenthesis. None of them can be a project's function.
_NO_CODE: Final = frozenset(
    (
        "AND",
        "AS",
        "AVG",
        "CASE",
        "CAST",
        "COALESCE",
        "COUNT",
        "DISTINCT",
        "EXISTS",
        "FILTER",
        "FROM",
        "IN",
        "MAX",
        "MIN",
        "NOT",
        "ON",
        "OR",
        "OVER",
        "SELECT",
        "SUM",
        "THEN",
        "UPPER",
        "VALUES",
        "WHEN",
        "WHERE",
    )
)
_SET_TIME_ZONE: Final = "SELECT set_config('TimeZone', %s, false)"
_LOCKS: Final = ("UPDATE", "SHARE", "KEY", "NO")
_WRITES: Final = ("INSERT", "UPDATE", "DELETE", "MERGE")
_CLOCKS: Final = ("CURRENT_TIMESTAMP", "CURRENT_DATE", "CURRENT_TIME", "LOCALTIMESTAMP", "LOCALTIME")
_PINNING: Final = ("PREPARE", "DEALLOCATE", "DECLARE", "CLOSE", "DISCARD")
_BEFORE_CONCURRENTLY: Final = (
    ("CREATE", "INDEX"),
    ("CREATE", "UNIQUE", "INDEX"),
    ("DROP", "INDEX"),
    ("REFRESH", "MATERIALIZED", "VIEW"),
)
_TWO_PHASE: Final = (("PREPARE", "TRANSACTION"), ("COMMIT", "PREPARED"), ("ROLLBACK", "PREPARED"))
TWO_PHASE_REFUSAL: Final = (
    "a two-phase commit would be decided only on this host; use atomic(), whose transaction all hosts commit"
)
_OTHER_CONNECTION: Final = (
    "it affects the server, not the replicated database; run it on each server through a separate connection"
)
_SUBSCRIPTION: Final = "a subscription would write to only one host; have a program write its rows through Django"
_PG_CRON: Final = (
    "pg_cron's scheduler could not write to its tables, so no job would run. Install it in another database of each "
    "server, and use cron.schedule_in_database()"
)
_SERVER_OBJECTS: Final = ("DATABASE", "TABLESPACE", "ROLE", "USER", "GROUP", "SYSTEM")
_LARGE_OBJECTS: Final = ("LO_CREATE", "LO_CREAT", "LO_IMPORT", "LO_PUT", "LO_FROM_BYTEA", "LO_UNLINK", "LOWRITE")


@dataclass(frozen=True, slots=True, kw_only=True)
class StatementInfo:
    """Facts about any SQL statement. A kind of statement about which there is more to know has a subclass.

    Most facts apply to all kinds, because even a query can lock, write, notify or change a setting. The subclass
    follows from the text, and stays the same if Call.as_kind() has the statement handled as another kind.
    """

    kind: StatementKind
    # The main keyword in uppercase. For WITH … INSERT it is INSERT.
    word: str = ""
    # The reason for rejecting it, or "" if it is allowed.
    refusal: str = ""
    runs_prepared: bool = False  # it contains the EXECUTE of a prepared statement
    needs_primary: bool = False  # its own text locks, writes, notifies or reads the clock
    may_pin: bool = False  # it may leave something in its session, or remove it
    prevents_prepare: bool = False  # PostgreSQL cannot prepare a transaction after it
    names_in_values: bool = False  # it sets or reads a setting, perhaps with a name from its parameters
    may_change_settings: bool = False  # it may change a setting
    effects: SessionEffects = NO_EFFECTS  # of its own text
    names_read_only: bool = False  # it may read or set the transaction's access mode
    names_temporary: bool = False  # it may create a temporary object
    is_rewritten: bool = False  # see rewriting.py
    has_write: bool = False  # it has an INSERT, UPDATE, DELETE or MERGE, perhaps inside a query
    # All words and names outside of strings, as PostgreSQL writes names. Those of its tables are among them.
    words: frozenset[str] = frozenset()
    # Names before a parenthesis, which may be functions, excluding the most common ones.
    calls: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadInfo(StatementInfo):
    relations: frozenset[str]  # those of `words` that are in the place of a table
    has_indirect_names: bool  # PostgreSQL may truncate or otherwise change a name, so that `words` lacks it
    sets_time_zone: bool  # it is the statement with which Django sets a connection's time zone


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteInfo(StatementInfo):
    may_be_large: bool  # see large_statements.may_be_large()
    # The table of an INSERT, and the columns for which it has values.
    inserts_into: tuple[str, frozenset[str]] | None


@dataclass(frozen=True, slots=True, kw_only=True)
class SchemaChangeInfo(StatementInfo):
    is_concurrent: bool  # it has CONCURRENTLY


@dataclass(frozen=True, slots=True, kw_only=True)
class DoInfo(StatementInfo):
    names_in_code: frozenset[str]  # like `words`, for its body


@dataclass(frozen=True, slots=True, kw_only=True)
class SetInfo(StatementInfo):
    is_local: bool  # the setting ends with the transaction


@dataclass(frozen=True, slots=True, kw_only=True)
class BeginInfo(StatementInfo):
    modes: str  # what follows its keywords


@dataclass(frozen=True, slots=True, kw_only=True)
class EndInfo(StatementInfo):
    """A COMMIT or ROLLBACK."""

    chains: bool  # it has AND CHAIN


@dataclass(frozen=True, slots=True, kw_only=True)
class SavepointInfo(StatementInfo):
    """A SAVEPOINT, RELEASE or ROLLBACK TO."""

    savepoint: str  # its name, in quotes


@dataclass(frozen=True, slots=True, kw_only=True)
class SeveralInfo(StatementInfo):
    """A text of several statements. Each is described when it runs, so only `refusal` here covers them all."""

    parts: tuple[str, ...]
    has_control: bool  # the kind of one of them is in CONTROL


def describe(sql: str) -> StatementInfo:
    # The parts of several statements must stay as they are.
    return _describe(sql if ";" in sql else shorten_lists(sql, "%s").sql)


@lru_cache(maxsize=4096)
def _describe(sql: str) -> StatementInfo:
    tokens = postgresql_tokens(sql)
    parts = postgresql_statements(sql, tokens)
    if len(parts) > 1:
        return _several(parts)
    while tokens and tokens[0].text == ";":  # empty statements
        del tokens[0]
    return _describe_single(sql, tokens)


def _describe_single(sql: str, tokens: list[Token]) -> StatementInfo:
    words = Words(tokens)
    word = words[words.main_keyword()]
    kind = _kind(word, words)
    names = {
        position: token.text.lower() if token.kind == TokenKind.WORD else token.text
        for position, token in enumerate(tokens)
        if token.kind in (TokenKind.WORD, TokenKind.NAME)
    }
    common = _common_fields(kind, word, words, names)
    if sql == _SET_TIME_ZONE:  # its parameter is only the value, so it keeps this description
        common["names_in_values"] = False
    match kind:
        case StatementKind.READ:
            return ReadInfo(
                **common,
                relations=frozenset(names.get(position, "?") for position in relation_positions(words)),
                has_indirect_names=any(_is_indirect(sql, tokens[position]) for position in names),
                sets_time_zone=sql == _SET_TIME_ZONE,
            )
        case StatementKind.WRITE:
            return WriteInfo(
                **common,
                may_be_large=may_be_large(words) and not words.has(("NEXTVAL", "SETVAL", "SET_CONFIG")),
                inserts_into=words.insert_target() if word == "INSERT" else None,
            )
        case StatementKind.SCHEMA:
            return SchemaChangeInfo(**common, is_concurrent=_concurrently(words) >= 0)
        case StatementKind.CODE if word == "DO":
            return DoInfo(**common, names_in_code=frozenset(session_effects.names_in(sql)))
        case StatementKind.SESSION if word == "SET":
            return SetInfo(**common, is_local=words[1] in ("LOCAL", "CONSTRAINTS", "TRANSACTION"))
        case StatementKind.BEGIN:
            return BeginInfo(**common, modes=_modes(words))
        case StatementKind.COMMIT | StatementKind.ROLLBACK:
            return EndInfo(**common, chains=words.has(("AND",), ("CHAIN",)))
        case StatementKind.SAVEPOINT | StatementKind.RELEASE | StatementKind.ROLLBACK_TO:
            return SavepointInfo(**common, savepoint=_last_name(sql, words))
        case _:
            return StatementInfo(**common)


def _common_fields(kind: StatementKind, word: str, words: Words, names: dict[int, str]) -> dict[str, Any]:
    """Return the fields of StatementInfo itself. `names` are the statement's words and names, by position."""
    refusal = _refusal(word, words)
    is_notifying = kind is not StatementKind.SCHEMA and is_rewritten(words)
    needs_primary = is_notifying or word in _PINNING or words.has(("FOR",), _LOCKS) or words.has(_WRITES + _CLOCKS)
    is_definition = kind is StatementKind.SCHEMA and not (word == "SELECT" or words.has(("TABLE",)))
    effects = NO_EFFECTS if is_definition else session_effects.of_statement(words)
    calls_set_config = words.has(("SET_CONFIG",), ("(",))
    return {
        "kind": kind,
        "word": word,
        "refusal": f"{word} is refused: {refusal}" if refusal else "",
        "runs_prepared": _runs_prepared(word, words),
        "needs_primary": needs_primary,
        "may_pin": word in _PINNING or any("advisory" in name and "xact" not in name for name in names.values()),
        "prevents_prepare": _prevents_prepare(words),
        "names_in_values": _may_name_setting_in_parameter(words),
        "may_change_settings": kind is StatementKind.SESSION or calls_set_config or Effect.SETTING in effects.flags,
        "effects": effects,
        "names_read_only": _names_access_mode(word, words),
        "names_temporary": not {"temp", "temporary", "pg_temp"}.isdisjoint(names.values()),
        "is_rewritten": is_notifying,
        "has_write": _has_write(words),
        "words": frozenset(names.values()),
        "calls": frozenset(
            names[position] for position in names if words[position + 1] == "(" and words[position] not in _NO_CODE
        ),
    }


def _prevents_prepare(words: Words) -> bool:
    holds_cursor = words.has(("WITH",), ("HOLD",), ("FOR",))
    return holds_cursor or words.has(("PG_EXPORT_SNAPSHOT",)) or _concurrently(words) >= 0


def _has_write(words: Words) -> bool:
    """Return whether a statement has a keyword that writes. FOR UPDATE and FOR NO KEY UPDATE only lock rows."""
    return any(words[at] in _WRITES and words[at - 1] not in ("FOR", "KEY") for at in range(len(words)))


def _modes(words: Words) -> str:
    begin = _BEGIN.fullmatch(_phrase(words))
    return begin["modes"] if begin and begin["modes"] else ""


def _may_name_setting_in_parameter(words: Words) -> bool:
    has_call = words.has(("SET_CONFIG", "CURRENT_SETTING"), ("(",))
    return has_call and any(token.text.startswith("%") for token in words.tokens)


def _names_access_mode(word: str, words: Words) -> bool:
    if word == "SET" and words.has(("READ",), ("ONLY",)):
        return True
    return any(token.text.lower() == "transaction_read_only" for token in words.tokens)


def _is_indirect(sql: str, name: Token) -> bool:
    has_escapes = sql[name.start : name.start + 2].upper() == "U&" or "%" in name.text
    # PostgreSQL changes the case of ASCII letters only, and counts bytes in the database's encoding.
    return has_escapes or not name.text.isascii() or len(name.text) > MAX_NAME_BYTES


def _several(parts: tuple[str, ...]) -> SeveralInfo:
    found = [describe(part) for part in parts]
    refusal = next((info.refusal for info in found if info.refusal), "")
    has_control = any(info.kind in CONTROL for info in found)
    return SeveralInfo(kind=StatementKind.SEVERAL, refusal=refusal, parts=parts, has_control=has_control)


def _kind(word: str, words: Words) -> StatementKind:
    if word == "COPY":
        direction = next((words[position] for position in words.at_top() if words[position] in ("FROM", "TO")), "")
        return StatementKind.WRITE if direction == "FROM" else StatementKind.READ
    if word == "EXPLAIN":  # with ANALYZE it runs its statement
        explained = _explained(words)
        is_query = _kind(explained[explained.main_keyword()], explained) is StatementKind.READ
        return StatementKind.READ if is_query else StatementKind.CODE
    if word == "ROLLBACK" and words.has(("TO",)):
        return StatementKind.ROLLBACK_TO
    kind = _KINDS.get(word, StatementKind.CODE) if _phrase(words) else StatementKind.READ
    if kind in _GRAMMAR and not _GRAMMAR[kind].fullmatch(_phrase(words)):
        return StatementKind.OTHER
    if word in ("SELECT", "VALUES", "TABLE") and _may_select_into(words):
        return StatementKind.SCHEMA if any(_is_into(words, at) for at in words.at_top()) else StatementKind.CODE
    return kind


def _phrase(words: Words) -> str:
    """Return the statement's keywords as one text, with a question mark for each string or quoted name."""
    return " ".join(words[position] or "?" for position in range(len(words))).strip("; ")


def _may_select_into(words: Words) -> bool:
    """Return whether a query has an INTO other than that of a common table expression which writes."""
    return any(
        _is_into(words, at) and not (words[at - 2] == "(" and words[at - 1] in ("INSERT", "MERGE"))
        for at in range(len(words))
    )


def _is_into(words: Words, position: int) -> bool:
    return words[position] == "INTO" and words[position - 1] not in (".", "AS")  # there it is a column's name


def _explained(words: Words) -> Words:
    """Return the statement that follows EXPLAIN and its options."""
    start = words.find(("EXPLAIN",)) + 1
    if words[start] == "(" and words[start + 1] not in ("SELECT", "VALUES", "TABLE", "WITH", "("):
        start = words.behind_parentheses(start)
    while words[start] in ("ANALYZE", "ANALYSE", "VERBOSE"):
        start += 1
    return Words(words.tokens[start:])


def _runs_prepared(word: str, words: Words) -> bool:
    if word == "EXPLAIN":
        explained = _explained(words)
        return _runs_prepared(explained[0], explained)
    if word != "CREATE" or "TABLE" not in (words[1], words[2], words[3]):
        return word == "EXECUTE"
    # Only the first AS introduces the table's query. After a later one, the word names a column.
    queries = (words[at + 1] for at in words.at_top() if words[at] == "AS" and words[at - 1] != ".")
    return next(queries, "") == "EXECUTE"


def _refusal(word: str, words: Words) -> str:
    """Return the reason for rejecting a statement, or "" if it is allowed."""
    changes_schema = word in ("CREATE", "ALTER", "DROP")
    is_prepared = (words[0], words[1]) in _TWO_PHASE and words[2] not in ("AS", "(")  # or that is a statement's name
    reasons = (
        (changes_schema and words[1] in _SERVER_OBJECTS and words[2] != "MAPPING", _OTHER_CONNECTION),
        (word in ("GRANT", "REVOKE") and _grants_on_server(words), _OTHER_CONNECTION),
        (word in ("CREATE", "ALTER") and words[1] == "SUBSCRIPTION", _SUBSCRIPTION),
        (word == "CREATE" and words[1] == "EXTENSION" and extension_name(words) == "pg_cron", _PG_CRON),
        (is_prepared, TWO_PHASE_REFUSAL),
        (words.has(_LARGE_OBJECTS, ("(",)), "large objects are not captured; use a bytea column"),
        (_switches_triggers_off(words), "change capture and foreign keys rely on triggers; leave them enabled"),
        (_writes_to_own(word, words), "the table or schema belongs to raftlog, and only raftlog may write to it"),
    )
    return next((reason for is_met, reason in reasons if is_met), "")


def extension_name(words: Words) -> str:
    """Return the name in CREATE EXTENSION [IF NOT EXISTS] name."""
    return words.text(5 if words[2] == "IF" else 2)


def _grants_on_server(words: Words) -> bool:
    """Return whether a GRANT or REVOKE is about membership in a role, or another object that no snapshot contains."""
    on = words.find(("ON",))
    is_table_name = words[on + 2] in ("TO", "FROM", ",", ".")
    return on < 0 or (words[on + 1] in ("DATABASE", "TABLESPACE", "PARAMETER") and not is_table_name)


def _writes_to_own(word: str, words: Words) -> bool:
    """Return whether a statement may write to raftlog's own tables, or name another object of its schema."""
    names = {words.text(position) for position, token in enumerate(words.tokens) if token.kind != TokenKind.STRING}
    if word in ("CREATE", "ALTER", "DROP", "TRUNCATE", "UPDATE", "DELETE", "INSERT") and names.intersection(OWN_TABLES):
        return True
    in_own_schema = any(
        words.text(position) == "raftlog" and words[position + 1] == "." for position in range(len(words))
    )
    return word != "SELECT" and in_own_schema


def _set_configs(words: Words) -> list[int]:
    return [
        position for position in range(len(words)) if words[position] == "SET_CONFIG" and words[position + 1] == "("
    ]


def _switches_triggers_off(words: Words) -> bool:
    if words.has(("SET", "RESET", "SESSION", "LOCAL"), ("SESSION_REPLICATION_ROLE",)):
        return True
    if any(words.text(call + 2).startswith(("session_replication_role", "raftlog.")) for call in _set_configs(words)):
        return True
    position = words.find(("ENABLE", "DISABLE"), ("TRIGGER",))
    return position >= 0 and words.text(position + 2).startswith("raftlog_")


def _last_name(sql: str, words: Words) -> str:
    last = next(token for token in reversed(words.tokens) if token.text != ";")
    return f'"{last.text.lower()}"' if last.kind == TokenKind.WORD else sql[last.start : last.stop]


def _concurrently(words: Words) -> int:
    """Return the position of the option CONCURRENTLY, or -1. Elsewhere the word is a name."""
    for beginning in _BEFORE_CONCURRENTLY:
        if all(words[position] == word for position, word in enumerate((*beginning, "CONCURRENTLY"))):
            return len(beginning)
    detach = words.find(("DETACH",), ("PARTITION",)) if (words[0], words[1]) == ("ALTER", "TABLE") else -1
    if detach < 0:
        return -1
    after_name = detach + 3
    while words[after_name] == ".":
        after_name += 2
    return after_name if words[after_name] == "CONCURRENTLY" else -1


def without_concurrently(sql: str) -> str:
    """Return a schema statement as it runs in an entry, which is one transaction and so cannot be concurrent."""
    words = Words([token for token in postgresql_tokens(sql) if token.text != ";" or token.kind != TokenKind.OTHER])
    if (position := _concurrently(words)) < 0:
        return sql
    token = words.tokens[position]
    return sql[: token.start].rstrip() + sql[token.stop :]
