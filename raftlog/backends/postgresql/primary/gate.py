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

from __future__ import annotations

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
from raftlog.backends.postgresql.primary.prepared import finish_prepared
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
# The project's role may lack privileges, and its settings must not affect raftlog's own statements.
OPTIONS: Final = (
    "LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 SET jit = off "
    "SET client_min_messages = error"
)

_OPEN_EPOCH: Final = "coalesce(pg_sequence_last_value('raftlog.open_epoch'), 0)"
# The call is avoided if possible, because a function with settings of its own is slow.
_IS_UNPREPARED_LOST: Final = (
    "(coalesce(pg_sequence_last_value('raftlog.unprepared'), 0) <> 0 AND raftlog.is_unprepared_lost())"
)
# To finish a prepared transaction, the node must be able to act as the role that has logged in.
_CAN_PREPARE: Final = (
    "(current_setting('max_prepared_transactions') <> '0' AND pg_has_role(current_user, session_user, 'USAGE'))"
)
_OBJECTS: Final = (
    "CREATE TABLE IF NOT EXISTS raftlog.markers (gid text PRIMARY KEY)",
    # Sequences serve as variables that ignore snapshots and rollbacks. They hold the xid of the last unprepared
    # transaction, the hash of the one that may commit now, and the xid of the last change to the schema.
    "CREATE SEQUENCE IF NOT EXISTS raftlog.unprepared MINVALUE 0",
    f"CREATE SEQUENCE IF NOT EXISTS raftlog.released MINVALUE {-(2**63)}",
    "CREATE SEQUENCE IF NOT EXISTS raftlog.schema_xid",
    "CREATE SEQUENCE IF NOT EXISTS raftlog.open_epoch MINVALUE 0",  # 0 once the node has begun to close the gate
    # A test database has the epoch 0, and no gate.
    f"""CREATE OR REPLACE FUNCTION raftlog.require_open(epoch bigint) RETURNS void {OPTIONS} AS $$
BEGIN
    IF epoch <> 0 AND (epoch <> {_OPEN_EPOCH} OR to_regclass('raftlog.gate_' || epoch) IS NULL) THEN
        RAISE EXCEPTION USING ERRCODE = '{BEHIND}', MESSAGE = format('it is not the primary of epoch %s', epoch);
    END IF;
END $$""",
    # Names the schema that the caller's snapshot shows. NULL: a newer one has been committed, or is about to be.
    f"""CREATE OR REPLACE FUNCTION raftlog.schema_version() RETURNS bigint STABLE {OPTIONS} AS $$
DECLARE
    changed_by bigint := pg_sequence_last_value('raftlog.schema_xid');
BEGIN
    RETURN CASE WHEN pg_visible_in_snapshot(changed_by::text::xid8, pg_current_snapshot()) THEN changed_by END;
END $$""",
    f"""CREATE OR REPLACE FUNCTION raftlog.is_unprepared_lost() RETURNS boolean {OPTIONS} AS $$
DECLARE
    last bigint := coalesce(pg_sequence_last_value('raftlog.unprepared'), 0);
BEGIN
    IF last = 0 THEN
        RETURN false;
    END IF;
    BEGIN
        RETURN pg_xact_status(last::text::xid8) IS NOT DISTINCT FROM 'aborted';
    EXCEPTION WHEN invalid_parameter_value THEN  -- a crash has lost the xid
        RETURN true;
    END;
END $$""",
    # Whether the session has written to one of the project's tables, or may change its schema. Truncating a table
    # resets its counts, and the role that has logged in can always return from SET SESSION AUTHORIZATION.
    f"""CREATE OR REPLACE FUNCTION raftlog.is_writer() RETURNS boolean {OPTIONS} AS $$
DECLARE
    roles oid[] := ARRAY(SELECT r.oid FROM pg_roles r, pg_stat_get_activity(pg_backend_pid()) AS login
                         WHERE pg_has_role(login.usesysid, r.oid, 'MEMBER'));
BEGIN
    RETURN EXISTS (
        SELECT FROM pg_class c
        WHERE c.oid >= 16384 AND relkind = 'r' AND relpersistence = 'p' AND relnamespace <> 'raftlog'::regnamespace
            AND (pg_stat_get_xact_tuples_inserted(c.oid) + pg_stat_get_xact_tuples_updated(c.oid)
                    + pg_stat_get_xact_tuples_deleted(c.oid) > 0
                OR EXISTS (SELECT FROM unnest(roles) AS role WHERE has_table_privilege(role, c.oid, 'TRUNCATE')))
    ) OR EXISTS (
        SELECT FROM pg_namespace n, unnest(roles) AS role
        WHERE nspname !~ '^pg_' AND (has_schema_privilege(role, n.oid, 'CREATE')
                                     OR has_database_privilege(role, current_database(), 'CREATE')));
END $$""",
    # A marker without an entry would hold up snapshots and backups, so a role that can only read gets none.
    f"""CREATE OR REPLACE FUNCTION raftlog.mark(gid text, is_prepared boolean) RETURNS void {OPTIONS} AS $$
BEGIN
    IF session_user <> current_user AND NOT raftlog.is_writer() THEN
        RAISE insufficient_privilege USING MESSAGE = format(
            'permission denied to commit changes as role %s, which has written no rows and may not change the '
            'schema. Use a role that may', session_user);
    END IF;
    IF NOT is_prepared THEN
        PERFORM pg_advisory_xact_lock({_UNPREPARED_LOCK});
    END IF;
    IF {_OPEN_EPOCH} = 0 THEN
        RAISE EXCEPTION USING ERRCODE = '{BEHIND}', MESSAGE = 'this server is no longer the primary';
    END IF;
    IF {_IS_UNPREPARED_LOST} THEN
        RAISE EXCEPTION USING ERRCODE = '{BEHIND}', MESSAGE = 'another session was lost during its commit';
    END IF;
    PERFORM pg_advisory_xact_lock({LOCK_CLASS}, hashtext(gid));
    INSERT INTO raftlog.markers VALUES (gid);
    IF NOT is_prepared THEN
        PERFORM setval('raftlog.unprepared', pg_current_xact_id()::text::bigint);
    END IF;
END $$""",
    # Locks the gate for a single write, and checks what its message assumes (execution/single_write.py).
    f"""CREATE OR REPLACE FUNCTION raftlog.admit(epoch bigint, schema_version bigint) RETURNS void {OPTIONS} AS $$
BEGIN
    EXECUTE 'LOCK raftlog.gate_' || epoch || ' IN ACCESS SHARE MODE';
    IF epoch <> {_OPEN_EPOCH} OR schema_version IS DISTINCT FROM pg_sequence_last_value('raftlog.schema_xid')
        OR {_IS_UNPREPARED_LOST} OR NOT {_CAN_PREPARE}
    THEN
        RAISE EXCEPTION USING ERRCODE = '{BEHIND}',
            MESSAGE = 'raftlog restarts this statement, because the schema or the primary has changed';
    END IF;
END $$""",
    f"""CREATE OR REPLACE FUNCTION raftlog.await_release(gid text, seconds float) RETURNS void {OPTIONS} AS $$
DECLARE
    deadline timestamptz := clock_timestamp() + seconds * interval '1 s';
BEGIN
    WHILE pg_sequence_last_value('raftlog.released') IS DISTINCT FROM hashtextextended(gid, 0) LOOP
        IF clock_timestamp() > deadline THEN
            RAISE query_canceled USING MESSAGE = 'the entry of this transaction was not applied in time';
        END IF;
        PERFORM pg_sleep(0.001);
    END LOOP;
END $$""",
)
SCHEMA_CHANGES: Final = "SELECT setval('raftlog.schema_xid', pg_current_xact_id()::text::bigint)"

_HERE: Final = "database = (SELECT oid FROM pg_database WHERE datname = current_database())"
_GATES: Final = "FROM pg_class WHERE relnamespace = to_regnamespace('raftlog') AND relname ~ '^gate_[0-9]+$'"
_HOLDERS: Final = f"SELECT DISTINCT pid FROM pg_locks WHERE {_HERE} AND granted AND pid IS NOT NULL AND "
# raftlog prepares no transaction that the node could not finish, but any role may choose such a name.
_PREPARED: Final = """
FROM pg_prepared_xacts WHERE database = current_database() AND gid ~ '^raftlog-' AND pg_has_role(owner, 'MEMBER')"""
# A gid has the pid of its session, or 0 behind a pooler.
_ABANDONED: Final = f"""
SELECT gid {_PREPARED} AND (prepared < now() - %s * interval '1 s'
    OR split_part(gid, '-', 2) NOT IN (SELECT pid::text FROM pg_stat_activity UNION SELECT '0'))"""
_OWN_TABLES: Final = """
SELECT to_regclass('raftlog.markers') IS NOT NULL, (
    SELECT format('%s.%I', relnamespace::regnamespace, relname) FROM pg_class
    WHERE relname = 'raftlog_appliedindex' AND relkind = 'r' ORDER BY oid LIMIT 1)"""
# The commits that keep readers out: those with a visible marker, and prepared changes to the schema.
_UNFINISHED: Final = f"""
SELECT gid FROM raftlog.markers
UNION SELECT virtualtransaction FROM pg_locks WHERE {_HERE} AND pid IS NULL AND mode = 'AccessExclusiveLock'"""


def objects(project_schema: str) -> tuple[str, ...]:
    """Return the statements that create this module's tables and functions. `project_schema` has the apply metadata."""
    # A session keeps the function's plans, which must still suit the metadata table after that has grown.
    enter = f"""CREATE OR REPLACE FUNCTION raftlog.enter(
    read_index bigint, OUT applied bigint, OUT schema_version bigint, OUT can_prepare boolean
) {OPTIONS} SET enable_seqscan = off AS $$
BEGIN
    FOR attempt IN 1..200 LOOP
        SELECT applied_index INTO applied FROM {quoted(project_schema)}.raftlog_appliedindex {CURRENT_ROW};
        IF applied >= read_index AND NOT {_IS_UNPREPARED_LOST} THEN
            schema_version := raftlog.schema_version();
            can_prepare := {_CAN_PREPARE};
            RETURN;
        END IF;
        PERFORM pg_sleep(0.001);
    END LOOP;
    RAISE EXCEPTION USING ERRCODE = '{BEHIND}',
        MESSAGE = format('it is behind entry %s, or needs a new epoch', read_index);
END $$"""
    return (*_OBJECTS, enter)


def is_prepared(gid: str) -> bool:
    """Return False for a transaction that PostgreSQL cannot prepare, and that waits for the node instead."""
    return not gid.endswith(UNPREPARED)


def table_of(epoch: int) -> str:
    return f"raftlog.gate_{epoch}"


def awaiting_end(gid: str, seconds: float = 0.0) -> str:
    """Return SQL that waits until a transaction with a marker has committed or rolled back. 0 seconds: no limit."""
    lock = f"pg_advisory_xact_lock_shared({LOCK_CLASS}, hashtext({quote(gid)}))"
    return f"SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = {round(seconds * 1000)}; SELECT {lock}"


def begin_consistent(execute: Callable[[str], psycopg.Cursor[Any]]) -> None:
    """Begin a read-only transaction whose rows are exactly those of its applied index. Raises psycopg.Error."""
    deadline = clock.monotonic() + CONSISTENT_TIMEOUT
    ((has_markers, metadata),) = execute(_OWN_TABLES).fetchall()
    # Installing a snapshot replaces all tables, and the new ones look empty to an older MVCC snapshot. This lock is
    # taken before the MVCC snapshot, and keeps an installation from committing after it.
    lock = f"LOCK {metadata} IN ACCESS SHARE MODE" if metadata else ""
    notify_at = -inf
    while (now := clock.monotonic()) < deadline:
        execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; {lock}")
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
    if not connection.execute(_OWN_TABLES).fetchall()[0][0]:
        return False
    deadline = clock.monotonic() + FINISH_TIMEOUT
    unfinished = set(connection.execute(_UNFINISHED.encode()))
    while unfinished and clock.monotonic() < deadline:
        clock.sleep(0.01)
        unfinished &= set(connection.execute(_UNFINISHED.encode()))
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
        sql = f"SELECT to_regclass(%s) IS NOT NULL AND {_OPEN_EPOCH} = %s AND NOT raftlog.is_unprepared_lost()"
        return bool(self._run(sql, table_of(epoch), epoch).fetchall()[0][0])

    def drain(self, seconds: float) -> bool:
        """Close the gate if all transactions end within this time. New ones wait. Returns whether it is closed."""
        try:
            for (table,) in self._run(f"SELECT oid::regclass::text {_GATES}").fetchall():
                self._run(f"SET LOCAL lock_timeout = {round(seconds * 1000)}; DROP TABLE IF EXISTS {table}")
        except (errors.LockNotAvailable, errors.DeadlockDetected):
            return False
        return True

    def close(self) -> None:
        """Close the gate now, and roll back all transactions, whether they are open or prepared.

        One that this role may not terminate keeps the table until a later call, but can no longer commit.
        """
        self._run("SELECT setval(oid, 0) FROM pg_class WHERE oid = to_regclass('raftlog.open_epoch')")
        exempt: set[int] = set()
        while not self.drain(0.02):
            has_terminated = self._terminate(f"relation IN (SELECT oid {_GATES})", exempt)
            prepared = self._run(f"SELECT gid {_PREPARED}").fetchall()
            for (gid,) in prepared:
                self.roll_back(gid)
            if not (has_terminated or prepared):
                self.drain(0.02)  # the last holder may have ended by itself
                return

    def end_advisory_locks(self) -> None:
        """End the sessions that hold one, because the next primary will grant it to others."""
        self._terminate(f"locktype = 'advisory' AND classid <> {LOCK_CLASS}", set())

    def _terminate(self, lock: str, exempt: set[int]) -> bool:
        """End the holders of the locks that match a condition, and return whether there were any.

        Those that this role may not terminate are added to `exempt`, and do not count.
        """
        holders = {pid for (pid,) in self._run(_HOLDERS + lock).fetchall()}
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

    def abandoned(self, seconds: float) -> list[str]:
        """Return the prepared transactions whose session has ended, or that are older than this."""
        return [gid for (gid,) in self._run(_ABANDONED, seconds).fetchall()]

    def roll_back(self, gid: str) -> None:
        # Its application may be rolling it back too, and a restored copy of the database never had it.
        with suppress(errors.UndefinedObject, errors.ObjectNotInPrerequisiteState, errors.FeatureNotSupported):
            self._finish("ROLLBACK", gid)

    def commit(self, gid: str, *, changes_schema: bool) -> bool:
        """Commit a transaction, unless that has been done. Returns False if the server has lost it."""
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
