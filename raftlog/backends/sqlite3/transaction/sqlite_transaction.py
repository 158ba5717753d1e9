"""SQLite's own transaction, on which the application's (lifecycle.py) runs.

One transaction of the application can span several of SQLite's. The first write replaces the read transaction with a
write transaction on the latest state, and a pause rolls that back, to begin another on resuming. The last write
transaction is rolled back too, once its changes are in a write set.

Nothing here waits for a lock or for the log. Callers hold the connection's lock.
"""

import os
import sqlite3

from django.db.utils import IntegrityError

from raftlog.apply.transactions.results import Refused
from raftlog.apply.transactions.step_builder import StepBuilder
from raftlog.apply.transactions.write_set import FOREIGN_KEYS_OFF, FORMAT, SOLE_WRITER, CallGroup, WriteSet
from raftlog.backends.sqlite3.apply.applier import TransactionApplier
from raftlog.backends.sqlite3.capture.savepoints import Savepoints
from raftlog.backends.sqlite3.capture.triggers import Capture
from raftlog.backends.sqlite3.connection.authorizer import Authorizer
from raftlog.backends.sqlite3.connection.database_state import DatabaseState
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.optimistic.dependencies import Dependencies
from raftlog.client.rejections import retry_error
from raftlog.exceptions.database import NotReplicable


class SQLiteTransaction:
    """Begins and ends the transactions of one raw connection."""

    def __init__(
        self,
        cursor: sqlite3.Cursor,
        internal: Authorizer,
        database: DatabaseState,
        capture: Capture,
        applier: TransactionApplier,
        savepoints: Savepoints,
        dependencies: Dependencies,
    ) -> None:
        self._cursor = cursor
        self._internal = internal
        self._database = database
        self._capture = capture
        self._applier = applier
        self._savepoints = savepoints
        self._dependencies = dependencies
        # The applied index at which the last write transaction began. The entry is based on this index.
        self.base = 0
        # Whether the application has set PRAGMA defer_foreign_keys, which SQLite resets at each ROLLBACK.
        self.defers_foreign_keys = False

    @property
    def is_open(self) -> bool:
        return has_open_transaction(self._cursor.connection)

    def begin_reading(self) -> None:
        with self._internal:
            self._begin("BEGIN")

    def begin_writing(self, *, has_read: bool, is_redo: bool) -> None:
        """Replace any read transaction with a write transaction. The caller holds the host's write lock.

        Raises TransactionConflict if the application `has_read` rows in the read transaction that have changed since.
        """
        with self._internal:
            old_index, old_cluster_id = 0, ""
            if has_read and self._database.tables_exist():
                old_index, old_cluster_id = self._applier.applied_index, self._database.cluster_id()

            if self.is_open:
                self._cursor.execute("ROLLBACK")
            if not self._database.tables_exist():
                self._applier.make_tables()
            self._capture.drop_if_outdated()
            self._begin("BEGIN IMMEDIATE")
            self._applier.versions.forget()
            if not is_redo:  # a redo creates each savepoint at its position among the changes
                self._savepoints.recreate()
            self.base = self._applier.applied_index

            if has_read and (self.base < old_index or old_cluster_id not in ("", self._database.cluster_id())):
                raise retry_error("another snapshot of the database was installed in the meantime")
            try:
                if has_read and self.base != old_index:
                    self._dependencies.check_since(old_index, ())
                self._dependencies.keys.check()
            except Refused as refused:  # SQLite reports an outdated snapshot as "database is locked" too
                raise retry_error(f"database is locked: {refused}, before its first write") from None

    def _begin(self, statement: str) -> None:
        self._cursor.execute(statement)
        if self.defers_foreign_keys:
            self._cursor.execute("PRAGMA defer_foreign_keys = ON")

    def check_foreign_keys(self) -> None:
        """Raise IntegrityError if a COMMIT would."""
        with self._internal:
            try:
                if self.is_open and self._database.pragma("foreign_keys"):
                    self._capture.check_foreign_keys()
            except IntegrityError:
                # The application may catch the error and continue. The application has then learned that a row is
                # missing, which counts as a read, but the table is not known here.
                self._dependencies.read_set.add_all_tables()
                raise

    def build_write_set(self, group: CallGroup | None, *, is_sole_writer: bool) -> WriteSet | None:
        """Return the captured changes as a write set, or None if nothing has changed and there are no calls."""
        if not self.is_open:
            raise NotReplicable("the transaction was ended by a cursor that is not Django's; use rollback()")
        with self._internal:
            builder = StepBuilder(self._capture.sink.table_schemas)
            builder.add_all(self._capture.sink.changes)
            if not builder.changes_anything and group is None:
                return None
            steps, read_tables = builder.all_steps(), sorted(builder.read_tables)
            write_set = WriteSet(
                FORMAT, self.base, builder.flags, builder.tables, steps, read_tables, read_rows=[], group=group
            )
            write_set.column_names = builder.column_names()
            if not self._database.pragma("foreign_keys"):
                write_set.flags |= FOREIGN_KEYS_OFF
            if is_sole_writer:
                write_set.flags |= SOLE_WRITER
            else:
                self._dependencies.add_to(write_set, builder)
        return write_set

    def bytes_beyond_file(self, path: str) -> int:
        """Return by how much the file would grow if the transaction were committed and checkpointed."""
        size = self._database.pragma("page_count") * self._database.pragma("page_size")
        return size - os.path.getsize(path) if path else 0

    def commit(self) -> None:
        """Commit to this host's database. An application's transaction may do that only if it has not written."""
        with self._internal:
            self._cursor.execute("COMMIT /* raftlog */")

    def rollback(self) -> None:
        """Roll back, and discard the captured changes. A write set that was built from them is unaffected."""
        with self._internal:
            if self.is_open:
                self._cursor.execute("ROLLBACK")
            self._capture.sink.clear()
            self._capture.rolled_back()
