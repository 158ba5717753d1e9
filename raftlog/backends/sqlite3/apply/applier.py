"""Applies transactions and schema changes to an SQLite database (see apply/transactions/applier.py).

The connection must have isolation_level None. Its `foreign_keys` PRAGMA must be OFF, unless the caller checks
enforcement(). The project's triggers are disabled while rows are applied, because the entry includes their changes.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from itertools import accumulate
from typing import Any, Final

import msgspec

from raftlog.apply.failures import describe_refusal, is_refusal
from raftlog.apply.transactions import altered
from raftlog.apply.transactions.applier import BaseApplier
from raftlog.apply.transactions.certify import ApplyResult, ApplyStatus
from raftlog.apply.transactions.fingerprint import sum_of
from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.write_set import WriteSet
from raftlog.backends.sqlite3.apply.entry import TransactionEntry
from raftlog.backends.sqlite3.apply.versions import Versions
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.schema.table_schema import Schema, SQLiteTable

_UNIQUE_ERRORS: Final = frozenset(
    {"SQLITE_CONSTRAINT_UNIQUE", "SQLITE_CONSTRAINT_PRIMARYKEY", "SQLITE_CONSTRAINT_ROWID"}
)

_encode = msgspec.msgpack.Encoder().encode


class TransactionApplier(BaseApplier):
    """The BaseApplier for SQLite."""

    entry_class = TransactionEntry
    schema: Schema
    versions: Versions

    def __init__(self, connection: sqlite3.Connection) -> None:
        cursor, schema = connection.cursor(sqlite3.Cursor), Schema(connection)
        cursor.row_factory = None
        super().__init__(cursor, schema, TableRows(connection, schema), Versions(cursor))

    def make_tables(self) -> None:
        """Create the version tables atomically, because other code checks for only one. Call outside a transaction."""
        with self.transaction():
            self.create_tables(lambda: scan(self.connection, self.schema))

    def prepare(self) -> None:
        self.schema.refresh()

    def undo(self) -> None:
        self.cursor.execute("ROLLBACK TO raftlog_entry")
        self.schema.refresh()

    def apply_result_of(self, error: sqlite3.Error) -> ApplyResult:
        if isinstance(error, sqlite3.IntegrityError):
            kind = ApplyStatus.UNIQUE_CONFLICT if error.sqlite_errorname in _UNIQUE_ERRORS else ApplyStatus.INTEGRITY
            return ApplyResult(kind, str(error))
        if is_refusal(error):
            return ApplyResult(ApplyStatus.REFUSED, describe_refusal(error))
        raise error

    @contextmanager
    def transaction(self) -> Iterator[None]:
        self.cursor.execute("BEGIN IMMEDIATE")
        try:
            self.versions.forget()
            yield
            self.cursor.execute("COMMIT /* raftlog */")
        except BaseException:
            if has_open_transaction(self.connection):
                self.cursor.execute("ROLLBACK")
            raise

    @contextmanager
    def transaction_for(self, write_set: WriteSet) -> Iterator[None]:
        """Set PRAGMA foreign_keys for the entry first, because it cannot be changed inside a transaction."""
        (enforced,) = self.cursor.execute("PRAGMA foreign_keys").fetchone()
        wanted, _ = self.enforcement(write_set, enforced)
        if enforced != wanted:  # each change expires every prepared statement of the connection
            self.cursor.execute(f"PRAGMA foreign_keys = {wanted}")
        try:
            with self.transaction():
                yield
        finally:
            if enforced != wanted:
                self.cursor.execute(f"PRAGMA foreign_keys = {enforced}")

    def enforcement(self, write_set: WriteSet, enforced: int) -> tuple[int, bool]:
        """Return the PRAGMA foreign_keys that an entry needs, and whether the entry can then share a transaction.

        Schema statements need the value that they originally ran under. When rows are applied, SQLite must not take any
        foreign key action of its own, which it never does for plain foreign keys.
        """
        if write_set.is_schema:
            return int(not write_set.foreign_keys_off), False
        if not enforced or write_set.foreign_keys_off or write_set.is_applied_alone:
            return 0, not (enforced or write_set.is_applied_alone)
        self.schema.refresh()
        plain = all(map(self.schema.has_plain_references, dict(write_set.tables)))
        return int(plain), plain


class TableRows:
    """Reads and rewrites whole tables in one connection's main database."""

    def __init__(self, connection: sqlite3.Connection, schema: Schema) -> None:
        self._connection = connection
        self._schema = schema

    def _cursor(self) -> sqlite3.Cursor:
        cursor = self._connection.cursor(sqlite3.Cursor)
        cursor.row_factory = None
        return cursor

    def table_schema_of(self, name: str) -> SQLiteTable | None:
        return self._schema.find(name)

    def images(self, table_schema: SQLiteTable, *, in_order: bool = False) -> Iterator[tuple[Any, ...]]:
        order = (
            f" ORDER BY {', '.join(quoted(table_schema.columns[at]) for at in table_schema.key)}" if in_order else ""
        )
        return iter(self._cursor().execute(table_schema.select() + order))

    def is_small(self, table_schema: SQLiteTable) -> bool:
        with closing(self._cursor()) as cursor:
            sizes = accumulate(len(_encode(image)) for image in cursor.execute(table_schema.select()))
            return all(size <= altered.SMALL for size in sizes)

    def old_rows_may_stay(self, table_schema: SQLiteTable) -> AbstractContextManager[None]:
        return nullcontext()  # SQLite has no constraints that apply to new rows only

    def set_column(self, table_schema: SQLiteTable, position: int, value: Any) -> None:
        self._cursor().execute(
            f"UPDATE main.{quoted(table_schema.name)} SET {quoted(table_schema.columns[position])} = ?", (value,)
        )

    def set_columns(self, table_schema: SQLiteTable, columns: Sequence[int], rows: Sequence[Sequence[Any]]) -> None:
        width = len(table_schema.key)
        self._cursor().executemany(table_schema.update_by_key(columns), ([*row[width:], *row[:width]] for row in rows))

    def replace(
        self, table_schema: SQLiteTable, removed: Sequence[Sequence[Any]], images: Sequence[Sequence[Any]]
    ) -> None:
        """Update rows whose key remains, because deleting them could trigger foreign key actions."""
        old, new = ({table_schema.key_of(image) for image in rows} for rows in (removed, images))
        everything = range(len(table_schema.columns))
        cursor = self._cursor()
        cursor.executemany(table_schema.delete_by_key(), old - new)
        cursor.executemany(
            table_schema.update_by_key(everything),
            ([*image, *table_schema.key_of(image)] for image in images if table_schema.key_of(image) in old),
        )
        cursor.executemany(table_schema.insert(), (image for image in images if table_schema.key_of(image) not in old))


def scan(connection: sqlite3.Connection, schema: Schema) -> dict[str, bytes]:
    """Compute the fingerprint of every replicable table from its rows."""
    rows = TableRows(connection, schema)
    return {table_schema.name: sum_of(rows.images(table_schema)) for table_schema in schema.supported_tables()}
