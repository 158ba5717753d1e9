"""Describes a statement to StatementInterceptor by its text: its kind, the tables that it looks at, and why it is refused.

Descriptions never change, so all threads share them. Rules: certification, schema entries, host's write lock.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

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
    **dict.fromkeys(("SET", "RESET", "LISTEN", "UNLISTEN", "NOTIFY", "DISCARD"), Kind.SESSION),
    **dict.fromkeys(("VACUUM", "ANALYZE", "REINDEX", "CLUSTER", "CHECKPOINT"), Kind.MAINTENANCE),
}

# Django writes these words before a parenthesis. None of them can be a function of the project's.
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
_LOCKS: Final = ("UPDATE", "SHARE", "KEY", "NO")
# With one of these words, a SELECT may leave out a call in its list.
_MAY_SKIP: Final = ("FROM", "WHERE", "HAVING", "LIMIT", "OFFSET", "FETCH", "CASE", "AND", "OR")
_PLAIN_CASTS: Final = ("TEXT", "VARCHAR", "BOOL", "BOOLEAN")  # they change no name and no flag of set_config()
LASTING_REFUSAL: Final = (
    "this set_config() is refused: its value may be lost at the commit, which rolls the local transaction back. "
    "Use a statement of its own, SELECT set_config('name', value, false), or end the call with true"
)
ADVISORY_REFUSAL: Final = (
    "an advisory lock, which holds on this host alone; use raftlog.lock(name), which holds in the whole cluster"
)
_TEMPORARY: Final = (
    "a temporary table goes with the local transaction, which is rolled back when it is proposed; use a table that "
    "stays, or a WITH clause"
)
_UNLOGGED: Final = "an unlogged table is emptied on the host that crashes, and not on the others; leave out UNLOGGED"
TWO_PHASE_REFUSAL: Final = (
    "a two-phase commit would be decided on this host alone; use atomic(), whose transaction all hosts commit"
)
_OTHER_CONNECTION: Final = (
    "it concerns the server, not the replicated database; run it on each server with another connection"
)
_OWN_TABLES: Final = {"raftlog_appliedindex", "raftlog_tables", "raftlog_slots", "raftlog_counters"}
_OF_THE_SERVER: Final = ("DATABASE", "TABLESPACE", "ROLE", "USER", "GROUP", "SYSTEM")
_LARGE_OBJECTS: Final = ("LO_CREATE", "LO_CREAT", "LO_IMPORT", "LO_PUT", "LO_FROM_BYTEA", "LO_UNLINK", "LOWRITE")
_ADVISORY_LOCKS: Final = tuple(
    f"PG_{attempt}ADVISORY_{scope}LOCK{kind}"
    for attempt in ("", "TRY_")
    for scope in ("", "XACT_")
    for kind in ("", "_SHARED")
)

# Statements, as Django writes them, that look at one table by one column. An UPDATE may have any expression without
# SELECT before its last WHERE: such an expression sees only the row itself.
_NAME: Final = r'"([^"]+)"'
_VALUES: Final = r"(?:= %s|IN \(((?:%s, )*%s)\))"
_BY_COLUMN: Final = (
    re.compile(rf'^UPDATE {_NAME} SET .* WHERE "\1"\.{_NAME} {_VALUES}$'),
    re.compile(rf'^DELETE FROM {_NAME} WHERE "\1"\.{_NAME} {_VALUES}$'),
    re.compile(rf'^SELECT .* FROM {_NAME} WHERE "\1"\.{_NAME} {_VALUES}(?: LIMIT \d+)?(?: FOR [A-Z ]+)?$'),
)
# An INSERT of given values, as Django writes it. It looks at no existing row.
_GIVEN_VALUES: Final = re.compile(
    rf"^INSERT INTO {_NAME} \((?:{_NAME}(?:, )?)+\) VALUES (?:\((?:(?:%s|DEFAULT)(?:, )?)+\)(?:, )?)+"
    rf"(?: RETURNING (?:{_NAME}\.{_NAME}(?:, )?)+)?$"
)


@dataclass(frozen=True, slots=True)
class StatementInfo:
    """The description of a text with one statement. For a text of Kind.SEVERAL only `refusal` and `parts` count."""

    kind: Kind
    # The verb, in capitals: of WITH … INSERT it is INSERT.
    word: str = ""
    # Why it is refused; "": it is not.
    refusal: str = ""
    # (table, column): the statement finds its rows by this column only. Its last parameters are the values.
    by_column: tuple[str, str] | None = None
    values: int = 0  # how many of them there are
    # It looks for the rows that it changes or locks: UPDATE, DELETE, ON CONFLICT, and SELECT … FOR UPDATE.
    has_targets: bool = False
    # SELECT … FOR UPDATE.
    locks: bool = False
    # An INSERT of given values: it reads nothing.
    gives_values: bool = False
    # The table of an INSERT, and the columns for which it has values.
    inserts_into: tuple[str, frozenset[str]] | None = None
    # It calls setval() or set_config(), perhaps with a name from its parameters.
    names_in_values: bool = False
    # It sets something for later statements of its session or transaction.
    sets_context: bool = False
    # It is sent again after the commit: all of Kind.SESSION but SET LOCAL, SET CONSTRAINTS and SET TRANSACTION.
    lasts: bool = False
    # The settings that its calls of set_config() give a value for the session. None: the text does not tell.
    lasting_names: tuple[str, ...] | None = ()
    # Names of sequences, or of tables with a sequence, that it sets.
    sets: tuple[str, ...] = ()
    # TRUNCATE … RESTART IDENTITY: the automatic keys of the tables begin anew.
    restarts: bool = False
    # All words and names outside of strings, as PostgreSQL writes names. Those of its tables are among them.
    words: frozenset[str] = frozenset()
    # Names before a parenthesis, which may be functions, without the most usual ones.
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
        place: token.text.lower() if token.kind == TokenKind.WORD else token.text
        for place, token in enumerate(tokens)
        if token.kind in (TokenKind.WORD, TokenKind.NAME)
    }
    text = without_comments(sql, tokens).rstrip("; ")
    by_column = _by_column(text, words)
    return StatementInfo(
        kind=_kind(word, words),
        word=word,
        refusal=refusal and f"{word} is refused: {refusal}",
        by_column=by_column,
        values=text[text.rindex("WHERE") :].count("%s") if by_column else 0,
        has_targets=words.has(("FOR",), _LOCKS)
        or words.has(("UPDATE", "DELETE", "MERGE", "TRUNCATE", "EXECUTE", "CALL", "DO")),
        locks=words.has(("FOR",), ("UPDATE", "NO")),
        gives_values=bool(_GIVEN_VALUES.match(text)),
        inserts_into=words.insert_target() if word == "INSERT" else None,
        names_in_values=words.has(("SETVAL", "SET_CONFIG"), ("(",))
        and any(token.text.startswith("%") for token in tokens),
        sets_context=_KINDS.get(word) is Kind.SESSION or words.has(("SET_CONFIG",), ("(",)),
        lasts=_KINDS.get(word) is Kind.SESSION
        and not (word == "SET" and words[words.main_keyword() + 1] in ("LOCAL", "CONSTRAINTS", "TRANSACTION")),
        lasting_names=_lasting_names(words) if words.has(("SET_CONFIG",)) else (),
        sets=tuple(_sequences_set(words)),
        restarts=word == "TRUNCATE" and words.has(("RESTART",), ("IDENTITY",)),
        words=frozenset(names.values()),
        calls=frozenset(names[place] for place in names if words[place + 1] == "(" and words[place] not in _NO_CODE),
    )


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
        way = next((words[place] for place in words.at_top() if words[place] in ("FROM", "TO")), "")
        return Kind.WRITE if way == "FROM" else Kind.READ
    if word == "SELECT" and any(words[place] == "INTO" for place in words.at_top()):
        return Kind.SCHEMA
    if word == "ROLLBACK" and words.has(("TO",)):
        return Kind.ROLLBACK_TO
    return _KINDS.get(word, Kind.READ)


def _refusal(word: str, words: Words) -> str:
    """Why a statement is refused; "" where it is not."""
    changes_schema = word in ("CREATE", "ALTER", "DROP")
    is_prepared = words[1] == "PREPARED" or (words[0] == "PREPARE" and words[1] == "TRANSACTION")
    reasons = (
        (_makes_temporary(word, words), _TEMPORARY),
        (changes_schema and words.has(("CREATE", "SET"), ("UNLOGGED",)), _UNLOGGED),
        (changes_schema and words[1] in _OF_THE_SERVER and words[2] != "MAPPING", _OTHER_CONNECTION),
        (words[0] == "LOCK", "LOCK TABLE would hold back this host alone; use select_for_update()"),
        (is_prepared, TWO_PHASE_REFUSAL),
        (words.has(_ADVISORY_LOCKS, ("(",)), ADVISORY_REFUSAL),
        (words.has(_LARGE_OBJECTS, ("(",)), "large objects are not captured; use a bytea column"),
        (_switches_triggers_off(words), "capture rests on triggers, and so do foreign keys; leave them on"),
        (_writes_to_own(word, words), "the table or schema belongs to raftlog, which alone writes to it; leave it out"),
    )
    return next((reason for is_met, reason in reasons if is_met), "")


def _writes_to_own(word: str, words: Words) -> bool:
    """Whether a statement may write to raftlog's own tables, or name another object of its schema."""
    names = {words.text(place) for place, token in enumerate(words.tokens) if token.kind != TokenKind.STRING}
    if word in ("CREATE", "ALTER", "DROP", "TRUNCATE", "UPDATE", "DELETE", "INSERT") and names & _OWN_TABLES:
        return True
    in_own_schema = any(words.text(place) == "raftlog" and words[place + 1] == "." for place in range(len(words)))
    return word != "SELECT" and in_own_schema


def _set_configs(words: Words) -> list[int]:
    return [place for place in range(len(words)) if words[place] == "SET_CONFIG" and words[place + 1] == "("]


def _switches_triggers_off(words: Words) -> bool:
    if words.has(("SET", "RESET", "SESSION", "LOCAL"), ("SESSION_REPLICATION_ROLE",)):
        return True
    if any(words.text(call + 2).startswith(("session_replication_role", "raftlog.")) for call in _set_configs(words)):
        return True
    place = words.find(("ENABLE", "DISABLE"), ("TRIGGER",))
    return place >= 0 and (words[place + 2] in ("ALL", "USER") or words.text(place + 2).startswith("raftlog_"))


def _makes_temporary(word: str, words: Words) -> bool:
    place = 1
    while words[place] in ("OR", "REPLACE", "LOCAL", "GLOBAL"):
        place += 1
    into = words.find(("INTO",), ("TEMP", "TEMPORARY"), ("TABLE", ""))
    return (word == "CREATE" and words[place] in ("TEMP", "TEMPORARY")) or (word == "SELECT" and into >= 0)


def _sequences_set(words: Words) -> Iterator[str]:
    """The first argument of setval(): a sequence, or the table of pg_get_serial_sequence()."""
    for place, token in enumerate(words.tokens):
        if token.text == "SETVAL" and words[place + 1] == "(":
            inside = words.tokens[place + 2 : place + 5]
            yield from [other.text for other in inside if other.kind == TokenKind.STRING][:1]


def _lasting_names(words: Words) -> tuple[str, ...] | None:
    """PostgreSQL does not tell whether a value is local. So a call that lasts must be sure to run, and to run alone."""
    casts = {at for at in range(len(words)) if words[at] == words[at + 1] == ":" and words[at + 2] in _PLAIN_CASTS}
    words = Words([token for at, token in enumerate(words.tokens) if casts.isdisjoint((at, at - 1, at - 2))])
    lasting, local = [], []
    for place in _set_configs(words):
        end = words.behind_parentheses(place + 1)
        is_named = words[place + 3] == "," and words.tokens[place + 2].kind == TokenKind.STRING
        name, flag = words.text(place + 2) if is_named else "", words.text(end - 2) if words[end - 3] == "," else ""
        if flag in ("true", "t", "on", "yes", "1"):
            local.append(name)
        elif flag in ("false", "f", "off", "no", "0") and name and place in words.at_top():
            lasting.append(name)
        else:
            return None
    may_skip = words[0] != "SELECT" or any(words[place] in _MAY_SKIP for place in words.at_top())
    return None if lasting and (may_skip or {"", *lasting}.intersection(local)) else tuple(lasting)


def _by_column(sql: str, words: Words) -> tuple[str, str] | None:
    selects = sum(words[place] == "SELECT" for place in range(len(words)))
    if selects > (words[0] == "SELECT") or words.has(("JOIN",)) or (words[0] == "UPDATE" and words.has(("FROM",))):
        return None
    if any("%s" in token.text for token in words.tokens if token.kind == TokenKind.NAME):
        return None
    match = next(filter(None, (pattern.match(sql) for pattern in _BY_COLUMN)), None)
    return (match.group(1), match.group(2)) if match else None


def savepoint_name(sql: str) -> str:
    """The last word of SAVEPOINT, RELEASE or ROLLBACK TO, in quotes."""
    last = next(token for token in reversed(postgresql_tokens(sql)) if token.text != ";")
    return f'"{last.text.lower()}"' if last.kind == TokenKind.WORD else sql[last.start : last.stop]


def replayable(sql: str) -> str:
    """A schema statement as it travels: an index is built inside the transaction, not concurrently."""
    words = Words(postgresql_tokens(sql))
    place = words.find(("CONCURRENTLY",))
    if words[0] not in ("CREATE", "DROP", "ALTER", "REFRESH") or place < 0:
        return sql
    token = words.tokens[place]
    return sql[: token.start].rstrip() + sql[token.stop :]
