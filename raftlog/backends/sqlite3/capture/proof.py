"""Runs a large statement and computes the checksum of the rows that it changes, on its origin and on each node.

The row count and the checksum are the statement's *proof*: a node that gets the origin's has changed the same rows.

RETURNING gives a few columns of each row, which is much cheaper than capturing the row with a trigger. A statement
that deletes rows or sets constants has no values to compare, so SQLite sums up the keys without returning any rows.
"""

import sqlite3
from collections.abc import Sequence
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from raftlog.apply.transactions.table_schema import ForeignKey, quoted
from raftlog.apply.transactions.write_set import DELETE, Replay, Selection
from raftlog.backends.sqlite3.schema.columns import affinity
from raftlog.backends.sqlite3.schema.table_schema import Schema
from raftlog.backends.sqlite3.tables.references import Reference

FETCH_ROWS: Final = 100  # at a time

_encode = msgspec.msgpack.Encoder().encode


class Proof(NamedTuple):
    """The number and checksum of the changed rows, and the references that dangled just after their row had changed."""

    rows: int
    checksum: int
    dangling: set[Reference]


def run_with_checksum(cursor: sqlite3.Cursor, schema: Schema, step: Replay, keys: Sequence[ForeignKey] = ()) -> Proof:
    """Run the statement, and collect the references of the foreign `keys` that it leaves dangling.

    For a DELETE, `keys` refer to the statement's table. For an INSERT or UPDATE, they are that table's own.
    """
    if step.selection is not None:
        return _run_with_checksum_by_keys(cursor, schema, step, step.selection)
    returned = _checksum_expressions(schema, step)
    width = len(returned)
    # Each foreign key adds a slice to the returned rows: a flag for whether the reference dangles, then the key's
    # values.
    slices: list[tuple[ForeignKey, slice]] = []
    for key in keys:
        expressions = _reference_expressions(step.table, key, is_delete=step.operation == DELETE)
        slices.append((key, slice(len(returned), len(returned) + len(expressions))))
        returned += expressions
    listed = ", ".join(f"{value} AS c{number}" for number, value in enumerate(returned))
    cursor.execute(f"{step.sql} RETURNING {listed}", step.parameters)

    count, checksum = 0, 0
    dangling: set[Reference] = set()
    while rows := cursor.fetchmany(FETCH_ROWS):
        count += len(rows)
        values = [row[:width] for row in rows] if keys else rows
        checksum += sum(map(crc32, map(_encode, values)))
        for key, part in slices:
            for row in rows:
                if row[part.start]:
                    dangling.add((key, row[part][1:]))
    return Proof(count, checksum, dangling)


def _checksum_expressions(schema: Schema, step: Replay) -> list[str]:
    """Return the step's columns as expressions, to which Django's converters don't apply."""
    columns, declared = schema.table(step.table).columns, schema.declared_types(step.table)
    expressions = []
    for name in (columns[position] for position in step.columns):
        if affinity(declared[name]) == "REAL":
            # RETURNING gives a whole number as an integer in SQLite 3.40, but as a float in 3.55.
            expressions.append(f"{quoted(name)} * 1.0")
        else:
            expressions.append(f"+{quoted(name)}")
    return expressions


def _run_with_checksum_by_keys(cursor: sqlite3.Cursor, schema: Schema, step: Replay, selection: Selection) -> Proof:
    key = quoted(schema.table(step.table).first_key_column)
    # A plain sum would not tell the keys 1 and 4 from 2 and 3. The moduli are primes below 2**31, so nothing overflows.
    scattered = f"({key} % 2147483647 * 1327217885 % 2147483647)"
    total = f"coalesce(sum({scattered} * {scattered} % 2147483629), 0)"
    query = f"SELECT {total} FROM {quoted(step.table)} {selection.where}"
    [(checksum,)] = cursor.execute(query, step.parameters[selection.first_parameter :]).fetchall()
    cursor.execute(step.sql, step.parameters)
    [(count,)] = cursor.execute("SELECT changes()").fetchall()
    return Proof(count, checksum, set())


def _reference_expressions(table: str, key: ForeignKey, *, is_delete: bool) -> list[str]:
    """Return expressions for whether a changed row's reference dangles, and then for its values."""
    if is_delete:  # the row was a parent
        own_columns, other_table, other_columns = key.parent_columns, key.table, key.columns
    else:
        own_columns, other_table, other_columns = key.columns, key.parent, key.parent_columns
    values = [f"+{quoted(table)}.{quoted(column)}" for column in own_columns]
    matches = [f"raftlog_other.{quoted(name)} = {value}" for name, value in zip(other_columns, values, strict=True)]
    has_match = f"EXISTS (SELECT 1 FROM main.{quoted(other_table)} raftlog_other WHERE {' AND '.join(matches)})"
    dangles = has_match if is_delete else f"{values[0]} IS NOT NULL AND NOT {has_match}"
    return [dangles, *values]
