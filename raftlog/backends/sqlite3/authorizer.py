"""The authorizer: SQLite asks it, when it prepares a statement, whether each action of the statement is allowed.

The authorizer refuses statements that would commit rows on this host alone, or give other rows on each node. It also
notes which tables a statement reads and writes. It is never removed or replaced, since that expires every prepared
statement. Rule: host's write lock.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from raftlog.backends.sqlite3 import pragmas
from raftlog.backends.sqlite3.connection_lock import ConnectionLock
from raftlog.backends.sqlite3.statements import StatementInfo
from raftlog.backends.statements import Kind
from raftlog.state_machine.sqlite.config import can_switch_triggers_off, cannot_replay_virtual
from raftlog.state_machine.sqlite.virtual_tables import NONE, VirtualTables
from raftlog.state_machine.transactions.table_schema import OWN_TABLES, OWN_TRIGGER_PREFIX

_REFUSED_ACTIONS: Final = {
    sqlite3.SQLITE_ATTACH: "ATTACH: what another file holds is not replicated; use a database alias of its own",
    sqlite3.SQLITE_DETACH: "DETACH: no database can be attached here, so leave it out",
    sqlite3.SQLITE_CREATE_TEMP_TABLE: "temporary tables go with the rollback that every commit makes here; use a CTE",
    sqlite3.SQLITE_CREATE_TEMP_VIEW: "temporary views go with the rollback that every commit makes here; use a CTE",
    sqlite3.SQLITE_CREATE_TEMP_TRIGGER: "temporary triggers go with the rollback that every commit makes here; do "
    "their work in the application",
}
_REFUSED_TRIGGER: Final = (
    "triggers would fire again on every node, and this Python cannot switch them off; use Python 3.12 or newer, or do "
    "their work in the application"
)
_ROW_ACTIONS: Final = frozenset({sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE})


class Authorizer:
    """The callback of one connection. StatementInterceptor sets the fields for each statement, with the connection's lock held.

    As a context manager it takes that lock, and allows every action: the statements inside are raftlog's own. Nests.
    """

    def __init__(self, lock: ConnectionLock) -> None:
        # Only two methods are kept, since the lock itself refers to the connection. RowSink says why that would harm.
        self._acquire, self._release = lock.acquire, lock.release
        # Whether a schema may have triggers: the state machine must keep them from firing again.
        self.allows_triggers = can_switch_triggers_off()
        self._entered = 0  # how many `with` blocks are open
        # The application's statement runs in a transaction that is ready to capture its rows.
        self.may_write = False
        # This connection applies the log, and so it may write raftlog's own tables. Changes: ApplyPort.
        self.applies = False
        # The statement itself goes into the entry, so its rows need no triggers.
        self.is_replayed = False
        self.preparing: StatementInfo | None = None  # the application's present or last statement
        # Modules of the transaction's new virtual tables. The callback adds, Transaction._reset() clears.
        self.modules: set[str] = set()
        # Tables that have triggers. The callback adds to `missing` each other table that the statement writes to.
        self.captured: dict[str, int] = {}
        self.missing: set[str] = set()
        # Tables whose rows nothing captures. SQLite guards its `shadows`: only their modules write to them.
        self.virtual_tables: VirtualTables = NONE
        # Why the last statement was refused; "": it was not. The callback sets it, and StatementInterceptor clears it.
        self.refusal = ""

    def __enter__(self) -> None:
        self._acquire()
        self._entered += 1

    def __exit__(self, *_: object) -> None:
        self._entered -= 1
        self._release()

    def __call__(
        self, action: int, first: str | None, second: str | None, database: str | None, inner: str | None
    ) -> int:
        if self._entered:
            return sqlite3.SQLITE_OK
        info = self.preparing
        if info is not None:
            info.prepared = True
        if action == sqlite3.SQLITE_READ:
            is_capture = inner and inner.startswith(OWN_TRIGGER_PREFIX)
            if info is not None and first and database != "temp" and not is_capture:
                info.reads.add(first)
                if inner:
                    self._note_read_by(inner, first, info)
            return sqlite3.SQLITE_OK
        if action in (sqlite3.SQLITE_SELECT, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE):
            return sqlite3.SQLITE_OK
        words = self._refusal_of(action, first or "", second, info)
        if inner and first and info is not None and action in _ROW_ACTIONS:
            self._note_read_by(inner, first, info)
        if not words:
            is_skipped = action == sqlite3.SQLITE_PRAGMA and pragmas.is_skipped(first or "", second)
            return sqlite3.SQLITE_IGNORE if is_skipped else sqlite3.SQLITE_OK
        self.refusal = words
        return sqlite3.SQLITE_DENY

    def _note_read_by(self, inner: str, table: str, info: StatementInfo) -> None:
        """`inner`: a trigger or a view of the project's schema."""
        is_virtual = table in self.virtual_tables or (inner, table) in self.virtual_tables.own_rows
        if self.allows_triggers and table not in OWN_TABLES and not is_virtual:
            info.trigger_reads.add(table)

    def _refusal_of(self, action: int, first: str, second: str | None, info: StatementInfo | None) -> str:
        if action in _ROW_ACTIONS:
            # A virtual table that is opened describes itself so. A statement cannot: SQLite itself refuses that.
            is_description = action == sqlite3.SQLITE_UPDATE and first == "sqlite_master"
            return "" if is_description or first in self.virtual_tables.shadows else self._row_refusal(first, info)
        if action in _REFUSED_ACTIONS:
            return _REFUSED_ACTIONS[action]
        if action == sqlite3.SQLITE_PRAGMA:
            return pragmas.refusal(first, second)
        if action == sqlite3.SQLITE_TRANSACTION and first != "ROLLBACK":
            return f"{first} goes through Django's connection (atomic, commit())"
        if action == sqlite3.SQLITE_SAVEPOINT and not self.may_write:
            return "savepoints go through Django's cursor, inside a transaction"
        if action in (sqlite3.SQLITE_ANALYZE, sqlite3.SQLITE_SAVEPOINT, sqlite3.SQLITE_TRANSACTION):
            return ""
        if info is None or not self._is_schema(info) or not self.may_write:
            return "schema statements go through Django's cursor"
        return self._schema_refusal(action, first, second, info)

    def _schema_refusal(self, action: int, first: str, second: str | None, info: StatementInfo) -> str:
        if action == sqlite3.SQLITE_CREATE_VTABLE:
            self.modules.add(str(second))
            lack = cannot_replay_virtual()
            return f"virtual table {first} {lack}" if lack else ""
        if action == sqlite3.SQLITE_CREATE_TRIGGER:
            info.makes_trigger = True
            return "" if self.allows_triggers else _REFUSED_TRIGGER
        return ""

    def _is_schema(self, info: StatementInfo) -> bool:
        """Whether this is a schema statement. A SELECT is one if it calls functions that write."""
        return self.is_replayed and info.kind is not Kind.WRITE

    def _row_refusal(self, table: str, info: StatementInfo | None) -> str:
        if info is None or not self.may_write:
            return f"rows of {table} are changed through Django's cursor only, which captures them"
        if self._is_schema(info):
            info.writes.add(table)
            return ""
        if table in OWN_TABLES:
            return "" if self.applies else f"{table} belongs to raftlog, which alone writes to it; leave it out"
        if table == "sqlite_sequence":
            return "" if info.sets_sequence else "name sqlite_sequence in the statement that changes it"
        if table.startswith("sqlite_"):
            return f"{table} belongs to SQLite, which alone writes to it; leave it out"
        if table in self.virtual_tables:
            return ""
        info.writes.add(table)
        if self.is_replayed or table in self.captured:
            return ""
        self.missing.add(table)
        return (
            f"table {table} has no triggers yet"  # no user sees this: StatementInterceptor makes them and runs it again
        )
