"""Triggers that capture the rows deleted by REPLACE, for schemas that have triggers of their own.

SQLite fires DELETE triggers for these rows only with `recursive_triggers`. That setting also lets the project's
triggers call themselves, so the common trigger that sets `changed_at` after an UPDATE would never end. In such a schema
the setting therefore stays off, and TEMP triggers look for rows with the same unique values before each row is written.
If the row is then written, it has replaced them. If it is ignored or rejected, they still exist.

Capture calls this with the connection's lock held.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.sqlite3.connection.authorizer import ReplaceRefusal
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable

MAX_ARGUMENTS: Final = 127  # of an SQL function


def in_parts(values: Sequence[str]) -> list[str]:
    """Split values into argument lists, leaving room for two more arguments in each SQL function call."""
    size = MAX_ARGUMENTS - 2
    return [", ".join(values[start : start + size]) for start in range(0, len(values), size)]


def replacing_triggers(schema: Schema, number: int, table_schema: SQLiteTable) -> Iterator[str]:
    """Yield the CREATE statements for a table's two triggers. `number` identifies the table to the SQL functions."""
    table = f"main.{quoted(table_schema.name)}"
    *leading_parts, last_part = in_parts([f"raftlog_old.{quoted(column)}" for column in table_schema.columns])
    calls = [*(f"raftlog_part({part})" for part in leading_parts), f"raftlog_conflicting({number}, {last_part})"]
    conflicts = " OR ".join(f"({condition})" for condition in _conflicts(schema, table_schema))
    is_updated_row = " AND ".join(f"raftlog_old.{key} IS OLD.{key}" for key in table_schema.quoted_key)
    for prefix, event, condition in (
        ("raftlog_bi", "INSERT", f"({conflicts})"),
        ("raftlog_bu", "UPDATE", f"({conflicts}) AND NOT ({is_updated_row})"),
    ):
        yield (
            f'CREATE TEMP TRIGGER "{prefix}_{number}" BEFORE {event} ON {table} FOR EACH ROW BEGIN '
            f"SELECT raftlog_writing({number}); "
            f"SELECT {', '.join(calls)} FROM {table} AS raftlog_old WHERE {condition}; "
            "END"
        )


def replace_refusal(schema: Schema, table: str) -> ReplaceRefusal | None:
    """Return why REPLACE cannot be captured in this table, or None if it can.

    The triggers cannot find the rows that conflict in a partial or expression-based index.
    """
    for index in schema.indexes(table):
        if index.is_unique and index.is_computed:
            reason = (
                f"table {table!r} has the partial or expression-based unique index {index.name!r}. In a schema with "
                "triggers, raftlog cannot capture the rows that REPLACE deletes from it. Use ON CONFLICT … DO UPDATE."
            )
            return ReplaceRefusal(
                reason, is_declared=schema.declares_replace(table), applies_to_triggers=schema.has_replacing_trigger()
            )
    return None


def _conflicts(schema: Schema, table_schema: SQLiteTable) -> Iterator[str]:
    """Yield a condition for each key and unique index. The new row replaces every row that satisfies one of them."""
    if len(table_schema.key) == 1:
        key = quoted(table_schema.first_key_column)
        # SQLite reports -1 for a rowid that it has not chosen yet.
        yield f"raftlog_old.{key} = NEW.{key} AND NEW.{key} <> -1"
    for index in schema.indexes(table_schema.name):
        if not index.is_unique or index.is_computed:  # see replace_refusal()
            continue
        yield " AND ".join(
            f'raftlog_old.{quoted(name)} = NEW.{quoted(name)} COLLATE "{collation}"'
            for name, collation in zip(index.columns, index.collations, strict=True)
        )
