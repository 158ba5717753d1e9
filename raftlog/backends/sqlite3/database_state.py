"""Cached facts about the database behind one connection: its cluster, raftlog's tables, and its key counters."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable

from raftlog.backends.sqlite3.authorizer import Authorizer
from raftlog.backends.sqlite3.capture import table_schema_of
from raftlog.backends.sqlite3.file import cluster_id_of
from raftlog.backends.sqlite3.versions import Versions
from raftlog.state_machine.sqlite.schema import Schema
from raftlog.state_machine.transactions.versions import Recent


class DatabaseState:
    """Queries the database with the connection's lock held. `connected` is called with the ID of the cluster."""

    def __init__(
        self,
        cursor: sqlite3.Cursor,
        authorizer: Authorizer,
        schema: Schema,
        versions: Versions,
        connected: Callable[[str], None],
    ) -> None:
        self._cursor = cursor
        self._authorizer = authorizer
        self._schema = schema
        self._versions = versions
        self._connected = connected
        self._has_tables = False
        # The schema_version and the cluster ID that notice_cluster() last saw.
        self.noticed_version = -1
        self._noticed_cluster = ""
        # Table -> the state of the database in which key_epoch() read its epoch, and that epoch.
        self._epochs: dict[str, tuple[object, int]] = {}
        self._enforced: bool | None = None  # PRAGMA foreign_keys, or None if unknown

    def counted_column(self, table: str) -> str:
        """Return the table's AUTOINCREMENT column, which Django uses for an AutoField, or "" if it has none."""
        with self._authorizer:
            table_schema = table_schema_of(self._schema, table)
        return table_schema.autoincrement if table_schema else ""

    def notice_cluster(self) -> bool:
        """Return whether an installed snapshot has switched the database to another cluster since the last call.

        Reserved keys are then invalid, because that cluster's log does not contain their reservations. A snapshot
        changes schema_version, so in the usual case this costs a single PRAGMA (rule: installed snapshots).
        """
        with self._authorizer:
            (version,) = self._cursor.execute("PRAGMA main.schema_version").fetchone()
            if version == self.noticed_version:
                return False
            before, self._noticed_cluster = self._noticed_cluster, cluster_id_of(self._cursor)
        self.noticed_version = version
        self._connected(self._noticed_cluster)
        return before not in ("", self._noticed_cluster)

    def foreign_keys_enforced(self) -> bool:
        """Return PRAGMA foreign_keys, which cannot change during a transaction."""
        if self._enforced is None:
            with self._authorizer:
                self._enforced = bool(self._cursor.execute("PRAGMA foreign_keys").fetchone()[0])
        return self._enforced

    def forget_pragmas(self) -> None:
        self._enforced = None

    def key_epoch(self, table: str, positions: Recent | None = None) -> int:
        """Return the index of the last entry that reset the table's key counter. Passing `positions` saves a query."""
        with self._authorizer:
            if not self.tables_exist():
                return 0
            state = (self.noticed_version, (positions or self._versions.positions()).last_key_epoch)
            if table not in self._epochs or self._epochs[table][0] != state:
                self._epochs[table] = (state, self._versions.table(table).key_epoch)
            return self._epochs[table][1]

    def tables_exist(self) -> bool:
        """Return whether raftlog's tables exist in the open snapshot. Once created, they are never dropped."""
        if not self._has_tables:
            sql = "SELECT 1 FROM main.sqlite_master WHERE name = 'raftlog_tables'"
            self._has_tables = bool(self._cursor.execute(sql).fetchall())
        return self._has_tables
