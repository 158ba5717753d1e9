"""A row that is only added is not tried first: `create()` and `bulk_create()` propose it as it is.

Other statements run on this host, are captured and taken back, and then travel. For new rows that would cost more than
all the rest. Here the values that SQLite will store are known before any SQL runs. Where they are not certain, the
INSERT goes the ordinary way. So does a row that the log refuses: then the error comes from where Django expects it.

In a transaction, new rows wait for the commit. Another statement has to see them, so they run before it.

Rule: untried rows.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

from raftlog.backends.sqlite3.transaction import Transaction, UniqueValues
from raftlog.state_machine.certify import VerdictKind, has_row
from raftlog.state_machine.shapes import TableShape, UnsupportedTable, affinity
from raftlog.state_machine.write_set import FORMAT, UNTRIED, Inserts, Value, WriteSet, encode_write_set

# A constraint that lets an INSERT pass without its row, or removes another row.
_ON_CONFLICT: Final = re.compile(r"\bON\s+CONFLICT\b", re.IGNORECASE)
# These words refuse a row for its own values, as NOT NULL does.
_REFUSES: Final = re.compile(r"\b(CHECK|STRICT)\b", re.IGNORECASE)
_DIGITS: Final = 15  # of a decimal number that a float holds exactly


class Uncertain(Exception):
    """The column may store another value than the one that was given."""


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

    shape: TableShape
    affinities: list[str]
    # Columns that no two rows may have alike, group by group. The first one is the key.
    unique: list[tuple[str, ...]]
    # Positions of the columns that must not be NULL.
    required: list[int]
    # Whether a constraint that raftlog does not read may refuse a row.
    may_refuse: bool


class UntriedRows:
    """Takes new rows of one connection without running them first. Thread-safety: as the connection."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        # Changes: takes(). The last entry that was applied when it looked at the schema, and the schema's version then.
        self._base = 0
        self._version = -1
        # None: the rows of this table go the ordinary way.
        self._tables: dict[str, KnownTable | None] = {}

    def takes(self, table: str, count: int) -> bool:
        """Whether the next statement may add `count` untried rows, alone or in its transaction."""
        transaction = self._transaction
        if transaction.applies or transaction.log.holds_write_lock or transaction.cluster.is_fenced:
            return False
        is_alone = transaction.in_autocommit
        if not is_alone and (not transaction.may_hold(count) or self._tables.get(table, self) is None):
            return False
        if transaction.cluster.is_wanted(is_exposed=bool(transaction.observed)) or transaction.has_lost_its_file():
            return False
        with transaction.lock:
            transaction.raise_if_dead()
            if not transaction.foreign_keys_enforced() or not self._look_at(table):
                return False
        known = self._tables[table]
        return known is not None and (is_alone or not known.may_refuse)

    def add(self, table: str, rows: Sequence[Mapping[str, Any]]) -> bool:
        """Add rows, after takes(). False: nothing was done, and the INSERT must go the ordinary way.

        Args:
            rows: column -> the parameter that an INSERT would have. This process has reserved the rows' keys.

        Raises TransactionNotProposed, TransactionOutcomeUnknown.
        """
        transaction = self._transaction
        with transaction.lock:
            transaction.raise_if_dead()
            known = self._tables[table]
            assert known is not None
            found = self._images(known, rows)
            if not transaction.in_autocommit:
                if found is None or not transaction.may_hold(len(rows)):  # a field's pre_save() may have written
                    return False
                transaction.hold(self._base, known.shape, *found)
                return True
            try:
                return found is not None and self._propose(known.shape, found[0])
            finally:
                transaction.keys.unused()  # unless the row has them, or may have them

    def _images(
        self, known: KnownTable, rows: Sequence[Mapping[str, Any]]
    ) -> tuple[list[list[Value]], set[UniqueValues]] | None:
        """The rows as they will be stored, and their unique values. None: SQLite may refuse or change one."""
        shape = known.shape
        images: list[list[Value]] = []
        keys: set[UniqueValues] = set()
        for values in rows:
            if len(shape.columns) != len(values):
                return None
            try:
                image = [stored(values[name], kind) for name, kind in zip(shape.columns, known.affinities, strict=True)]
            except (KeyError, Uncertain):
                return None
            if any(image[position] is None for position in known.required):
                return None
            for columns in known.unique:
                key = self._key(shape, image, shape.name, columns, columns)
                if key in keys or self._is_there(key):
                    return None
                keys.add(key)
            parents = (
                self._key(shape, image, each.parent, each.columns, each.parent_columns) for each in shape.foreign_keys
            )
            if not all(None in parent.values or parent in keys or self._is_there(parent) for parent in parents):
                return None
            images.append(image)
        return images, keys

    @staticmethod
    def _key(
        shape: TableShape, image: list[Value], table: str, columns: Sequence[str], to: tuple[str, ...]
    ) -> UniqueValues:
        return UniqueValues(table, to, tuple(image[shape.positions[column]] for column in columns))

    def _is_there(self, key: UniqueValues) -> bool:
        transaction = self._transaction
        if None in key.values:
            return False
        with transaction.internal():
            return key in transaction.held or has_row(transaction._cursor, *key)

    def _propose(self, shape: TableShape, images: list[list[Value]]) -> bool:
        transaction = self._transaction
        inserts = Inserts(0, images)
        write_set = WriteSet(FORMAT, self._base, UNTRIED, [(shape.name, shape.digest)], [inserts], [], [])
        body = encode_write_set(write_set)
        if len(body) > transaction.max_bytes:
            return False
        verdict = transaction.verdict_of(write_set, body)
        if verdict.kind is VerdictKind.UNIQUE_CONFLICT:
            transaction.keys.collided()
        return verdict.kind is VerdictKind.APPLIED

    def _look_at(self, table: str) -> bool:
        """Read the schema where it has changed. False: this database has no tables of raftlog yet."""
        transaction = self._transaction
        if transaction.held and table in self._tables:
            return True  # the transaction's snapshot has one schema
        schema = transaction.applier.schema
        if not transaction.in_autocommit:
            transaction.open_snapshot()
        with transaction.internal():
            if not transaction.tables_exist():
                return False
            # The index is read first. So a change of the schema that is not seen here has a higher one.
            self._base = transaction.applier.applied_index
            schema.refresh()
            if schema.version != self._version:
                self._version = schema.version
                self._tables.clear()
            if table not in self._tables:
                self._tables[table] = self._read(table)
        return True

    def _read(self, table: str) -> KnownTable | None:
        """None for a table whose rows SQLite may change or drop, or where it is not sure which rows are alike."""
        schema = self._transaction.applier.schema
        try:
            shape = schema.table(table)
        except (KeyError, UnsupportedTable):  # the statement itself will say what is wrong
            return None
        definition, unique = schema.definition(table), schema.unique_indexes(table)
        if not shape.autoincrement or table in schema.triggered or _ON_CONFLICT.search(definition):
            return None
        if any("" in columns or not is_exact for columns, is_exact in unique):
            return None
        declared, required = schema.declared_types(table), schema.required(table)
        return KnownTable(
            shape,
            [affinity(declared[name]) for name in shape.columns],
            [(shape.autoincrement,), *(columns for columns, _ in unique)],
            [position for position, name in enumerate(shape.columns) if name in required or position in shape.key],
            bool(_REFUSES.search(definition)),
        )
