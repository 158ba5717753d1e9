"""Records an update before the changes that its foreign key actions make to the same row (rule: order of changes).

SQLite runs those actions between an update and its AFTER triggers. If a row refers to itself with ON UPDATE CASCADE,
the capture triggers therefore see the row's second change first. A BEFORE trigger marks where the update began, so that
only the changes since then have to be searched.

Capture and RowSink call this with the connection's lock held.
"""

from collections.abc import Iterator

from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.write_set import UPDATE
from raftlog.backends.sqlite3.capture.changes import Changes, Row
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable


def marking_triggers(schema: Schema, number: int, table_schema: SQLiteTable) -> Iterator[str]:
    """Yield the CREATE statement, if the table needs one. `number` identifies the table to the SQL function."""
    if any(action.writes_on_update for action in schema.actions_on(table_schema.name)):
        key = ", ".join(f"OLD.{column}" for column in table_schema.quoted_key)
        yield (
            f'CREATE TEMP TRIGGER "raftlog_m_{number}" BEFORE UPDATE ON main.{quoted(table_schema.name)} '
            f"FOR EACH ROW BEGIN SELECT raftlog_updating({number}, {key}); END"
        )


def record_update(changes: Changes, update: Row, start: int) -> None:
    """Add an update that began at position `start`, before any other update that has already seen its result."""
    _, table, _, values = update
    width = len(values) // 2
    old, new = values[:width], values[width:]
    if old != new:
        for position, (operation, other_table, _, other_values) in changes.rows_from(start):
            if (operation, other_table) == (UPDATE, table) and other_values[:width] == new:
                changes.insert_row(position, update)
                return
    changes.append_row(update)
