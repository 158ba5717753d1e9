"""Untried rows on SQLite (backends/fast_insert.py): the new rows of `create()` and `bulk_create()`.

In a transaction, new rows wait for the commit. Another statement has to see them, so they run before it.

Rule: insert fast path.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

from raftlog.backends.fast_insert import Uncertain, propose_rows
from raftlog.backends.sqlite3.capture import table_schema_of
from raftlog.backends.sqlite3.entry import has_row
from raftlog.backends.sqlite3.keys import TransactionKeys
from raftlog.backends.sqlite3.transaction import Transaction, UniqueValues
from raftlog.state_machine.sqlite.schema import Table, affinity
from raftlog.state_machine.transactions.table_schema import quoted
from raftlog.state_machine.transactions.versions import Recent
from raftlog.state_machine.transactions.write_set import Value

# The checks that Django's own fields bring. They may refuse a row, but they raise no other error.
_FIELD_CHECKS: Final = re.compile(r'CHECK \(("\w+" >= 0|\(JSON_VALID\("\w+"\) OR "\w+" IS NULL\))\)')
# ON CONFLICT lets an INSERT pass without its row, or removes another row. Any other CHECK may raise an error.
_UNCERTAIN: Final = re.compile(r"\b(ON\s+CONFLICT|CHECK)\b", re.IGNORECASE)
# These words refuse a row for its own values, as NOT NULL does.
_REFUSES: Final = re.compile(r"\b(CHECK|STRICT)\b", re.IGNORECASE)
_DIGITS: Final = 15  # of a decimal number that a float holds exactly
_MAX_KEY: Final = 2**63 - 1


def stored(value: Any, affinity: str) -> Value:
    """The value that a column keeps if `value` is a parameter of an INSERT. Raises Uncertain."""
    if type(value) is Decimal:
        value = str(value)  # as Django's adapter for sqlite3
    kind = type(value)
    if value is None or kind is bytes:
        return value  # type: ignore[no-any-return]
    if kind is str:
        return value if affinity in ("TEXT", "BLOB") else _as_number(value, affinity)
    if kind is bool or kind is int:
        if affinity in ("INTEGER", "NUMERIC") and -(2**63) <= value < 2**63:
            return int(value)
    elif kind is float and affinity == "REAL" and math.isfinite(value) and str(value) != "-0.0":
        return value  # type: ignore[no-any-return]
    elif kind is memoryview:
        return bytes(value)
    raise Uncertain


def _as_number(text: str, affinity: str) -> Value:
    """Text in a column for numbers: SQLite keeps a date as it is, and makes a number of a decimal."""
    try:
        number = float(text)
    except ValueError:
        return text
    if affinity != "NUMERIC" or not re.fullmatch(r"-?\d+(\.\d+)?", text, re.ASCII) or len(text) > _DIGITS:
        raise Uncertain
    return int(number) if number.is_integer() else number


class KnownTable(NamedTuple):
    """A table whose new rows SQLite stores as they are given."""

    table_schema: Table
    affinities: list[str]
    # Columns that no two rows may have alike, group by group, apart from the key.
    unique: list[tuple[str, ...]]
    # Columns that must not be NULL.
    required: set[str]
    # Whether a constraint that raftlog does not read may refuse a row.
    may_refuse: bool


class FastInsert:
    """Takes new rows of one connection without running them first. takes() and add() take its lock."""

    # The positions of the log when _look_at() last looked at the schema. It is set once takes() has returned True.
    _positions: Recent

    def __init__(self, transaction: Transaction, keys: TransactionKeys) -> None:
        self._transaction = transaction
        self._keys = keys
        # The tables at this version of the schema. None: go the ordinary way. Changes: _look_at().
        self._version = -1
        self._tables: dict[str, KnownTable | None] = {}
        # Table -> keys that no row had, at some moment since `_positions` was read. Changes: _look_at(), _is_free().
        self._free: dict[str, range] = {}

    def takes(self, table: str, count: int) -> bool:
        """Whether the next statement may add `count` untried rows, alone or in its transaction."""
        transaction = self._transaction
        if transaction.applies or transaction.log.holds_write_lock or transaction.cluster.has_schema_lock:
            return False
        is_alone = transaction.in_autocommit
        if not is_alone and (not transaction.may_hold(count) or self._tables.get(table, self) is None):
            return False
        if transaction.cluster.is_wanted(can_conflict=not is_alone and bool(transaction.read_set)):
            return False
        if is_alone and not transaction.file.is_same():
            return False
        # Rows that wait have a snapshot, and so the schema stays as it is.
        known = self._tables[table] if transaction.held and table in self._tables else self._look_at(table)
        return known is not None and (is_alone or not known.may_refuse)

    def add(self, table: str, rows: Sequence[dict[str, Any]]) -> list[int] | None:
        """Add rows, after takes(), and return their keys. None: nothing was done, so go the ordinary way.

        `rows`: column -> the parameter that an INSERT would have, for all columns but the automatic key.

        Raises TransactionNotProposed, TransactionOutcomeUnknown.
        """
        transaction = self._transaction
        known, blocks, is_alone = self._tables.get(table), transaction.log.key_blocks, transaction.in_autocommit
        # A field's pre_save() may have used the connection since takes().
        if known is None or blocks is None or not (is_alone or transaction.may_hold(len(rows))):
            return None
        with transaction.internal():
            keys = self._keys.take_or_reserve(blocks, table, len(rows), transaction.key_epoch(table, self._positions))
            unique: set[UniqueValues] = set()
            try:
                images = [self._image(known, key, row, unique) for key, row in zip(keys, rows, strict=True)]
                if is_alone:
                    return (
                        keys if propose_rows(transaction, self._positions.applied, known.table_schema, images) else None
                    )
            except Uncertain:
                return None
            finally:
                if is_alone:
                    self._keys.unused(keys)  # unless the rows have them, or may have them
            transaction.base = self._positions.applied
            transaction.capture.add_rows(known.table_schema, images)
            transaction.held |= unique
            return keys

    def _image(self, known: KnownTable, key: int, row: dict[str, Any], unique: set[UniqueValues]) -> list[Value]:
        """The row as it will be stored. Adds its unique values to those of the rows before it. Raises Uncertain."""
        table_schema = known.table_schema
        own: UniqueValues = (table_schema.name, (table_schema.autoincrement,), (key,))
        if table_schema.autoincrement in row or own in self._transaction.held or not self._is_free(table_schema, key):
            raise Uncertain
        unique.add(own)
        row[table_schema.autoincrement] = key
        if row.keys() != table_schema.positions.keys() or None in map(row.get, known.required):
            raise Uncertain
        image = list(map(stored, map(row.get, table_schema.columns), known.affinities))
        for columns in known.unique:
            own = (table_schema.name, columns, tuple([image[table_schema.positions[column]] for column in columns]))
            if None not in own[2] and self._is_there(own, unique):
                raise Uncertain
            unique.add(own)
        for each in table_schema.foreign_keys:
            values = tuple([image[table_schema.positions[column]] for column in each.columns])
            if None not in values and not self._is_there((each.parent, each.parent_columns, values), unique):
                raise Uncertain
        return image

    def _is_there(self, values: UniqueValues, new: set[UniqueValues]) -> bool:
        return values in new or values in self._transaction.held or has_row(self._transaction._cursor, *values)

    def _is_free(self, table_schema: Table, key: int) -> bool:
        """Raw SQL may have given a reserved key to a row. Keys ascend, so one query serves many rows."""
        if key not in self._free.get(table_schema.name, ()):
            column = quoted(table_schema.autoincrement)
            sql = f"SELECT min({column}) FROM main.{quoted(table_schema.name)} WHERE {column} BETWEEN ? AND ?"
            [(taken,)] = self._transaction._cursor.execute(sql, (key, _MAX_KEY)).fetchall()
            self._free[table_schema.name] = range(key, _MAX_KEY if taken is None else int(taken))
        return key in self._free[table_schema.name]

    def _look_at(self, table: str) -> KnownTable | None:
        """Read the applied index, and the schema where it has changed."""
        transaction = self._transaction
        schema = transaction.capture.schema
        transaction.read_ahead()  # an open result would hide the new rows from the next query
        with transaction.internal():
            if not transaction.foreign_keys_enforced():
                return None
            transaction.open_snapshot()
            if not transaction.tables_exist():
                return None
            # The index is read first. So a change of the schema that is not seen here has a higher one.
            self._positions, self._free = transaction.applier.versions.positions(), {}
            schema.refresh()  # Transaction.pause() notices later changes
            if schema.version != self._version:
                transaction.notice_database()
                self._version, self._tables = schema.version, {}
            if table not in self._tables:
                self._tables[table] = self._read(table)
            return self._tables[table]

    def _read(self, table: str) -> KnownTable | None:
        """None for a table whose rows SQLite may change or drop, or where it is not sure which rows are alike.

        The same holds for a table with an expression. Its error is no verdict, and would stop apply on every host.
        """
        schema = self._transaction.capture.schema
        table_schema = table_schema_of(schema, table)
        definition, unique = schema.definition(table), schema.unique_indexes(table)
        declared, required = schema.declared_types(table), schema.required(table)
        if (
            table_schema is None
            or not table_schema.autoincrement
            or table in schema.triggered
            or schema.has_computed_index(table)
        ):
            return None
        if _UNCERTAIN.search(_FIELD_CHECKS.sub("", definition)) or not all(is_exact for _, is_exact in unique):
            return None
        if declared.keys() != table_schema.positions.keys():  # it has a generated column
            return None
        affinities = [affinity(declared[name]) for name in table_schema.columns]
        return KnownTable(
            table_schema, affinities, [each for each, _ in unique], required, bool(_REFUSES.search(definition))
        )
