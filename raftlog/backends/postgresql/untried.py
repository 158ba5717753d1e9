"""Untried rows on PostgreSQL (backends/untried.py): a single new row outside a transaction.

An image is the text that PostgreSQL prints for each value. This module writes that text for the common types of
columns. Only a plain table qualifies, since an error of an expression or of an index is no verdict.

The connection's thread runs this, with no lock. Rule: untried rows.
"""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import chain
from typing import Any, Final, NamedTuple
from uuid import UUID

from psycopg.errors import DeadlockDetected, ProgrammingError, QueryCanceled
from psycopg.types.numeric import Int2, Int4, Int8

from raftlog.backends.postgresql.keys import TransactionKeys
from raftlog.backends.postgresql.shapes import Table
from raftlog.backends.postgresql.transaction import Transaction
from raftlog.backends.untried import Uncertain, propose_rows
from raftlog.state_machine.shapes import quoted

# PostgreSQL refuses an entry of an index above 2,704 bytes. A column counts as 16 bytes more than its text.
MAX_ROW_BYTES: Final = 2_000
_BITS: Final = {"int2": 15, "int4": 31, "int8": 63}
_TYPES: Final = {*_BITS, "bool", "text", "varchar", "uuid", "date", "timestamptz", "numeric"}
# The CHECK that Django gives to a column for positive numbers.
_POSITIVE: Final = "format('CHECK ((%%I >= 0))', a.attname)"
_COLUMNS: Final = f"""
SELECT a.attname, CASE WHEN t.typnamespace = 'pg_catalog'::regnamespace THEN t.typname END, a.atttypmod, a.attnotnull,
    {_POSITIVE} IN (SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = a.attrelid)
FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
WHERE a.attrelid = to_regclass(%s) AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum"""
# Gives a row if no index and no CHECK of the table computes anything, and if its unique indexes compare as `=` does.
# A column that is GENERATED ALWAYS refuses a value in the application's INSERT, but not in that of apply.
_PLAIN: Final = f"""
SELECT FROM pg_class c WHERE c.oid = to_regclass(%s) AND c.relpersistence = 'p' AND NOT c.relispartition
AND current_setting('server_encoding') = 'UTF8' AND NOT EXISTS (
    SELECT FROM pg_index i WHERE i.indrelid = c.oid AND (i.indisexclusion OR i.indexprs IS NOT NULL
    OR pg_get_indexdef(i.indexrelid) ~ ' (USING (?!btree )|WHERE |COLLATE |NULLS NOT DISTINCT)'))
AND NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attidentity = 'a' AND NOT a.attisdropped)
AND NOT EXISTS (
    SELECT FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype = 'c'
    AND pg_get_constraintdef(k.oid) NOT IN (SELECT {_POSITIVE} FROM pg_attribute a WHERE a.attrelid = c.oid))"""
_UNIQUE: Final = """
SELECT array_agg(a.attname::text) FROM pg_index i
JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey[0:i.indnkeyatts - 1])
WHERE i.indrelid = to_regclass(%s) AND i.indisunique GROUP BY i.indexrelid"""
# The session's search_path may lead to another table of the same name.
_MAY_INSERT: Final = "to_regclass(%(name)s) = to_regclass(%(table)s) AND has_table_privilege(%(table)s, 'INSERT')"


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
    # Asks whether this session may add a row now. Parameters: those of _MAY_INSERT, and the values by their positions.
    is_allowed: str


# Shape -> its table. None: it is not plain. Any thread adds to it, in _read(). A change of the schema makes new shapes.
_known: weakref.WeakKeyDictionary[Table, KnownTable | None] = weakref.WeakKeyDictionary()


class UntriedRows:
    """Takes a new row of one connection without running it first."""

    def __init__(self, transaction: Transaction, keys: TransactionKeys) -> None:
        self._transaction = transaction
        self._keys = keys
        self._cursor = transaction.applier.cursor

    def takes(self, table: str, count: int) -> bool:
        """Whether the next statement may add `count` untried rows."""
        transaction = self._transaction
        if count != 1 or not transaction.in_autocommit or transaction.applies or transaction.cluster.is_settled:
            return False
        if transaction.cluster.is_wanted(is_exposed=False):
            return False
        with transaction.internal():
            shape = transaction.schema.find(table) if transaction.look() else None
            if shape is not None and shape not in _known:
                _known[shape] = self._read(shape)
        return shape is not None and _known[shape] is not None

    def add(self, table: str, rows: Sequence[dict[str, Any]]) -> list[int] | None:
        """See the method of SQLite's UntriedRows."""
        transaction = self._transaction
        # A field's pre_save() may have used the connection since takes(). Then base and shapes are newer, both.
        with transaction.internal():
            base, shape = transaction.base, transaction.schema.find(table)
            known, blocks = _known.get(shape) if shape else None, transaction.log.key_blocks
            if shape is None or known is None or blocks is None or shape.autoincrement in rows[0]:
                return None
            if not transaction.in_autocommit or not (keys := self._keys.take_or_reserve(blocks, table, 1)):
                return None
            try:
                image = self._image(shape, known, {**rows[0], shape.autoincrement: keys[0]})
                return keys if propose_rows(transaction, base, shape, [image]) else None
            except Uncertain:
                return None
            finally:
                self._keys.unused()  # unless the row has it, or may have it

    def _image(self, shape: Table, known: KnownTable, row: dict[str, Any]) -> list[str | None]:
        """The row as it will be stored. Raises Uncertain."""
        if row.keys() != shape.positions.keys():
            raise Uncertain
        image = [stored(row[column.name], column) for column in known.columns]
        values = {str(at): text for at, text in enumerate(image)}
        values.update(name=quoted(shape.name), table=shape.sql_name)
        try:
            size = len("".join(filter(None, image)).encode()) + 16 * len(image)
            if size > MAX_ROW_BYTES or self._cursor.execute(known.is_allowed, values).fetchone() != (True,):
                raise Uncertain
        except (UnicodeEncodeError, ProgrammingError, QueryCanceled, DeadlockDetected) as error:
            raise Uncertain from error  # the ordinary way raises it, or does without, or tries again
        return image

    def _read(self, shape: Table) -> KnownTable | None:
        def rows(sql: str) -> list[Any]:
            return self._cursor.execute(sql, [shape.sql_name]).fetchall()

        def value(name: str) -> str:
            return f"%({shape.positions[name]})s::{shape.types[shape.positions[name]]}"

        def has_row(table: str, columns: Sequence[str], given: Sequence[str]) -> str:
            pairs = [f"{quoted(column)} = {value(name)}" for column, name in zip(columns, given, strict=True)]
            return f"EXISTS (SELECT FROM ONLY {table} WHERE {' AND '.join(pairs)})"

        columns, unique = [Column(*row) for row in rows(_COLUMNS)], [names for (names,) in rows(_UNIQUE)]
        if shape.is_opaque or not rows(_PLAIN) or any(column.type_name not in _TYPES for column in columns):
            return None
        # The names differ for a table with a generated column, and after a change of the schema just now.
        if tuple(column.name for column in columns) != shape.columns or set(chain(*unique)).difference(shape.columns):
            return None
        conditions = [_MAY_INSERT, *(f"NOT {has_row(shape.sql_name, names, names)}" for names in unique)]
        for key in shape.foreign_keys:
            if len(key.columns) > 1:
                return None
            has_parent = has_row(self._transaction.schema.sql_name(key.parent), key.parent_columns, key.columns)
            conditions.append(f"({value(key.columns[0])} IS NULL OR {has_parent})")
        return KnownTable(columns, f"SELECT {' AND '.join(conditions)}")
