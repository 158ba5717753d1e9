"""Classifies a statement for StatementInterceptor: its kind, the tables it reads, and any reason to reject it.

Descriptions are immutable, so all threads share them. Rules: certification, schema entries, host's write lock.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from raftlog.backends.large_statements import may_be_large
from raftlog.backends.postgresql.locking_clauses import NO_REQUESTS, Requests, requests_in, requests_in_code
from raftlog.backends.postgresql.rewriting import is_rewritten, notifies
from raftlog.backends.statements import KINDS, Kind
from raftlog.state_machine.tokens import Kind as TokenKind
from raftlog.state_machine.tokens import Words, postgresql_statements, postgresql_tokens, without_comments

_KINDS: Final = {
    **KINDS,
    **dict.fromkeys(("MERGE", "TRUNCATE", "EXECUTE"), Kind.WRITE),
    **dict.fromkeys(("COMMENT", "GRANT", "REVOKE", "REFRESH", "SECURITY", "REASSIGN", "IMPORT"), Kind.SCHEMA),
    **dict.fromkeys(("DO", "CALL"), Kind.CODE),
    "START": Kind.BEGIN,
    "ABORT": Kind.ROLLBACK,
    **dict.fromkeys(("SET", "RESET", "LISTEN", "UNLISTEN", "DISCARD"), Kind.SESSION),
    **dict.fromkeys(("VACUUM", "ANALYZE", "ANALYSE", "REINDEX", "CLUSTER", "CHECKPOINT"), Kind.MAINTENANCE),
}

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
_OF_ONE_TABLE: Final = ("TABLE", "INDEX", "VIEW", "MATERIALIZED", "TRIGGER", "RULE", "POLICY")
_LEVELS: Final = {
    "SERIALIZABLE": "SERIALIZABLE",
    "REPEATABLE": "REPEATABLE READ",
    "COMMITTED": "READ COMMITTED",
    "UNCOMMITTED": "READ UNCOMMITTED",
}
_LOCKS: Final = ("UPDATE", "SHARE", "KEY", "NO")
# With one of these words, a SELECT may not evaluate every call in its select list.
_MAY_SKIP: Final = ("FROM", "WHERE", "HAVING", "LIMIT", "OFFSET", "FETCH", "CASE", "AND", "OR")
_PLAIN_CASTS: Final = ("TEXT", "VARCHAR", "BOOL", "BOOLEAN")  # these don't change a name or flag passed to set_config()
LASTING_REFUSAL: Final = (
    "this set_config() is refused: its value may be lost at commit, which rolls back the local transaction. "
    "Use a separate statement, SELECT set_config('name', value, false), or pass true as the last argument"
)
CURSOR_REFUSAL: Final = (
    "a cursor that locks rows is refused, because it would lock them only on this host; use a plain SELECT, or "
    "select_for_update().iterator()"
)
_UNLOGGED: Final = "an unlogged table would be emptied on a host that crashes, but not on the others; remove UNLOGGED"
TWO_PHASE_REFUSAL: Final = (
    "a two-phase commit would be decided on this host alone; use atomic(), whose transaction all hosts commit"
)
_OTHER_CONNECTION: Final = (
    "it affects the server, not the replicated database; run it on each server through a separate connection"
)
_OWN_TABLES: Final = {f"raftlog_{name}" for name in ("appliedindex", "tables", "rows", "sequences", "fragments")}
_SERVER_OBJECTS: Final = ("DATABASE", "TABLESPACE", "ROLE", "USER", "GROUP", "SYSTEM")
_LARGE_OBJECTS: Final = ("LO_CREATE", "LO_CREAT", "LO_IMPORT", "LO_PUT", "LO_FROM_BYTEA", "LO_UNLINK", "LOWRITE")

_NAME: Final = r'"([^"]+)"'
# An INSERT of given values, as Django writes it. It looks at no existing row.
_GIVEN_VALUES: Final = re.compile(
    rf"^INSERT INTO {_NAME} \((?:{_NAME}(?:, )?)+\) (?:VALUES (?:\((?:(?:%s|DEFAULT)(?:, )?)+\)(?:, )?)+"
    r"|SELECT \* FROM UNNEST\((?:\(%s\)::[\w ]+(?:\([\d, ]+\))?\[\](?:, )?)+\))"
    rf"(?: RETURNING (?:{_NAME}\.{_NAME}(?:, )?)+)?$"
)


@dataclass(frozen=True, slots=True)
class StatementInfo:
    """Describes a single SQL statement. For Kind.SEVERAL only `refusal` and `parts` are meaningful."""

    kind: Kind
    # The main keyword in uppercase. For WITH … INSERT it is INSERT.
    word: str = ""
    # The reason for rejecting it, or "" if it is allowed.
    refusal: str = ""
    sql: str = ""
    joins: bool = False  # it is a query with a join or a subquery
    may_change: bool = True  # it may change rows or settings, even without the project's functions
    # It searches for rows to change or lock: UPDATE, DELETE, ON CONFLICT, and SELECT … FOR UPDATE.
    has_targets: bool = False
    # The locks that its own text asks for, and the table that it writes, in lower case.
    requests: Requests = NO_REQUESTS
    target: str = ""
    isolation: str = ""  # the level that a BEGIN or SET TRANSACTION chooses
    # An INSERT of given values: it reads nothing.
    gives_values: bool = False
    may_be_large: bool = False  # see large_statements.may_be_large()
    # The table of an INSERT, and the columns for which it has values.
    inserts_into: tuple[str, frozenset[str]] | None = None
    # It calls set_config() or a function on a sequence, perhaps with a name from its parameters.
    names_in_values: bool = False
    # It sets something for later statements of its session or transaction.
    sets_context: bool = False
    # It is sent again after the commit: all of Kind.SESSION but SET LOCAL, SET CONSTRAINTS and SET TRANSACTION.
    lasts: bool = False
    # The settings that its set_config() calls set for the session, or None if the SQL doesn't reveal them.
    lasting_names: tuple[str, ...] | None = ()
    notifies: bool = False  # it has NOTIFY or pg_notify(), and is not a definition
    is_rewritten: bool = False  # see rewriting.py
    is_concurrent: bool = False  # a schema statement with CONCURRENTLY
    # A schema statement about something other than a table, such as a type, which may affect tables without a lock.
    may_change_any_table: bool = False
    # All words and names outside of strings, as PostgreSQL writes names. Those of its tables are among them.
    words: frozenset[str] = frozenset()
    # Names before a parenthesis, which may be functions, excluding the most common ones.
    calls: frozenset[str] = frozenset()
    # The statements of a text of Kind.SEVERAL.
    parts: tuple[str, ...] = ()


@lru_cache(maxsize=4096)
def describe(sql: str) -> StatementInfo:
    tokens = postgresql_tokens(sql)
    parts = postgresql_statements(sql, tokens)
    if len(parts) > 1:
        return _several(parts)
    words = Words(tokens)
    word = words[words.main_keyword()]
    refusal = _refusal(word, words)
    names = {
        position: token.text.lower() if token.kind == TokenKind.WORD else token.text
        for position, token in enumerate(tokens)
        if token.kind in (TokenKind.WORD, TokenKind.NAME)
    }
    text = without_comments(sql, tokens).rstrip("; ")
    return StatementInfo(
        kind=_kind(word, words),
        word=word,
        refusal=refusal and f"{word} is refused: {refusal}",
        sql=sql,
        may_change=words[0] != "SELECT" or words.has(("SET_CONFIG",)),
        joins=word == "SELECT" and (words.has(("JOIN",)) or words.has(("(",), ("SELECT",))),
        has_targets=words.has(("FOR",), _LOCKS)
        or words.has(("UPDATE", "DELETE", "MERGE", "TRUNCATE", "EXECUTE", "CALL", "DO")),
        requests=_requests(sql, word, words),
        target=words.write_target() if word in ("INSERT", "UPDATE", "DELETE") else "",
        isolation=_isolation(words),
        gives_values=bool(_GIVEN_VALUES.match(text)),
        may_be_large=may_be_large(words) and not words.has(("NEXTVAL", "SETVAL", "SET_CONFIG")),
        inserts_into=words.insert_target() if word == "INSERT" else None,
        names_in_values=words.has(("NEXTVAL", "CURRVAL", "SETVAL", "SET_CONFIG"), ("(",))
        and any(token.text.startswith("%") for token in tokens),
        sets_context=_KINDS.get(word) is Kind.SESSION or words.has(("SET_CONFIG",), ("(",)),
        lasts=_KINDS.get(word) is Kind.SESSION
        and not (word == "SET" and words[words.main_keyword() + 1] in ("LOCAL", "CONSTRAINTS", "TRANSACTION")),
        lasting_names=_lasting_names(words) if words.has(("SET_CONFIG",)) else (),
        notifies=_kind(word, words) is not Kind.SCHEMA and notifies(words),
        is_rewritten=_kind(word, words) is not Kind.SCHEMA and is_rewritten(words),
        is_concurrent=_concurrently(words) >= 0,
        may_change_any_table=word == "DO" or (word in ("ALTER", "DROP") and words[1] not in _OF_ONE_TABLE),
        words=frozenset(names.values()),
        calls=frozenset(
            names[position] for position in names if words[position + 1] == "(" and words[position] not in _NO_CODE
        ),
    )


def _requests(sql: str, word: str, words: Words) -> Requests:
    if _KINDS.get(word) is Kind.SCHEMA or word == "PREPARE":
        return NO_REQUESTS
    return requests_in_code(sql) if word == "DO" else requests_in(sql, words)


def _isolation(words: Words) -> str:
    position = words.find(("ISOLATION",), ("LEVEL",))
    if position < 0 or not (words[0] in ("BEGIN", "START") or (words[0], words[1]) == ("SET", "TRANSACTION")):
        return ""
    return _LEVELS.get(words[position + 2], "") or _LEVELS.get(words[position + 3], "")


def _several(parts: tuple[str, ...]) -> StatementInfo:
    found = [describe(part) for part in parts]
    if found[0].kind is Kind.BEGIN and found[-1].kind is Kind.COMMIT:  # the text is one transaction anyway
        parts, found = parts[1:-1], found[1:-1]
    refusal = next((info.refusal for info in found if info.refusal), "")
    if any(info.kind in (Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK) for info in found):
        refusal = "BEGIN, COMMIT and ROLLBACK among several statements are refused: use atomic()"
    return StatementInfo(Kind.SEVERAL, refusal=refusal, parts=parts)


def _kind(word: str, words: Words) -> Kind:
    if word == "COPY":
        direction = next((words[position] for position in words.at_top() if words[position] in ("FROM", "TO")), "")
        return Kind.WRITE if direction == "FROM" else Kind.READ
    if word == "SELECT" and any(words[position] == "INTO" for position in words.at_top()):
        return Kind.SCHEMA
    if word == "ROLLBACK" and words.has(("TO",)):
        return Kind.ROLLBACK_TO
    return _KINDS.get(word, Kind.READ)


def _refusal(word: str, words: Words) -> str:
    """Return the reason for rejecting a statement, or "" if it is allowed."""
    changes_schema = word in ("CREATE", "ALTER", "DROP")
    is_prepared = words[1] == "PREPARED" or (words[0] == "PREPARE" and words[1] == "TRANSACTION")
    reasons = (
        (changes_schema and words.has(("CREATE", "SET"), ("UNLOGGED",)), _UNLOGGED),
        (changes_schema and words[1] in _SERVER_OBJECTS and words[2] != "MAPPING", _OTHER_CONNECTION),
        (is_prepared, TWO_PHASE_REFUSAL),
        (words.has(_LARGE_OBJECTS, ("(",)), "large objects are not captured; use a bytea column"),
        (_switches_triggers_off(words), "change capture and foreign keys rely on triggers; leave them enabled"),
        (_writes_to_own(word, words), "the table or schema belongs to raftlog, and only raftlog may write to it"),
    )
    return next((reason for is_met, reason in reasons if is_met), "")


def _writes_to_own(word: str, words: Words) -> bool:
    """Whether a statement may write to raftlog's own tables, or name another object of its schema."""
    names = {words.text(position) for position, token in enumerate(words.tokens) if token.kind != TokenKind.STRING}
    if word in ("CREATE", "ALTER", "DROP", "TRUNCATE", "UPDATE", "DELETE", "INSERT") and names & _OWN_TABLES:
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
    return position >= 0 and (words[position + 2] in ("ALL", "USER") or words.text(position + 2).startswith("raftlog_"))


def _lasting_names(words: Words) -> tuple[str, ...] | None:
    """PostgreSQL doesn't report whether a value is local, so a session-level call must be certain to run, alone."""
    casts = {at for at in range(len(words)) if words[at] == words[at + 1] == ":" and words[at + 2] in _PLAIN_CASTS}
    words = Words([token for at, token in enumerate(words.tokens) if casts.isdisjoint((at, at - 1, at - 2))])
    lasting, local = [], []
    for position in _set_configs(words):
        end = words.behind_parentheses(position + 1)
        is_named = words[position + 3] == "," and words.tokens[position + 2].kind == TokenKind.STRING
        name, flag = words.text(position + 2) if is_named else "", words.text(end - 2) if words[end - 3] == "," else ""
        if flag in ("true", "t", "on", "yes", "1"):
            local.append(name)
        elif flag in ("false", "f", "off", "no", "0") and name and position in words.at_top():
            lasting.append(name)
        else:
            return None
    may_skip = words[0] != "SELECT" or any(words[position] in _MAY_SKIP for position in words.at_top())
    return None if lasting and (may_skip or {"", *lasting}.intersection(local)) else tuple(lasting)


def savepoint_name(sql: str) -> str:
    """The last word of SAVEPOINT, RELEASE or ROLLBACK TO, in quotes."""
    last = next(token for token in reversed(postgresql_tokens(sql)) if token.text != ";")
    return f'"{last.text.lower()}"' if last.kind == TokenKind.WORD else sql[last.start : last.stop]


def _concurrently(words: Words) -> int:
    return words.find(("CONCURRENTLY",)) if words[0] in ("CREATE", "DROP", "ALTER", "REFRESH") else -1


def replayable(sql: str) -> str:
    """Return a schema statement as it runs in an entry, which is one transaction and so cannot be concurrent."""
    words = Words(postgresql_tokens(sql))
    if (position := _concurrently(words)) < 0:
        return sql
    token = words.tokens[position]
    return sql[: token.start].rstrip() + sql[token.stop :]
