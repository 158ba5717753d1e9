"""Computes the checksum of the rows that a large statement changes, on its origin and on each node.

A temporary trigger passes a few columns of each row to a function, which is much cheaper than capturing the row.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final
from zlib import crc32

import msgspec

from raftlog.state_machine.transactions.table_schema import ForeignKey, quoted
from raftlog.state_machine.transactions.write_set import DELETE, INSERT, UPDATE, Replay

_EVENTS: Final = {INSERT: "INSERT", UPDATE: "UPDATE", DELETE: "DELETE"}
_encode = msgspec.msgpack.Encoder().encode


class Proof:
    """The findings about one connection's last statement. Like RowSink, it must not refer to the connection."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self.count = self.checksum = 0
        self.dangling: set[tuple[int, tuple[Any, ...]]] = set()  # the number of a foreign key, and its values
        connection.create_function("raftlog_prove", -1, self._on_row)
        connection.create_function("raftlog_dangles", -1, self._on_dangling)

    def _on_row(self, *values: Any) -> None:
        self.count += 1
        self.checksum += crc32(_encode(values))

    def _on_dangling(self, number: int, *values: Any) -> None:
        self.dangling.add((number, values))

    @contextmanager
    def watching(
        self, cursor: sqlite3.Cursor, columns: Sequence[str], step: Replay, keys: Sequence[ForeignKey] = ()
    ) -> Iterator[None]:
        """Watch the statement that runs in this block, inside a transaction.

        Args:
            columns: Those of the step's table.
            keys: Foreign keys to watch, too: those that refer to the table for a DELETE, and otherwise its own.
        """
        self.count, self.checksum, self.dangling = 0, 0, set()
        row = "OLD" if step.operation == DELETE else "NEW"
        body = f"SELECT raftlog_prove({', '.join(f'{row}.{quoted(columns[at])}' for at in step.columns)});"
        body += "".join(_check(number, key, is_delete=row == "OLD") for number, key in enumerate(keys))
        event = f"AFTER {_EVENTS[step.operation]} ON main.{quoted(step.table)}"
        cursor.execute(f"CREATE TEMP TRIGGER raftlog_proof {event} BEGIN {body} END")
        try:
            yield
        finally:
            cursor.execute("DROP TRIGGER IF EXISTS temp.raftlog_proof")


def _check(number: int, key: ForeignKey, *, is_delete: bool) -> str:
    """Return a statement that reports the row if a reference dangles just after it was changed."""
    own, table, other = (
        (key.parent_columns, key.table, key.columns) if is_delete else (key.columns, key.parent, key.parent_columns)
    )
    values = [f"{'OLD' if is_delete else 'NEW'}.{quoted(column)}" for column in own]
    where = " AND ".join(f"other.{quoted(column)} = {value}" for column, value in zip(other, values, strict=True))
    exists = f"EXISTS (SELECT 1 FROM main.{quoted(table)} AS other WHERE {where})"
    return f"SELECT raftlog_dangles({number}, {', '.join(values)}) WHERE {'' if is_delete else 'NOT '}{exists};"
