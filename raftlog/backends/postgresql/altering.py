"""Finds altered tables (backends/altering.py): a table counts if PostgreSQL has another definition or file for it now.

PostgreSQL also counts the rows that each transaction has changed, so that a statement that changes rows is found.

The thread of the connection runs this, and owns all fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg

from raftlog.backends.altering import BaseAltering
from raftlog.backends.postgresql.apply import TransactionApplier
from raftlog.backends.postgresql.capture import START
from raftlog.backends.postgresql.table_schema import REPLICATED
from raftlog.state_machine.transactions.altered import KeptTable
from raftlog.state_machine.transactions.table_schema import quoted

_CHANGED_ROWS: Final = f"""
SELECT c.oid::bigint, pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid)
    + pg_stat_get_xact_tuples_deleted(c.oid)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE {REPLICATED}"""


class Altering(BaseAltering):
    """See BaseAltering. Tables that were written go by their OIDs."""

    _applier: TransactionApplier

    def __init__(self, applier: TransactionApplier) -> None:
        super().__init__(applier)
        self._cursor: psycopg.Cursor[Any] = applier.cursor

    @contextmanager
    def statement(self) -> Iterator[None]:
        """Stands around a schema statement. Rows that it changes are not captured: it changes them on every host."""
        self.note_definitions()
        before = dict(self._cursor.execute(_CHANGED_ROWS.encode()).fetchall())
        row = self._cursor.execute("SELECT current_setting('raftlog.rows'), set_config('raftlog.rows', '-', true)")
        ((held, _),) = row.fetchall()
        yield
        self._cursor.execute("SELECT set_config('raftlog.rows', %s, true)", (held,))
        after = self._cursor.execute(_CHANGED_ROWS.encode()).fetchall()
        self._written.update(oid for oid, count in after if count != before.get(oid, 0))

    def _rows(self) -> Any:
        self._applier.enter()
        return super()._rows()

    def _written_names(self) -> set[str]:
        return self._applier.schema.names_of(self._written)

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
        """Move rows on this disk: each host has them in another order, and a statement must not depend on it."""
        table_schema = self._applier.rows.table_schema_of(name)
        if table_schema is None or table_schema.is_view:
            return
        # Any column will do, but for a key that PostgreSQL always generates.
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
            # The row breaks a constraint that is NOT VALID, or the constraint needs another search path.
            self._cursor.execute("ROLLBACK TO disorder")
