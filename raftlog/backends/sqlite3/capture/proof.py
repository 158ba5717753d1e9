"""Runs a large statement and computes the checksum of the rows that it changes, on its origin and on each node.

RETURNING gives a few columns of each row, which is much cheaper than capturing the row with a trigger. A statement
that deletes rows or sets constants has no values to compare, so SQLite sums up its keys without returning any rows.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from raftlog.apply.transactions.table_schema import ForeignKey, quoted
from raftlog.apply.transactions.write_set import DELETE, Replay, Selection
from raftlog.backends.sqlite3.schema.table_schema import Schema, affinity

BATCH: Final = 100  # rows

_encode = msgspec.msgpack.Encoder().encode


class Proof(NamedTuple):
    """The number and checksum of the changed rows, and the references that dangled just after their row had changed."""

    rows: int
    checksum: int
    dangling: set[tuple[ForeignKey, tuple[Any, ...]]]


def run_proved(cursor: sqlite3.Cursor, schema: Schema, step: Replay, keys: Sequence[ForeignKey] = ()) -> Proof:
    """Run the statement. `keys` are foreign keys to watch: for a DELETE those to the table, and otherwise its own."""
    if step.selection is not None:
        return _run_proved_by_keys(cursor, schema, step, step.selection)
    columns, declared = schema.table(step.table).columns, schema.declared_types(step.table)
    # An expression escapes Django's converters. For REAL columns, see findings/sqlite-returning-real.sh.
    returned = [
        f"{quoted(name)} * 1.0" if affinity(declared[name]) == "REAL" else f"+{quoted(name)}"
        for name in (columns[position] for position in step.columns)
    ]
    width, places = len(returned), []
    for key in keys:
        check = _check(step.table, key, is_delete=step.operation == DELETE)
        places.append((key, len(returned), len(returned) + len(check)))
        returned += check
    listed = ", ".join(f"{value} AS c{number}" for number, value in enumerate(returned))
    cursor.execute(f"{step.sql} RETURNING {listed}", step.parameters)
    count, checksum, dangling = 0, 0, set()
    while rows := cursor.fetchmany(BATCH):
        count += len(rows)
        checksum += sum(map(crc32, map(_encode, [row[:width] for row in rows] if keys else rows)))
        dangling |= {(key, row[start + 1 : stop]) for key, start, stop in places for row in rows if row[start]}
    return Proof(count, checksum, dangling)


def _run_proved_by_keys(cursor: sqlite3.Cursor, schema: Schema, step: Replay, selection: Selection) -> Proof:
    table_schema = schema.table(step.table)
    key = quoted(table_schema.columns[table_schema.key[0]])
    # A plain sum would not tell the keys 1 and 4 from 2 and 3. The moduli are primes below 2**31, so nothing overflows.
    scattered = f"({key} % 2147483647 * 1327217885 % 2147483647)"
    total = f"coalesce(sum({scattered} * {scattered} % 2147483629), 0)"
    query = f"SELECT {total} FROM {quoted(step.table)} {selection.where}"
    [(checksum,)] = cursor.execute(query, step.parameters[selection.first_parameter :]).fetchall()
    cursor.execute(step.sql, step.parameters)
    [(count,)] = cursor.execute("SELECT changes()").fetchall()
    return Proof(count, checksum, set())


def _check(table: str, key: ForeignKey, *, is_delete: bool) -> list[str]:
    """Return expressions for whether a changed row's reference dangles, and then for its values."""
    own, other = (key.parent_columns, key.columns) if is_delete else (key.columns, key.parent_columns)
    values = [f"+{quoted(table)}.{quoted(column)}" for column in own]
    where = " AND ".join(f"raftlog_other.{quoted(name)} = {value}" for name, value in zip(other, values, strict=True))
    exists = f"EXISTS (SELECT 1 FROM main.{quoted(key.table if is_delete else key.parent)} raftlog_other WHERE {where})"
    return [exists if is_delete else f"{values[0]} IS NOT NULL AND NOT {exists}", *values]
