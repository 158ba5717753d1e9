"""The authorizer callback, which SQLite consults about each action of a statement being prepared.

The callback refuses statements that would commit rows on this host only, or produce different rows on each node, and
records the tables that a statement reads and writes. The callback is never removed or replaced, and asks the
application's own authorizer first. Rule: host's write lock.
"""

import sqlite3
from collections.abc import Container
from typing import Final

from raftlog.apply.transactions.table_schema import OWN_TABLES, OWN_TRIGGER_PREFIX
from raftlog.backends.sqlite3.connection.callbacks import Callbacks
from raftlog.backends.sqlite3.locks.connection_lock import ConnectionLock
from raftlog.backends.sqlite3.schema.virtual_tables import NO_VIRTUAL_TABLES, VirtualTables
from raftlog.backends.sqlite3.sql import pragmas
from raftlog.backends.sqlite3.sql.statements import StatementInfo, WriteInfo
from raftlog.sql.statements import StatementKind

_REFUSED_ACTIONS: Final = {
    sqlite3.SQLITE_ATTACH: "ATTACH is refused, because other files are not replicated; use a database alias",
    sqlite3.SQLITE_DETACH: "DETACH is not supported, because no database can be attached",
    sqlite3.SQLITE_CREATE_TEMP_TABLE: "temporary tables are lost in the local rollback on commit; use a CTE",
    sqlite3.SQLITE_CREATE_TEMP_VIEW: "temporary views are lost in the local rollback on commit; use a CTE",
    sqlite3.SQLITE_CREATE_TEMP_TRIGGER: (
        "temporary triggers are lost in the local rollback on commit; move their logic into the application"
    ),
}
_AS_TEMPORARY: Final = {
    sqlite3.SQLITE_CREATE_TABLE: sqlite3.SQLITE_CREATE_TEMP_TABLE,
    sqlite3.SQLITE_CREATE_VTABLE: sqlite3.SQLITE_CREATE_TEMP_TABLE,
    sqlite3.SQLITE_CREATE_VIEW: sqlite3.SQLITE_CREATE_TEMP_VIEW,
    sqlite3.SQLITE_CREATE_TRIGGER: sqlite3.SQLITE_CREATE_TEMP_TRIGGER,
    # Into the temporary schema table, for `CREATE TRIGGER temp.name`.
    sqlite3.SQLITE_INSERT: sqlite3.SQLITE_CREATE_TEMP_TABLE,
}
_REFUSED_IGNORE: Final = (
    "the connection's authorizer returned SQLITE_IGNORE for a part of a statement that writes, which other hosts may "
    "run in full; return SQLITE_OK or SQLITE_DENY"
)
_ROW_ACTIONS: Final = frozenset({sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})


class Authorizer:
    """One connection's callback. The attributes are set for each statement, with the connection's lock held.

    As a reentrant context manager, the authorizer takes that lock and allows every action, for raftlog's own
    statements.
    """

    def __init__(self, lock: ConnectionLock, callbacks: Callbacks) -> None:
        # Like RowSink (capture/sink.py), this must not refer to the connection. The lock does, so the lock is not
        # stored.
        self._acquire = lock.acquire
        self._release = lock.release
        self._callbacks = callbacks
        # Whether the application's statement runs in a transaction that is ready to capture the statement's rows.
        self._may_write = False
        # Whether statements may write to raftlog's own tables. ApplyPort sets this.
        self.allows_own_tables = False
        # Whether the statement is replicated as SQL, in which case its rows need no capture triggers.
        self._is_replayed = False
        self.preparing: StatementInfo | None = None  # the application's current or most recent statement
        # The modules of the virtual tables that this transaction created. Transaction._reset() clears this.
        self.modules: set[str] = set()
        # The tables that have capture triggers, and the tables that the statement writes to although they have none.
        self._captured_tables: Container[str] = ()
        self.missing_triggers: set[str] = set()
        # Tables whose rows are not captured. SQLite itself ensures that only their modules write to the `shadows`.
        self.virtual_tables: VirtualTables = NO_VIRTUAL_TABLES
        # Why the last statement was refused, or "". The caller clears this before each statement.
        self.refusal = ""

    def allow_captured_writes(
        self, info: StatementInfo, captured_tables: Container[str], virtual_tables: VirtualTables
    ) -> None:
        """Let the next statement write to the tables that have capture triggers, and to virtual tables."""
        self.preparing = info
        self._may_write = True
        self._captured_tables = captured_tables
        self.virtual_tables = virtual_tables
        self.missing_triggers = set()
        self.refusal = ""

    def allow_replayed_writes(self, info: StatementInfo) -> None:
        """Let the next statement write to any table, because it is replicated as SQL."""
        self.preparing = info
        self._may_write = True
        self._is_replayed = True
        self.refusal = ""

    def forbid_writes(self) -> None:
        self._may_write = False
        self._is_replayed = False

    def __enter__(self) -> None:
        self._acquire()
        self._callbacks.depth += 1

    def __exit__(self, *_: object) -> None:
        self._callbacks.depth -= 1
        self._release()

    def __call__(
        self, action: int, first: str | None, second: str | None, database: str | None, trigger_or_view: str | None
    ) -> int:
        """Decide whether a statement may perform an action, and return the answer for SQLite.

        `first` and `second` depend on the action. `trigger_or_view` is None unless a trigger or view causes the action.
        """
        if self._callbacks.authorizer is not None and not (trigger_or_view or "").startswith(OWN_TRIGGER_PREFIX):
            answer: int = self._callbacks.on_action(action, first, second, database, trigger_or_view)
            if answer == sqlite3.SQLITE_IGNORE and self._may_write:
                self.refusal = _REFUSED_IGNORE
                return sqlite3.SQLITE_DENY
            if answer != sqlite3.SQLITE_OK:
                if action == sqlite3.SQLITE_READ:  # even if the column is hidden, the query depends on the table's rows
                    self._decide(action, first, second, database, trigger_or_view)
                return answer
        return self._decide(action, first, second, database, trigger_or_view)

    def _decide(
        self, action: int, first: str | None, second: str | None, database: str | None, trigger_or_view: str | None
    ) -> int:
        if self._callbacks.depth:
            return sqlite3.SQLITE_OK
        info = self.preparing
        if info is not None:
            info.prepared = True
        if action == sqlite3.SQLITE_READ:
            is_capture = trigger_or_view and trigger_or_view.startswith(OWN_TRIGGER_PREFIX)
            if info is not None and first and database != "temp" and not is_capture:
                info.reads.add(first)
                if trigger_or_view:
                    self._note_read_by(trigger_or_view, first, info)
            return sqlite3.SQLITE_OK
        if action in (sqlite3.SQLITE_SELECT, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE):
            return sqlite3.SQLITE_OK
        if database == "temp":  # SQLite reports `CREATE TABLE temp.name` as it does a permanent table
            action = _AS_TEMPORARY.get(action, action)
        reason = self._refusal_of(action, first or "", second, info)
        if trigger_or_view and first and info is not None and action in _ROW_ACTIONS:
            self._note_read_by(trigger_or_view, first, info)
        if not reason:
            is_skipped = action == sqlite3.SQLITE_PRAGMA and pragmas.is_skipped(first or "", second)
            return sqlite3.SQLITE_IGNORE if is_skipped else sqlite3.SQLITE_OK
        self.refusal = reason
        return sqlite3.SQLITE_DENY

    def _note_read_by(self, trigger_or_view: str, table: str, info: StatementInfo) -> None:
        """Record that one of the project's triggers or views depends on a table."""
        if table in self.virtual_tables or (trigger_or_view, table) in self.virtual_tables.reads_only_its_row:
            return
        if table not in OWN_TABLES:
            info.trigger_reads.add(table)

    def _refusal_of(self, action: int, first: str, second: str | None, info: StatementInfo | None) -> str:
        if action in _ROW_ACTIONS:
            # SQLite reports an update of sqlite_master when opening a virtual table. SQLite refuses a real update by
            # itself.
            opens_virtual_table = action == sqlite3.SQLITE_UPDATE and first == "sqlite_master"
            if opens_virtual_table or first in self.virtual_tables.shadows:
                return ""
            return self._row_refusal(first, info)
        if action in _REFUSED_ACTIONS:
            return _REFUSED_ACTIONS[action]
        if action == sqlite3.SQLITE_PRAGMA:
            return pragmas.refusal(first, second)
        if action == sqlite3.SQLITE_TRANSACTION and first != "ROLLBACK":
            return f"{first} must go through Django's connection; use atomic() or commit()"
        if action == sqlite3.SQLITE_SAVEPOINT and not self._may_write:
            return "savepoints must go through Django's cursor, inside a transaction"
        if action in (sqlite3.SQLITE_ANALYZE, sqlite3.SQLITE_SAVEPOINT, sqlite3.SQLITE_TRANSACTION):
            return ""
        if info is None or not self._is_schema(info) or not self._may_write:
            return "schema statements must go through Django's cursor"
        self._note_schema_change(action, second, info)
        return ""

    def _note_schema_change(self, action: int, second: str | None, info: StatementInfo) -> None:
        if action == sqlite3.SQLITE_CREATE_VTABLE:
            self.modules.add(str(second))
        elif action == sqlite3.SQLITE_CREATE_TRIGGER:
            info.makes_trigger = True

    def _is_schema(self, info: StatementInfo) -> bool:
        """Return whether this is a schema statement. This includes a SELECT whose functions write."""
        return self._is_replayed and info.kind is not StatementKind.WRITE

    def _row_refusal(self, table: str, info: StatementInfo | None) -> str:
        if info is None or not self._may_write:
            return f"rows of {table} must be changed through Django's cursor, so that they are replicated"
        if self._is_schema(info):
            info.writes.add(table)
            return ""
        if table in OWN_TABLES:
            return "" if self.allows_own_tables else f"{table} belongs to raftlog and cannot be written to directly"
        if table == "sqlite_sequence":
            is_named = isinstance(info, WriteInfo) and info.sets_sequence
            return "" if is_named else "a statement that changes sqlite_sequence must name it directly"
        if table.startswith("sqlite_"):
            return f"{table} belongs to SQLite and cannot be written to directly"
        if table in self.virtual_tables:
            return ""
        info.writes.add(table)
        if self._is_replayed or table in self._captured_tables:
            return ""
        self.missing_triggers.add(table)
        return f"table {table} has no triggers yet"  # never shown: the Writer installs them and retries
