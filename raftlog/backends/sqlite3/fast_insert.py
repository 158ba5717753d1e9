"""Fast path for simple INSERTs, which `create()` and `bulk_create()` generate (rule: insert fast path).

Normally a write runs locally, its row changes are captured, and it is rolled back before the changes are replicated.
When the stored values can be predicted, this module skips the local run and proposes the rows directly. Otherwise, or
if the log refuses a row, the statement runs as usual, so that any error is raised where Django expects it. Inside a
transaction, the rows are held until the commit, or until another statement needs to see them.

The compiler announces the statement (overrides.py), which then passes through Django's cursor like any other. Query
logging and execute wrappers therefore see it. If a wrapper changes the SQL, the statement runs as usual.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

from raftlog.backends.sqlite3.capture import table_schema_of
from raftlog.backends.sqlite3.entry import has_row
from raftlog.backends.sqlite3.keys import TransactionKeys
from raftlog.backends.sqlite3.transaction import Transaction, UniqueValues
from raftlog.backends.transaction import State
from raftlog.state_machine.sqlite.schema import Table, affinity
from raftlog.state_machine.transactions.certify import ApplyStatus
from raftlog.state_machine.transactions.table_schema import quoted
from raftlog.state_machine.transactions.versions import Recent
from raftlog.state_machine.transactions.write_set import FAST_INSERT, FORMAT, Inserts, Value, WriteSet, encode_write_set

# The CHECK constraints of Django's own fields. They can reject a row, but cannot raise any other error.
_FIELD_CHECKS: Final = re.compile(r'CHECK \(("\w+" >= 0|\(JSON_VALID\("\w+"\) OR "\w+" IS NULL\))\)')
# ON CONFLICT lets an INSERT skip its row or remove another one. Any other CHECK could raise an arbitrary error.
_UNCERTAIN: Final = re.compile(r"\b(ON\s+CONFLICT|CHECK)\b", re.IGNORECASE)
# Like NOT NULL, these can reject a row because of its own values.
_REFUSES: Final = re.compile(r"\b(CHECK|STRICT)\b", re.IGNORECASE)
_DIGITS: Final = 15  # decimal digits that a float represents exactly
_MAX_KEY: Final = 2**63 - 1


class Uncertain(Exception):
    """SQLite may reject the row, or store a different value from the one given."""


class PlainInsert(NamedTuple):
    """An INSERT whose parameters are exactly the values of `columns`, row by row, with reserved keys."""

    sql: str
    table: str
    columns: list[str]
    row_count: int


def stored(value: Any, affinity: str) -> Value:
    """Return the value that a column stores when `value` is a parameter of an INSERT. Raises Uncertain."""
    if type(value) is Decimal:
        value = str(value)  # like Django's sqlite3 adapter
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
    """In a numeric column, SQLite stores text such as a date unchanged, but converts a decimal to a number."""
    try:
        number = float(text)
    except ValueError:
        return text
    if affinity != "NUMERIC" or not re.fullmatch(r"-?\d+(\.\d+)?", text, re.ASCII) or len(text) > _DIGITS:
        raise Uncertain
    return int(number) if number.is_integer() else number


class KnownTable(NamedTuple):
    """A table in which SQLite stores new rows exactly as given."""

    table_schema: Table
    affinities: list[str]
    # The columns of each unique index, other than the primary key.
    unique: list[tuple[str, ...]]
    # Columns that must not be NULL.
    required: set[str]
    # Whether a constraint that raftlog does not evaluate could reject a row.
    may_refuse: bool


class FastInsert:
    """Adds rows for one connection without running their INSERT. take_keys() and add() take the connection's lock."""

    # The log positions as of the last _load(), which take_keys() calls before it accepts a table.
    _positions: Recent

    def __init__(self, transaction: Transaction, keys: TransactionKeys) -> None:
        self._transaction = transaction
        self._keys = keys
        self.announced: PlainInsert | None = None  # set by the compiler while it executes the statement
        # The tables at this schema version. A value of None means that the table cannot use the fast path.
        self._version = -1
        self._tables: dict[str, KnownTable | None] = {}
        # Table -> a range of keys that were unused at some point after `_positions` was read.
        self._free: dict[str, range] = {}

    def take_keys(self, table: str, count: int) -> list[int] | None:
        """Return keys for `count` new rows, or None if the rows cannot take the fast path."""
        transaction, blocks = self._transaction, self._transaction.log.key_blocks
        with transaction.lock:
            if blocks is None or not self._accepts(table, count):
                return None
            return self._keys.take_or_reserve(
                blocks, table, count, transaction.database.key_epoch(table, self._positions)
            )

    def _accepts(self, table: str, count: int) -> bool:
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
        # Held rows imply an open snapshot, so the schema cannot have changed.
        known = self._tables[table] if transaction.held and table in self._tables else self._load(table)
        return known is not None and (is_alone or not known.may_refuse)

    def add(self, sql: str, parameters: Sequence[Any]) -> list[int] | None:
        """Add the rows of the announced statement and return their keys, or None if it must run as usual.

        Raises TransactionNotProposed or TransactionOutcomeUnknown.
        """
        insert, transaction = self.announced, self._transaction
        if insert is None or sql != insert.sql or len(parameters) != insert.row_count * len(insert.columns):
            return None
        self.announced = None
        known, is_alone = self._tables.get(insert.table), transaction.in_autocommit
        # A field's pre_save() or an execute wrapper may have used the connection since take_keys().
        can_hold = transaction.state is State.OPEN and transaction.may_hold(insert.row_count)
        if known is None or not (is_alone or can_hold):
            return None
        table_schema, width = known.table_schema, len(insert.columns)
        rows = (parameters[start : start + width] for start in range(0, len(parameters), width))
        unique: set[UniqueValues] = set()
        with transaction.internal():
            try:
                images = [self._image(known, dict(zip(insert.columns, row, strict=True)), unique) for row in rows]
            except Uncertain:
                return None
            if not is_alone:
                transaction.base = self._positions.applied
                transaction.capture.add_rows(table_schema, images)
                transaction.held |= unique
            elif not self._propose(table_schema, images):
                return None
        return [image[table_schema.positions[table_schema.autoincrement]] for image in images]

    def _propose(self, table_schema: Table, images: list[list[Any]]) -> bool:
        """Propose the rows as an entry of their own. Returns whether it was applied."""
        transaction, tables = self._transaction, [(table_schema.name, table_schema.digest)]
        write_set = WriteSet(FORMAT, self._positions.applied, FAST_INSERT, tables, [Inserts(0, images)], [], [])
        body = encode_write_set(write_set)
        if len(body) > transaction.max_bytes:
            return False
        apply_result = transaction.apply_result_of(write_set, body)
        if apply_result.kind is ApplyStatus.UNIQUE_CONFLICT:
            self._keys.collided()
        return apply_result.kind is ApplyStatus.APPLIED

    def _image(self, known: KnownTable, row: dict[str, Any], unique: set[UniqueValues]) -> list[Any]:
        """Return the row as SQLite would store it, and add its unique values to `unique`. Raises Uncertain."""
        table_schema = known.table_schema
        if row.keys() != table_schema.positions.keys() or None in map(row.get, known.required):
            raise Uncertain
        image = list(map(stored, map(row.get, table_schema.columns), known.affinities))
        key = row[table_schema.autoincrement]
        own: UniqueValues = (table_schema.name, (table_schema.autoincrement,), (key,))
        if type(key) is not int or own in unique or own in self._transaction.held:
            raise Uncertain
        if not self._is_free(table_schema, key):
            raise Uncertain
        unique.add(own)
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
        return values in new or values in self._transaction.held or has_row(self._transaction.cursor, *values)

    def _is_free(self, table_schema: Table, key: int) -> bool:
        """Check that raw SQL has not used a reserved key. Keys ascend, so one query covers many rows."""
        if key not in self._free.get(table_schema.name, ()):
            column = quoted(table_schema.autoincrement)
            sql = f"SELECT min({column}) FROM main.{quoted(table_schema.name)} WHERE {column} BETWEEN ? AND ?"
            [(taken,)] = self._transaction.cursor.execute(sql, (key, _MAX_KEY)).fetchall()
            self._free[table_schema.name] = range(key, _MAX_KEY if taken is None else int(taken))
        return key in self._free[table_schema.name]

    def _load(self, table: str) -> KnownTable | None:
        """Read the applied index, and reload the schema if it has changed."""
        transaction = self._transaction
        schema = transaction.capture.schema
        transaction.read_ahead()  # an open result would hide the new rows from the next query
        with transaction.internal():
            if not transaction.database.foreign_keys_enforced():
                return None
            transaction.open_snapshot()
            if not transaction.database.tables_exist():
                return None
            # Read the index first, so that any schema change that is missed here has a higher index.
            self._positions, self._free = transaction.applier.versions.positions(), {}
            schema.refresh()  # Transaction.pause() notices later changes
            if schema.version != self._version:
                transaction.database.notice_cluster()
                self._version, self._tables = schema.version, {}
            if table not in self._tables:
                self._tables[table] = self._read(table)
            return self._tables[table]

    def _read(self, table: str) -> KnownTable | None:
        """Describe the table, or return None if its stored rows or the equality of its values cannot be predicted.

        Tables with expressions are excluded too, because an error in an expression would stop apply on every host.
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
