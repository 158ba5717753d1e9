"""Locks each table of a transaction that changes the schema when a statement first uses it (rule: table locks).

Such a transaction runs at READ COMMITTED, so it sees a table as of the moment when it has locked it, however late that
is. The tables that a statement names are locked before it runs. PostgreSQL's own locks then show whether it has used
others, through a view, a trigger or a foreign key. If so, it is rolled back, and runs again once those are locked too.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.locking import Locks
from raftlog.backends.postgresql.statements import StatementInfo
from raftlog.backends.postgresql.table_schema import REPLICATED, Schema
from raftlog.state_machine.transactions.versions import BaseVersions

# Each table, with the OIDs and names that stand for it: its own, its indexes' and those of foreign keys to it.
_TABLES: Final = f"""
SELECT n.nspname, c.relname, c.oid::bigint, ARRAY(
    SELECT x.relname::text FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid
    UNION ALL SELECT k.conname::text FROM pg_constraint k WHERE k.confrelid = c.oid)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {REPLICATED.replace("= 'r'", "IN ('r', 'm')")}"""
_USED: Final = "SELECT relation::bigint FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation'"
MAX_KNOWN: Final = 1_000  # statements


class Migration:
    """The tables that one transaction has used.

    Args:
        base: The applied index when the transaction got the schema lock, or that of its snapshot.
        has_snapshot: Whether it had to continue at REPEATABLE READ, so that it sees every table as of `base`.
    """

    def __init__(self, applier: Any, locks: Locks, base: int, *, has_snapshot: bool) -> None:
        self._cursor: psycopg.Cursor[Any] = applier.cursor
        self._schema: Schema = applier.schema
        self._versions: BaseVersions = applier.versions
        self._locks, self._base, self.has_snapshot = locks, base, has_snapshot
        self.bases: dict[str, int] = {}  # see WriteSet.bases
        # The tables as others know them. This transaction's own new tables need no lock.
        self._by_oid: dict[int, str] = {}
        self._by_word: dict[str, set[str]] = {}
        for schema, table, oid, words in self._cursor.execute(_TABLES.encode()).fetchall():
            name = self._by_oid[oid] = self._schema.name(schema, table)
            for word in (table, *words):
                self._by_word.setdefault(word, set()).add(name)
        # Statements that have run without using a table that is not locked.
        self._known: set[str] = set()

    def lock(self, names: Iterable[str]) -> None:
        wanted = set(names).intersection(self._by_oid.values()) - self.bases.keys()
        if wanted:
            self._locks.lock_tables(wanted)
            seen = self._base if self.has_snapshot else self._versions.positions().applied
            self.bases.update(dict.fromkeys(sorted(wanted), seen))

    def lock_named(self, info: StatementInfo) -> None:
        if info.may_change_any_table:
            self.lock(self._by_oid.values())
        else:
            self.lock(name for word in info.words for name in self._by_word.get(word, ()))

    def run(self, sql: str, info: StatementInfo, run: Callable[[], object], *, is_repeatable: bool = False) -> None:
        """Run a statement with all its tables locked. If `is_repeatable`, it uses the same ones each time."""
        if sql in self._known:
            run()
            return
        self.lock_named(info)
        self._cursor.execute("SAVEPOINT raftlog_tables")
        while missing := self._attempt(run):
            self._cursor.execute("ROLLBACK TO raftlog_tables")  # or its locks could keep this host from catching up
            self._schema.forget()
            self.lock(missing)
        self._cursor.execute("RELEASE raftlog_tables")
        if is_repeatable and len(self._known) < MAX_KNOWN:
            self._known.add(sql)

    def _attempt(self, run: Callable[[], object]) -> set[str]:
        """Run the statement, and return the tables that have to be locked before it runs again."""
        try:
            run()
        except psycopg.errors.QueryCanceled as error:
            # If the node cancelled it, it was blocking an entry for some table that it does not name.
            others = set(self._by_oid.values()) - self.bases.keys()
            if "timeout" in str(error) or not others:
                raise
            return others
        return self._used() - self.bases.keys()

    def _used(self) -> set[str]:
        return {self._by_oid[oid] for (oid,) in self._cursor.execute(_USED).fetchall() if oid in self._by_oid}
