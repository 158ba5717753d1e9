"""Asks the local server which rows and tables a statement has locked without changing them.

PostgreSQL keeps a row's lock in the row itself, and lists it nowhere. A plain SELECT therefore gets an added column
that identifies each row. After any other statement, the table is searched for them, unless the statement is that
of a job queue, which changes all the rows that it locks.

Runs in the connection's thread, without a lock. Rule: statement locks.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import reduce
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.lock_names import LockNames
from raftlog.backends.postgresql.locking import MAX_PER_TABLE
from raftlog.backends.postgresql.locking_clauses import (
    ANY_TABLE,
    CLAUSES,
    NO_REQUESTS,
    Requests,
    Source,
    named_by_lock,
    query_for_targets,
    requests_in_code,
)
from raftlog.backends.postgresql.statements import StatementInfo
from raftlog.backends.postgresql.table_schema import REPLICATED, Schema
from raftlog.runtime.lock_modes import Lock, LockMode

# The functions and views of the project and its extensions that may ask for locks, with SQL that asks for the same.
# Parsed queries are searched as they are stored, because turning one back into SQL would lock its tables.
_CODE: Final = r"""
WITH parsed (name, tree) AS (
    SELECT proname, prosqlbody::text FROM pg_proc WHERE oid >= 16384 AND prosqlbody IS NOT NULL
    UNION ALL SELECT relname, ev_action::text FROM pg_rewrite JOIN pg_class c ON c.oid = ev_class WHERE c.oid >= 16384
), signs (sign, source) AS (
    VALUES (':strength 1 ', 'FOR KEY SHARE'), (':strength 2 ', 'FOR SHARE'), (':strength 3 ', 'FOR NO KEY UPDATE'),
        (':strength 4 ', 'FOR UPDATE'), (':waitPolicy 1 ', 'SKIP LOCKED'), (':waitPolicy 2 ', 'NOWAIT')
    UNION ALL SELECT ':funcid ' || oid || ' ', proname || '()' FROM pg_proc WHERE proname ~ '^pg_(try_)?advisory_'
)
SELECT name, string_agg(source, ' ') FROM parsed JOIN signs ON strpos(tree, sign) > 0 GROUP BY name
UNION ALL SELECT proname, prosrc FROM pg_proc
WHERE oid >= 16384 AND pronamespace <> 'raftlog'::regnamespace
    AND prosrc ~* 'advisory_|\mlock\s+table|\mfor\s+(update|share|no|key)\M'"""
_TABLES: Final = f"""
SELECT c.oid::bigint, n.nspname, c.relname, l.mode, c.relminmxid::text
FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation' AND {REPLICATED} ORDER BY 2, 3, 4"""
_NAMED: Final = f"""
SELECT n.nspname, c.relname FROM unnest(%s::text[]) WITH ORDINALITY AS given (name, number)
JOIN pg_class c ON c.oid = to_regclass(name) JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE {REPLICATED.replace("%", "%%")} ORDER BY number"""
_NEWEST_XID: Final = """
SELECT (SELECT transactionid::text FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'transactionid'
        ORDER BY age(transactionid) LIMIT 1)"""
_LOCKED_SINCE: Final = "xmax::text <> '0' AND raftlog.is_locked_since(xmax, %s::text::xid, %s::text::xid)"
# The tables in which a trigger, rule or policy may keep a statement from changing a row. 3 is BEFORE and FOR EACH ROW.
_MAY_SKIP: Final = r"""
SELECT oid::bigint FROM pg_class WHERE relrowsecurity OR oid IN (SELECT ev_class FROM pg_rewrite WHERE is_instead)
    OR oid IN (SELECT tgrelid FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid JOIN pg_language l ON l.oid = prolang
               WHERE tgtype & 3 = 3 AND (lanname <> 'plpgsql' OR prosrc ~* '\mreturn\s+(?!(new|old)\s*;)\S'))"""
_MODES: Final = {mode.name.title().replace("_", "") + "Lock": mode for mode in LockMode}


def _locking_code(cursor: psycopg.Cursor[Any]) -> tuple[frozenset[str], Requests]:
    """Return the names of the functions and views that may ask for locks themselves, and what they may ask for."""
    found = [(name, requests_in_code(source)) for name, source in cursor.execute(_CODE).fetchall()]
    joined = reduce(Requests.joined, (requests for _, requests in found), NO_REQUESTS)
    return frozenset(name for name, requests in found if requests), joined


def _may_skip_rows(cursor: psycopg.Cursor[Any]) -> frozenset[int]:
    return frozenset(oid for (oid,) in cursor.execute(_MAY_SKIP).fetchall())


def send_with_added_columns(
    requests: Requests, cursor: Any, send: Callable[[str, Any], object], sql: str, parameters: Any
) -> None:
    """Have a locking query identify its rows, in columns that the application does not see (connection.py)."""
    cursor.hides_columns = True
    try:
        send(sql[: requests.from_at] + requests.added_columns + sql[requests.from_at :], parameters)
    finally:
        if cursor._query is not None:  # what Django logs
            cursor._query.query = cursor._query.query.replace(requests.added_columns.encode(), b"", 1)


class UsedLocks:
    """For one connection. The methods that yield locks are called right after the statement, inside its savepoint."""

    def __init__(self, cursor: psycopg.Cursor[Any], schema: Schema, names: LockNames) -> None:
        self._cursor = cursor
        self._schema = schema
        self._names = names
        self._earlier_xid: str | None = None  # the transaction's newest before the current statement

    def of_all_code(self) -> Requests:
        """Return what a statement may ask for if it runs any of the project's code, which may call any other."""
        return self._schema.cached(_locking_code)[1]

    def requests(self, info: StatementInfo, *, runs_code: bool) -> Requests:
        """Return the locks that a statement may ask for, itself or through functions, triggers and views."""
        requests, (names, of_code) = info.requests, self._schema.cached(_locking_code)
        if info.word == "EXECUTE":
            for name, sql in self._cursor.execute("SELECT name, statement FROM pg_prepared_statements").fetchall():
                requests = requests.joined(requests_in_code(sql)) if name in info.words else requests
        if runs_code or not info.words.isdisjoint(names):
            return requests.joined(of_code)
        if any(each.table in self._schema.views() for each in requests.sources):
            return requests._replace(sources=())
        return requests

    def of_result(self, result: Any, sources: Sequence[Source]) -> Iterator[Lock]:
        """Yield the locks on the rows of a PGresult with Requests.added_columns, in the order of the rows."""
        found: dict[tuple[int, str, LockMode], None] = {}
        for row in range(result.ntuples):
            for column, source in enumerate(sources, result.nfields - len(sources)):
                if value := result.get_value(row, column):
                    number, tuple_id = bytes(value).decode().split()
                    found[int(number), tuple_id, source.mode] = None
        locks: dict[tuple[int, LockMode], dict[str, Lock]] = {}
        for oid, mode in dict.fromkeys((oid, mode) for oid, _, mode in found):
            if (table := self._schema.replicated(oid)) is None:
                continue
            is_crowded = len(found) > MAX_PER_TABLE
            yield Lock(table.name, "", LockMode.EXCLUSIVE if is_crowded else LockMode.ROW_SHARE)
            if not is_crowded:
                ids = [tuple_id for of, tuple_id, _ in found if of == oid]
                locks[oid, mode] = self._names.of_locked_rows(oid, "ctid = ANY(%s::text[]::tid[])", [ids], mode)
        yield from filter(None, (locks.get((oid, mode), {}).get(tuple_id) for oid, tuple_id, mode in found))

    def of_targets(self, sql: str) -> list[Lock]:
        """Return the locks on the rows that an UPDATE or DELETE would change. Call this after it has been undone."""
        if (found := query_for_targets(sql)) is None:
            return []
        query, source = found
        self._cursor.execute("SAVEPOINT raftlog_targets")
        try:
            return list(
                self.of_result(self._cursor.execute(f"{query} LIMIT {MAX_PER_TABLE + 1}".encode()).pgresult, [source])
            )
        except psycopg.OperationalError:
            raise
        except psycopg.DatabaseError:  # it writes a view or a cursor's row, or its condition is what fails
            return []
        finally:
            self._cursor.execute("ROLLBACK TO raftlog_targets; RELEASE raftlog_targets")

    def before_statement(self, requests: Requests) -> None:
        """Call this before each run of a statement, for of_search()."""
        if requests.rows is not None and not requests.sources:
            self._earlier_xid = self._newest_xid()

    def _newest_xid(self) -> str | None:
        xid: str | None = self._cursor.execute(_NEWEST_XID).fetchall()[0][0]
        return xid

    def of_search(self, requests: Requests, of_changes: Iterable[Lock]) -> Iterator[Lock]:
        """Yield the locks on rows that the statement has locked, given those that its changes need."""
        if (xid := self._newest_xid()) == self._earlier_xid:  # its savepoint gets an ID with its first new row lock
            return
        mode, changed = requests.rows, [lock for lock in of_changes if lock[:2] in self._names.rows]
        assert mode is not None
        indirect = self._schema.views() | self._schema.ambiguous() | {ANY_TABLE}
        is_any = not indirect.isdisjoint((*requests.names, *(table for table, _ in requests.claims)))
        for oid, schema, table, held_mode, oldest_multixact in self._cursor.execute(_TABLES).fetchall():
            name = self._schema.name(schema, table)
            if _MODES.get(held_mode) is not LockMode.ROW_SHARE:
                continue
            if not (is_any or table in requests.names):
                columns = {column for claimed, column in requests.claims if claimed == table}
                if not columns and any(lock.table == name for lock in changed):
                    continue  # a foreign key or an earlier statement has locked its rows
                if columns and self._changes_all(oid, columns):
                    yield from (lock._replace(mode=mode) for lock in changed if lock.table == name and lock.mode < mode)
                    continue
            # Locking them again leaves out those that a newer transaction of this host has locked.
            condition = f"{_LOCKED_SINCE} LIMIT {MAX_PER_TABLE + 1} {CLAUSES[mode]} SKIP LOCKED"
            if locks := self._names.of_locked_rows(oid, condition, [xid, oldest_multixact], mode):
                is_crowded = len(locks) > MAX_PER_TABLE
                yield Lock(name, "", LockMode.EXCLUSIVE if is_crowded else LockMode.ROW_SHARE)
                yield from () if is_crowded else locks.values()

    def _changes_all(self, oid: int, columns: set[str]) -> bool:
        """Whether a statement is certain to change each row that it finds again by one of these columns."""
        table = self._schema.table_by_oid(oid)
        is_key = not table.hidden_key and columns <= {table.columns[position] for position in table.key}
        return is_key and oid not in self._schema.cached(_may_skip_rows)

    def of_lock_statement(self, sql: str) -> list[Lock]:
        """Return the locks that a LOCK statement names. Call this before it runs."""
        names, mode = named_by_lock(sql) or ([], LockMode.ACCESS_SHARE)
        if mode is LockMode.ACCESS_SHARE:
            return []
        return [Lock(self._schema.name(*each), "", mode) for each in self._cursor.execute(_NAMED, (names,)).fetchall()]

    def of_tables(self, named: Container[str]) -> Iterator[Lock]:
        """Yield the transaction's locks on tables. Those that a plain query takes count only for `named` tables."""
        for _, schema, table, mode, _ in self._cursor.execute(_TABLES).fetchall():
            name = self._schema.name(schema, table)
            if mode in _MODES and (_MODES[mode] is not LockMode.ACCESS_SHARE or name in named):
                yield Lock(name, "", _MODES[mode])
