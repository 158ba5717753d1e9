"""Disables the project's triggers while an entry's rows are written, because the rows include their effects.

The parts of triggers that fill virtual tables must still run on every host, so TEMP copies replace them meanwhile
(rule: virtual tables).
"""

import sqlite3
from typing import Final

from raftlog.apply.transactions.fragments import Parts
from raftlog.apply.transactions.write_set import Deletes, Inserts, Updates, WriteSet
from raftlog.backends.sqlite3.db_config import switch_triggers
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.backends.sqlite3.schema.virtual_tables import TriggerCopies, TriggerCopy

_STEP_OF_EVENT: Final = {"INSERT": Inserts, "UPDATE": Updates, "DELETE": Deletes}


class ProjectTriggers:
    """Switches the triggers for one entry, but only if necessary, because that expires all prepared statements."""

    def __init__(self, cursor: sqlite3.Cursor, schema: Schema, write_set: WriteSet) -> None:
        self._cursor = cursor
        self._schema = schema
        self._write_set = write_set
        self._copies: TriggerCopies | None = None  # None while the project's triggers are enabled

    def enable(self) -> None:
        if self._copies is not None:
            self._copies.drop()
            switch_triggers(self._cursor.connection, on=True)
            self._copies = None

    def disable(self) -> None:
        if self._copies is None and self._would_write_rows():
            switch_triggers(self._cursor.connection, on=False)
            self._copies = TriggerCopies(self._cursor)
            self._copies.create(self._schema.virtual_tables, self._may_fire)

    def _would_write_rows(self) -> bool:
        """Return whether triggers would write rows that the entry already contains."""
        if self._write_set.is_schema:
            return self._schema.has_triggers()
        triggered = self._schema.triggered
        return bool(triggered) and any(name in triggered for name, _ in self._write_set.tables)

    def _may_fire(self, copy: TriggerCopy) -> bool:
        write_set = self._write_set
        if write_set.needs_own_transaction or isinstance(write_set.steps, Parts):
            return True
        kind = _STEP_OF_EVENT[copy.event]
        return any(type(step) is kind and write_set.tables[step.table][0] == copy.table for step in write_set.steps)
