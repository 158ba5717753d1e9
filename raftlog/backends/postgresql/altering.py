"""Finds the tables that a schema entry altered (backends/altering.py): those whose definition or file has changed.

PostgreSQL's per-transaction row counters also reveal schema statements that change rows.

Runs in the connection's thread, which owns all fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg

from raftlog.backends.altering import BaseAltering
from raftlog.backends.postgresql.apply import TransactionApplier
from raftlog.backends.postgresql.capture import START
from raftlog.backends.postgresql.replayable import computes
from raftlog.backends.postgresql.table_schema import WITH_ROWS
from raftlog.state_machine.tokens import Words, postgresql_tokens
from raftlog.state_machine.transactions.altered import KeptTable
from raftlog.state_machine.transactions.table_schema import quoted

# For each table: its number of columns, its file, and the number of rows that this transaction has changed.
_STATES: Final = f"""
SELECT c.oid::bigint, c.relnatts, c.relfilenode, pg_stat_get_xact_tuples_inserted(c.oid)
    + pg_stat_get_xact_tuples_updated(c.oid) + pg_stat_get_xact_tuples_deleted(c.oid)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {WITH_ROWS}"""
_NOT_EMPTY: Final = "SELECT oid::bigint FROM unnest(%s::oid[]) AS oid WHERE pg_relation_size(oid) > 0"


class Altering(BaseAltering):
    """The PostgreSQL implementation of BaseAltering. Written tables are identified by their OIDs."""

    _applier: TransactionApplier

    def __init__(self, applier: TransactionApplier) -> None:
        super().__init__(applier)
        self._cursor: psycopg.Cursor[Any] = applier.cursor

    @contextmanager
    def statement(self, sql: str) -> Iterator[None]:
        """Wrap a schema statement."""
        self.note_definitions()
        before = self._states()
        yield
        changed = {oid: state for oid, state in self._states().items() if state != before.get(oid)}
        filled = {oid for oid, state in changed.items() if oid not in before or state[1:] != before[oid][1:]}
        self.note_effects(filled, changed.keys() - filled, lambda: self._computes(Words(postgresql_tokens(sql))))

    def _states(self) -> dict[int, list[int]]:
        return {oid: state for oid, *state in self._cursor.execute(_STATES.encode()).fetchall()}

    def _computes(self, words: Words) -> bool:
        """An event trigger may do anything."""
        has_triggers = self._cursor.execute("SELECT 1 FROM pg_event_trigger WHERE evtenabled <> 'D'").fetchall()
        return (words[0], words[1]) != ("ALTER", "TABLE") or bool(has_triggers) or computes(self._cursor, words)

    def _with_rows(self, tables: set[int]) -> set[int]:
        return {oid for (oid,) in self._cursor.execute(_NOT_EMPTY, (list(tables),)).fetchall()}

    def _rows(self) -> Any:
        self._applier.enter()
        return super()._rows()

    def _names(self, tables: set[int]) -> set[str]:
        return self._applier.schema.names_of(tables)

    @contextmanager
    def _rolled_back(self, kept: list[KeptTable]) -> Iterator[None]:
        applier, cursor = self._applier, self._cursor
        ((path,),) = cursor.execute("SELECT current_schemas(false)::text").fetchall()
        cursor.execute(f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; SELECT {START}".encode())
        try:
            applier.begun()
            applier.schema.forget()
            applier.enter()
            applier.use_path(path)
            for table in kept:
                self._disorder(table.name)
            yield
        finally:
            if not cursor.connection.closed:
                cursor.execute("ROLLBACK")
            applier.begun()
            applier.schema.forget()

    def _disorder(self, name: str) -> None:
        """Change the physical row order, which differs between hosts, to expose a statement that depends on it."""
        table_schema = self._applier.rows.table_schema_of(name)
        if table_schema is None or table_schema.is_view:
            return
        # Any column will do, except a GENERATED ALWAYS key.
        column = next(
            (name for name in table_schema.columns if table_schema.takes_keys or name != table_schema.autoincrement),
            None,
        )
        if column is None:
            return
        self._cursor.execute("SAVEPOINT disorder")
        try:
            self._cursor.execute(
                f"UPDATE ONLY {table_schema.sql_name} SET {quoted(column)} = {quoted(column)} "
                f"WHERE ctid = (SELECT ctid FROM ONLY {table_schema.sql_name} LIMIT 1)".encode()
            )
        except (psycopg.IntegrityError, psycopg.ProgrammingError):
            # The row violates a NOT VALID constraint, or the constraint needs a different search path.
            self._cursor.execute("ROLLBACK TO disorder")
