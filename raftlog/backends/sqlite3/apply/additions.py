"""Evaluates an Addition step on the rows that the database has now (rule: additions)."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from raftlog.apply.transactions.results import ApplyStatus, Refused
from raftlog.apply.transactions.write_set import Addition, is_same
from raftlog.backends.sqlite3.schema.columns import is_integer
from raftlog.backends.sqlite3.schema.table_schema import SQLiteTable


class RowUpdate(NamedTuple):
    old_image: tuple[Any, ...]
    changed: list[int]  # the positions of the columns that get a different value
    values: list[Any]  # the new values of those columns


def evaluate_addition(cursor: sqlite3.Cursor, table_schema: SQLiteTable, step: Addition) -> Iterator[RowUpdate]:
    """Yield the update for each row that an addition matches, without writing it. Raises Refused."""
    positions = table_schema.positions
    for old in _matching_rows(cursor, table_schema, step):
        new = {positions[column]: value for column, value in step.assigned.items()}
        for column, amount in step.added.items():
            value = old[positions[column]]
            if type(value) is not int or not is_integer(value + amount):
                raise Refused(ApplyStatus.CONFLICT, f"an addition to {step.table}.{column} no longer gives an integer")
            new[positions[column]] = value + amount
        changed = sorted(position for position, value in new.items() if not is_same(old[position], value))
        yield RowUpdate(old, changed, [new[position] for position in changed])


def _matching_rows(cursor: sqlite3.Cursor, table_schema: SQLiteTable, step: Addition) -> list[tuple[Any, ...]]:
    where = f"WHERE {step.where}" if step.where else ""
    sql = f"{table_schema.select()} {where} LIMIT {step.count + 1}"
    if step.count > 1:  # the order must not depend on the query plan
        key = ", ".join(f"c{position}" for position in table_schema.key)
        sql = f"SELECT * FROM ({sql}) ORDER BY {key}"
    rows = cursor.execute(sql, step.parameters).fetchall()
    if len(rows) != step.count:
        comparison = "fewer" if len(rows) < step.count else "more"
        raise Refused(ApplyStatus.CONFLICT, f"an addition to table {step.table} matches {comparison} rows now")
    return rows


@contextmanager
def constraints_as_conflicts(step: Addition) -> Iterator[None]:
    """Report a constraint that an addition violates as a conflict, because it held on the origin.

    The retry then raises the IntegrityError at the statement, where the application expects it.
    """
    try:
        yield
    except sqlite3.IntegrityError as error:
        raise Refused(ApplyStatus.CONFLICT, f"an addition to table {step.table} is no longer valid: {error}") from None
