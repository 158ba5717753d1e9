"""Finds the primary, begins transactions there, and keeps a connection's database sessions in sync (rule: sessions).

A connection is *pinned* to a session that has state which cannot be copied, such as an advisory lock or a temporary
table. All of the connection's statements then run in that session.

Only the connection's thread uses a Router, except for cancel(). The caller must have bypassed the interceptor.
"""

from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors
from psycopg.errors import Diagnostic
from psycopg.pq import TransactionStatus

from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.versions import decode_recent
from raftlog.apply.transactions.write_set import Primary
from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.capture.changes import START
from raftlog.backends.postgresql.catalog.catalog_changes import COUNT_WRITES
from raftlog.backends.postgresql.catalog.table_schema import UNKNOWN_VERSION
from raftlog.backends.postgresql.connecting.connection_parameters import parameters_for
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.connecting.watched_connection import WatchedConnection
from raftlog.backends.postgresql.gate import gate
from raftlog.backends.postgresql.sessions import catalog_cache, failover
from raftlog.backends.postgresql.sessions.session import Session, open_remote
from raftlog.backends.postgresql.sql.session_effects import Effect, SessionEffects
from raftlog.client.transaction_log import TransactionLog
from raftlog.exceptions.database import PrimaryLost, ReadNotConfirmed
from raftlog.utils import clock, forks, staleness

RETRY_INTERVAL: Final = 0.02  # seconds between attempts to begin
SECOND_CONNECTION_TIMEOUT: Final = 2.0  # seconds in which the primary's server must answer await_fresh()
# While a connection uses one of its sessions, the other is pinged at most this often per idle_session_timeout.
PINGS_PER_IDLE_TIMEOUT: Final = 10
_NOT_READY: Final = (
    psycopg.OperationalError,
    errors.UndefinedTable,
    errors.UndefinedFunction,
    errors.InvalidSchemaName,
)
_CANCELLED: Final = "canceling statement due to user request"  # as PostgreSQL words it
_CLOSED: Final = "the connection was closed while it waited for the primary; nothing was changed. Connect again"
STATE_LOST: Final = (
    "the connection is closed, because it has lost a database session with advisory locks, temporary tables, settings "
    "or other state. Close the connection, and connect again"
)

# The primary that this process has seen last, by the Session.database of this host's database.
_primaries: dict[str, Primary] = {}


class Begun(NamedTuple):
    """A transaction that is open on the primary's server, which had applied entry `base` before."""

    session: Session
    epoch: int
    base: int
    schema_version: int | None
    can_prepare: bool
    catalog_writes: int | None = None  # the result of COUNT_WRITES, unless the schema has no functions


def primary_of(session: Session) -> Primary | None:
    """Return the primary as of the last entry that this session's database has applied."""
    table = f"{quoted(session.schema.project_schema)}.raftlog_appliedindex"
    try:
        (rows,) = session.run(f"SELECT versions FROM {table} {CURRENT_ROW}")
    except errors.UndefinedTable:
        return None
    return decode_recent(rows[0][0]).primary if rows and rows[0][0] else None


def _await_entry_sql(index: int) -> str:
    """Return SQL that waits until the server has applied an entry, and returns the last three fields of a Begun.

    The wait begins a separate transaction, so that the application's transaction takes its snapshot afterwards.
    """
    return (
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0; "
        f"SELECT * FROM raftlog.await_applied({index})"
    )


def _await_gate_sql(index: int, epoch: int, *, counts_writes: bool = True) -> str:
    """Return the SQL of _await_entry_sql(), followed by a check that the gate is open and by a COMMIT.

    With `counts_writes`, the last query is COUNT_WRITES, which would fix the next transaction's snapshot. The server
    resets that count only between messages.
    """
    count = f"{COUNT_WRITES}; " if counts_writes else ""
    return f"{_await_entry_sql(index)}; SELECT raftlog.require_open({epoch}); {count}COMMIT"


def _not_ready(primary: Primary, error: Exception) -> str:
    return f"the database of the primary {primary.node_id} ({primary.address}) is not ready: {error}"


class Router:
    """The sessions of one connection. `parameters` are the ones with which it has connected."""

    def __init__(self, connection: WatchedConnection, log: TransactionLog, parameters: dict[str, Any]) -> None:
        self.log = log
        self.local = Session(connection)
        self.last = self.local  # the session that has run the latest transaction
        self.setting_names: set[str] = set()  # of the custom settings that the project may have made
        # Whether the application has used SET or LISTEN, beyond what Django does for each new connection.
        self.has_own_state = False
        # Whether the application has asked for the server's process ID, with which the application may cancel queries.
        self.is_pid_known = False
        self.is_failed_over = False  # whether a failover has ended the local session
        self._parameters = parameters
        self._remote: Session | None = None  # on the primary's server, if that is on another host
        self._in_use = self.local  # between use() and release()
        self._primary: Primary | None = None  # of the latest transaction
        # Whether a session was closed although it had state that the application relies on, such as a lock.
        self._has_given_up_state = False
        self._is_cancelled = False  # since begin() was called. Any thread may set this

        # A statement changes the settings of one session, and use() copies them before the other one runs anything.
        self._settings_source = self.local  # the session that has the current settings
        self._are_settings_copied = True  # whether the other session has them too
        self._are_settings_known_to_differ = False  # rather than only suspected to, for example after stored code
        self._sets_idle_timeout = False  # whether a statement has ever set idle_session_timeout

    @property
    def is_pinned(self) -> bool:
        return self.last.is_pinned

    @property
    def reads_on_primary(self) -> bool:
        """Whether even queries outside a transaction run on the primary.

        An application that knows the process ID of its session there may want to cancel its queries with that ID.
        A block that allows any staleness, such as local_reads(), still reads this host's server.
        """
        return self.is_pinned or (self.is_pid_known and staleness.allowed(default=0.0) != inf)

    @property
    def has_lost_state(self) -> bool:
        """Whether the connection is closed, and a new one would lack something that the application relies on."""
        has_state = self.has_own_state or self.local.is_pinned or self._has_given_up_state
        return has_state and self.local.connection.closed

    @property
    def running(self) -> Session:
        """The session that is running a statement, or else the local one. Any thread may ask."""
        remote = self._remote
        # Checking only the status would miss a statement that has just been sent, because libpq sets the status
        # afterwards.
        if remote is not None and (self._in_use is remote or remote.status is TransactionStatus.ACTIVE):
            return remote
        return self.local

    def cancel(self) -> WatchedConnection:
        """Stop waiting for a primary, and return the raw connection whose statement is to be cancelled."""
        self._is_cancelled = True
        return self.running.connection

    def node_of(self, session: Session) -> str:
        """Return the ID of the member on whose server a session is."""
        return self.log.node_id if session is self.local or self._primary is None else self._primary.node_id

    def note_effects(self, effects: SessionEffects) -> bool:
        """Record what a statement may do to its session. Call this before the statement runs.

        Return whether the statement names a custom setting for the first time.
        """
        self.is_pid_known |= Effect.PID in effects.flags
        self._sets_idle_timeout |= "idle_session_timeout" in effects.setting_names
        new = {name for name in effects.setting_names if "." in name} - self.setting_names
        self.setting_names |= new
        return bool(new)

    def settings_changed(self, session: Session, *, is_certain: bool = True) -> None:
        """Note that a statement has changed the settings of `session` or, unless `is_certain`, may have."""
        self._settings_source = session
        self._are_settings_copied = False
        session.has_settings = True
        self._are_settings_known_to_differ |= is_certain
        self.has_own_state |= is_certain

    def time_zone_changed(self, session: Session) -> None:
        """Record that a statement has changed the time zone of `session`.

        Unlike other settings, it need not be copied to a remote session that is opened later, which gets it anyway.
        """
        if self._remote is not None:
            self.settings_changed(session)
        self.has_own_state = True

    def discard_elsewhere(self, session: Session, words: frozenset[str]) -> None:
        """Complete a DISCARD that `session` has run, in the connection's other session. `words` are the statement's.

        Only the local session listens for notifications, and the remote one may have cached values of sequences.
        """
        if session is not self.local:
            if "all" in words:
                self.local.run("UNLISTEN *")
        elif self._remote is not None and words & {"all", "sequences"}:
            with suppress(psycopg.OperationalError, PrimaryLost, ReadNotConfirmed):  # a lost session keeps nothing
                self._remote.run("DISCARD SEQUENCES")

    def use(self, session: Session) -> Session:
        """Prepare a session for the next statement, outside a transaction.

        If the session is remote, call release() later.
        """
        if session is not self._settings_source and not self._are_settings_copied:
            session.copy_settings(self._settings_source, self.setting_names)
            self._settings_source = self.local
            self._are_settings_copied = True
            self._are_settings_known_to_differ = False
            if self._sets_idle_timeout and self._remote is not None:
                self.local.read_idle_timeout()
                self._remote.idle_timeout = self.local.idle_timeout
        if session is not self.local:
            self.local.suspend_idle_timeout()  # a transaction may take any time
        elif self._remote is not None:
            self.keep_busy(self._remote)
        self._in_use = session
        session.used_at = clock.monotonic()
        return session

    def release(self) -> None:
        """Return to the local session and restore its idle timeout, because the connection has become idle."""
        self._in_use = self.local
        self.local.resume_idle_timeout()
        self.drop_lost()

    def keep_busy(self, session: Session) -> None:
        """Ping a session when due, so that idle_session_timeout does not end it while the other one is in use."""
        idle_time = clock.monotonic() - session.used_at
        is_due = session.idle_timeout > 0 and idle_time * PINGS_PER_IDLE_TIMEOUT > session.idle_timeout
        if is_due and session.status is TransactionStatus.IDLE:
            session.used_at = clock.monotonic()
            # The session's next use reports that.
            with suppress(psycopg.OperationalError, PrimaryLost, ReadNotConfirmed):
                session.run("")

    def drop_lost(self) -> None:
        """Give up the remote session if either one is lost, which also releases the remote session's locks."""
        if self._remote is not None and (self._remote.connection.closed or self.local.connection.closed):
            self._drop_remote()

    def check_pin(self) -> None:
        """Raise psycopg.OperationalError if the session that pins the connection is lost.

        Call this outside a transaction.
        """
        if self.is_pinned:
            self._catch_up()
            self.last.has_ended()  # marks the session as closed if the server has ended it
            self._require_pinned_session(self._look_up_primary())

    def give_up_state(self) -> None:
        """Close the connection, and keep it from being replaced until the application has closed it too."""
        self._has_given_up_state = True
        self.local.connection.close()

    def has_lost_pid(self) -> bool:
        """Return whether the session whose process ID the application knows has ended."""
        return self.is_pid_known and self._remote is not None and self._remote.has_ended()

    @forks.using_node  # otherwise uWSGI's master would stop its node again before the node has chosen a primary
    def begin(self, modes: str) -> Begun:
        """Wait for a primary, and begin a transaction there. Raises ReadNotConfirmed, psycopg.OperationalError."""
        self._is_cancelled = False
        primary = _primaries.get(self.local.database)
        index = self._required_index(primary) or 0
        deadline = clock.monotonic() + self.log.timeout
        reason = "the cluster has no primary"
        while True:
            if primary is not None:
                self._primary = primary
                try:
                    return self._begin_on(primary, index, modes)
                except (psycopg.Error, PrimaryLost, ReadNotConfirmed) as error:
                    self._close_if_terminated(error)
                    self.roll_back()
                    self._raise_unless_temporary(error)
                    reason = _not_ready(primary, error)
            self._check_wait(deadline, reason)
            known = primary
            primary = self._look_up_primary()
            if primary == known:
                self.log.wake_node()
                clock.sleep(RETRY_INTERVAL)
            index = self.log.read_index()

    def _required_index(self, primary: Primary | None) -> int | None:
        """Return the entry that the primary's server must have applied before a statement runs there, if any.

        This host has applied that entry. Raises ReadNotConfirmed.
        """
        return None if self._is_up_to_date(primary) else self.log.read_index()

    def _check_wait(self, deadline: float, reason: str) -> None:
        """Raise if the wait for the primary has been cancelled or has timed out."""
        if self._is_cancelled:
            raise errors.QueryCanceled(_CANCELLED)
        if clock.monotonic() > deadline:
            raise ReadNotConfirmed(f"{reason.strip()}; nothing was read. Run `manage.py raft check-host`")

    def is_primary_ready(self, epoch: int) -> bool:
        """Return whether a transaction can begin on another host's server, as the primary of this confirmed epoch.

        Unlike begin(), this tries only once, and does not wait for this host to catch up (rule: forwarded queries).
        """
        self._is_cancelled = False
        primary = self._look_up_primary()
        if primary is None or primary.epoch != epoch or not self._address_of(primary):
            return False
        self._primary = primary
        try:
            self._begin_on(primary, index=0, modes="")
            is_ready = True
        except psycopg.Error, PrimaryLost, ReadNotConfirmed:
            is_ready = False
        finally:
            self.roll_back()
        if self._is_cancelled:
            raise errors.QueryCanceled(_CANCELLED)
        return is_ready

    def _begin_on(self, primary: Primary, index: int, modes: str, *, must_count: bool = False) -> Begun:
        session = self._session_for(primary)
        self.last = session
        session.connection.watch = self._watch
        self.use(session)
        plain_version = catalog_cache.version_without_functions(session.database)
        counts_writes = must_count or session.has_temporary or plain_version is None
        waiting = session.discard_sequences_sql(primary.epoch)
        waiting += _await_gate_sql(index, primary.epoch, counts_writes=counts_writes)
        lock = f"LOCK {gate.table_of(primary.epoch)} IN ACCESS SHARE MODE"
        results = session.run(f"{waiting}; BEGIN {modes}; {START}; {lock}")
        base, schema_version, can_prepare = results[0][0]
        if not counts_writes and schema_version != plain_version:  # the new schema may have functions
            session.run("ROLLBACK")
            return self._begin_on(primary, index, modes, must_count=True)
        catalog_writes = results[-1][0][0] if counts_writes else None
        session.epoch = primary.epoch
        session.applied_index = base
        session.can_prepare = can_prepare
        return Begun(session, primary.epoch, base, schema_version, can_prepare, catalog_writes)

    @forks.using_node
    def reuse_for_single_write(self) -> Begun | None:
        """Choose the session of the latest transaction for a single write, which carries its own BEGIN.

        No transaction is open yet, so the base is unknown, which is 0. The caller has checked `can_reuse_session`.

        Return None unless the session is still on the primary. Raises ReadNotConfirmed, psycopg.OperationalError.
        """
        session = self.last
        # A server that ends an idle session first sends an error. Only begin() can then continue on a new one.
        if not self._is_up_to_date(self._primary) or session.connection.has_input():
            return None
        session.connection.watch = self._watch
        self.use(session)
        return Begun(session, session.epoch, base=0, schema_version=session.schema.version, can_prepare=True)

    @property
    def can_reuse_session(self) -> bool:
        """Whether the session of the latest transaction knows the epoch and the schema, and can prepare another."""
        session = self.last
        if self._primary is None or session.epoch != self._primary.epoch or session.schema.version == UNKNOWN_VERSION:
            return False
        is_current = session.address == self._address_of(self._primary) and not session.connection.closed
        return is_current and session.can_prepare and not (session.is_pinned or session.has_temporary)

    def _close_if_terminated(self, error: Exception) -> None:
        """Close the connection if its remote session has ended without a failover.

        pg_terminate_backend() with the process ID that the application knows must end its whole connection.
        """
        remote = self._remote
        if self.is_pid_known and remote is not None and remote.connection.closed and isinstance(error, psycopg.Error):
            age = clock.monotonic() - remote.opened_at
            if not failover.is_failover(error, self._parameters, remote.address, remote.epoch, age, self.has_moved):
                self.local.connection.close()

    def _raise_unless_temporary(self, error: Exception) -> None:
        """Raise an error of begin(), unless it only means that the primary is not ready yet."""
        if self.local.connection.closed:
            if isinstance(error, psycopg.OperationalError):
                raise error
            # The application expects this class of error from a closed connection.
            raise psycopg.OperationalError(STATE_LOST if self.has_lost_state else _CLOSED) from error
        is_behind = getattr(error, "sqlstate", "") == gate.BEHIND
        if not (is_behind or isinstance(error, (*_NOT_READY, PrimaryLost))):
            raise error

    def _catch_up(self) -> None:
        """Wait until this host has applied all earlier commits, so that it knows the current primary."""
        self.log.read_index()

    def roll_back(self) -> None:
        """End the transaction on the server, if it is still open."""
        session = self.last
        session.connection.watch = None if session is self.local else self._watch
        with suppress(psycopg.OperationalError, PrimaryLost, ReadNotConfirmed):  # a lost session has rolled back
            if not session.connection.closed and session.status is not TransactionStatus.IDLE:
                session.run("ROLLBACK")
        self.release()

    def has_moved(self) -> bool:
        """Return whether a new epoch has begun since the latest transaction did."""
        self._catch_up()
        return not self.local.connection.closed and self._look_up_primary() != self._primary

    def close(self) -> None:
        remote = self._remote
        self._remote = None
        self.last = self.local
        if remote is not None:
            self._has_given_up_state |= remote.is_pinned
            remote.connection.close()

    def _look_up_primary(self) -> Primary | None:
        if (primary := primary_of(self.local)) is not None:
            _primaries[self.local.database] = primary
        return primary

    def await_fresh(self) -> None:
        """Wait for the primary's server as begin() does, before a later statement of a transaction.

        Raises PrimaryLost, ReadNotConfirmed, errors.QueryCanceled.
        """
        self._is_cancelled = False
        session, primary = self.last, self._primary
        index = self._required_index(primary)
        if index is None or session is self.local:
            return
        assert primary is not None  # a remote session is opened only for a primary
        self._require_same_primary()
        deadline = clock.monotonic() + self.log.timeout
        while session.applied_index < index:
            try:
                session.applied_index = self._await_entry_beside(session, index)
            except psycopg.Error as error:
                if session.has_ended():
                    return  # the statement reports that
                self._check_wait(deadline, _not_ready(primary, error))
                clock.sleep(RETRY_INTERVAL)
                self.confirm(accepts_lease=False)

    def _await_entry_beside(self, session: Session, index: int) -> int:
        """Wait briefly until a session's server has applied an entry, and return its applied index.

        That needs a second connection, because the session's transaction may have an old snapshot, or must not take
        one yet, and an error would abort it. Raises psycopg.Error.
        """
        with connect_untraced(WatchedConnection, **parameters_for(self._parameters, session.address)) as connection:
            connection.expire_in(SECOND_CONNECTION_TIMEOUT)
            applied_index: int = Session(connection).fetch_value(f"{_await_entry_sql(index)}; COMMIT")
        return applied_index

    def confirm(self, *, accepts_lease: bool = True) -> None:
        """Check that the open transaction is still on the primary, whose server may not know that it is deposed.

        If this host was the primary, its node has ended the session before confirming the read.
        """
        if accepts_lease and self._is_up_to_date(self._primary):
            return
        self._catch_up()
        if self.last is not self.local:
            self._require_same_primary()

    def _require_same_primary(self) -> None:
        """Raise PrimaryLost if this host knows of another primary than that of the remote session."""
        assert self._primary is not None  # a remote session is opened only for a primary
        latest = self._look_up_primary()
        if latest is not None and latest.address != self._primary.address:
            raise PrimaryLost(f"{latest.node_id} has become the primary; nothing was changed. Retry the transaction")

    def confirm_lock(self, begun: Begun) -> None:
        """Check that the server which has granted an advisory lock to this transaction is still the primary."""
        self.confirm(accepts_lease=False)
        # confirm() relies on this host's node to end the session, but the node may lack the privileges to do so.
        if begun.session is self.local and not begun.can_prepare:
            self.local.run(f"SELECT raftlog.require_open({begun.epoch})")

    def _watch(self) -> None:
        """Confirm the primary while a statement waits, which could be forever if the primary or its node were gone."""
        self.log.wake_node()
        self.confirm()

    def _is_up_to_date(self, primary: Primary | None) -> bool:
        """Return whether the leader confirms that no host is ahead of this primary (rule: primary first)."""
        return primary is not None and self.log.confirm_primary() == primary.epoch

    def _address_of(self, primary: Primary) -> str:
        """Return the Session.address of a session on the primary's server, which is "" on this host."""
        return "" if primary.node_id == self.log.node_id else primary.address

    def _require_pinned_session(self, primary: Primary | None) -> None:
        """Close the connection and raise an error if the session that pins it cannot continue on this primary.

        Another host may have been the primary since the session's epoch, and have granted the session's lock to others.
        """
        session = self.last
        if primary is None or not session.is_pinned:
            return
        has_old_lock = session.has_lock and session.epoch != primary.epoch
        if session.connection.closed or has_old_lock or session.address != self._address_of(primary):
            self.local.connection.close()
            raise psycopg.OperationalError(STATE_LOST)

    def _session_for(self, primary: Primary) -> Session:
        """Return the session on the primary's server, and open it if necessary."""
        self._require_pinned_session(primary)
        address = self._address_of(primary)
        if self._remote is not None and self._remote.address != address:
            self._drop_remote()
        if address and self._remote is None:
            if self._look_up_primary() != primary:  # connecting to a host that is gone takes seconds
                raise PrimaryLost("it has been replaced")
            self._attach(open_remote(self.local.connection, self._parameters, address))
        return self._remote or self.local

    def _attach(self, remote: Session) -> None:
        """Make a new session the remote one, and note whether the new session needs the local session's settings."""
        local_connection = self.local.connection
        remote_connection = remote.connection
        remote_connection.local_transaction = local_connection.local_transaction  # type: ignore[attr-defined]
        remote_connection.watch = self._watch
        remote_connection.add_notice_handler(self._forward_notice)
        self._remote = remote
        self.last = remote
        differs = any(
            local_connection.pgconn.parameter_status(name) != remote_connection.pgconn.parameter_status(name)
            for name in (b"TimeZone", b"client_encoding", b"default_transaction_read_only")
        )
        self._are_settings_copied = not (differs or self.local.has_settings)

    def _drop_remote(self) -> None:
        """Leave a session that is lost, or whose server is no longer the primary."""
        remote = self._remote
        assert remote is not None
        has_uncopied_settings = self._settings_source is remote and self._are_settings_known_to_differ
        self._has_given_up_state |= remote.is_pinned or has_uncopied_settings
        self._remote = None
        self._settings_source = self.local
        self.last = self.local
        vars(remote.connection).pop("local_transaction", None)
        remote.connection.close()
        if self._has_given_up_state:
            self.local.connection.close()  # the application must not continue without what that session had

    def _forward_notice(self, notice: Diagnostic) -> None:
        psycopg_internals.call_notice_handlers(self.local.connection, notice)


class InlineRouter(Router):
    """For a test database, whose own server always runs the transactions, in epoch 0 and without preparing them."""

    @forks.using_node
    def begin(self, modes: str) -> Begun:
        results = self.local.run(f"{_await_gate_sql(index=0, epoch=0)}; BEGIN {modes}; {START}")
        base, schema_version, _ = results[0][0]
        (catalog_writes,) = results[-1][0]
        return Begun(self.local, 0, base, schema_version, can_prepare=False, catalog_writes=catalog_writes)

    def check_pin(self) -> None:
        """Do nothing, because the local session is the only one."""

    def await_fresh(self) -> None:
        """Do nothing, because no other server can be ahead."""

    def confirm(self, *, accepts_lease: bool = True) -> None:
        """Do nothing, because no other server can become the primary."""

    def confirm_lock(self, begun: Begun) -> None:
        """Do nothing, because no other server can grant the lock."""
