"""Django's stock PostgreSQL backend (psycopg 3), extended to replicate its transactions through the log.

ENGINE = "raftlog.backends.postgresql". It adds one key to OPTIONS: "isolation", which is "serializable" (the default)
or "snapshot".
"""

from __future__ import annotations

import contextlib
from typing import Any

import psycopg
from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.base import NO_DB_ALIAS
from django.db.backends.postgresql import base as stock
from django.db.backends.postgresql.psycopg_any import register_tzloader
from psycopg import IsolationLevel
from psycopg.pq import Format

from raftlog.backends.base import ReplicatedWrapper, max_transaction_bytes
from raftlog.backends.postgresql import connection as guarded
from raftlog.backends.postgresql import overrides
from raftlog.backends.postgresql.apply_port import ApplyPort
from raftlog.backends.postgresql.interceptor import StatementInterceptor
from raftlog.backends.postgresql.reading import TableReader
from raftlog.backends.postgresql.setup import start_session
from raftlog.backends.postgresql.unblocker import Unblocker
from raftlog.client.exceptions import TransactionConflict
from raftlog.client.node_log import log_for


class DatabaseWrapper(ReplicatedWrapper, stock.DatabaseWrapper):
    """One thread's connection to the replicated database of this host."""

    SchemaEditorClass = overrides.DatabaseSchemaEditor
    creation_class = overrides.DatabaseCreation
    introspection_class = overrides.DatabaseIntrospection
    ops_class = overrides.DatabaseOperations
    apply_port_class = ApplyPort

    def get_connection_params(self) -> dict[str, Any]:
        params: dict[str, Any] = super().get_connection_params()
        for option in ("pool", "isolation_level"):
            if self.settings_dict["OPTIONS"].get(option):
                raise ImproperlyConfigured(
                    f"settings.DATABASES[{self.alias!r}]['OPTIONS'][{option!r}] is not supported by raftlog: remove it."
                )
        if self._is_replicated and "cursor_factory" not in self.settings_dict["OPTIONS"]:
            params["cursor_factory"] = guarded.ServerBindingCursor if self._binds_on_server else guarded.Cursor
        return params

    @property
    def _is_replicated(self) -> bool:
        # Django uses a separate connection to the `postgres` database to create and drop test databases.
        return bool(self.alias != NO_DB_ALIAS)

    def get_new_connection(self, conn_params: dict[str, Any]) -> Any:
        if not self._is_replicated:
            return super().get_new_connection(conn_params)
        self.isolation_level = IsolationLevel.REPEATABLE_READ
        connection = guarded.Connection.connect(**conn_params, autocommit=True)
        with psycopg.Cursor(connection) as cursor:
            schema, database = start_session(cursor)
        connection.interceptor = StatementInterceptor(
            connection,
            log_for(self.alias),
            max_bytes=max_transaction_bytes(),
            snapshot_isolation=self._snapshot_isolation,
            schema=schema,
            database=database,
        )
        return connection

    def create_cursor(self, name: str | None = None) -> Any:
        if name is None or not self._is_replicated:
            return super().create_cursor(name)
        factory: Any = guarded.NamedServerBindingCursor if self._binds_on_server else guarded.ServerSideCursor
        cursor = factory(self.connection, name=name, scrollable=False, withhold=self.connection.autocommit)
        if self.timezone != self.connection.adapters.get_loader(stock.TIMESTAMPTZ_OID, Format.TEXT).timezone:
            register_tzloader(self.timezone, cursor)
        return cursor

    @property
    def _binds_on_server(self) -> bool:
        return self.settings_dict["OPTIONS"].get("server_side_binding") is True

    def ensure_connection(self) -> None:
        # The connection may have been terminated because its transaction blocked the log (unblocker.py).
        if self.connection is not None and self.connection.closed and not self.in_atomic_block:
            self.close()
        super().ensure_connection()

    def _savepoint_rollback(self, sid: str) -> None:
        """Leave a conflict to the next statement or the commit. atomic() would swallow it, and roll back silently."""
        with contextlib.suppress(TransactionConflict):
            super()._savepoint_rollback(sid)  # type: ignore[misc]

    def apply_port(self) -> ApplyPort:
        port: ApplyPort = super().apply_port()
        port.cancel_blockers()
        return port

    def unblocking(self, raw: psycopg.Connection[Any]) -> contextlib.AbstractContextManager[None]:
        return Unblocker(raw).watching()

    def table_reader(self) -> TableReader:
        return TableReader({**self.get_connection_params(), "cursor_factory": psycopg.Cursor})
