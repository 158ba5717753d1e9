"""A connection's sessions: one on this host's server and, unless this host is the primary, one on the primary's.

The application sees one connection, so settings are copied between them, and types are adapted to each server's OIDs.
Both end with the connection. Django closes that after each request by default, so all sessions of a process on one
server share a cache of its catalog.

A session belongs to its connection's thread. The caches need no lock, because each change is one atomic operation.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors
from psycopg.adapt import AdaptersMap, Transformer
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult
from psycopg.rows import tuple_row

from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.capture import settings
from raftlog.backends.postgresql.capture.changes import Capture
from raftlog.backends.postgresql.schema.setup import IDLE_TIMEOUT, describe_session
from raftlog.backends.postgresql.schema.table_schema import Catalog, Schema
from raftlog.backends.postgresql.sessions.connection_parameters import KEEP_ALIVE, parameters_for
from raftlog.backends.postgresql.sql.session_effects import Effect
from raftlog.sql.files import load_sql
from raftlog.utils import clock

CATALOG_AGE: Final = 1.0  # seconds for which a query may be routed by an outdated list of views
MAX_DATABASES: Final = 16  # a test process sees many
FIRST_OWN_OID: Final = 16_384
_STATUSES: Final = {status.value: status for status in TransactionStatus}  # calling the enum is ten times slower

_SQL: Final = load_sql(__name__)


class _CachedCatalog(NamedTuple):
    version: int  # of the schema
    catalog: Catalog
    seen_at: float  # when a session last saw that version


_catalogs: dict[str, _CachedCatalog] = {}  # by Session.database


class _OwnCursor(psycopg.Cursor[Any]):
    """SQL without parameters may have several statements, which a project's `prepare_threshold` must not prepare."""

    def execute(self, query: Any, params: Any = None, **options: Any) -> Any:
        if not params:
            options["prepare"] = False
        return super().execute(query, params, **options)


class Session:
    """One session on a server. `address` is that of the primary's server, or "" for this host's own."""

    def __init__(self, connection: Any, address: str = "") -> None:
        self.connection = connection
        self.address = address
        self.cursor: psycopg.Cursor[Any] = _OwnCursor(connection, row_factory=tuple_row)
        info = describe_session(self.cursor)
        connection.has_pooler = info.has_pooler
        self.database = info.database
        self.idle_timeout = info.idle_timeout
        self.schema = Schema(self.cursor, info.project_schema)
        self.capture = Capture(self.cursor, self.schema)
        self.pid = 0 if connection.has_pooler else connection.pgconn.backend_pid
        self.has_settings = False  # whether settings have been made or copied here
        self.has_temporary = False  # whether it has ever had temporary objects
        self.has_lock = False  # whether it holds a session-level advisory lock
        self.has_objects = False  # whether it has temporary objects, prepared statements or held cursors
        self.has_unlisted_state = False  # whether a statement has ever had Effect.UNLISTED
        self.epoch = 0  # of its latest transaction
        self.can_prepare = False  # likewise
        self.opened_at = clock.monotonic()
        self.used_at = self.opened_at  # when it last received a statement, as far as its Router knows
        self._suspended_timeout = ""  # while idle_session_timeout is switched off: the value that restores it
        self._oids: dict[str, tuple[int, int]] = {}  # by the name of a type: its OID and that of its array

    def run(self, sql: str) -> list[list[Any]]:
        """Send raftlog's own statements in one message, and return the rows of each one that is a query."""
        cursor = self.cursor.execute(sql.encode(self.connection.info.encoding), prepare=False)
        results = psycopg_internals.results_of(cursor)
        return [self.rows_of(result) for result in results if result.status == ExecStatus.TUPLES_OK]

    def fetch_row(self, sql: str) -> tuple[Any, ...]:
        """Like run(), but return only the first row of the first query."""
        row: tuple[Any, ...] = self.run(sql)[0][0]
        return row

    def fetch_value(self, sql: str) -> Any:
        return self.fetch_row(sql)[0]

    def rows_of(self, result: PGresult) -> list[Any]:
        """Convert the result of one of raftlog's own queries, which an application's cursor may have sent."""
        transformer = Transformer(self.cursor)
        transformer.set_pgresult(result)
        return transformer.load_rows(0, result.ntuples, tuple)

    @property
    def status(self) -> TransactionStatus:
        return _STATUSES[self.connection.pgconn.transaction_status]

    @property
    def user(self) -> bytes:
        """The session user, which the server reports whenever it changes."""
        return self.connection.pgconn.parameter_status(b"session_authorization") or b""

    @property
    def is_pinned(self) -> bool:
        """Whether it has state that cannot be copied, so that all statements must run here."""
        return self.has_lock or self.has_objects or self.has_unlisted_state

    def assume_effects(self, effects: Effect) -> None:
        """Count what a statement may have left here, until refresh_state() can ask."""
        self.has_lock |= Effect.LOCK in effects
        self.has_objects |= bool(effects & (Effect.OBJECT | Effect.PREPARED))
        self.has_unlisted_state |= Effect.UNLISTED in effects

    def refresh_state(self) -> None:
        """Ask the server what a statement has left in the session. Call this outside a transaction."""
        ((self.has_temporary, self.has_lock, self.has_objects),) = settings.query(self.cursor, _SQL["session_state"])

    def has_ended(self) -> bool:
        """Return whether the server has closed this idle session, without a round trip."""
        with suppress(psycopg.OperationalError):
            self.connection.pgconn.consume_input()  # its last message
            self.connection.pgconn.consume_input()  # the end of the stream
        return bool(self.connection.closed)

    def discard_sequences_sql(self, epoch: int) -> str:
        """Return SQL that drops the values which the session has cached in an earlier epoch (rule: sessions)."""
        if self.connection.has_pooler:
            return _SQL["discard_outdated_sequences"].format(epoch=epoch) + ";"
        return "" if self.epoch in (0, epoch) else "DISCARD SEQUENCES;"

    def copy_settings(self, source: Session, names: Iterable[str]) -> None:
        settings.copy_session(source.cursor, self.cursor, names)
        self.has_settings = True
        self._suspended_timeout = ""
        self.keep_alive()

    def note_idle_timeout(self) -> None:
        self.idle_timeout = self.fetch_value(f"SELECT {IDLE_TIMEOUT}")

    def suspend_idle_timeout(self) -> None:
        if self.idle_timeout and not (self._suspended_timeout or self.connection.has_pooler):
            self._suspended_timeout = self.fetch_value(_SQL["suspend_idle_timeout"])

    def resume_idle_timeout(self) -> None:
        value = self._suspended_timeout
        self._suspended_timeout = ""
        if value:
            with suppress(psycopg.OperationalError):  # the next statement reports a lost session
                self.run(f"SET idle_session_timeout = {value}")

    def keep_alive(self) -> None:
        """Restore the keepalive settings of a session on another host, after a RESET."""
        if self.address and not self.connection.has_pooler:
            self.run(KEEP_ALIVE)

    # The catalog

    def use_schema_version(self, version: int | None) -> None:
        """Use the process's cache for a result of raftlog.schema_version()."""
        if version is None:
            self.schema.forget()
            return
        cached = _catalogs.get(self.database)
        catalog = cached.catalog if cached is not None and cached.version == version else Catalog()
        if len(_catalogs) > MAX_DATABASES:
            _catalogs.clear()
        _catalogs[self.database] = _CachedCatalog(version, catalog, clock.monotonic())
        self.schema.share(version, catalog)

    def refresh_schema(self, max_age: float = CATALOG_AGE) -> None:
        """Outside a transaction, bring `schema` up to date."""
        cached = _catalogs.get(self.database)
        if cached is not None and clock.monotonic() - cached.seen_at < max_age:
            self.schema.share(cached.version, cached.catalog)
            return
        try:
            self.use_schema_version(self.fetch_value("SELECT raftlog.schema_version()"))
        except (errors.InvalidSchemaName, errors.UndefinedFunction):  # no node has used this database yet
            self.use_schema_version(None)

    def schema_changed(self) -> None:
        """Forget the cached catalog, after this connection has committed or rolled back a change to the schema."""
        _catalogs.pop(self.database, None)
        self.schema.forget()
        self._oids.clear()

    # Types

    def adapters_for_server(self, adapters: AdaptersMap) -> AdaptersMap:
        """Return adapters for this server, given some that have the OIDs of any server for the project's own types."""
        oids = psycopg_internals.loader_oids(adapters)
        if max(oids, default=0) < FIRST_OWN_OID:
            return adapters
        new_oids: dict[int, int] = {}
        for oid in oids:
            info = adapters.types.get(oid) if oid >= FIRST_OWN_OID else None
            if info is not None and (found := self._oids_of(info.name)):
                new_oids[info.oid], new_oids[info.array_oid] = found
        new_oids.pop(0, None)  # Django registers only the array type of citext
        if all(old == new for old, new in new_oids.items()):
            return adapters
        return psycopg_internals.renumber_adapters(adapters, new_oids)

    def _oids_of(self, type_name: str) -> tuple[int, int] | None:
        if type_name not in self._oids and (rows := settings.query(self.cursor, _SQL["type_oids"], type_name)):
            self._oids[type_name] = rows[-1]
        return self._oids.get(type_name)


def open_remote(connection_class: Any, parameters: dict[str, Any], address: str) -> Session:
    """Open a session on another host's server. Raises psycopg.OperationalError."""
    connection = connection_class.connect(**parameters_for(parameters, address), autocommit=True)
    session = Session(connection, address)
    session.run(KEEP_ALIVE)
    return session
