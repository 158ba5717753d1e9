"""Applies transactions and schema changes to an SQLite database (see apply/transactions/applier.py).

The connection must have isolation_level None. Its `foreign_keys` PRAGMA must be OFF, unless the caller checks
enforcement(). The project's triggers are disabled while rows are applied, because the entry includes their changes.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from raftlog.apply.failures import describe_refusal, is_refusal
from raftlog.apply.transactions.applier import BaseApplier
from raftlog.apply.transactions.results import ApplyResult, ApplyStatus
from raftlog.apply.transactions.write_set import WriteSet
from raftlog.backends.sqlite3.apply.entry import TransactionEntry
from raftlog.backends.sqlite3.apply.table_rows import TableRows
from raftlog.backends.sqlite3.apply.versions import Versions
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.schema.table_schema import Schema

_UNIQUE_ERRORS: Final = frozenset(
    {"SQLITE_CONSTRAINT_UNIQUE", "SQLITE_CONSTRAINT_PRIMARYKEY", "SQLITE_CONSTRAINT_ROWID"}
)


class Enforcement(NamedTuple):
    """The PRAGMA foreign_keys that an entry needs, and whether it can be applied in a transaction with others."""

    foreign_keys: int
    can_share_transaction: bool


_ON: Final = Enforcement(1, can_share_transaction=True)
_OFF: Final = Enforcement(0, can_share_transaction=True)
_OFF_IN_OWN_TRANSACTION: Final = Enforcement(0, can_share_transaction=False)


class TransactionApplier(BaseApplier):
    """The BaseApplier for SQLite."""

    schema: Schema
    rows: TableRows
    versions: Versions

    def __init__(self, connection: sqlite3.Connection) -> None:
        cursor = connection.cursor(sqlite3.Cursor)
        cursor.row_factory = None
        schema = Schema(connection)
        super().__init__(cursor, schema, TableRows(connection, schema), Versions(cursor))

    def make_tables(self) -> None:
        """Create the version tables. Call this outside a transaction.

        They are created in one transaction, because DatabaseState.tables_exist() checks for only one of them.
        """
        with self.transaction():
            self.create_tables(self.schema.supported_tables)

    def new_entry(self, index: int, write_set: WriteSet) -> TransactionEntry:
        return TransactionEntry(self, index, write_set)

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
        """Run the block in a transaction, with the PRAGMA foreign_keys that the entry needs.

        The PRAGMA is set first, because it cannot be changed inside a transaction.
        """
        (enforced,) = self.cursor.execute("PRAGMA foreign_keys").fetchone()
        wanted = self.enforcement(write_set, enforced).foreign_keys
        if enforced != wanted:  # each change expires every prepared statement of the connection
            self.cursor.execute(f"PRAGMA foreign_keys = {wanted}")
        try:
            with self.transaction():
                yield
        finally:
            if enforced != wanted:
                self.cursor.execute(f"PRAGMA foreign_keys = {enforced}")

    def enforcement(self, write_set: WriteSet, enforced: int) -> Enforcement:
        """Return what an entry needs on a connection whose PRAGMA foreign_keys is `enforced`.

        Schema statements need the value that they ran under on the origin. Other entries already contain the effects of
        foreign key actions such as ON DELETE CASCADE, which SQLite must not repeat. Foreign keys can therefore stay on
        only if they are all *plain*: deferred, and without an action.
        """
        if write_set.is_schema:
            return Enforcement(0 if write_set.foreign_keys_off else 1, can_share_transaction=False)
        if write_set.needs_own_transaction:
            return _OFF_IN_OWN_TRANSACTION
        if not enforced:
            return _OFF
        if write_set.foreign_keys_off:
            return _OFF_IN_OWN_TRANSACTION
        self.schema.refresh()
        is_plain = all(map(self.schema.has_plain_references, dict(write_set.tables)))
        return _ON if is_plain else _OFF_IN_OWN_TRANSACTION
