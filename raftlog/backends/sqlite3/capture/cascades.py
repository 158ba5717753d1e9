"""Puts an update in order with the other changes that it causes in the same row (rule: order of changes).

SQLite runs foreign key actions between an update and its AFTER triggers. If a row refers to itself with ON UPDATE
CASCADE, the capture triggers therefore see the row's second change first. And if a project's BEFORE trigger changes the
row, the capture triggers get an old image from before that change.

A BEFORE trigger marks where the update began, so that only the changes since then have to be searched.

Capture and RowSink call this with the connection's lock held.
"""

from collections.abc import Iterator

from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.write_set import INSERT, UPDATE
from raftlog.backends.sqlite3.capture.changes import Changes, Row
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable
from raftlog.backends.sqlite3.schema.trigger_graph import TriggerGraph


def marking_triggers(schema: Schema, number: int, table_schema: SQLiteTable) -> Iterator[str]:
    """Yield the CREATE statement, if the table needs one. `number` identifies the table to the SQL function."""
    name = table_schema.name
    has_actions = any(action.writes_on_update for action in schema.actions_on(name))
    if has_actions or (schema.has_triggers() and TriggerGraph(schema).writes_itself_before(name)):
        key = ", ".join(f"OLD.{column}" for column in table_schema.quoted_key)
        yield (
            f'CREATE TEMP TRIGGER "raftlog_m_{number}" BEFORE UPDATE ON main.{quoted(name)} '
            f"FOR EACH ROW BEGIN SELECT raftlog_updating({number}, {key}); END"
        )


def record_update(changes: Changes, update: Row, start: int, table_schema: SQLiteTable) -> None:
    """Add an update that began at position `start`, after the changes that it overwrites, and before any others."""
    _, table, assigned, values = update
    width = len(values) // 2
    old, new, key_of = values[:width], values[width:], table_schema.key_of
    for position, (operation, other_table, _, other_values) in changes.rows_from(start):
        if (operation, other_table) == (INSERT, table) and key_of(other_values) == key_of(old):
            old = other_values  # a BEFORE trigger has replaced the row
        if (operation, other_table) != (UPDATE, table):
            continue
        if other_values[:width] == old:  # made by a BEFORE trigger
            old = other_values[width:]
        elif other_values[:width] == new:  # made by a foreign key action
            changes.insert_row(position, (UPDATE, table, assigned, (*old, *new)))
            return
    changes.append_row((UPDATE, table, assigned, (*old, *new)))
