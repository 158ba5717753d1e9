"""One database session on a PostgreSQL server, and what raftlog knows about its state (rule: sessions).

An application's connection has a session on this host's server and, unless this host is the primary, a second one on
the primary's. router.py chooses between the two, and makes them look like one connection.

A session belongs to its connection's thread.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import psycopg
from psycopg import errors
from psycopg.adapt import AdaptersMap, Transformer
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult
from psycopg.rows import tuple_row
from psycopg.sql import quote

from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.capture.changes import Capture
from raftlog.backends.postgresql.catalog import settings
from raftlog.backends.postgresql.catalog.table_schema import Schema
from raftlog.backends.postgresql.connecting.connection_parameters import KEEP_ALIVE, parameters_for
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.connecting.watched_connection import WatchedConnection
from raftlog.backends.postgresql.own_objects.setup import IDLE_TIMEOUT, describe_session
from raftlog.backends.postgresql.sessions import catalog_cache
from raftlog.backends.postgresql.sessions.type_oids import TypeOids
from raftlog.backends.postgresql.sql.session_effects import Effect
from raftlog.sql.files import load_sql
from raftlog.utils import clock

_STATUSES: Final = {status.value: status for status in TransactionStatus}  # calling the enum is ten times slower

_SQL: Final = load_sql(__name__)


class _OwnCursor(psycopg.Cursor[Any]):
    """The cursor for raftlog's own SQL, which ignores the project's `prepare_threshold` if there are no parameters.

    Such SQL may consist of several statements, and PostgreSQL cannot prepare those statements together.
    """

    def execute(self, query: Any, params: Any = None, **options: Any) -> Any:
        if not params:
            options["prepare"] = False
        return super().execute(query, params, **options)


class Session:
    """One session on a server. `address` is that of the primary's server, or "" for this host's own.

    `setup` has statements to run at once, without a round trip of their own.
    """

    def __init__(self, connection: WatchedConnection, address: str = "", setup: str = "") -> None:
        self.connection = connection
        self.address = address
        self.cursor: psycopg.Cursor[Any] = _OwnCursor(connection, row_factory=tuple_row)
        info = describe_session(self.cursor, setup)
        connection.has_pooler = info.has_pooler
        self.database = info.database
        self.idle_timeout = info.idle_timeout
        self.schema = Schema(self.cursor, info.project_schema)
        self.capture = Capture(self.cursor, self.schema)
        # The server's process ID, or 0 if a pooler hides the ID.
        self.pid = 0 if connection.has_pooler else connection.pgconn.backend_pid
        self.opened_at = clock.monotonic()
        self.used_at = self.opened_at  # when the session last received a statement, as far as its Router knows

        # What the application's statements have left in the session.
        self.has_settings = False  # whether settings have been made or copied here
        self.has_temporary = False  # whether the session has ever had temporary objects
        self.has_lock = False  # whether the session holds a session-level advisory lock
        self.has_objects = False  # whether the session has temporary objects, prepared statements or held cursors
        self.has_unlisted_state = False  # whether a statement has ever had Effect.UNLISTED

        # What Router.begin() has found for the session's latest transaction.
        self.epoch = 0
        self.can_prepare = False
        self.applied_index = 0  # of the session's server. Router.await_fresh() raises it

        self._suspended_timeout = ""  # while idle_session_timeout is switched off: the value that restores the timeout
        self._type_oids = TypeOids(self.cursor)

    # raftlog's own statements

    def run(self, sql: str) -> list[list[Any]]:
        """Send raftlog's own statements in one message, and return the rows of each one that is a query."""
        cursor = self.cursor.execute(sql.encode(self.connection.info.encoding), prepare=False)
        results = psycopg_internals.results_of(cursor)
        return [self.rows_of(result) for result in results if result.status == ExecStatus.TUPLES_OK]

    def fetch_row(self, sql: str) -> tuple[Any, ...]:
        """Send statements as run() does, and return the first row of the first query."""
        row: tuple[Any, ...] = self.run(sql)[0][0]
        return row

    def fetch_value(self, sql: str) -> Any:
        return self.fetch_row(sql)[0]

    def rows_of(self, result: PGresult) -> list[Any]:
        """Convert the result of one of raftlog's own queries, which an application's cursor may have sent."""
        transformer = Transformer(self.cursor)
        transformer.set_pgresult(result)
        return transformer.load_rows(0, result.ntuples, tuple)

    # The session's state

    @property
    def status(self) -> TransactionStatus:
        return _STATUSES[self.connection.pgconn.transaction_status]

    @property
    def user(self) -> bytes:
        """The session user, which the server reports whenever it changes."""
        return self.connection.pgconn.parameter_status(b"session_authorization") or b""

    @property
    def is_pinned(self) -> bool:
        """Whether the session has state that cannot be copied, so that all statements must run here."""
        return self.has_lock or self.has_objects or self.has_unlisted_state

    def assume_effects(self, effects: Effect) -> None:
        """Assume that a statement has had all of its possible effects, until refresh_state() can ask the server."""
        self.has_lock |= Effect.LOCK in effects
        self.has_objects |= bool(effects & (Effect.OBJECT | Effect.PREPARED))
        self.has_unlisted_state |= Effect.UNLISTED in effects

    def refresh_state(self) -> None:
        """Ask the server what a statement has left in the session. Call this outside a transaction."""
        ((self.has_temporary, self.has_lock, self.has_objects),) = settings.query(self.cursor, _SQL["session_state"])

    def has_ended(self) -> bool:
        """Return whether the server has closed this idle session, without a round trip."""
        with suppress(psycopg.OperationalError):
            self.connection.pgconn.consume_input()  # the server's last message
            self.connection.pgconn.consume_input()  # the end of the stream
        return bool(self.connection.closed)

    def discard_sequences_sql(self, epoch: int) -> str:
        """Return SQL that drops the values which the session has cached in an earlier epoch (rule: sessions)."""
        if self.connection.has_pooler:
            return _SQL["discard_outdated_sequences"].format(epoch=epoch) + ";"
        return "" if self.epoch in (0, epoch) else "DISCARD SEQUENCES;"

    # Settings

    def copy_settings(self, source: Session, names: Iterable[str]) -> None:
        """Replace this session's settings with the ones of `source`. `names` are the project's custom settings."""
        settings.copy_session(source.cursor, self.cursor, names)
        self.has_settings = True
        self._suspended_timeout = ""
        self.restore_keepalive_settings()

    def restore_keepalive_settings(self) -> None:
        """Restore the keepalive settings of a session on another host, after a RESET."""
        if self.address and not self.connection.has_pooler:
            self.run(KEEP_ALIVE)

    def read_idle_timeout(self) -> None:
        """Update `idle_timeout`, because the application may have changed idle_session_timeout."""
        self.idle_timeout = self.fetch_value(f"SELECT {IDLE_TIMEOUT}")

    def suspend_idle_timeout(self) -> None:
        """Keep the server from ending this idle session while the connection is busy in the other session."""
        if self.idle_timeout and not (self._suspended_timeout or self.connection.has_pooler):
            self._suspended_timeout = self.fetch_value(_SQL["suspend_idle_timeout"])

    def resume_idle_timeout(self) -> None:
        """Undo suspend_idle_timeout()."""
        value = self._suspended_timeout
        self._suspended_timeout = ""
        if value:
            with suppress(psycopg.OperationalError):  # the next statement reports a lost session
                self.run(f"SET idle_session_timeout = {value}")

    # The schema

    def use_schema_version(self, version: int | None) -> None:
        """Give `schema` the shared catalog for a result of raftlog.schema_version(), or an empty one for None."""
        if version is None:
            self.schema.forget()
        else:
            self.schema.share(version, catalog_cache.for_version(self.database, version))

    def refresh_schema(self, max_age: float = catalog_cache.MAX_AGE) -> None:
        """Bring `schema` up to date, unless the cache is younger than `max_age`. Call this outside a transaction."""
        cached = catalog_cache.get_recent(self.database, max_age)
        if cached is not None:
            self.schema.share(cached.version, cached.catalog)
            return
        try:
            self.use_schema_version(self.fetch_value("SELECT raftlog.schema_version()"))
        except errors.InvalidSchemaName, errors.UndefinedFunction:  # no node has used this database yet
            self.use_schema_version(None)

    def schema_changed(self) -> None:
        """Forget the cached catalog, after this connection has committed or rolled back a change to the schema."""
        catalog_cache.discard(self.database)
        self.schema.forget()
        self._type_oids.forget()

    def adapters_for_server(self, adapters: AdaptersMap) -> AdaptersMap:
        """Return the application's adapters with the type OIDs of this session's server."""
        return self._type_oids.translate(adapters)


def open_remote(local: WatchedConnection, parameters: dict[str, Any], address: str) -> Session:
    """Open a session on another host's server, in the time zone of `local`. Raises psycopg.OperationalError."""
    connection = connect_untraced(type(local), **parameters_for(parameters, address))
    time_zone = (local.pgconn.parameter_status(b"TimeZone") or b"").decode()
    return Session(connection, address, f"{KEEP_ALIVE}; SELECT set_config('TimeZone', {quote(time_zone)}, false)")
