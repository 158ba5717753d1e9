"""Makes triggers that capture the rows that a REPLACE takes away, in a schema with triggers of its own.

SQLite shows these rows to DELETE triggers only with `recursive_triggers`. That switch also lets the schema's own
triggers call themselves: the usual one that sets `changed_at` after an UPDATE would never end. So in such a schema the
switch stays off. Instead, TEMP triggers look for rows with the unique values of the next row, before it is written. If
it is written, it has replaced them. If it is ignored or refused, they are still there.

Capture calls this with the connection's lock held.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final

from raftlog.state_machine.transactions.table_schema import TableSchema, UnsupportedTable, quoted

MAX_ARGUMENTS: Final = 127  # of an SQL function


def in_parts(values: Sequence[str]) -> list[str]:
    """Lists of arguments. Each leaves room for two more in a call of an SQL function."""
    size = MAX_ARGUMENTS - 2
    return [", ".join(values[start : start + size]) for start in range(0, len(values), size)]


def replacing_triggers(cursor: sqlite3.Cursor, number: int, table_schema: TableSchema) -> Iterator[str]:
    """CREATE statements for the two triggers of one table. The functions know the table by `number`."""
    *before, last = in_parts([f"raftlog_old.{quoted(column)}" for column in table_schema.columns])
    calls = "".join(f"raftlog_part({part}), " for part in before)
    found = " OR ".join(f"({condition})" for condition in _conflicts(cursor, table_schema))
    itself = " AND ".join(
        f"raftlog_old.{quoted(table_schema.columns[place])} IS OLD.{quoted(table_schema.columns[place])}"
        for place in table_schema.key
    )
    for name, event, others in (("raftlog_bi", "INSERT", ""), ("raftlog_bu", "UPDATE", f" AND NOT ({itself})")):
        yield (
            f'CREATE TEMP TRIGGER "{name}_{number}" BEFORE {event} ON main.{quoted(table_schema.name)} FOR EACH ROW BEGIN '
            f"SELECT raftlog_writing({number}); SELECT {calls}raftlog_met({number}, {last}) "
            f"FROM main.{quoted(table_schema.name)} AS raftlog_old WHERE ({found}){others}; END"
        )


def _conflicts(cursor: sqlite3.Cursor, table_schema: TableSchema) -> Iterator[str]:
    """A condition for each key and unique index: the new row replaces each row that meets one of them."""
    if len(table_schema.key) == 1:
        key = quoted(table_schema.columns[table_schema.key[0]])
        # SQLite shows -1 for a rowid that it has not chosen yet.
        yield f"raftlog_old.{key} = NEW.{key} AND NEW.{key} <> -1"
    indexes = cursor.execute(f"PRAGMA main.index_list({quoted(table_schema.name)})").fetchall()
    for _, index, is_unique, _, is_partial in indexes:
        if not is_unique:
            continue
        columns = cursor.execute(f"PRAGMA main.index_xinfo({quoted(index)})").fetchall()
        keys = [(name, collation) for _, _, name, _, collation, is_key in columns if is_key]
        if is_partial or any(name is None for name, _ in keys):
            raise UnsupportedTable(
                f"table {table_schema.name!r} has the unique index {index!r} on an expression or on some rows. In a schema "
                "with triggers, raftlog cannot see the rows that a REPLACE takes away. Use ON CONFLICT … DO UPDATE."
            )
        yield " AND ".join(f'raftlog_old.{quoted(name)} = NEW.{quoted(name)} COLLATE "{way}"' for name, way in keys)
