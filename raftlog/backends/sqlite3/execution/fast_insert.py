"""Fast path for a simple INSERT in autocommit mode, as `create()` generates it (rule: insert fast path).

Normally a write runs locally, the row changes are captured, and the write is rolled back before the changes are
replicated. When the stored values can be predicted, this module skips the local run and proposes the rows directly.
They get their keys when the entry is applied, so concurrent inserts are in order without a lock. Otherwise, or if the
log refuses a row, the statement runs as usual, so that any error is raised where Django expects the error.

The compiler announces the statement (overrides.py), which then passes through Django's cursor like any other. Query
logging and execute wrappers therefore see the statement. If a wrapper changes the SQL, the statement runs as usual.
"""

import math
import re
from collections.abc import Sequence
from decimal import Decimal
from itertools import batched
from typing import Any, Final, NamedTuple, cast

from raftlog.apply.transactions.fragments import FRAGMENT_BYTES
from raftlog.apply.transactions.results import ApplyStatus
from raftlog.apply.transactions.write_set import FAST_PATH, FORMAT, Inserts, Value, WriteSet, encode_write_set
from raftlog.backends.sqlite3.execution.autocommit import has_large_values
from raftlog.backends.sqlite3.schema.columns import affinity, is_integer
from raftlog.backends.sqlite3.schema.table_schema import SQLiteTable
from raftlog.backends.sqlite3.sql.statements import Parameters
from raftlog.backends.sqlite3.tables.references import has_row
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.client.actor import current_actor

# The CHECK constraints of Django's own fields. They can reject a row, but cannot raise any other error.
_FIELD_CHECKS: Final = re.compile(r'CHECK \(("\w+" >= 0|\(JSON_VALID\("\w+"\) OR "\w+" IS NULL\))\)')
# ON CONFLICT lets an INSERT skip its row or remove another one. Any other CHECK could raise an arbitrary error.
_UNPREDICTABLE: Final = re.compile(r"\b(ON\s+CONFLICT|CHECK)\b", re.IGNORECASE)
_DIGITS: Final = 15  # decimal digits that a float represents exactly


class Unpredictable(Exception):
    """SQLite may reject the row, or store a different value from the one given."""


class PlainInsert(NamedTuple):
    """An INSERT whose parameters are exactly the values of `columns`, row by row."""

    sql: str
    table: str
    columns: list[str]
    row_count: int


def stored_value(value: Any, affinity: str) -> Value:
    """Return the value that a column stores when `value` is a parameter of an INSERT. Raises Unpredictable."""
    if type(value) is Decimal:
        value = str(value)  # like Django's sqlite3 adapter
    kind = type(value)
    if value is None or kind is bytes:
        return value  # type: ignore[no-any-return]
    if kind is str:
        return value if affinity in ("TEXT", "BLOB") else _as_number(value, affinity)
    if kind is bool or kind is int:
        if affinity in ("INTEGER", "NUMERIC") and is_integer(value):
            return int(value)
    elif kind is float and affinity == "REAL" and math.isfinite(value) and str(value) != "-0.0":
        return value  # type: ignore[no-any-return]
    elif kind is memoryview:
        return bytes(value)
    raise Unpredictable


def _as_number(text: str, affinity: str) -> Value:
    """Return the value that a numeric column stores for this text. Raises Unpredictable.

    SQLite stores text such as a date unchanged, but converts a decimal to a number.
    """
    try:
        number = float(text)
    except ValueError:
        return text
    if affinity != "NUMERIC" or not re.fullmatch(r"-?\d+(\.\d+)?", text, re.ASCII) or len(text) > _DIGITS:
        raise Unpredictable
    return int(number) if number.is_integer() else number


class PredictableTable(NamedTuple):
    """A table in which SQLite stores new rows exactly as given."""

    table_schema: SQLiteTable
    affinities: list[str]
    # The columns of each unique index, other than the primary key.
    unique: list[tuple[str, ...]]
    # Columns that must not be NULL.
    required: set[str]


class FastInsert:
    """Adds rows for one connection without running their INSERT. Callers of add() hold the connection's lock."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self.announced: PlainInsert | None = None  # set by the compiler while it executes the statement
        # The tables at this schema version. A value of None means that the table cannot use the fast path.
        self._version = -1
        self._tables: dict[str, PredictableTable | None] = {}

    def announce(self, sql: str, table: str, columns: list[str], row_count: int) -> None:
        """Note the statement that the compiler is about to execute."""
        self.announced = PlainInsert(sql, table, columns, row_count)

    def add(self, sql: str, parameters: Parameters) -> list[int] | None:
        """Add the rows of the announced statement and return their keys, or None if the statement must run as usual.

        Raises DatabaseLocked, TransactionNotProposed or TransactionOutcomeUnknown.
        """
        insert, transaction = self.announced, self._transaction
        if insert is None or sql != insert.sql or len(parameters) != insert.row_count * len(insert.columns):
            return None
        self.announced = None
        parameters = cast("Sequence[Any]", parameters)  # the compiler's statement has positional parameters
        if not self._may_skip_run(parameters):
            return None
        with transaction.internal():
            # Read the index first, so that any schema change that is missed here has a higher index.
            base = transaction.applier.applied_index
            table = self._table(insert.table)
            if table is None:
                return None
            rows = batched(parameters, len(insert.columns))
            try:
                images = [self._image(table, dict(zip(insert.columns, row, strict=True))) for row in rows]
            except Unpredictable:
                return None
        return self._propose(base, table.table_schema, images)

    def _may_skip_run(self, parameters: Sequence[Any]) -> bool:
        """Return whether the statement may be proposed without running it, and if so prepare the connection."""
        transaction = self._transaction
        if not (transaction.cluster_lock.is_optimistic and transaction.in_autocommit):
            return False
        if has_large_values(parameters) or transaction.connection.must_run_statements:
            return False
        transaction.read_ahead()  # an open result would hide the changes from the next query
        with transaction.internal():
            database = transaction.database
            is_usual = database.pragma("foreign_keys") and not database.pragma("query_only")
            return bool(is_usual and transaction.file.is_same() and database.tables_exist())

    def _propose(self, base: int, table: SQLiteTable, images: list[list[Any]]) -> list[int] | None:
        """Propose the rows as an entry of their own. Return their keys, or None unless the entry was applied."""
        transaction = self._transaction
        tables = [(table.name, table.digest)]
        write_set = WriteSet(FORMAT, base, FAST_PATH, tables, [Inserts(0, images)], read_tables=[], read_rows=[])
        write_set.actor = current_actor()
        body = encode_write_set(write_set)
        if len(body) > min(transaction.max_bytes, FRAGMENT_BYTES):
            return None
        try:
            result = transaction.apply_result_of(write_set, body)
        finally:
            transaction.cluster_lock.release()  # apply_result_of() takes the lock if the leader has refused the entry
        if result.kind is not ApplyStatus.APPLIED:
            return None
        return list(range(result.first_key, result.first_key + len(images)))

    def _image(self, table: PredictableTable, row: dict[str, Any]) -> list[Any]:
        """Return the row as SQLite would store it, without a key. Raises Unpredictable."""
        table_schema, cursor = table.table_schema, self._transaction.cursor
        positions = table_schema.positions
        lacks_only_key = positions.keys() ^ row.keys() == {table_schema.autoincrement}
        if not lacks_only_key or None in map(row.get, table.required):
            raise Unpredictable
        image = list(map(stored_value, map(row.get, table_schema.columns), table.affinities))
        for columns in table.unique:
            values = tuple([image[positions[column]] for column in columns])
            if None not in values and has_row(cursor, table_schema.name, columns, values):
                raise Unpredictable
        for key in table_schema.foreign_keys:
            values = tuple([image[positions[column]] for column in key.columns])
            if None not in values and not has_row(cursor, key.parent, key.parent_columns, values):
                raise Unpredictable
        return image

    def _table(self, table: str) -> PredictableTable | None:
        schema = self._transaction.capture.schema
        schema.refresh()
        if schema.version != self._version:
            self._version = schema.version
            self._tables = {}
        if table not in self._tables:
            self._tables[table] = self._describe(table)
        return self._tables[table]

    def _describe(self, table: str) -> PredictableTable | None:
        """Describe the table, or return None if its stored rows or the equality of its values cannot be predicted.

        Tables with expressions are excluded too, because an error in an expression would stop apply on every host.
        """
        schema = self._transaction.capture.schema
        table_schema = schema.find(table)
        definition, indexes = schema.definition(table), schema.indexes(table)
        declared, required = schema.declared_types(table), schema.not_null_columns(table)
        if (
            table_schema is None
            or not table_schema.autoincrement
            or table in schema.triggered
            or any(index.is_computed or (index.is_unique and not index.is_plain) for index in indexes)
        ):
            return None
        if _UNPREDICTABLE.search(_FIELD_CHECKS.sub("", definition)):
            return None
        if declared.keys() != table_schema.positions.keys():  # the table has a generated column
            return None
        affinities = [affinity(declared[name]) for name in table_schema.columns]
        required = required - {table_schema.autoincrement}
        return PredictableTable(
            table_schema, affinities, [index.columns for index in indexes if index.is_unique], required
        )
