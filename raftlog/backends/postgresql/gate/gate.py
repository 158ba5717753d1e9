"""The primary's side of a transaction: the gate that admits it, and the ways to end it (rules: primary, commit).

The *gate* is an empty table that exists only on the primary's server, and is named after the epoch. A transaction locks
it without taking a snapshot, and keeps that lock while it is prepared. Dropping the table therefore waits for all
transactions, and admits no more. A session that the node may not terminate can keep the table from being dropped, so a
sequence also names the epoch that is open.

A transaction inserts a *marker* row before its entry is proposed, and the apply metadata of that entry deletes it. A
visible marker shows that the server has committed rows that the applied index does not cover yet.

A transaction that PostgreSQL cannot prepare waits in the server until the node releases it. If its session is lost, its
locks end although its entry may still commit, so nothing else may commit until a new epoch has begun.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any, Final

import psycopg
from psycopg import errors
from psycopg.sql import quote

from raftlog.apply.metadata.applied import CURRENT_ROW
from raftlog.apply.transactions.table_schema import quoted
from raftlog.backends.postgresql.gate.prepared import finish_prepared
from raftlog.sql.files import load_sql
from raftlog.utils import clock
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.apply")

BEHIND: Final = "RL003"  # the SQLSTATE with which the server admits no transaction for now
CONSISTENT_TIMEOUT: Final = 30.0  # seconds to wait for a moment without markers
FINISH_TIMEOUT: Final = 2.0  # seconds in which a node that applies its log finishes a commit
UNPREPARED: Final = "-unprepared"  # ends the gid of a transaction that cannot be prepared
# A reader that waits for a moment without markers notifies this channel at this interval, in seconds. The node then
# deletes each marker at once, for twice as long.
_READER_CHANNEL: Final = "raftlog_reader_waits"
_READER_INTERVAL: Final = 0.1
_NEVER_VISIBLE: Final = 2**62  # an xid that no snapshot shows
LOCK_CLASS: Final = 0x7261_6674  # the upper half of the keys of raftlog's advisory locks
_UNPREPARED_LOCK: Final = LOCK_CLASS << 32
_GROUP_LOCKS: Final = range(_UNPREPARED_LOCK + 2**31, _UNPREPARED_LOCK + 2**32)
# For each of raftlog's functions that runs with the node's privileges.
# The project's role may lack privileges, and its settings must not affect raftlog's own statements.
OPTIONS: Final = (
    "LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 SET jit = off "
    "SET client_min_messages = error"
)

_SQL: Final = load_sql(
    __name__,
    options=OPTIONS,
    behind=BEHIND,
    unprepared_lock=_UNPREPARED_LOCK,
    lock_class=LOCK_CLASS,
    current_row=CURRENT_ROW,
)
SCHEMA_CHANGES: Final = "SELECT setval('raftlog.schema_xid', pg_current_xact_id()::text::bigint)"


def create_statements(project_schema: str) -> tuple[str, ...]:
    """Return the statements that create this module's tables and functions. `project_schema` has the apply metadata."""
    names = (
        "markers_table",
        "unprepared_sequence",
        "released_sequence",
        "schema_xid_sequence",
        "open_epoch_sequence",
        "require_open_function",
        "schema_version_function",
        "is_unprepared_lost_function",
        "is_writer_function",
        "mark_function",
        "admit_function",
        "await_release_function",
    )
    await_applied = _SQL["await_applied_function"].format(project_schema=quoted(project_schema))
    return (*(_SQL[name] for name in names), await_applied)


def is_prepared(gid: str) -> bool:
    """Return whether `gid` is that of a prepared transaction.

    A transaction that PostgreSQL cannot prepare waits for the node instead.
    """
    return not gid.endswith(UNPREPARED)


def table_of(epoch: int) -> str:
    return f"raftlog.gate_{epoch}"


def awaiting_end(gid: str, seconds: float = 0.0) -> str:
    """Return SQL that waits until a transaction with a marker has committed or rolled back. 0 seconds: no limit."""
    lock = f"pg_advisory_xact_lock_shared({LOCK_CLASS}, hashtext({quote(gid)}))"
    return f"SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = {round(seconds * 1000)}; SELECT {lock}"


def locking_group(term: int) -> str:
    """Return SQL that waits for the previous group of calls, which may still commit after its worker has died.

    Each term has its own lock, because the worker of a deposed leader cannot commit, and may never end its transaction.
    """
    return f"DO $$ BEGIN PERFORM pg_advisory_xact_lock({_GROUP_LOCKS[term % len(_GROUP_LOCKS)]}); END $$"


def begin_consistent(execute: Callable[[str], psycopg.Cursor[Any]], lock_tables: str = "") -> None:
    """Begin a read-only transaction whose rows are exactly those of its applied index. Raises psycopg.Error.

    `lock_tables` is a LOCK statement to run before the MVCC snapshot is taken.
    """
    deadline = clock.monotonic() + CONSISTENT_TIMEOUT
    ((has_markers, metadata),) = execute(_SQL["own_tables"]).fetchall()
    # Installing a snapshot replaces all tables, and the new ones look empty to an older MVCC snapshot. This lock is
    # taken before the MVCC snapshot, and keeps an installation from committing after it.
    lock = f"LOCK {metadata} IN ACCESS SHARE MODE" if metadata else ""
    notify_at = -inf
    while (now := clock.monotonic()) < deadline:
        execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {lock_tables}; {lock}")
        if not (has_markers and execute("SELECT FROM raftlog.markers LIMIT 1").rowcount):
            return
        execute("ROLLBACK")
        if now >= notify_at:
            execute(f"NOTIFY {_READER_CHANNEL}")
            notify_at = now + _READER_INTERVAL
        clock.sleep(0.001)
    raise psycopg.OperationalError("this host's node has not finished applying a transaction: start the node")


def has_interrupted_commit(connection: psycopg.Connection[Any]) -> bool:
    """Return whether a commit keeps readers out and is not finished, as after a crash of the primary's node."""
    if not connection.execute(_SQL["own_tables"]).fetchall()[0][0]:
        return False
    deadline = clock.monotonic() + FINISH_TIMEOUT
    unfinished = set(connection.execute(_SQL["unfinished_commits"].encode()))
    while unfinished and clock.monotonic() < deadline:
        clock.sleep(0.01)
        unfinished &= set(connection.execute(_SQL["unfinished_commits"].encode()))
    return bool(unfinished)


class Gate:
    """The node's control over the transactions on its server. `connection` is in autocommit mode, and one thread's."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self.connection = connection
        connection.prepare_threshold = None
        self._own_role = ""  # as for finish_prepared(), once it has had to finish a transaction of another role
        self._reader_waits_until = -inf
        self._run("SET statement_timeout = 0; SET lock_timeout = 0; SET jit = off; SET synchronous_commit = local")
        self._run("SET default_transaction_isolation = 'read committed'; SET default_transaction_read_only = off")
        self._run("SET idle_session_timeout = 0")

    def _run(self, sql: str, *parameters: object) -> psycopg.Cursor[Any]:
        return self.connection.execute(sql.encode(), parameters or None)

    def _finish(self, command: str, gid: str) -> None:
        self._own_role = finish_prepared(self.connection.cursor(), command, gid, self._own_role)

    def listen(self) -> None:
        """Keep `has_waiting_reader` up to date. The notifications arrive with the result of each statement."""

        def note(notification: psycopg.Notify) -> None:
            self._reader_waits_until = clock.monotonic() + 2 * _READER_INTERVAL

        self.connection.add_notify_handler(note)
        self._run(f"LISTEN {_READER_CHANNEL}")

    @property
    def has_waiting_reader(self) -> bool:
        """Whether begin_consistent() is waiting on another connection."""
        return clock.monotonic() < self._reader_waits_until

    def open(self, epoch: int) -> None:
        table = table_of(epoch)
        self._run(
            f"SELECT setval('raftlog.unprepared', 0), setval('raftlog.open_epoch', {epoch}); "
            f"CREATE TABLE IF NOT EXISTS {table} (); GRANT SELECT ON {table} TO PUBLIC"
        )

    def is_open(self, epoch: int) -> bool:
        """Return whether transactions of this epoch can begin and commit."""
        return bool(self._run(_SQL["is_open"], table_of(epoch), epoch).fetchall()[0][0])

    def is_held(self, epoch: int) -> bool:
        """Return whether this server has an open or a prepared transaction of this epoch."""
        return bool(self._run(_SQL["is_held"], table_of(epoch)).fetchall()[0][0])

    def drain(self, seconds: float) -> bool:
        """Close the gate if all transactions end within this time. New ones wait. Return whether it is closed."""
        try:
            for (table,) in self._run(_SQL["gates"]).fetchall():
                self._run(f"SET LOCAL lock_timeout = {round(seconds * 1000)}; DROP TABLE IF EXISTS {table}")
        except errors.LockNotAvailable, errors.DeadlockDetected:
            return False
        return True

    def close(self) -> None:
        """Close the gate now, and roll back all transactions, whether they are open or prepared.

        One that this role may not terminate keeps the table until a later call, but can no longer commit.
        """
        self._run("SELECT setval(oid, 0) FROM pg_class WHERE oid = to_regclass('raftlog.open_epoch')")
        exempt: set[int] = set()
        while not self.drain(0.02):
            has_terminated = self._terminate(_SQL["gate_holders"], exempt)
            prepared = self._run(_SQL["prepared_transactions"]).fetchall()
            for (gid,) in prepared:
                self.roll_back(gid)
            if not (has_terminated or prepared):
                self.drain(0.02)  # the last holder may have ended by itself
                return

    def end_advisory_locks(self) -> None:
        """End the sessions that hold one, because the next primary will grant it to others."""
        self._terminate(_SQL["advisory_lock_holders"], set())

    def _terminate(self, holders_sql: str, exempt: set[int]) -> bool:
        """End the sessions that a query returns, and return whether there were any.

        Those that this role may not terminate are added to `exempt`, and do not count.
        """
        holders = {pid for (pid,) in self._run(holders_sql).fetchall()}
        for pid in holders - exempt:
            try:
                self._run("SELECT pg_terminate_backend(%s)", pid)
            except errors.InsufficientPrivilege as error:
                exempt.add(pid)
                reason = error.diag.message_primary
                logger.warning(
                    "database process %d keeps its locks on this server, although the primary has changed: %s. To have "
                    "such sessions ended, run `GRANT pg_signal_backend TO` the node's role",
                    pid,
                    reason,
                    extra=log_fields("session_not_ended", about=f"process {pid}", reason=str(reason)),
                )
        return bool(holders - exempt)

    def markers(self) -> set[str]:
        """Return the transactions that this server has committed, but whose entries it has not applied."""
        return {gid for (gid,) in self._run("SELECT gid FROM raftlog.markers").fetchall()}

    def abandoned(self, seconds: float) -> list[str]:
        """Return the prepared transactions whose session has ended, or that are older than this."""
        return [gid for (gid,) in self._run(_SQL["abandoned_transactions"], seconds).fetchall()]

    def roll_back(self, gid: str) -> None:
        # Its application may be rolling it back too, and a restored copy of the database never had it.
        with suppress(errors.UndefinedObject, errors.ObjectNotInPrerequisiteState, errors.FeatureNotSupported):
            self._finish("ROLLBACK", gid)

    def commit(self, gid: str, *, changes_schema: bool) -> bool:
        """Commit a transaction, unless that has been done. Return False if the server has lost it."""
        if changes_schema:  # no connection may use its cached catalog until the commit is done
            self._run("SELECT setval('raftlog.schema_xid', %s)", _NEVER_VISIBLE)
        try:
            if is_prepared(gid):
                with suppress(errors.UndefinedObject, errors.FeatureNotSupported):
                    self._finish("COMMIT", gid)
                    return True
            self._run(f"SELECT setval('raftlog.released', hashtextextended({quote(gid)}, 0)); {awaiting_end(gid)}")
            return bool(self._run("SELECT FROM raftlog.markers WHERE gid = %s", gid).rowcount)
        finally:
            if changes_schema and not self.connection.closed:
                self._run(SCHEMA_CHANGES)
