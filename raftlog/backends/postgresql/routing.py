"""Finds the primary, begins transactions on its server, and keeps a connection's two sessions in sync (rule: primary).

Only the connection's thread uses a Router. Its caller bypasses the interceptor.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors
from psycopg.errors import Diagnostic

from raftlog.backends.postgresql import sessions
from raftlog.backends.postgresql.capture.changes import START
from raftlog.backends.postgresql.locks import gate
from raftlog.backends.postgresql.sessions import Session
from raftlog.client.exceptions import PrimaryLost, ReadNotConfirmed
from raftlog.client.transaction_log import TransactionLog
from raftlog.runtime import clock, forks
from raftlog.state_machine.metadata.applied import CURRENT_ROW
from raftlog.state_machine.transactions.table_schema import quoted
from raftlog.state_machine.transactions.versions import decode_recent
from raftlog.state_machine.transactions.write_set import Primary

CONFIRMED_FOR: Final = 1.0  # seconds for which a transaction relies on its primary without asking
RETRY_INTERVAL: Final = 0.02  # seconds between attempts to begin
# The first transaction waits until the server has everything that this host may have seen, and must not fix the
# snapshot of the second.
_ENTER: Final = (
    "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0; SELECT * FROM raftlog.enter({}); "
    "SELECT raftlog.require_open({}); COMMIT"
)
_NOT_READY: Final = (
    psycopg.OperationalError,
    errors.UndefinedTable,
    errors.UndefinedFunction,
    errors.InvalidSchemaName,
)
_CLOSED: Final = "the connection was closed while it waited for the primary; nothing was changed. Connect again"
_PINNED: Final = (
    "the connection was closed, because the primary has changed and its advisory locks, temporary tables and prepared "
    "statements are lost. Connect again"
)

_primaries: dict[str, Primary] = {}  # by Session.database of this host: the last one that the process has seen


class Begun(NamedTuple):
    """A transaction that is open on the primary's server, which had applied entry `base` before."""

    session: Session
    epoch: int
    base: int
    schema_version: int | None
    can_prepare: bool


def primary_of(session: Session) -> Primary | None:
    """Return the primary as of the last entry that this session's database has applied."""
    table = f"{quoted(session.schema.project_schema)}.raftlog_appliedindex"
    try:
        (rows,) = session.run(f"SELECT versions FROM {table} {CURRENT_ROW}")
    except errors.UndefinedTable:
        return None
    return decode_recent(rows[0][0]).primary if rows and rows[0][0] else None


class Router:
    """The sessions of one connection. `parameters` are those with which it has connected."""

    def __init__(self, connection: Any, log: TransactionLog, parameters: dict[str, Any]) -> None:
        self.log = log
        self.local = self.last = Session(connection)  # `last` ran the latest transaction
        self.setting_names: set[str] = set()  # words that may name settings that the project has made
        self.confirmed_at = 0.0  # when it last asked for a read index, by the monotonic clock
        self._parameters = parameters
        self._remote: Session | None = None
        self._newest = self.local  # has the current settings
        self._is_copied = True  # whether the other session has them too
        self._primary: Primary | None = None  # of the latest transaction

    @property
    def is_pinned(self) -> bool:
        return self.last.is_pinned

    def node_of(self, session: Session) -> str:
        return self.log.node_id if session is self.local or self._primary is None else self._primary.node_id

    def settings_changed(self, session: Session) -> None:
        self._newest, self._is_copied, session.has_settings = session, False, True

    def discard_elsewhere(self, session: Session, words: frozenset[str]) -> None:
        """`session` has run a DISCARD with these words. Drop what only the connection's other session keeps."""
        if session is not self.local:
            if "all" in words:
                self.local.run("UNLISTEN *")
        elif self._remote is not None and words & {"all", "sequences"}:
            with suppress(psycopg.OperationalError, PrimaryLost, ReadNotConfirmed):  # a lost session keeps nothing
                self._remote.run("DISCARD SEQUENCES")

    def use(self, session: Session) -> Session:
        """Prepare a session for the next statement, outside a transaction."""
        if session is not self._newest and not self._is_copied:
            try:
                session.copy_settings(self._newest, self.setting_names)
            except psycopg.OperationalError:
                if self._newest.connection.closed:  # as on one server, a lost session takes its settings along
                    self.local.connection.close()
                raise
            self._newest, self._is_copied = self.local, True
        return session

    @forks.using_node  # uWSGI's master would stop its node again before that has chosen a primary
    def begin(self, modes: str) -> Begun:
        """Wait for a primary, and begin a transaction there. Raises ReadNotConfirmed, psycopg.OperationalError."""
        begin = f"BEGIN {modes}; {START}"
        if self.log.is_inline:  # a test database
            return Begun(self.local, 0, *self.local.run(f"{_ENTER.format(0, 0)}; {begin}")[0][0])
        primary, index = _primaries.get(self.local.database), self._read_index()
        deadline, reason = clock.monotonic() + self.log.timeout, "the cluster has no primary"
        while True:
            if primary is not None:
                self._primary = primary
                try:
                    session = self.last = self._session_for(primary)
                    self.use(session).connection.watch = self._watch
                    lock = f"LOCK {gate.table_of(primary.epoch)} IN ACCESS SHARE MODE"
                    enter = _ENTER.format(index, primary.epoch)
                    return Begun(session, primary.epoch, *session.run(f"{enter}; {begin}; {lock}")[0][0])
                except (psycopg.Error, PrimaryLost, ReadNotConfirmed) as error:
                    self.roll_back()
                    is_behind = getattr(error, "sqlstate", "") == gate.BEHIND
                    if is_behind and self.local.connection.closed:  # raftlog's own error must not hide the real one
                        raise psycopg.OperationalError(_CLOSED) from error
                    if self.local.connection.closed or not (is_behind or isinstance(error, (*_NOT_READY, PrimaryLost))):
                        raise
                    reason = f"the database of the primary {primary.node_id} ({primary.address}) is not ready: {error}"
            if clock.monotonic() > deadline:
                raise ReadNotConfirmed(f"{reason.strip()}; nothing was read. Run `manage.py raft check`")
            known, primary = primary, self._look_up()
            if primary == known:
                self.log.wake_node()
                clock.sleep(RETRY_INTERVAL)
            index = self._read_index()

    def roll_back(self) -> None:
        """End the transaction on the server, if it is still open."""
        session = self.last
        session.connection.watch = None if session is self.local else self._watch
        with suppress(psycopg.OperationalError, PrimaryLost, ReadNotConfirmed):  # a lost session has rolled back
            if not session.connection.closed and session.status is not psycopg.pq.TransactionStatus.IDLE:
                session.run("ROLLBACK")
        if session.connection.closed and session is self._remote:
            self._drop_remote()

    def has_moved(self) -> bool:
        """Return whether a new epoch has begun since the latest transaction did."""
        self.log.read_index()
        return not self.local.connection.closed and self._look_up() != self._primary

    def close(self) -> None:
        remote, self._remote, self.last = self._remote, None, self.local
        if remote is not None:
            remote.connection.close()

    def _look_up(self) -> Primary | None:
        if (primary := primary_of(self.local)) is not None:
            _primaries[self.local.database] = primary
        return primary

    def confirm(self, max_age: float = CONFIRMED_FOR) -> None:
        """Check that the open transaction is still on the primary, whose server may not know that it is deposed."""
        if clock.monotonic() - self.confirmed_at >= max_age and not self.log.is_inline:
            self._confirm()

    def _watch(self) -> None:
        """A statement waits. It would do so forever if the primary were gone, or if no node finished its commits."""
        self.log.wake_node()
        self._confirm()

    def _read_index(self) -> int:
        asked_at, index = clock.monotonic(), self.log.read_index()
        self.confirmed_at = asked_at
        return index

    def _confirm(self) -> None:
        """If this host was the primary, its node has ended the session before it confirms the read."""
        self._read_index()
        if self.last is not self.local and (now := self._look_up()) and now.address != self._primary.address:  # type: ignore[union-attr]
            raise PrimaryLost(f"{now.node_id} has become the primary; nothing was changed. Retry the transaction")

    def _session_for(self, primary: Primary) -> Session:
        is_here = primary.node_id == self.log.node_id
        address = "" if is_here else primary.address
        if self.is_pinned and self.last.address != address:
            self.local.connection.close()
            raise psycopg.OperationalError(_PINNED)
        if self._remote is not None and self._remote.address != address:
            self._drop_remote()
        if not is_here and self._remote is None:
            if self._look_up() != primary:  # connecting to a host that is gone takes seconds
                raise PrimaryLost("it has been replaced")
            self._attach(sessions.open_remote(type(self.local.connection), self._parameters, address))
        return self._remote or self.local

    def _attach(self, remote: Session) -> None:
        here, there = self.local.connection, remote.connection
        there.interceptor, there.watch = here.interceptor, self._watch
        there.add_notice_handler(self._forward_notice)
        self._remote = self.last = remote
        differs = any(
            here.pgconn.parameter_status(name) != there.pgconn.parameter_status(name)
            for name in (b"TimeZone", b"client_encoding", b"default_transaction_read_only")
        )
        self._is_copied = not (differs or self.local.has_settings)

    def _drop_remote(self) -> None:
        """Leave a session that is lost, or whose server is no longer the primary."""
        remote = self._remote
        assert remote is not None
        if remote.is_pinned or (self._newest is remote and not self._is_copied):
            self.local.connection.close()  # the application must not continue without what that session had
        self._remote, self._newest, self.last = None, self.local, self.local
        vars(remote.connection).pop("interceptor", None)
        remote.connection.close()

    def _forward_notice(self, notice: Diagnostic) -> None:
        for handler in self.local.connection._notice_handlers:
            handler(notice)
