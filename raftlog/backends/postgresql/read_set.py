"""A SERIALIZABLE transaction's read set. Statements are recorded as they run, and analyzed only if it writes.

At commit, PostgreSQL's own locks name every table that the transaction read, including through views, functions and
foreign keys. A statement that can be analysed (lookups.py) counts as a read of just the rows that its conditions allow.
Rolling back to a savepoint releases locks although the reads did happen, so the tables of other statements are then
found from the names in them.

Runs in the connection's thread, without a lock. Rule: certification.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import psycopg
from psycopg.types.numeric import Int2, Int4, Int8

from raftlog.backends.lookups import MAX_FOLLOWED, KeyFinder
from raftlog.backends.postgresql.statements import StatementInfo
from raftlog.backends.postgresql.table_schema import Schema, Table
from raftlog.backends.transaction import Reads
from raftlog.state_machine.transactions.table_schema import OWN_TABLES_SQL, is_replicated, quoted

LOCKS: Final = f"""
SELECT n.nspname, c.relname, c.relkind, l.mode
FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation' AND c.relkind IN ('r', 'v', 'm')
    AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'raftlog') AND c.relname NOT IN ({OWN_TABLES_SQL})"""
_READING: Final = ("AccessShareLock", "RowShareLock")
# Recorded statements are analysed once there are this many, so that a long read transaction needs little memory.
_KEPT: Final = 512


class Lock(NamedTuple):
    """One row of LOCKS."""

    schema: str
    table: str
    kind: str
    mode: str


class _KeyFinder(KeyFinder):
    placeholder = "%s"

    def __init__(self, schema: Schema, cursor: psycopg.Cursor[Any]) -> None:
        self._schema = schema
        self._cursor = cursor

    def table(self, name: str) -> Table | None:
        is_plain = is_replicated(name) and "." not in name and name not in self._schema.ambiguous()
        found = self._schema.find(name) if is_plain else None  # None for a view
        return None if found is None or found.is_opaque or found.is_view else found

    def is_exact(self, value: Any, kind: type) -> bool:
        if type(value) is str:  # select() must be able to send it, and an INSERT may cut off spaces
            return kind is str and value.isprintable() and not value.endswith(" ")
        return type(value) is kind or (kind is int and type(value) in (Int2, Int4, Int8))

    def stored(self, value: Any) -> str:
        return str(int(value) if isinstance(value, int) else value)

    def select(self, table_schema: Table, column: str, where: str, parameters: list[Any]) -> list[Any]:
        sql = f"SELECT {quoted(column)} FROM {table_schema.sql_name} WHERE {where} LIMIT {MAX_FOLLOWED + 1}"
        return [value for (value,) in self._cursor.execute(sql.encode(), parameters, prepare=False)]


class ReadSet:
    """Tables and rows that the statements of one transaction have read. Its methods may query the database."""

    def __init__(self, schema: Schema, cursor: psycopg.Cursor[Any]) -> None:
        self._schema = schema
        self._finder = _KeyFinder(schema, cursor)
        # Statements that may be analysable, with their parameters. A rollback has followed the first `_lost` of them.
        self._runs: list[tuple[StatementInfo, tuple[Any, ...]]] = []
        self._lost = 0
        self._has_joins = False  # whether one of them is a query with a join or a subquery
        # What the analysed statements have read, and their tables.
        self._reads = Reads()
        self._keyed: set[str] = set()
        self._has_locking = False  # whether one of them has FOR UPDATE or the like
        # The names and keywords in all other statements, and in those of them that read the rows they write.
        self._words: set[str] = set()
        self._target_words: set[str] = set()
        # The same for statements that insert literal values and read nothing.
        self._inserting_words: set[str] = set()
        # The same for statements whose locks were released by a savepoint rollback.
        self._lost_words: set[str] = set()

    def add(self, info: StatementInfo, parameters: Any) -> None:
        if (info.word == "SELECT" or info.has_targets) and isinstance(parameters, (list, tuple)) and parameters:
            self._runs.append((info, tuple(parameters)))
            self._has_joins |= info.joins
            if len(self._runs) >= _KEPT:
                self._analyse()
        else:
            self._add_words(info)

    def before_change(self) -> None:
        """Call this before a statement that may change rows or privileges. Joins can only be followed until then."""
        if self._has_joins:
            self._analyse()

    def _analyse(self) -> None:
        for number, (info, parameters) in enumerate(self._runs):
            found, is_lost = None, number < self._lost
            if info.calls.isdisjoint(self._schema.functions()):
                found = self._finder.find(info.sql, parameters, follows_joins=info.joins and not is_lost)
            if found is None:
                self._add_words(info)
                self._lost_words |= info.words if is_lost else set()
                continue
            self._keyed |= found.named
            self._has_locking |= "for" in info.words
            self._reads.tables |= found.tables
            self._reads.rows |= found.rows
            self._reads.bound_memory()
        self._runs, self._lost, self._has_joins = [], 0, False

    def _add_words(self, info: StatementInfo) -> None:
        if info.gives_values:
            self._inserting_words |= info.words
            return
        self._words |= info.words
        if info.has_targets:
            self._target_words |= info.words

    def rolled_back_to_savepoint(self) -> None:
        self._lost_words |= self._words | self._inserting_words
        self._lost = len(self._runs)

    def failed(self, info: StatementInfo) -> None:
        """Record that a statement failed on an existing row, which counts as reading it."""
        self._lost_words |= info.words

    def settle(self, locks: Sequence[Lock], *, has_only_rows: bool = False) -> Reads:
        """Compute the read set from `locks`, all the locks that the transaction holds.

        `has_only_rows` says that the entry consists of rows, whose foreign keys every host checks.
        """
        self._analyse()
        keyed = self._keyed
        reads = Reads(set(self._reads.tables), dict(self._reads.rows))
        names = {lock: self._schema.name(lock.schema, lock.table) for lock in locks if lock.kind == "r"}
        is_opaque = (
            len(names) < len(locks)
            or not (self._words | self._inserting_words).isdisjoint(self._schema.functions())
            or any(self._schema.table(name).is_opaque for lock, name in names.items() if lock.mode not in _READING)
            or any(self._schema.table(name).has_policies for name in names.values())
        )
        checked = self._only_checked(names) if has_only_rows and not is_opaque else set()
        for lock, name in names.items():
            if lock.mode == "RowShareLock" and name in checked:
                continue
            if lock.mode in _READING:
                counts = is_opaque or name not in keyed or lock.table in self._words
            else:  # it was written; check whether it was also scanned
                seen = lock.table in self._target_words
                is_named = lock.table in self._words or lock.table in self._inserting_words or name in keyed
                counts = seen or not is_named or (is_opaque and name in keyed)
            if counts:
                reads.tables.add(name)
        if self._lost_words:
            reads.tables |= self._tables_named(self._lost_words)
        return reads

    def _only_checked(self, names: dict[Lock, str]) -> set[str]:
        """Return the parent tables in which only SET CONSTRAINTS, as `loaddata` runs it, can have locked rows."""
        may_lock = self._has_locking or not self._words.isdisjoint(("for", "execute", "fetch", "call", "do"))
        if may_lock or "constraints" not in self._words:
            return set()
        written = (self._schema.table(name) for lock, name in names.items() if lock.mode not in _READING)
        return {key.parent for table_schema in written for key in table_schema.foreign_keys}

    def _tables_named(self, words: set[str]) -> set[str]:
        names = self._schema.table_names()
        if not words.isdisjoint(self._schema.functions() | self._schema.views()):
            return set(names)
        return {name for name in names if name.rpartition(".")[2] in words}
