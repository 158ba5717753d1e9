"""A connection's sessions: one on this host's server and, unless this host is the primary, one on the primary's.

The application sees one connection, so settings are copied between them, and types are adapted to each server's OIDs.
Both end with the connection. Django closes that after each request by default, so all sessions of a process on one
server share a cache of its catalog.

A session belongs to its connection's thread. The caches need no lock, because each change is one atomic operation.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from math import inf
from typing import Any, Final

import psycopg
from psycopg import errors
from psycopg.adapt import AdaptersMap, Transformer
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult
from psycopg.rows import tuple_row

from raftlog.backends.postgresql.capture import settings
from raftlog.backends.postgresql.capture.changes import Capture
from raftlog.backends.postgresql.pooling import KEEP_ALIVE, parameters_for
from raftlog.backends.postgresql.schema.setup import IDLE_TIMEOUT, start_session
from raftlog.backends.postgresql.schema.table_schema import Catalog, Schema
from raftlog.backends.postgresql.sql.session_effects import Effect
from raftlog.utils import clock

CATALOG_AGE: Final = 1.0  # seconds for which a query may be routed by an outdated list of views
MAX_DATABASES: Final = 16  # a test process sees many
FIRST_OWN_OID: Final = 16_384
_STATUSES: Final = {status.value: status for status in TransactionStatus}  # calling the enum is ten times slower

# Whether the session has used temporary objects, has an advisory lock, and has other objects that cannot be copied.
# The cursor of an iterator() does not count, because only the Python object that has declared it fetches from it.
_STATE: Final = """
SELECT pg_my_temp_schema() <> 0,
    EXISTS (SELECT FROM pg_lock_status() WHERE pid = pg_backend_pid() AND locktype = 'advisory'), EXISTS (
    SELECT FROM pg_depend WHERE (refclassid, refobjid) = ('pg_namespace'::regclass, pg_my_temp_schema())
    UNION ALL SELECT FROM pg_prepared_statements WHERE from_sql
    UNION ALL SELECT FROM pg_cursors WHERE is_holdable AND name !~ '^_django_curs_')"""
# Behind a pooler, any session may run the next transaction, so each must remember its own epoch.
_DISCARD_IF_OUTDATED: Final = """DO $$ BEGIN
    IF current_setting('raftlog.epoch', true) IS DISTINCT FROM '{epoch}' THEN
        DISCARD SEQUENCES;
        SET raftlog.epoch = {epoch};
    END IF;
END $$;"""
_SUSPEND_IDLE_TIMEOUT: Final = """
SELECT CASE source WHEN 'session' THEN setting ELSE 'DEFAULT' END FROM pg_settings WHERE name = 'idle_session_timeout';
SET idle_session_timeout = 0"""
_OIDS: Final = "SELECT oid::bigint, typarray::bigint FROM pg_type WHERE typname = %s ORDER BY pg_type_is_visible(oid)"

# By Session.database: the schema's version, its catalog, and when a session last saw that version.
_catalogs: dict[str, tuple[int, Catalog, float]] = {}


class _OwnCursor(psycopg.Cursor[Any]):
    """SQL without parameters may have several statements, which a project's `prepare_threshold` must not prepare."""

    def execute(self, query: Any, params: Any = None, **options: Any) -> Any:
        return super().execute(query, params, **options | ({} if params else {"prepare": False}))


class Session:
    """One session on a server. `address` is that of the primary's server, or "" for this host's own."""

    def __init__(self, connection: Any, address: str = "") -> None:
        self.connection, self.address = connection, address
        self.cursor: psycopg.Cursor[Any] = _OwnCursor(connection, row_factory=tuple_row)
        project_schema, self.database, connection.has_pooler, self.idle_timeout = start_session(self.cursor)
        self.schema = Schema(self.cursor, project_schema)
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
        return [self.rows_of(result) for result in cursor._results if result.status == ExecStatus.TUPLES_OK]

    def rows_of(self, result: PGresult) -> list[Any]:
        """Convert the result of one of raftlog's own queries, which an application's cursor may have sent."""
        transformer = Transformer(self.cursor)
        transformer.set_pgresult(result)
        return transformer.load_rows(0, result.ntuples, tuple)

    @property
    def status(self) -> TransactionStatus:
        return _STATUSES[self.connection.pgconn.transaction_status]

    @property
    def is_pinned(self) -> bool:
        """Whether it has state that cannot be copied, so that all statements must run here."""
        return self.has_lock or self.has_objects or self.has_unlisted_state

    def assume(self, effects: Effect) -> None:
        """Count what a statement may have left here, until note_state() can ask."""
        self.has_lock |= Effect.LOCK in effects
        self.has_objects |= bool(effects & (Effect.OBJECT | Effect.PREPARED))
        self.has_unlisted_state |= Effect.UNLISTED in effects

    def note_state(self) -> None:
        """Call this outside a transaction, after a statement that may have left something in the session."""
        ((self.has_temporary, self.has_lock, self.has_objects),) = settings.query(self.cursor, _STATE)

    def has_ended(self) -> bool:
        """Return whether the server has closed this idle session, without a round trip."""
        with suppress(psycopg.OperationalError):
            self.connection.pgconn.consume_input()  # its last message
            self.connection.pgconn.consume_input()  # the end of the stream
        return bool(self.connection.closed)

    def discarding_sequences(self, epoch: int) -> str:
        """Return SQL that drops the values which the session has cached in an earlier epoch (rule: sessions)."""
        if self.connection.has_pooler:
            return _DISCARD_IF_OUTDATED.format(epoch=epoch)
        return "" if self.epoch in (0, epoch) else "DISCARD SEQUENCES;"

    def copy_settings(self, source: Session, names: Iterable[str]) -> None:
        settings.copy_session(source.cursor, self.cursor, names)
        self.has_settings, self._suspended_timeout = True, ""
        self.keep_alive()

    def note_idle_timeout(self) -> None:
        (((self.idle_timeout,),),) = self.run(f"SELECT {IDLE_TIMEOUT}")

    def suspend_idle_timeout(self) -> None:
        if self.idle_timeout and not (self._suspended_timeout or self.connection.has_pooler):
            (((self._suspended_timeout,),),) = self.run(_SUSPEND_IDLE_TIMEOUT)

    def resume_idle_timeout(self) -> None:
        value, self._suspended_timeout = self._suspended_timeout, ""
        if value:
            with suppress(psycopg.OperationalError):  # the next statement reports a lost session
                self.run(f"SET idle_session_timeout = {value}")

    def keep_alive(self) -> None:
        """Restore the keepalive settings of a session on another host, after a RESET."""
        if self.address and not self.connection.has_pooler:
            self.run(KEEP_ALIVE)

    # The catalog

    def see(self, version: int | None) -> None:
        """Use the process's cache for a result of raftlog.schema_version()."""
        if version is None:
            self.schema.forget()
            return
        known, catalog, _ = _catalogs.get(self.database) or (0, Catalog(), 0.0)
        if len(_catalogs) > MAX_DATABASES:
            _catalogs.clear()
        _catalogs[self.database] = version, (catalog := catalog if known == version else Catalog()), clock.monotonic()
        self.schema.share(version, catalog)

    def refresh_schema(self, max_age: float = CATALOG_AGE) -> None:
        """Outside a transaction, bring `schema` up to date."""
        version, catalog, seen_at = _catalogs.get(self.database) or (0, Catalog(), -inf)
        if clock.monotonic() - seen_at < max_age:
            self.schema.share(version, catalog)
            return
        try:
            self.see(self.run("SELECT raftlog.schema_version()")[0][0][0])
        except (errors.InvalidSchemaName, errors.UndefinedFunction):  # no node has used this database yet
            self.see(None)

    def schema_changed(self) -> None:
        """This connection has committed a change to the schema, or rolled one back."""
        _catalogs.pop(self.database, None)
        self.schema.forget()
        self._oids.clear()

    # Types

    def adapt(self, adapters: AdaptersMap) -> AdaptersMap:
        """Return adapters for this server, given some that have the OIDs of any server for the project's own types."""
        if max(adapters._loaders[0], default=0) < FIRST_OWN_OID:
            return adapters
        moved: dict[int, int] = {}
        for info in filter(None, (adapters.types.get(oid) for oid in adapters._loaders[0] if oid >= FIRST_OWN_OID)):
            if info.name not in self._oids and (rows := settings.query(self.cursor, _OIDS, info.name)):
                self._oids[info.name] = rows[-1]
            moved |= dict(zip((info.oid, info.array_oid), self._oids.get(info.name, ()), strict=False))
        moved.pop(0, None)  # Django registers only the array type of citext
        return adapters if all(old == new for old, new in moved.items()) else _renumbered(adapters, moved)


def _renumbered(adapters: AdaptersMap, moved: dict[int, int]) -> AdaptersMap:
    def renumber(adapter: Any, attribute: str) -> Any:
        oid = getattr(adapter, attribute, 0)
        return type(adapter.__name__, (adapter,), {attribute: moved[oid]}) if oid in moved else adapter

    new = AdaptersMap(adapters)
    new._loaders = [
        {oid: loader for oid, loader in loaders.items() if oid not in moved}
        | {moved[oid]: renumber(loader, "base_oid") for oid, loader in loaders.items() if oid in moved}
        for loaders in adapters._loaders
    ]
    new._dumpers = {
        style: {kind: renumber(dumper, "oid") for kind, dumper in dumpers.items()}
        for style, dumpers in adapters._dumpers.items()
    }
    return new


def open_remote(connection_class: Any, parameters: dict[str, Any], address: str) -> Session:
    """Raises psycopg.OperationalError."""
    connection = connection_class.connect(**parameters_for(parameters, address), autocommit=True)
    session = Session(connection, address)
    session.run(KEEP_ALIVE)
    return session
