"""Untried rows on PostgreSQL (backends/fast_insert.py): the new rows of `create()` and `bulk_create()`.

An image is the text that PostgreSQL prints for each value. This module writes that text for the common types of
columns. Only a plain table qualifies, since an error of an expression or of an index is no verdict.
In a transaction, the rows wait: see held.py.

The connection's thread runs this, with no lock. Rule: insert fast path.
"""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import chain
from typing import Any, Final, NamedTuple
from uuid import UUID

from psycopg import RawCursor
from psycopg.errors import DeadlockDetected, ProgrammingError, QueryCanceled
from psycopg.rows import tuple_row
from psycopg.types.numeric import Int2, Int4, Int8

from raftlog.backends.fast_insert import Uncertain, propose_rows
from raftlog.backends.postgresql.held import Held, Values
from raftlog.backends.postgresql.keys import TransactionKeys
from raftlog.backends.postgresql.table_schema import Table
from raftlog.backends.postgresql.transaction import Transaction
from raftlog.backends.transaction import State
from raftlog.state_machine.transactions.table_schema import quoted

# PostgreSQL refuses an entry of an index above 2,704 bytes. A column counts as 16 bytes more than its text.
MAX_ROW_BYTES: Final = 2_000
MAX_HELD: Final = 1_000  # rows of one statement, or that wait
_BITS: Final = {"int2": 15, "int4": 31, "int8": 63}
_TYPES: Final = {*_BITS, "bool", "text", "varchar", "uuid", "date", "timestamptz", "numeric"}
# The CHECK that Django gives to a column for positive numbers.
_POSITIVE: Final = "format('CHECK ((%%I >= 0))', a.attname)"
_COLUMNS: Final = f"""
SELECT a.attname, CASE WHEN t.typnamespace = 'pg_catalog'::regnamespace THEN t.typname END, a.atttypmod, a.attnotnull,
    {_POSITIVE} IN (SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = a.attrelid)
FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
WHERE a.attrelid = to_regclass(%s) AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum"""
# Gives a row if no index and no CHECK of the table computes anything, and if only equal texts are equal values.
# A column that is GENERATED ALWAYS refuses a value in the application's INSERT, but not in that of apply.
_PLAIN: Final = f"""
SELECT FROM pg_class c WHERE c.oid = to_regclass(%s) AND c.relpersistence = 'p' AND NOT c.relispartition
AND current_setting('server_encoding') = 'UTF8' AND NOT EXISTS (
    SELECT FROM pg_index i WHERE i.indrelid = c.oid AND (i.indisexclusion OR i.indexprs IS NOT NULL
    OR pg_get_indexdef(i.indexrelid) ~ ' (USING (?!btree )|WHERE |COLLATE |NULLS NOT DISTINCT)'))
AND NOT EXISTS (
    SELECT FROM pg_attribute a LEFT JOIN pg_collation k ON k.oid = a.attcollation
    WHERE a.attrelid = c.oid AND NOT a.attisdropped AND (a.attidentity = 'a' OR NOT k.collisdeterministic))
AND NOT EXISTS (
    SELECT FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype = 'c'
    AND pg_get_constraintdef(k.oid) NOT IN (SELECT {_POSITIVE} FROM pg_attribute a WHERE a.attrelid = c.oid))"""
_UNIQUE: Final = """
SELECT array_agg(a.attname::text) FROM pg_index i
JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey[0:i.indnkeyatts - 1])
WHERE i.indrelid = to_regclass(%s) AND i.indisunique GROUP BY i.indexrelid"""
# The session's search_path may lead to another table of the same name.
_MAY_INSERT: Final = "to_regclass($1) = to_regclass($2) AND has_table_privilege($2, 'INSERT')"


class Column(NamedTuple):
    """One row of _COLUMNS."""

    name: str
    type_name: str | None  # None: no type of PostgreSQL's own
    modifier: int  # atttypmod: the length, or digits and decimal places. -1: none
    is_required: bool
    is_positive: bool


def stored(value: Any, column: Column) -> str | None:
    """The text of the value that `column` keeps if `value` is a parameter of an INSERT. Raises Uncertain."""
    kind, name = type(value), column.type_name
    if value is None and not column.is_required:
        return None
    if kind in (int, Int2, Int4, Int8) and name in _BITS:
        bits = min(_BITS[name], _BITS.get(kind.__name__.lower(), 63))
        if (0 if column.is_positive else -(1 << bits)) <= value < 1 << bits:
            return str(int(value))
    elif kind is str and name in ("text", "varchar"):
        if "\0" not in value and (column.modifier < 0 or len(value) <= column.modifier - 4):
            return value  # type: ignore[no-any-return]
    elif kind is bool and name == "bool":
        return "t" if value else "f"
    elif (kind, name) in ((UUID, "uuid"), (date, "date")):
        return str(value)
    elif kind is datetime and name == "timestamptz" and column.modifier < 0:
        return _moment(value)
    elif kind is Decimal and name == "numeric" and not column.is_positive:
        return _decimal(value, *divmod(column.modifier - 4, 1 << 16))
    raise Uncertain


def _moment(value: datetime) -> str:
    offset = value.utcoffset()
    if offset is None or offset.microseconds or abs(offset) > timedelta(hours=15) or not 1 < value.year < 9999:
        raise Uncertain
    text = value.astimezone(UTC).replace(tzinfo=None).isoformat(" ", "microseconds")
    return f"{text.rstrip('0').removesuffix('.')}+00"


def _decimal(value: Decimal, digits: int, places: int) -> str:
    """A number that PostgreSQL need not round."""
    exponent = value.as_tuple().exponent
    if isinstance(exponent, str) or not 0 <= places <= digits or -exponent > places:
        raise Uncertain
    if value.adjusted() >= digits - places:
        raise Uncertain
    return f"{value or value.copy_abs():.{places}f}"


class KnownTable(NamedTuple):
    """A plain table."""

    columns: list[Column]
    # Columns that no two rows may have alike, group by group.
    unique: list[tuple[str, ...]]


# Shape -> its table. None: it is not plain. Any thread adds to it, in _read(). A change of the schema makes new shapes.
_known: weakref.WeakKeyDictionary[Table, KnownTable | None] = weakref.WeakKeyDictionary()


class FastInsert:
    """Takes new rows of one connection without running them first."""

    def __init__(self, transaction: Transaction, keys: TransactionKeys) -> None:
        self._transaction = transaction
        self._keys = keys
        self._cursor = transaction.applier.cursor
        self._raw = RawCursor(transaction.connection, row_factory=tuple_row)

    def takes(self, table: str, count: int) -> bool:
        """Whether the next statement may add `count` untried rows, alone or in its transaction."""
        transaction = self._transaction
        if not self._may_hold(count) or transaction.cluster.is_wanted(can_conflict=False):
            return False
        with transaction.request():
            # Without a snapshot, a shape is read only just after a look. Else it may be of a much newer schema.
            is_known = transaction.held and any(table_schema.name == table for table_schema in transaction.held.free)
            table_schema = transaction.schema.find(table) if is_known or transaction.look() else None
            if table_schema is not None and table_schema not in _known:
                _known[table_schema] = self._read(table_schema)
        return table_schema is not None and _known[table_schema] is not None

    def _may_hold(self, count: int) -> bool:
        transaction = self._transaction
        if transaction.state not in (State.IDLE, State.BEGUN) or transaction.applies or transaction.cluster.is_settled:
            return False
        return count + (transaction.held.count if transaction.held else 0) <= MAX_HELD

    def add(self, table: str, rows: Sequence[dict[str, Any]]) -> list[int] | None:
        """See the method of SQLite's FastInsert."""
        transaction = self._transaction
        # A field's pre_save() may have used the connection since takes(). Then base and shapes are newer, both.
        if not self._may_hold(len(rows)):
            return None
        with transaction.request():
            held, table_schema = (
                transaction.held or Held(transaction.base, transaction.metadata_oid),
                transaction.schema.find(table),
            )
            known, blocks = _known.get(table_schema) if table_schema else None, transaction.log.key_blocks
            if table_schema is None or known is None or blocks is None or table_schema.autoincrement in rows[0]:
                return None
            if not (keys := self._keys.take_or_reserve(blocks, table, len(rows))):
                return None
            try:
                images = [
                    _image(known, {**row, table_schema.autoincrement: key}) for key, row in zip(keys, rows, strict=True)
                ]
                self._check(held, table_schema, known, images, keys)
                if transaction.in_autocommit:
                    return keys if propose_rows(transaction, held.base, table_schema, images) else None
                held.add(table_schema, images)
                transaction.held, transaction.state = held, State.BEGUN
                return keys
            except Uncertain:
                return None
            except (UnicodeEncodeError, ProgrammingError, QueryCanceled, DeadlockDetected):
                return None  # the ordinary way raises it, or does without, or tries again
            finally:
                if not transaction.held:
                    self._keys.unused(keys)  # unless the rows have them, or may have them

    def _check(
        self, held: Held, table_schema: Table, known: KnownTable, images: list[list[Any]], keys: list[int]
    ) -> None:
        """Raise Uncertain unless an INSERT of these rows would pass now. At most one query asks for all rows."""
        new: set[Values] = set()
        conditions = [_MAY_INSERT]
        parameters: list[Any] = [quoted(table_schema.name), table_schema.sql_name, keys[0]]

        def values(columns: Sequence[str]) -> list[tuple[Any, ...]]:
            found = (tuple([image[table_schema.positions[name]] for name in columns]) for image in images)
            return [each for each in found if None not in each]

        def count(table: str, columns: Sequence[str], own: Sequence[str], given: list[tuple[Any, ...]]) -> str:
            casts = [table_schema.types[table_schema.positions[name]] for name in own]
            arrays = [f"${at}::{cast}[]" for at, cast in enumerate(casts, len(parameters) + 1)]
            parameters.extend(map(list, zip(*given, strict=True)))
            among = f"= ANY ({arrays[0]})" if len(arrays) == 1 else f"IN (SELECT * FROM unnest({', '.join(arrays)}))"
            return f"(SELECT count(*) FROM ONLY {table} WHERE ({', '.join(map(quoted, columns))}) {among})"

        for columns in known.unique:
            given = values(columns)
            own = {(table_schema.name, columns, each) for each in given}
            if len(own) < len(given) or not own.isdisjoint(held.taken):
                raise Uncertain
            new |= own
            if given and columns != (table_schema.autoincrement,):
                conditions.append(f"{count(table_schema.sql_name, columns, columns, given)} = 0")
        for key in table_schema.foreign_keys:
            parents = {(key.parent, key.parent_columns, each) for each in values(key.columns)} - new - held.taken
            if parents:
                parent, given = self._transaction.schema.sql_name(key.parent), [each for _, _, each in parents]
                conditions.append(f"{count(parent, key.parent_columns, key.columns, given)} = {len(given)}")
            new |= parents
        free = held.free.get(table_schema, range(0))
        if len(conditions) > 1 or keys[0] not in free or keys[-1] not in free:
            own_key = quoted(table_schema.autoincrement)  # raw SQL may have given a reserved key to a row
            sql = f"SELECT {' AND '.join(conditions)}, min({own_key}) FROM ONLY {table_schema.sql_name} WHERE {own_key} >= $3"
            ((is_allowed, taken),) = self._raw.execute(sql, parameters).fetchall()
            free = range(keys[0], taken or 1 << 63)
            if not is_allowed or keys[-1] not in free:
                raise Uncertain
        held.free[table_schema] = free
        held.taken |= new

    def _read(self, table_schema: Table) -> KnownTable | None:
        def rows(sql: str) -> list[Any]:
            return self._cursor.execute(sql, [table_schema.sql_name]).fetchall()

        columns, unique = [Column(*row) for row in rows(_COLUMNS)], [tuple(names) for (names,) in rows(_UNIQUE)]
        if table_schema.is_opaque or not rows(_PLAIN) or any(column.type_name not in _TYPES for column in columns):
            return None
        # The names differ for a table with a generated column, and after a change of the schema just now.
        if tuple(column.name for column in columns) != table_schema.columns or set(chain(*unique)).difference(
            table_schema.columns
        ):
            return None
        if (table_schema.autoincrement,) not in unique or any(
            len(key.columns) > 1 for key in table_schema.foreign_keys
        ):
            return None
        return KnownTable(columns, unique)


def _image(known: KnownTable, row: dict[str, Any]) -> list[str | None]:
    """The row as it will be stored. Raises Uncertain, UnicodeEncodeError."""
    if row.keys() != {column.name for column in known.columns}:
        raise Uncertain
    image = [stored(row[column.name], column) for column in known.columns]
    if len("".join(filter(None, image)).encode()) + 16 * len(image) > MAX_ROW_BYTES:
        raise Uncertain
    return image
