"""Temporary tables, which belong to one session and are never replicated (rule: temporary tables).

A transaction that has written nothing else is committed locally. Any other is rolled back when it is proposed, so its
temporary tables are saved first. Once its entry is applied, their statements are run again and their rows are loaded.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any, Final, NamedTuple

import psycopg

from raftlog.backends.large_statements import name_at
from raftlog.backends.postgresql import settings
from raftlog.backends.postgresql.locking_clauses import requests_in
from raftlog.backends.postgresql.setup import CANONICAL
from raftlog.backends.postgresql.statements import StatementInfo, replayable
from raftlog.backends.statements import Kind
from raftlog.client.exceptions import NotReplicable
from raftlog.log_fields import log_fields
from raftlog.state_machine.tokens import Words, postgresql_tokens
from raftlog.state_machine.transactions.spool import Spool

logger = logging.getLogger("raftlog.backends")

CHUNK_BYTES: Final = 1 << 20
_KINDS: Final = ("TABLE", "INDEX", "SEQUENCE")
_ON_COMMIT: Final = re.compile(r"\bON\s+COMMIT\s+(DROP|DELETE\s+ROWS)\b", re.IGNORECASE)

_WRITTEN: Final = """SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation'
    AND mode NOT IN ('AccessShareLock', 'RowShareLock')"""
_RELATIONS: Final = f"""
SELECT oid::bigint, relname::text, 'pg_temp.' || quote_ident(relname), relkind::text, relhastriggers,
    oid IN ({_WRITTEN})
FROM pg_class WHERE relnamespace = pg_my_temp_schema() ORDER BY oid"""
_WRITES_OTHERS: Final = f"SELECT EXISTS (SELECT FROM pg_class WHERE relpersistence <> 't' AND oid IN ({_WRITTEN}))"
# For each name that exists: whether it is temporary, and its OID or, for an index, that of its table.
_TARGETS: Final = """
SELECT relpersistence = 't', coalesce(indrelid, c.oid)::bigint
FROM unnest(%s::text[]) AS name JOIN pg_class c ON c.oid = to_regclass(name) LEFT JOIN pg_index ON indexrelid = c.oid"""
_COLUMNS: Final = """
SELECT string_agg(concat(quote_ident(attname), ' ', format_type(atttypid, atttypmod),
    ' COLLATE ' || nullif(attcollation, 0)::regcollation), ', ' ORDER BY attnum)
FROM pg_attribute WHERE attrelid = %s AND attnum > 0"""
_UNSUPPORTED: Final = """
WITH own AS (SELECT oid, relname, relkind FROM pg_class WHERE relnamespace = pg_my_temp_schema())
SELECT format('%I would hide the permanent table or sequence of that name; choose another', own.relname)
FROM own JOIN pg_class c USING (relname) WHERE c.relpersistence <> 't' AND c.relkind <> 'i' AND own.relkind <> 'i'
UNION ALL SELECT format('%I would inherit from a permanent table; use LIKE', own.relname)
FROM own JOIN pg_inherits ON inhrelid = own.oid JOIN pg_class c ON c.oid = inhparent WHERE c.relpersistence <> 't'
UNION ALL SELECT format('a default of %I may use a permanent sequence; give the values in the INSERT', own.relname)
FROM own JOIN pg_attrdef a ON adrelid = own.oid JOIN pg_depend ON (classid, objid) = (a.tableoid, a.oid)
LEFT JOIN pg_class c ON (refclassid, refobjid) = (c.tableoid, c.oid)
LEFT JOIN pg_proc p ON (refclassid, refobjid) = (p.tableoid, p.oid)
WHERE (c.relkind = 'S' AND c.relpersistence <> 't') OR (p.provolatile = 'v' AND p.probin IS NULL)"""
_FUNCTIONS: Final = """SELECT provolatile = 'v' AND probin IS NULL, prosrc FROM pg_proc
WHERE proname = ANY(%s) AND pronamespace <> 'pg_catalog'::regnamespace"""
_DONE: Final = "SELECT coalesce(nullif(current_setting('raftlog.temporary', true), ''), '0')::int"
_CANONICAL: Final = "; ".join(f"SET LOCAL {name} = '{value}'" for name, value in {**CANONICAL, "role": "none"}.items())

Send = Callable[[str, Any], object]


class _Relation(NamedTuple):
    oid: int
    word: str
    name: str
    kind: str
    has_triggers: bool
    is_written: bool  # by the open transaction


class _Done(NamedTuple):
    """A statement to run again, on empty tables. It is needless if all its `targets` end with the transaction."""

    sql: str
    settings: Mapping[str, str]
    targets: set[int]
    created: set[int]


class _Saved(NamedTuple):
    written: list[int]  # the relations that the transaction has written, including dropped ones
    statements: list[_Done]
    rows: dict[str, Spool]  # by table
    positions: dict[str, tuple[int, bool]]  # by sequence


class TemporaryTables:
    """The temporary tables of one connection. `setting_names` is as in settings.read()."""

    def __init__(self, cursor: psycopg.Cursor[Any], setting_names: Iterable[str]) -> None:
        self._cursor = cursor
        self._setting_names = setting_names
        self.is_used = False  # whether the session may have any
        # The open transaction's statements. The setting raftlog.temporary counts those that are not rolled back.
        self._done: list[_Done] = []
        self._on_commit: dict[int, str] = {}  # by OID: "DROP" or "DELETE ROWS"
        self._saved: _Saved | None = None

    def _relations(self) -> list[_Relation]:
        return list(map(_Relation._make, self._cursor.execute(_RELATIONS.encode())))

    # Statements

    def are_named(self, info: StatementInfo) -> bool:
        return "pg_temp" in info.words or (self.is_used and any(each.word in info.words for each in self._relations()))

    def as_write(self, info: StatementInfo, text: Callable[[], str], send: Send) -> tuple[StatementInfo, Send]:
        """Turn a schema statement into a write if it is about temporary tables. Raises NotReplicable."""
        if not self.is_used and info.words.isdisjoint(("temp", "temporary", "pg_temp")):
            return info, send
        words = Words(postgresql_tokens(sql := text()))
        creates = _created_kind(words)
        targets = [] if creates else self._cursor.execute(_TARGETS, (_target_names(sql, words),)).fetchall()
        if creates not in _KINDS and not (targets and all(is_temporary for is_temporary, _ in targets)):
            if creates or self.are_named(info):
                raise _refused(
                    "other hosts lack this session's temporary objects, and only tables, indexes and sequences can be "
                    "temporary. Use a permanent object, and INSERT … SELECT to copy rows"
                )
            return info, send
        is_query = creates == "TABLE" and (words[0] != "CREATE" or any(words[at] == "AS" for at in words.at_top()))
        functions = self._cursor.execute(_FUNCTIONS, (list(info.calls),)).fetchall() if is_query else []
        if is_query and (requests_in(sql, words) or any(is_volatile for is_volatile, _ in functions)):
            raise _refused("its query takes locks or calls a volatile function. Create the table, and then INSERT")
        self.is_used = True

        def run(*_: object) -> None:
            self._run(replayable(sql), send, {oid for _, oid in targets}, is_query=is_query)

        return replace(info, kind=Kind.WRITE, calls=frozenset(), may_change_any_table=False), run

    def _run(self, sql: str, send: Send, targets: set[int], *, is_query: bool) -> None:
        cursor, before = self._cursor, {each.oid for each in self._relations()}
        cursor.execute("SAVEPOINT raftlog_temporary")
        send(sql, None)
        if reasons := cursor.execute(_UNSUPPORTED.encode()).fetchall():
            cursor.execute("ROLLBACK TO raftlog_temporary; RELEASE raftlog_temporary")
            raise _refused(f"the temporary relation {reasons[0][0]}")
        cursor.execute("RELEASE raftlog_temporary")
        made = [each for each in self._relations() if each.oid not in before]
        tables = [each for each in made if each.kind in "rp"]
        on_commit = _ON_COMMIT.search(_keywords(sql))
        if on_commit and tables:
            self._on_commit[tables[0].oid] = on_commit[1]
        if is_query and tables:  # the query may give other rows now, or write
            ((columns,),) = cursor.execute(_COLUMNS, (tables[0].oid,)).fetchall()
            sql = f"CREATE TABLE {tables[0].name} ({columns or ''}) {on_commit[0] if on_commit else ''}"
        if targets or made:
            created = set() if targets else {each.oid for each in tables or made}
            sql = re.sub(r"(?i)^\s*DROP\s+(\w+)\s++(?!IF\b)", r"DROP \1 IF EXISTS ", sql)
            self.note(sql, targets | created, created)

    def note(self, sql: str, targets: set[int], created: set[int]) -> None:
        """Record a statement of the open transaction that has changed its temporary tables."""
        done = _Done(sql, settings.read(self._cursor, self._setting_names), targets, created)
        self._done = [*self._statements(), done]
        self._cursor.execute(f"SET LOCAL raftlog.temporary = {len(self._done)}".encode())

    def _statements(self) -> list[_Done]:
        return self._done[: self._cursor.execute(_DONE).fetchall()[0][0]] if self._done else []

    def outlast_code(self, info: StatementInfo, sql: str) -> bool:
        """Return whether code that has changed the schema leaves temporary tables that would outlive its entry."""
        if not self._relations():
            return False
        sources = [sql, *(source for _, source in self._cursor.execute(_FUNCTIONS, (list(info.calls),)))]
        return not any(found.upper() == "DROP" for source in sources for found in _ON_COMMIT.findall(source))

    def refuse_code(self, *, has_made_some: bool) -> None:
        """Call this once such code has been rolled back, before it is replicated as SQL."""
        if has_made_some or self._relations():
            raise _refused(
                "code that changes the schema runs on every host, which lack this session's temporary tables. Create, "
                "truncate and drop them with statements of their own, and change the schema while there are none"
            )

    # Commit

    def before_commit(self, has_changes: Callable[[], bool]) -> bool:
        """Commit locally and return True if the transaction has only written temporary tables."""
        self._saved = None
        if not self.is_used or has_changes():
            return False
        self._cursor.execute("SET CONSTRAINTS ALL IMMEDIATE")
        if has_changes() or self._cursor.execute(_WRITES_OTHERS.encode()).fetchall()[0][0]:
            return False
        self._cursor.execute("COMMIT")
        return True

    def save(self) -> None:
        """Call this last before the local transaction is rolled back to be proposed."""
        if not self.is_used:
            return
        cursor, relations, statements = self._cursor, self._relations(), self._statements()
        self._on_commit = {each.oid: self._on_commit[each.oid] for each in relations if each.oid in self._on_commit}
        lasting = {each.oid for each in relations if self._on_commit.get(each.oid) != "DROP"}
        passing = {oid for each in statements for oid in each.created} - lasting
        changed = [each for each in relations if each.is_written and each.oid in lasting]
        if not (changed or statements):
            return
        written = [oid for (oid,) in cursor.execute(_WRITTEN.encode())]
        saved = _Saved(written, [each for each in statements if not each.targets or each.targets - passing], {}, {})
        cursor.execute(_CANONICAL.encode())
        for each in changed:
            if each.kind == "S":
                sql = f"SELECT last_value, is_called FROM {each.name}"
                saved.positions[each.name] = cursor.execute(sql.encode()).fetchall()[0]
            elif each.kind == "r" and each.oid not in self._on_commit:
                saved.rows[each.name] = self._dump(each.name)
        self._saved = saved

    def _dump(self, table: str) -> Spool:
        spool, chunk = Spool(), bytearray()
        with self._cursor.copy(f"COPY {table} TO STDOUT".encode()) as copy:
            for row in copy:
                chunk += row
                if len(chunk) > CHUNK_BYTES:
                    spool.append(bytes(chunk))
                    chunk.clear()
        spool.append(bytes(chunk))
        return spool

    def restore(self) -> None:
        """Call this once the transaction has committed. It must not look failed, so a failure ends the session."""
        saved, self._saved = self._saved, None
        try:
            if saved is not None:
                self._restore(saved)
        except psycopg.Error as error:
            text = "a transaction has committed, but its temporary tables are lost, so its connection is closed: %s"
            logger.warning(text, error, extra=log_fields("temporary_tables_lost", reason=str(error)))
            self._cursor.connection.close()

    def _restore(self, saved: _Saved) -> None:
        cursor = self._cursor
        cursor.execute(f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; {_CANONICAL}".encode())
        self._suspend_foreign_keys()
        for each in self._relations():
            if each.kind == "r" and each.oid in saved.written:  # nothing vacuums them, so TRUNCATE is better
                cursor.execute(f"{'DELETE FROM' if each.has_triggers else 'TRUNCATE'} ONLY {each.name}".encode())
        for done in saved.statements:
            settings.set_all(cursor, done.settings)
            cursor.execute(done.sql.encode())
            cursor.execute(_CANONICAL.encode())
        self._suspend_foreign_keys()
        for table, spool in saved.rows.items():
            with cursor.copy(f"COPY {table} FROM STDIN".encode()) as copy:
                for number in range(len(spool)):
                    copy.write(spool[number])
        for name, position in saved.positions.items():
            cursor.execute("SELECT setval(to_regclass(%s), %s, %s)", (name, *position))
        cursor.execute("COMMIT")

    def _suspend_foreign_keys(self) -> None:
        if any(each.has_triggers for each in self._relations()):
            self._cursor.execute("SET LOCAL session_replication_role = replica")


def _refused(reason: str) -> NotReplicable:
    return NotReplicable(f"the statement is refused: {reason}")


def _keywords(sql: str) -> str:
    """Return the statement without strings, comments and anything in parentheses."""
    words = Words(postgresql_tokens(sql))
    return " ".join(words[position] for position in words.at_top())


def _created_kind(words: Words) -> str:
    """Return the kind of temporary object that a statement creates, such as TABLE, or ""."""
    position = 0 if words[0] == "CREATE" else next((at for at in words.at_top() if words[at] == "INTO"), len(words))
    position += 1
    while words[position] in ("OR", "REPLACE", "LOCAL", "GLOBAL"):
        position += 1
    is_temporary = words[position] in ("TEMP", "TEMPORARY") and words[position + 1] not in ("FROM", ".")
    kind = words[position + is_temporary] if words[0] == "CREATE" else "TABLE"
    position += (words[position] == kind) + 3 * (words[position + 1] == "IF")
    return kind if is_temporary or (words.text(position), words[position + 1]) == ("pg_temp", ".") else ""


def _target_names(sql: str, words: Words) -> list[str]:
    """Return the tables, indexes or sequences that a statement alters, drops or indexes, as they are written."""
    if words[0] == "CREATE" and "INDEX" in (words[1], words[2]):
        position = words.find(("ON",)) + 1
    elif words[0] in ("ALTER", "DROP") and words[1] in _KINDS:
        position = 2
    else:
        return []
    while words[position] in ("CONCURRENTLY", "IF", "EXISTS", "ONLY"):
        position += 1
    names = []
    while name_at(words, position):
        end = position
        while words[end + 1] == "." and end + 2 < len(words):
            end += 2
        names.append(sql[words.tokens[position].start : words.tokens[end].stop])
        if words[end + 1] != ",":
            break
        position = end + 2
    return names
