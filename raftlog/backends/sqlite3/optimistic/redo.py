"""Redoes the captured changes of a transaction that was paused (pause.py)."""

import sqlite3
from collections.abc import Mapping, Sequence
from operator import add

from raftlog.apply.transactions.step_builder import columns_to_set
from raftlog.apply.transactions.table_schema import quoted, values_at
from raftlog.apply.transactions.write_set import (
    DELETE,
    INSERT,
    Addition,
    Captured,
    RowChanges,
    SequenceSet,
    VirtualWrite,
)
from raftlog.backends.sqlite3.apply.additions import constraints_as_conflicts, evaluate_addition
from raftlog.backends.sqlite3.capture.changes import Changes
from raftlog.backends.sqlite3.capture.savepoints import Savepoint
from raftlog.backends.sqlite3.db_config import switch_triggers
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.backends.sqlite3.schema.virtual_tables import TriggerCopies
from raftlog.backends.sqlite3.tables.counters import set_counter
from raftlog.exceptions.database import UniqueConflict


def redo(
    cursor: sqlite3.Cursor,
    changes: Changes,
    table_schemas: Mapping[int, SQLiteTable],
    savepoints: Sequence[Savepoint],
    schema: Schema,
) -> None:
    """Redo the changes, and recreate each savepoint at its position. Raises UniqueConflict or Refused.

    The changes include the effects of the project's triggers, so only the trigger copies for virtual tables fire.
    """
    has_triggers = schema.has_triggers()
    copies = TriggerCopies(cursor)
    if has_triggers:
        switch_triggers(cursor.connection, on=False)
    try:
        start = 0
        # Each iteration redoes the changes up to a savepoint and creates it. The last one redoes the rest.
        for name, stop in [*savepoints, (None, len(changes))]:
            copies.create(schema.virtual_tables)
            for change in changes.between(start, stop):
                if isinstance(change, RowChanges):
                    _write_rows(cursor, table_schemas[change.table], change)
                else:
                    _run_step(cursor, change, schema)
            copies.drop()  # first, because a rollback to the savepoint would otherwise restore the copies
            if name is not None:
                cursor.execute(f"SAVEPOINT {quoted(name)}")
            start = stop
    except sqlite3.IntegrityError as error:
        taken = "another transaction took the value while the write lock was released"
        raise UniqueConflict(f"{error}: {taken}. Retry the transaction") from error
    finally:
        if has_triggers:
            copies.drop()
            switch_triggers(cursor.connection, on=True)


def _write_rows(cursor: sqlite3.Cursor, table: SQLiteTable, changes: RowChanges) -> None:
    if changes.operation == DELETE:
        cursor.executemany(table.delete_by_key(), table.keys_of(changes.old))
    elif changes.operation == INSERT:
        cursor.executemany(table.insert(), changes.new)
    else:
        for columns, old, new in changes.runs(columns_to_set(table, changes)):
            if columns:
                parameters = map(add, values_at(columns, new), table.keys_of(old))
                cursor.executemany(table.update_by_key(columns), parameters)


def _run_step(cursor: sqlite3.Cursor, step: Captured, schema: Schema) -> None:
    if isinstance(step, SequenceSet):
        set_counter(cursor, step.table, step.value)
    elif isinstance(step, VirtualWrite):
        for parameters in step.parameter_sets:
            cursor.execute(step.sql, parameters)
    else:
        assert isinstance(step, Addition), "a schema change was paused: this is a bug in raftlog"
        table = schema.table(step.table)
        with constraints_as_conflicts(step):
            for old, changed, values in evaluate_addition(cursor, table, step):
                cursor.execute(table.update_by_key(changed), [*values, *table.key_of(old)])
