"""Keeps the changes of a transaction that is paused, and redoes them when it resumes (rule: host's write lock).

Other hosts keep committing while an optimistic transaction holds its host's write lock, and this host can neither apply
their entries nor serve fresh reads. An idle or slow transaction (hold_watch.py) is therefore rolled back, and the
transaction's changes are redone on the newer state before its next statement.
"""

import sqlite3
from typing import Final, NamedTuple

from raftlog.backends.sqlite3.capture.changes import Changes
from raftlog.backends.sqlite3.capture.savepoints import Savepoints
from raftlog.backends.sqlite3.capture.sink import changed_rows
from raftlog.backends.sqlite3.capture.triggers import Capture
from raftlog.backends.sqlite3.connection.raw import Connection
from raftlog.backends.sqlite3.optimistic.dependencies import Dependencies
from raftlog.backends.sqlite3.optimistic.hold_watch import HoldWatch
from raftlog.backends.sqlite3.optimistic.redo import redo
from raftlog.backends.sqlite3.schema.table_schema import UNKNOWN_VERSION, SQLiteTable
from raftlog.client.rejections import retry_error
from raftlog.utils import clock

# A transaction must be idle for this many times as long as its last redo took, so that redoing never dominates the
# transaction.
IDLE_FACTOR: Final = 4


class SavedChanges(NamedTuple):
    """The changes of a transaction that was rolled back, and the schema_version under which they were made."""

    changes: Changes
    table_schemas: dict[int, SQLiteTable]
    schema_version: int


class Pausing:
    """Saves and redoes the changes for Transaction.pause() and resume(), which hold the connection's lock."""

    def __init__(
        self,
        connection: Connection,
        cursor: sqlite3.Cursor,
        capture: Capture,
        savepoints: Savepoints,
        dependencies: Dependencies,
        hold_watch: HoldWatch,
    ) -> None:
        self._connection = connection
        self._cursor = cursor
        self._capture = capture
        self._savepoints = savepoints
        self._dependencies = dependencies
        self._hold_watch = hold_watch
        self._saved: SavedChanges | None = None  # set while the transaction is paused
        self.has_resumed = False  # whether the transaction has been redone

    def clear(self) -> None:
        self._saved = None
        self.has_resumed = False

    def save_changes(self) -> None:
        """Keep what the coming rollback would destroy: the open results, the dependencies and the changes."""
        for cursor in self._connection.application_cursors():
            try:
                cursor.read_ahead()
            except Exception as error:  # noqa: BLE001  (a converter may raise anything, even in the watchdog's thread)
                self._hold_watch.raise_if_interrupted(error)
                cursor.fail_fetches(error)
        with self._connection.authorizer:
            self._dependencies.resolve()
        sink = self._capture.sink
        self._saved = SavedChanges(sink.changes, dict(sink.table_schemas), self._capture.schema.version)

    def redo_changes(self, old_base: int, new_base: int) -> None:
        """Write the saved changes in a new transaction of SQLite. Raises Refused or TransactionConflict."""
        assert self._saved is not None
        changes, table_schemas, schema_version = self._saved
        self._saved = None
        sink, schema = self._capture.sink, self._capture.schema
        began_at = clock.monotonic()
        with self._connection.authorizer, sink.muting():
            if new_base != old_base:
                self._dependencies.check_since(old_base, changed_rows(changes, table_schemas))
            if new_base < old_base or schema_version not in (UNKNOWN_VERSION, schema.version):
                raise retry_error("the schema changed while the transaction was paused")
            redo(self._cursor, changes, table_schemas, self._savepoints.open, schema)
        sink.table_schemas.update(table_schemas)
        sink.changes = changes
        sink.enabled = True
        self.has_resumed = True
        self._hold_watch.allow_idling(IDLE_FACTOR * (clock.monotonic() - began_at))
