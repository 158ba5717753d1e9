"""Finds the sequences that a statement may use, through defaults, triggers, rules, views and functions.

PostgreSQL cannot call out when it evaluates nextval(), so the answer is needed before the statement runs. It errs on
the side of too many: objects are matched by name without their schema, and dynamic SQL may use any sequence.

The catalog is read without the pg_get_…def() functions, which would wait for a migration's locks. All connections of
a process share a Graph (known.py). That is safe because concurrent loads get equal results.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import psycopg

from raftlog.backends.postgresql.sequence_functions import NAME, REPLICATED_SEQUENCES
from raftlog.state_machine.tokens import Kind, Words, postgresql_tokens

MAX_PLANS: Final = 4_096
_FUNCTIONS: Final = ("NEXTVAL", "SETVAL", "CURRVAL", "PG_SEQUENCE_LAST_VALUE")
_ALTERS: Final = ("INCREMENT", "MINVALUE", "MAXVALUE")
_OF_PROJECT: Final = "::regnamespace::text NOT IN ('pg_catalog', 'information_schema', 'raftlog')"
_LATE: Final = r":funcid 1574 [^{]*\{(?!CONST)"  # nextval() of a name that is looked up each time

SEQUENCES: Final = f"""
SELECT c.oid::bigint, {NAME}, c.relname::text, q.seqincrement, q.seqmin, q.seqmax, q.seqcycle, q.seqcache,
    c.relfilenode::bigint
FROM {REPLICATED_SEQUENCES}"""
# Each row says: if this happens to that name (and column), then the action happens to the target.
_EDGES: Final = f"""
WITH part (class, id, event, relation, number) AS (
    SELECT 'pg_attrdef'::regclass, oid, 'default', adrelid, adnum FROM pg_attrdef
    UNION ALL SELECT 'pg_rewrite'::regclass, r.oid,
        CASE WHEN ev_type = '1' AND relkind = 'v' THEN 'use' ELSE 'write' END, ev_class, 0
        FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class WHERE relnamespace{_OF_PROJECT}
    UNION ALL SELECT 'pg_policy'::regclass, oid, 'use', polrelid, 0 FROM pg_policy
    UNION ALL SELECT 'pg_constraint'::regclass, oid, 'write', conrelid, 0 FROM pg_constraint WHERE contype = 'c'
    UNION ALL SELECT 'pg_trigger'::regclass, oid, 'write', tgrelid, 0 FROM pg_trigger
        WHERE NOT tgisinternal AND tgname NOT LIKE 'raftlog\\_%'
), edge (event, relation, number, action, class, target) AS (
    SELECT event, relation, number, 'use', refclassid, refobjid
        FROM part JOIN pg_depend ON (classid, objid) = (class, id) WHERE refobjid <> relation
    UNION SELECT 'write', relation, 0, 'insert', refclassid, refobjid
        FROM part JOIN pg_depend ON (classid, objid) = (class, id)
        WHERE class = 'pg_rewrite'::regclass AND refobjid <> relation
    UNION SELECT CASE deptype WHEN 'i' THEN 'default' ELSE 'own' END, refobjid, refobjsubid, 'use', classid, objid
        FROM pg_depend JOIN pg_sequence ON seqrelid = objid
        WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjsubid > 0
    UNION SELECT 'write', inhparent, 0, 'write', 'pg_class'::regclass, inhrelid FROM pg_inherits
    UNION SELECT 'default', inhrelid, attnum, 'own', 'pg_class'::regclass, inhparent
        FROM pg_inherits JOIN pg_attribute ON attrelid = inhrelid WHERE attidentity <> ''
    UNION SELECT 'write', confrelid, 0, CASE WHEN 'd' IN (confdeltype, confupdtype) THEN 'insert' ELSE 'write' END,
        'pg_class'::regclass, conrelid FROM pg_constraint WHERE concat(confdeltype, confupdtype) ~ '[cnd]'
)
SELECT event, c.relname::text, coalesce(a.attname::text, ''), action, coalesce(t.relname, p.proname)::text
FROM edge JOIN pg_class c ON c.oid = relation LEFT JOIN pg_attribute a ON (attrelid, attnum) = (relation, number)
LEFT JOIN pg_class t ON (class, target) = ('pg_class'::regclass, t.oid)
LEFT JOIN pg_proc p ON (class, target) = ('pg_proc'::regclass, p.oid) WHERE t.oid IS NOT NULL OR p.oid IS NOT NULL
UNION SELECT 'use', p.proname::text, '', action, coalesce(t.relname, f.proname)::text
FROM pg_proc p JOIN pg_depend ON (classid, objid) = ('pg_proc'::regclass, p.oid)
LEFT JOIN pg_class t ON (refclassid, refobjid) = ('pg_class'::regclass, t.oid)
LEFT JOIN pg_proc f ON (refclassid, refobjid) = ('pg_proc'::regclass, f.oid), unnest('{{use,insert}}'::text[]) AS action
WHERE p.pronamespace{_OF_PROJECT} AND (t.oid IS NOT NULL OR f.oid IS NOT NULL)
    AND (action = 'use' OR p.provolatile = 'v')
UNION SELECT 'write', relname::text, '', 'defer', '' FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid
WHERE tgdeferrable AND NOT tgisinternal
UNION SELECT 'default', relname::text, attname::text, 'any', ''
FROM pg_attrdef JOIN pg_class c ON c.oid = adrelid JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
WHERE adbin::text ~ '{_LATE}'
UNION SELECT 'default', relname::text, attname::text, 'use', typname::text
FROM pg_type t JOIN pg_attribute ON atttypid = t.oid JOIN pg_class c ON c.oid = attrelid WHERE typdefaultbin IS NOT NULL
UNION SELECT 'use', typname::text, '', CASE WHEN typdefaultbin::text ~ '{_LATE}' THEN 'any' ELSE 'use' END,
    (pg_identify_object_as_address(refclassid, refobjid, 0)).object_names[2]
FROM pg_type t JOIN pg_depend ON (classid, objid) = (t.tableoid, t.oid) WHERE typdefaultbin IS NOT NULL"""
_BODIES: Final = f"""
SELECT proname::text, CASE WHEN lanname IN ('sql', 'plpgsql') THEN prosrc ELSE 'EXECUTE' END, provolatile = 'v'
FROM pg_proc JOIN pg_language l ON l.oid = prolang
WHERE pronamespace{_OF_PROJECT} AND lanname NOT IN ('c', 'internal')"""
# The sequence of each table whose primary key has exactly one column that defaults to a plain nextval().
_KEYS: Final = r"""
SELECT c.relname::text, min(coalesce(i.objid, d.refobjid)::bigint)
FROM pg_class c JOIN pg_constraint k ON k.conrelid = c.oid AND k.contype = 'p'
JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = ANY(k.conkey)
LEFT JOIN pg_depend i ON a.attidentity = 'd' AND i.deptype = 'i'
    AND (i.classid, i.refclassid, i.refobjid, i.refobjsubid) = (c.tableoid, c.tableoid, c.oid, a.attnum)
LEFT JOIN pg_attrdef f ON (f.adrelid, f.adnum) = (c.oid, a.attnum)
    AND f.adbin::text ~ '^(\{FUNCEXPR :funcid (480|714) [^{]*)?\{FUNCEXPR :funcid 1574 [^{]*\{CONST'
LEFT JOIN pg_depend d ON (d.classid, d.objid, d.refclassid, d.deptype) = (f.tableoid, f.oid, c.tableoid, 'n')
WHERE coalesce(i.objid, d.refobjid) IS NOT NULL
    AND NOT EXISTS (SELECT FROM pg_class o WHERE o.relname = c.relname AND o.oid <> c.oid)
GROUP BY 1 HAVING count(*) = 1"""
_LEADING: Final = """
SELECT EXISTS (SELECT FROM pg_proc WHERE proname = ANY(%(words)s::name[]) AND oid >= 16384)
    OR EXISTS (SELECT FROM pg_type WHERE typname = ANY(%(words)s::name[]) AND typdefaultbin IS NOT NULL)
    OR EXISTS (SELECT FROM pg_class WHERE relname = ANY(%(words)s::name[]) AND oid >= 16384
               AND (relkind IN ('S', 'v', 'm') OR relrowsecurity))"""
_OWN_WORDS: Final = frozenset(word.lower() for word in (*_FUNCTIONS, *_ALTERS, "LASTVAL", "EXECUTE"))


class Sequence(NamedTuple):
    """One row of SEQUENCES. `name` is quoted and has its schema. ALTER SEQUENCE gives it another `file`."""

    oid: int
    name: str
    word: str
    increment: int
    lowest: int
    highest: int
    cycles: bool
    cache: int
    file: int


@dataclass(slots=True)
class Plan:
    """What one statement may do with sequences."""

    sequences: dict[int, Sequence] = field(default_factory=dict)  # by OID
    likely: set[int] = field(default_factory=set)  # those that it names. Dynamic SQL leaves most others unused
    recalls: bool = False  # it may call currval() or lastval()
    restarts: bool = False  # it may restart a sequence, which is transactional
    defers: bool = False  # it may fire triggers that run at the commit
    used: frozenset[int] = frozenset()  # those that it has turned out to use. Turn replaces it


# (action, name, the columns for which an insert has values)
_Action = tuple[str, str, frozenset[str]]
_NONE: Final = frozenset[str]()


def _name(words: Words, position: int) -> str:
    if position >= len(words) or (token := words.tokens[position]).kind not in (Kind.WORD, Kind.NAME):
        return ""
    return token.text.lower() if token.kind == Kind.WORD else token.text


def _target(words: Words, position: int) -> tuple[str, frozenset[str]]:
    """Return the table that is named at `position`, and the columns that are listed after it."""
    position += words[position] == "ONLY"
    while words[position + 1] == ".":
        position += 2
    start = position + (3 if words[position + 1] == "AS" else 1)
    is_list = words[start + 1] not in ("SELECT", "WITH", "VALUES", "TABLE", "(")
    listed = range(start, words.behind_parentheses(start)) if is_list else ()
    return _name(words, position), frozenset(_name(words, each) for each in listed)


def _argument(words: Words, position: int) -> _Action:
    """Return the use of the sequence that a function's first argument names."""
    action = "use"
    position += 2 * (words[position] == "PG_CATALOG")
    if words[position] == "PG_GET_SERIAL_SEQUENCE":
        action, position = "own", position + 2
    end = position + (4 if words[position + 1] == ":" else 1)  # after a cast
    if position < len(words) and words.tokens[position].kind == Kind.STRING and words[end] in (",", ")"):
        name = Words(postgresql_tokens(words.tokens[position].text))
        return action, _name(name, max(len(name) - 1, 0)), _NONE
    return "any", "", _NONE


def _writes(words: Words, position: int, *, has_defaults: bool) -> Iterator[_Action]:
    word = words[position]
    table, columns = _target(words, position + 1 + (words[position + 1] in ("INTO", "FROM")))
    if word == "COPY" and not any(words[each] == "FROM" for each in words.at_top()):
        return
    if has_defaults:
        yield "insert", table, _NONE
    else:  # without a list, COPY has all columns, but INSERT may leave out the last ones
        yield "insert" if word == "INSERT" or (word == "COPY" and columns) else "write", table, columns


def _actions(sql: str, *, may_write: bool = True) -> Iterator[_Action]:
    """Yield what a statement or the body of a function does, as far as its text shows."""
    words = Words(postgresql_tokens(sql))
    has_defaults = words.has(("DEFAULT", "OVERRIDING", "MERGE"))
    actions = ["use", *["write"] * words.has(("TRUNCATE", "REFRESH")), *["own"] * words.has(_ALTERS)]
    for action, pattern in (("recall", r"\b(currval|lastval)\b"), ("restart", r"\brestart\b")):
        if re.search(pattern, sql, re.IGNORECASE):
            yield action, "", _NONE
    for position, token in enumerate(words.tokens):
        word, following = words[position], words[position + 1]
        if name := _name(words, position):
            yield from ((action, name, _NONE) for action in actions)
        if word in _FUNCTIONS and following == "(":
            yield _argument(words, position + 2)
        elif word in ("COPY", "INSERT", "MERGE", "UPDATE", "DELETE"):
            yield from _writes(words, position, has_defaults=has_defaults)
        elif word == "EXECUTE" and may_write and following not in ("FUNCTION", "PROCEDURE", "ON"):
            yield "any", "", _NONE
        elif token.kind == Kind.STRING and words[0] == "DO":
            yield from _actions(token.text)


def key_sequences(cursor: psycopg.Cursor[Any]) -> dict[str, str]:
    """Return the name of the sequence of each table's auto-increment key."""
    names = {row[0]: row[1] for row in cursor.execute(SEQUENCES.encode()).fetchall()}
    return {table: names[oid] for table, oid in cursor.execute(_KEYS).fetchall() if oid in names}


def may_lead_to_sequences(cursor: psycopg.Cursor[Any], words: frozenset[str]) -> bool:
    """Tell without a Graph whether a statement that writes to no table could have a plan."""
    return not words.isdisjoint(_OWN_WORDS) or bool(cursor.execute(_LEADING, {"words": list(words)}).fetchall()[0][0])


class Graph:
    """The sequences as of one schema entry, and all that leads to them."""

    def __init__(self, cursor: psycopg.Cursor[Any]) -> None:
        cursor.execute(f"{SEQUENCES}; {_EDGES}; {_BODIES}".encode(), prepare=False)
        results = [cursor.fetchall()]
        while cursor.nextset():
            results.append(cursor.fetchall())
        sequences, edges, bodies = results
        self.sequences = {row[0]: Sequence(*row) for row in sequences}
        self._named: dict[str, list[int]] = {}
        for sequence in self.sequences.values():
            self._named.setdefault(sequence.word, []).append(sequence.oid)
        self._edges: dict[tuple[str, str], list[tuple[str, str, str]]] = {}
        for event, name, column, action, target in edges:
            self._edges.setdefault((event, name), []).append((column, action, target))
        self._bodies: dict[str, list[tuple[str, bool]]] = {}
        for name, body, is_volatile in bodies:
            self._bodies.setdefault(name, []).append((body, is_volatile))
        self._leading = {*self._named, *self._bodies, *(name for event, name in self._edges if event == "use")}
        self._plans: dict[str, Plan | None] = {}
        self._reached: dict[str, frozenset[str]] = {}

    def is_named_in(self, words: frozenset[str]) -> bool:
        """Whether a statement that writes to no table and calls nothing may still lead to a sequence."""
        return not words.isdisjoint(self._leading)

    def plan(self, sql: str) -> Plan | None:
        """Return None if the statement has nothing to do with sequences."""
        try:
            return self._plans[sql]
        except KeyError:
            if len(self._plans) >= MAX_PLANS:
                self._plans.clear()
            plan = self._plans[sql] = self._plan_for(self._follow(sql))
            return plan

    def reached(self, sql: str) -> frozenset[str]:
        """Return names among which are those of the relations and functions that a statement may use."""
        if (names := self._reached.get(sql)) is None:
            if len(self._reached) >= MAX_PLANS:
                self._reached.clear()
            names = self._reached[sql] = frozenset(name for _, name, _ in self._follow(sql))
        return names

    def _follow(self, sql: str) -> set[_Action]:
        seen = set(_actions(sql))
        due = list(seen)
        while due:
            found = set(self._consequences(*due.pop())) - seen
            seen |= found
            due += found
        return seen

    def _plan_for(self, seen: set[_Action]) -> Plan | None:
        flags = {action for action, _, _ in seen}
        likely = {oid for action, name, _ in seen if action == "use" for oid in self._named.get(name, ())}
        sequences = self.sequences if "any" in flags else {oid: self.sequences[oid] for oid in likely}
        if not sequences and flags.isdisjoint(("recall", "restart")):
            return None
        return Plan(sequences, likely, "recall" in flags, "restart" in flags, "defer" in flags)

    def _consequences(self, action: str, name: str, given: frozenset[str]) -> Iterator[_Action]:
        events = {"insert": ("write", "default"), "own": ("own", "default")}.get(action, (action,))
        for event in events:
            for column, following, target in self._edges.get((event, name), ()):
                if event != "default" or column not in given:
                    yield following, target, _NONE
        for body, is_volatile in self._bodies.get(name, ()) if action == "use" else ():
            yield from _actions(body, may_write=is_volatile)
