"""Applies transactions and schema changes to a database: certified at their index, then row by row, in order.

`TransactionApplier.apply` runs inside the caller's open transaction, which may hold other entries. Its verdict depends
only on the database as earlier entries left it, and on no setting. An entry with another verdict than APPLIED changes
nothing.

SQLite's connection has isolation_level None. Its `foreign_keys` are OFF, or ON if the caller checks enforcement().
Triggers of the schema are off while rows are applied, since the entry has their changes too.

An applier has no lock. Only the thread that has its connection uses it.
"""

from __future__ import annotations

import sqlite3
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any, Final

from raftlog.state_machine.failures import is_refusal, refusal_words
from raftlog.state_machine.metadata.changes import Group
from raftlog.state_machine.port import Mode, RetryBatch
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus, Refused, Unexplained
from raftlog.state_machine.transactions.entry import TransactionEntry
from raftlog.state_machine.transactions.fingerprint import scan
from raftlog.state_machine.transactions.table_schema import Schema, TableSchema, UnsupportedTable, quoted
from raftlog.state_machine.transactions.versions import Versions
from raftlog.state_machine.transactions.write_set import FAST_INSERT, FORMAT, Captured, WriteSet, decode_write_set

_UNIQUE_ERRORS: Final = frozenset(
    {"SQLITE_CONSTRAINT_UNIQUE", "SQLITE_CONSTRAINT_PRIMARYKEY", "SQLITE_CONSTRAINT_ROWID"}
)


class BaseApplier(ABC):
    """Applies transaction and schema entries to one database, through one connection. Both vendors share this."""

    entry_class: type[TransactionEntry]

    def __init__(self, cursor: Any, schema: Any, rows: Any, versions: Versions) -> None:
        self.cursor, self.connection = cursor, cursor.connection
        self.schema, self.rows, self.versions = schema, rows, versions
        # About the last entry: see TransactionPort.take_effects() and unexplained().
        # apply() sets both. record_captured() sets `effects`, and the backend's port empties it.
        self.effects: tuple[bytes, list[Group]] = b"", []
        self.unexplained: Unexplained | None = None

    @property
    def applied_index(self) -> int:
        return self.versions.positions().applied

    def apply(self, index: int, write_set: WriteSet, mode: Mode = Mode.ALONE) -> ApplyResult:
        """Certify and apply the entry at `index`. The caller has begun the transaction, and closes the marks.

        Raises InvalidEntry before any change. After RetryBatch, or an error of the driver, the caller rolls back.
        """
        self.versions.open()
        self.prepare()
        self.effects, self.unexplained = (b"", []), None
        entry = self.entry_class(self, index, write_set)
        saved = None if mode is Mode.TOGETHER else self.versions.savepoint()
        if saved:
            self.cursor.execute("SAVEPOINT raftlog_entry")
        try:
            apply_result = entry.run()
        except (Refused, self.connection.Error) as error:
            apply_result = error.apply_result if isinstance(error, Refused) else self.apply_result_of(error)
            if saved:
                self.undo()
                self.versions.restore(saved)
            elif entry.is_certified:  # it may have changed rows
                raise RetryBatch(Mode.GUARDED) from error
            if apply_result.kind is ApplyStatus.REFUSED:
                self.unexplained = Unexplained("", None, str(error), is_refusal=True)
            # A CHECK or a missing value may refuse a row that was not tried.
            elif apply_result.kind is not ApplyStatus.INTEGRITY or not write_set.flags & FAST_INSERT:
                self.unexplained = entry.unexplained(apply_result.reason, getattr(error, "row", None))
        else:
            self.effects, self.unexplained = entry.finish(), entry.other_rows()
        if saved:
            self.cursor.execute("RELEASE raftlog_entry")
        return apply_result

    def record_captured(
        self, index: int, changes: Iterable[Captured], table_schemas: Mapping[int, TableSchema]
    ) -> None:
        """Set marks and fingerprints for the rows that a command has changed through this connection."""
        self.versions.open()
        entry = self.entry_class(self, index, WriteSet(FORMAT, 0, 0, [], [], [], []))
        has_statements = entry.captured(changes, table_schemas)
        entry.record()
        if has_statements:
            self.prepare()
            entry.record_schema({})
        self.effects = entry.finish()

    def apply_alone(self, index: int, body: bytes | WriteSet) -> ApplyResult:
        """Apply an entry without a node, in a transaction of its own."""
        write_set = decode_write_set(body) if isinstance(body, bytes) else body
        try:
            with self.transaction_for(write_set):
                apply_result = self.apply(index, write_set)
                self.versions.write(self.versions.close(index))
        except BaseException:
            self.versions.forget()
            self.schema.forget()
            raise
        return apply_result

    @abstractmethod
    def prepare(self) -> None:
        """Before an entry: bring the connection's settings and `schema` up to date."""

    @abstractmethod
    def undo(self) -> None:
        """Roll back to the savepoint raftlog_entry."""

    @abstractmethod
    def apply_result_of(self, error: Any) -> ApplyResult:
        """The verdict that every node draws from this error of the driver. Raises an error that is no verdict."""

    @abstractmethod
    def transaction_for(self, write_set: WriteSet) -> AbstractContextManager[None]:
        """A transaction for this entry alone."""


class TransactionApplier(BaseApplier):
    """See BaseApplier. This one is SQLite's."""

    entry_class = TransactionEntry
    schema: Schema

    def __init__(self, connection: sqlite3.Connection) -> None:
        cursor, schema = connection.cursor(sqlite3.Cursor), Schema(connection)
        cursor.row_factory = None
        super().__init__(cursor, schema, TableRows(connection, schema), Versions(cursor))

    def make_tables(self) -> None:
        """Make all tables of the marks or none, since other code looks for one only. Outside of a transaction."""
        with self.transaction():
            self.versions.make_tables(lambda: scan(self.connection, self.schema))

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
            return ApplyResult(ApplyStatus.REFUSED, refusal_words(error))
        raise error

    @contextmanager
    def transaction(self) -> Iterator[None]:
        self.cursor.execute("BEGIN IMMEDIATE")
        try:
            self.versions.forget()
            yield
            self.cursor.execute("COMMIT /* raftlog */")
        except BaseException:
            if self.connection.in_transaction:
                self.cursor.execute("ROLLBACK")
            raise

    @contextmanager
    def transaction_for(self, write_set: WriteSet) -> Iterator[None]:
        """Schema statements need their PRAGMA foreign_keys, which cannot be changed inside a transaction."""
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
        """The PRAGMA foreign_keys that an entry needs, and whether the entry may share a transaction then.

        Schema statements need the value under which they ran. For rows SQLite must not act by itself. With plain
        references it never does.
        """
        if write_set.is_schema:
            return int(not write_set.foreign_keys_off), False
        if not enforced or write_set.foreign_keys_off:
            return 0, not enforced
        self.schema.refresh()
        plain = all(map(self.schema.has_plain_references, dict(write_set.tables)))
        return int(plain), plain


class TableRows:
    """Whole tables of one connection's main database."""

    def __init__(self, connection: sqlite3.Connection, schema: Schema) -> None:
        self._connection = connection
        self._schema = schema

    def _cursor(self) -> sqlite3.Cursor:
        cursor = self._connection.cursor(sqlite3.Cursor)
        cursor.row_factory = None
        return cursor

    def table_schema_of(self, name: str) -> TableSchema | None:
        try:
            return self._schema.table(name)
        except (KeyError, UnsupportedTable):  # a write to it raises this error
            return None

    def images(self, table_schema: TableSchema, *, in_order: bool = False) -> Iterator[tuple[Any, ...]]:
        order = (
            f" ORDER BY {', '.join(quoted(table_schema.columns[at]) for at in table_schema.key)}" if in_order else ""
        )
        return iter(self._cursor().execute(table_schema.select() + order))

    def keeps_sum(self, table_schema: TableSchema) -> bool:
        return True

    def old_rows_may_stay(self, table_schema: TableSchema) -> AbstractContextManager[None]:
        return nullcontext()  # SQLite has no constraint that holds for new rows only

    def set_column(self, table_schema: TableSchema, position: int, value: Any) -> None:
        self._cursor().execute(
            f"UPDATE main.{quoted(table_schema.name)} SET {quoted(table_schema.columns[position])} = ?", (value,)
        )

    def set_columns(self, table_schema: TableSchema, columns: Sequence[int], rows: Sequence[Sequence[Any]]) -> None:
        width = len(table_schema.key)
        self._cursor().executemany(table_schema.update_by_key(columns), ([*row[width:], *row[:width]] for row in rows))

    def replace(
        self, table_schema: TableSchema, doomed: Sequence[Sequence[Any]], images: Sequence[Sequence[Any]]
    ) -> None:
        """Rows that stay are updated, and never removed, since foreign keys may act on a removal."""
        old, new = ({table_schema.key_of(image) for image in rows} for rows in (doomed, images))
        everything = range(len(table_schema.columns))
        cursor = self._cursor()
        cursor.executemany(table_schema.delete_by_key(), old - new)
        cursor.executemany(
            table_schema.update_by_key(everything),
            ([*image, *table_schema.key_of(image)] for image in images if table_schema.key_of(image) in old),
        )
        cursor.executemany(table_schema.insert(), (image for image in images if table_schema.key_of(image) not in old))
