"""The life cycle of a transaction on PostgreSQL, from BEGIN to the log (rules: primary, commit).

A transaction runs on the primary's server, under that server's locks. Its commit prepares it there and proposes its
rows. The primary's node commits it when it applies that entry.

As usual in Django, only one thread uses the connection at a time.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any, Final, NamedTuple

import msgspec
import psycopg
from psycopg import errors, generators
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult
from psycopg.sql import quote

from raftlog.apply.applying import is_applying, runs_command
from raftlog.apply.metadata.changes import ChangeCollector
from raftlog.apply.transactions.certify import ApplyResult, ApplyStatus, ResultOnPrimary
from raftlog.apply.transactions.fingerprint import as_sum, row_number
from raftlog.apply.transactions.fragments import FRAGMENTS_EXPIRED
from raftlog.apply.transactions.table_schema import TableSchema
from raftlog.apply.transactions.write_set import (
    FORMAT,
    HAS_NOTIFICATIONS,
    HAS_REPLAYS,
    HAS_STATEMENTS,
    INSERT,
    NEEDS_ONLY_PRIMARY,
    UPDATE,
    Captured,
    CommandResult,
    Origin,
    Replay,
    SequencePositions,
    WriteSet,
)
from raftlog.backends.postgresql import interruption
from raftlog.backends.postgresql.apply.applier import ABORTED, DUPLICATE_COMMAND, OLD_EPOCH, TransactionApplier
from raftlog.backends.postgresql.apply.unblocker import Unblocker
from raftlog.backends.postgresql.capture.net_changes import NetStepBuilder
from raftlog.backends.postgresql.capture.stack import EMPTY
from raftlog.backends.postgresql.primary import failover, gate
from raftlog.backends.postgresql.primary.node_death import NodeWatch
from raftlog.backends.postgresql.primary.prepared import finish_prepared
from raftlog.backends.postgresql.routing import STATE_LOST, Begun, Router
from raftlog.backends.postgresql.schema.altering import Altering
from raftlog.backends.postgresql.schema.setup import ADVISORY_KEY
from raftlog.backends.postgresql.sessions import Session
from raftlog.backends.postgresql.sql.session_effects import LISTED, Effect
from raftlog.backends.postgresql.sql.statements import describe
from raftlog.backends.transaction import BaseTransaction, State
from raftlog.client import effects
from raftlog.client.propose import limits
from raftlog.client.rejections import retry_error
from raftlog.client.retry import retry
from raftlog.client.transaction_log import TransactionLog
from raftlog.client.waits import Wait, WaitEvent, count_conflict, reporter
from raftlog.exceptions.database import (
    NotReplicable,
    PrimaryLost,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
    TransactionOutcomeUnknown,
)
from raftlog.utils import clock

ATTEMPTS: Final = 5  # of a statement in autocommit mode, whose primary changes each time
# Runs the deferred constraints and triggers as COMMIT would, which is without a time limit.
RUN_DEFERRED: Final = "SET LOCAL statement_timeout = 0; SET CONSTRAINTS ALL IMMEDIATE"
# Returns a FinalState.
_FINAL_STATE: Final = """
SELECT current_setting('raftlog.capture'), sequences, counts, raftlog.schema_version(),
    current_setting('transaction_isolation'), current_setting('transaction_read_only')::boolean
FROM raftlog.transaction_effects()"""
_COLLECT: Final = f"{RUN_DEFERRED}; {_FINAL_STATE}"
_PREPARE: Final = "SET LOCAL role = none; PREPARE TRANSACTION {}"
# COMMIT runs the rest of each held cursor's query, when it is too late to capture what that writes.
_COMMIT: Final = "SET TRANSACTION READ ONLY; COMMIT"
_HELD_CURSORS: Final = "SELECT statement FROM pg_cursors WHERE is_holdable AND creation_time >= now()"
_HELD_CURSOR_WRITES: Final = (
    "the transaction was rolled back, because the query of a cursor WITH HOLD may write or use a sequence. Call "
    ".iterator() inside atomic(), declare the cursor without HOLD, or close it before the commit"
)
# A transaction that is OPEN is idle on the server only if an exception has interrupted its end.
_NOTHING_TO_COMMIT: Final = (TransactionStatus.INERROR, TransactionStatus.IDLE)
_CANNOT_PREPARE: Final = (
    "a SERIALIZABLE transaction that writes must be prepared before it commits, and this one cannot be. Set "
    "max_prepared_transactions in postgresql.conf, and use no temporary tables or held cursors in its session"
)
_LOCKED_TWICE: Final = (
    "the transaction was rolled back, because it holds an advisory lock that its session holds too, and PostgreSQL "
    "cannot prepare that. Take the lock at one of these levels only"
)
_REJECTED_HERE: Final = (
    "the primary has probably committed the transaction, but this host could not apply it: {}. Don't repeat it; run "
    "`manage.py raft status`"
)
_NOTIFIED: Final = (
    "the transaction was rolled back, because it has a NOTIFY or LISTEN in code that raftlog cannot rewrite, which "
    "would not reach all hosts. Call pg_notify() from a SQL or PL/pgSQL function that this role owns instead"
)
_MADE_READ_ONLY: Final = (
    "the transaction was rolled back, because a function has made it read-only after it had written, so raftlog cannot "
    "record its commit. Run SET TRANSACTION READ ONLY as a statement of its own"
)


class FinalState(NamedTuple):
    """What the server reports about a transaction that is about to commit."""

    top: str  # of the stack of captured changes
    sequences: str | None  # this and `counts` are described in capture/effects.py
    counts: str | None
    schema_version: int | None
    isolation: str
    is_read_only: bool

    @property
    def has_snapshot(self) -> bool:
        """Whether all of its statements see one snapshot."""
        return not self.isolation.startswith("read ")


@contextmanager
def _noting_failure(*, writes: bool) -> Iterator[None]:
    """Wrap the beginning of a transaction."""
    try:
        yield
    except ReadNotConfirmed as error:
        failure = TransactionNotProposed(f"nothing was done: {error}") if writes else error
        effects.note_failure(failure)
        raise failure from error.__cause__


class Transaction(BaseTransaction):
    """The state of the transaction on one connection. `parameters` are those with which it has connected."""

    def __init__(self, connection: Any, log: TransactionLog, parameters: dict[str, Any], *, max_bytes: int) -> None:
        super().__init__(log, max_bytes=max_bytes)
        self.connection = connection
        self.router = Router(connection, log, parameters)
        self.local = self.router.local
        # The number of open internal() blocks. While any is open, statements bypass the interceptor.
        self.internal_depth = 0
        # Only the node's connections have one. ApplyPort.cancel_blockers() sets it.
        self.unblocker: Unblocker | None = None
        self._has_editor = False
        self._parameters = parameters
        # Whether the latest commit has succeeded although the connection was closed during it.
        self.is_loss_unreported = False
        self._clear()

    def _clear(self) -> None:
        self._began_at = 0.0  # by the monotonic clock
        self._first_user = b""  # the session user when it began
        self._begun = Begun(self.local, 0, 0, None, can_prepare=False)
        self._is_proposed = self._is_applied = False  # whether its entry was sent, and has been applied
        self._activity: Wait | None = None  # tells those who wait for its locks whose they are
        self._node_watch: NodeWatch | None = None
        self._gid = ""  # from before the commit inserts its marker or prepares it, while this connection must end it
        self._final: FinalState | None = None  # of a single write, once its message has prepared it
        self._has_recent_base = False  # see update_base()
        self.session: Session = self.local  # where statements run
        self.altered: Altering | None = None  # from the first schema statement on
        self.command: CommandResult | None = None  # the queued command that it runs
        self.listens: list[tuple[str, str]] = []  # its savepoints as (name, ""), and its LISTENs as ("", SQL)
        # What its statements may have done, beside what is captured.
        self.may_write = self.ran_code = self.may_pin = self.sets_context = self.prevents_prepare = False
        self.has_write_statement = False
        self.session_effects = Effect(0)  # as far as their text and that of the project's functions shows
        self.may_be_read_only = False  # whether it may have become read-only after it had written
        self.has_advisory_lock = False  # of those that end with the transaction
        self.state, self._death = State.IDLE, None  # last, so that it is cleared again if an exception interrupts this

    @cached_property
    def applier(self) -> TransactionApplier:
        return TransactionApplier(self.local.cursor, self.local.schema.project_schema)

    # raftlog's own statements

    @contextmanager
    def internal(self) -> Iterator[None]:
        """Bypass the interceptor, for raftlog's own statements and for those that it has already handled."""
        self.internal_depth += 1
        try:
            yield
        finally:
            self.internal_depth -= 1

    def execute_internally(self, sql: str) -> Any:
        """Return the rows of the last query in `sql`, or None if there is none."""
        with self.internal():
            return next(reversed(self.session.run(sql)), None)

    @contextmanager
    def request(self) -> Iterator[None]:
        """Wrap a request from the application, and convert the errors after which it may retry into conflicts."""
        self.internal_depth += 1
        try:
            yield
        except (psycopg.Error, PrimaryLost, ReadNotConfirmed) as error:
            self._on_error(error)
            raise
        finally:
            self.internal_depth -= 1

    def _on_error(self, error: Exception) -> None:
        if isinstance(error, errors.SerializationFailure):
            effects.note_conflict()
            count_conflict()
            raise retry_error(str(error.diag.message_primary)) from error
        if self.state is not State.OPEN:
            if isinstance(error, psycopg.Error) and self.connection.broken and failover.is_down(self._parameters):
                effects.note_server_down(error)
            return
        is_lost = isinstance(error, PrimaryLost) or getattr(error, "sqlstate", "") == gate.BEHIND
        if not (is_lost or self.session.connection.closed):
            return
        death = error
        if isinstance(error, psycopg.Error) and (is_lost or self._is_failover(error)):
            reason = f"the transaction has ended with its primary: {str(error).strip()}"
            death = PrimaryLost(f"{reason}. Nothing was changed; retry")
        had_lock = self.session.has_lock  # the transaction may have released it, which a rollback does not undo
        self.die(death)
        if isinstance(death, PrimaryLost):
            if had_lock:
                self.router.give_up_state()
            self._death = death = self._after_failover(death)
        effects.note_error(death)
        if isinstance(death, psycopg.Error):  # it was ended on purpose, which on one server ends the connection
            self.connection.close()
        if death is not error:
            raise death from error

    def _after_failover(self, conflict: PrimaryLost) -> Exception:
        """Return the error to raise. A retry must not run without what the session had (rule: sessions)."""
        with suppress(psycopg.OperationalError, ReadNotConfirmed):
            self.router.check_pin()
        if not self.router.has_lost_state:
            self.router.is_failed_over = self.connection.closed
            return conflict
        error = psycopg.OperationalError(STATE_LOST)
        effects.note_server_down(error)
        return error

    def _is_failover(self, error: psycopg.Error) -> bool:
        def has_moved() -> bool:
            try:
                return self.router.has_moved()
            except (ReadNotConfirmed, psycopg.OperationalError):
                return True

        if self._is_applied:  # it must not be repeated
            return False
        if self._node_watch is not None and self._node_watch.has_terminated:
            return True
        age = clock.monotonic() - self._began_at
        return failover.is_failover(error, self._parameters, self.session.address, self._begun.epoch, age, has_moved)

    # Begin

    def ensure_open(self, *, writes: bool = False, modes: str = "") -> None:
        if self.state is State.OPEN:
            return
        with Wait(WaitEvent.PRIMARY):
            begun = self._begin(modes, writes=writes)
        self._open(begun)
        self.session.see(begun.schema_version)

    def open_for_single_write(self) -> bool:
        """Like ensure_open(), but send nothing. Returns False if that is not possible (rule: single writes)."""
        with Wait(WaitEvent.PRIMARY), _noting_failure(writes=True):
            begun = self.router.resume()
        if begun is not None:
            self._open(begun)
        return begun is not None

    def _open(self, begun: Begun) -> None:
        self._begun, self.session, self._began_at = begun, begun.session, clock.monotonic()
        self._first_user = self._session_user()
        self._node_watch = NodeWatch(self.log, self.session, self._parameters)
        self._activity = reporter.add(Wait(None, str(self.session.pid)))
        self._activity.check = self._node_watch.check
        self.state = State.OPEN

    def _begin(self, chosen: str, *, writes: bool) -> Begun:
        level = self.connection.isolation_level if self.manual else None  # as in psycopg
        name = "READ COMMITTED" if self._has_editor else level and level.name.replace("_", " ")
        modes = f"ISOLATION LEVEL {name}" if name else ""
        if self.manual and self.connection.read_only is not None:
            modes += " READ ONLY" if self.connection.read_only else " READ WRITE"
        modes = f"{modes} {chosen}"
        try:
            with _noting_failure(writes=writes):
                return self.router.begin(modes)
        except (errors.InvalidSchemaName, errors.UndefinedFunction, errors.UndefinedTable):  # a new test database
            self.router.roll_back()
            self.applier.make_tables()
            return self.router.begin(modes)

    def update_base(self) -> None:
        """Call this before a statement that may move a sequence back (rule: sequences).

        The other hosts follow only if no entry after the base has changed rows. The primary's apply metadata, from
        which the base was taken, may lack the latest commits.
        """
        if not (self._has_recent_base or self.log.is_inline):
            self._begun = self._begun._replace(base=max(self._begun.base, self.log.read_index()))
            self._has_recent_base = True

    def _session_user(self) -> bytes:
        return self.session.connection.pgconn.parameter_status(b"session_authorization") or b""

    def confirm_lock(self) -> None:
        """Check that the server which has granted an advisory lock is still the primary."""
        self.router.confirm(accepts_lease=False)
        # The router relies on this host's node to end the session, but that may lack the privileges of its role.
        if self.session is self.local and not (self._begun.can_prepare or self.log.is_inline):
            self.session.run(f"SELECT raftlog.require_open({self._begun.epoch})")

    def lock_schema(self) -> None:
        """PostgreSQL's own locks order the migrations."""
        self._has_editor = True

    def unlock_schema(self) -> None:
        self._has_editor = False

    def alone(self, run: Callable[[], None]) -> None:
        """Run a statement in a transaction of its own. If the primary changes meanwhile, run it on the new one."""

        def run_and_commit(attempt: int) -> None:
            try:
                with self.request():
                    run()
                self.commit()
            finally:
                self.rollback()

        with effects.own_retries():
            retry(run_and_commit, self._may_try_again)

    def _may_try_again(self, attempt: int, conflict: TransactionConflict) -> bool:
        return isinstance(conflict, PrimaryLost) and attempt < ATTEMPTS and not self.connection.closed

    # Commit

    def check_end(self, *, has_changes: bool = False) -> None:
        """Refuse a COMMIT or ROLLBACK in a command, and a write in its hooks."""
        if (runs_command() and not self.log.is_inline) or (has_changes and is_applying() and not runs_command()):
            raise NotReplicable(
                "a command cannot end its transaction, and its hooks cannot write; make all changes inside the "
                "command, without COMMIT or ROLLBACK"
            )

    def commit(self) -> None:
        """End the transaction, through the log if it changed anything. Raises an error unless it has committed."""
        self.check_end(has_changes=self.session.capture.has_changes)
        try:
            with self.committing(), self.request():
                if self.state is State.DEAD:
                    self._end_dead()
                elif self.state is State.OPEN and self._has_work_to_commit():
                    self._commit_open()
        except psycopg.Error as error:
            if error.diag.source_function == "AtPrepare_Notify":
                raise NotReplicable(_NOTIFIED) from error
            if error.diag.source_function == "CheckForSessionAndXactLocks":
                raise NotReplicable(_LOCKED_TWICE) from error
            if isinstance(error, errors.ReadOnlySqlTransaction) and "raftlog.mark(" in (error.diag.context or ""):
                raise NotReplicable(_MADE_READ_ONLY) from error
            if isinstance(error, errors.ReadOnlySqlTransaction) and self.prevents_prepare:
                raise NotReplicable(_HELD_CURSOR_WRITES) from error
            raise
        finally:
            self._abandon()
        self.is_loss_unreported = self.router.has_lost_state

    def _has_work_to_commit(self) -> bool:
        return self._final is not None or (self.session.status not in _NOTHING_TO_COMMIT and not self._gid)

    def prepare_with(self, send: Callable[[list[str]], list[PGresult]]) -> None:
        """Have `send` append the statements that prepare a single write to its message, and return their results."""
        self.may_write = self.has_write_statement = True
        self._gid = self._new_gid(can_prepare=True)
        mark = f"SELECT raftlog.mark({quote(self._gid)}, true) WHERE current_setting('raftlog.capture') <> '{EMPTY}'"
        checks = RUN_DEFERRED.split("; ")
        results = send([*checks, _FINAL_STATE, mark, *_PREPARE.format(quote(self._gid)).split("; ")])
        self._final = FinalState(*self.session.rows_of(results[len(checks)])[0])

    def _new_gid(self, *, can_prepare: bool) -> str:
        return f"raftlog-{self.session.pid}-{os.urandom(8).hex()}{'' if can_prepare else gate.UNPREPARED}"

    def _commit_open(self) -> None:
        if not (self.may_write or self.command or self.session.capture.has_changes):
            self._commit_unchanged()
            return
        try:
            self._commit_changes()
        except BaseException as error:
            if isinstance(error, TransactionConflict | TransactionNotProposed):  # its entry will never be applied
                self._is_proposed = False
            elif isinstance(error, TransactionOutcomeUnknown):  # the log was asked in vain; the primary's node tries
                self._gid = ""
            self._release_locks()  # _abandon() continues this if an exception interrupts it
            raise

    def _commit_changes(self) -> None:
        capture = self.session.capture
        can_prepare = self._final is not None or self._can_prepare()
        gid = self._gid or self._new_gid(can_prepare=can_prepare)
        if self._final is not None:
            final = self._final
        elif can_prepare and capture.has_writes and capture.is_small and not (self.altered or self.may_be_read_only):
            rows = self._run_preparing(gid, f"{_COLLECT}; {self._marking(gid)}")  # the usual, one round trip
            final = FinalState(*rows[0][0])
        else:
            final = self._collect()
        capture.verify(final.top)
        has_marker = self._final is not None and final.top != EMPTY
        if capture.has_writes or self.command or has_marker:
            self._commit_writes(gid, final, can_prepare=can_prepare)
        elif capture.has_changes or (final.sequences and not final.is_read_only):
            self._commit_without_writes(gid if can_prepare else "", final)
        else:
            # There is no entry whose epoch would be checked. With a wrong clock, a DELETE that has found no row on a
            # deposed primary would be acknowledged and lost (rule: read leases).
            if self.has_write_statement:
                self.router.confirm(accepts_lease=False)
            self._commit_unchanged(gid if can_prepare and self.ran_code else self._gid)

    def _run_preparing(self, gid: str, sql: str) -> list[list[Any]]:
        """Note the gid first, because the server may prepare the transaction although this raises."""
        self._gid = gid
        return self.session.run(sql)

    def _prepare(self, gid: str) -> None:
        if self._final is None:
            self._run_preparing(gid, _PREPARE.format(quote(gid)))

    def _collect(self) -> FinalState:
        final = FinalState(*self.session.run(_COLLECT)[0][0])
        savepoints = [name for name, _ in reversed(self.listens) if name]
        if final.is_read_only and self.may_be_read_only and savepoints:
            releases = "".join(f"RELEASE {name}; " for name in savepoints)  # each restores the mode from before it
            final = FinalState(*self.session.run(releases + _COLLECT)[0][0])
        return final

    def _commit_writes(self, gid: str, final: FinalState, *, can_prepare: bool) -> None:
        """The primary's node commits the transaction, when it applies its entry."""
        if not can_prepare:
            self._check_unprepared(final.isolation)
        if self.altered is None:
            if final.has_snapshot and final.schema_version is None and not self._gid:
                raise retry_error("the schema has changed since the transaction took its snapshot")
            self.session.see(final.schema_version)
        write_set = self._write_set(gid, final)
        if can_prepare and self._needs_only_primary(write_set):
            write_set.flags |= NEEDS_ONLY_PRIMARY
        apply_result = self._propose(write_set)
        self._await_primary(has_committed=isinstance(apply_result, ResultOnPrimary))

    def _needs_only_primary(self, write_set: WriteSet) -> bool:
        """Return whether the commit may return before this host has applied its entry (rule: primary first)."""
        if write_set.flags & (HAS_STATEMENTS | HAS_REPLAYS | HAS_NOTIFICATIONS) or self.command is not None:
            return False
        # On a site whose reads are not confirmed, the host's other processes would miss the commit.
        return self.session.capture.is_small and not limits().max_staleness

    def _commit_without_writes(self, gid: str, final: FinalState) -> None:
        """Commit a transaction that has only notified or used sequences. `gid` is "" if it cannot be prepared.

        It may be read-only, or belong to a role that can only read, so it has no marker. Its entry is complete without
        it, so this connection commits it afterwards. Until then its locks keep the notifications in order.
        """
        write_set = self._write_set("", final)
        if gid:
            self._prepare(gid)
        else:
            self._check_unprepared(final.isolation)
        try:
            self._propose(write_set)
        finally:
            self._is_proposed = False  # whatever becomes of the entry, the transaction may be rolled back
        if gid:
            with suppress(psycopg.Error, PrimaryLost, ReadNotConfirmed):  # its entry has taken effect anyway
                self._commit_prepared()
        elif self.session.status is not TransactionStatus.IDLE:  # a test database has committed it already
            self.session.run(_COMMIT)

    def _propose(self, write_set: WriteSet) -> ApplyResult:
        with self._listening(), self._in_order():
            if (apply_result := self._send(write_set)).kind is not ApplyStatus.APPLIED:
                if apply_result.reason == ABORTED:  # raise the server's error instead, if it has ended the session
                    self._is_proposed, self._gid = False, ""
                    self.session.run("")
                raise self._refused(apply_result)
        self._is_applied = True
        return apply_result

    def _can_prepare(self) -> bool:
        session = self.session
        if not self._begun.can_prepare or session.has_temporary or self.prevents_prepare or self.log.is_inline:
            return False
        if self._session_user() != self._first_user:  # the node, or this session afterwards, may be unable to finish it
            return False
        # PREPARE fails if the session and the transaction hold the same advisory lock. SERIALIZABLE has to try.
        if self.has_advisory_lock and (self.may_pin or session.is_pinned):
            return session.run("SHOW transaction_isolation") == [[("serializable",)]]
        return True

    def _check_unprepared(self, isolation: str) -> None:
        """Refuse what could fail during COMMIT, when the entry is already in the log."""
        if isolation == "serializable" and not self.log.is_inline:
            raise NotReplicable(_CANNOT_PREPARE)
        schema = self.session.schema
        if (self.prevents_prepare or self.ran_code) and any(
            not info.calls.isdisjoint({"nextval", "setval", *schema.code()[0]})
            or schema.needs_primary(info.words & schema.views(), frozenset())
            for info in (describe(sql) for (sql,) in self.session.run(_HELD_CURSORS)[0])
        ):
            raise NotReplicable(_HELD_CURSOR_WRITES)

    def _commit_unchanged(self, gid: str = "") -> None:
        """With a gid, prepare first: only that reveals a notification from a function, which other hosts would miss."""
        if gid:
            self._prepare(gid)
            self._commit_prepared()
        else:
            self.session.run(_COMMIT)
        self._listen()

    def _commit_prepared(self) -> None:
        finish_prepared(self.session.cursor, "COMMIT", self._gid)
        self._gid = ""

    def _marking(self, gid: str) -> str:
        is_prepared = not gid.endswith(gate.UNPREPARED)
        return f"SELECT raftlog.mark({quote(gid)}, {is_prepared}); " + _PREPARE.format(quote(gid)) * is_prepared

    def _write_set(self, gid: str, final: FinalState) -> WriteSet:
        changes, table_schemas = self.session.capture.parse(final.counts)
        builder, summary = NetStepBuilder(table_schemas, self.session.schema.default_path), _Summary(table_schemas)
        builder.add_all(summary.adding(changes))
        if final.sequences:
            positions = msgspec.json.decode(final.sequences, type=list[tuple[str, int, bool]])
            builder.add_all([SequencePositions(positions)])
        altered, views = self.altered.describe(has_snapshot=final.has_snapshot) if self.altered else ([], [])
        names = [each.table for each in altered if each.table not in views]
        exists = self.session.schema.find if altered else bool  # it may have written to a table, and then renamed it
        differences = {name: as_sum(total) for name, total in summary.differences.items() if exists(name)}
        groups = msgspec.msgpack.encode(summary.feed.finish(names))
        origin = Origin(self._begun.epoch, gid, differences, summary.replayed, views, groups, self.command)
        steps = builder.all_steps()
        return WriteSet(FORMAT, self._begun.base, builder.flags, builder.tables, steps, [], [], altered, origin=origin)

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        session, origin = self.session, write_set.origin
        if self.log.is_inline:  # a test database has no node, so it commits first and records the entry then
            if session.status is not TransactionStatus.IDLE:
                session.run(_COMMIT)
            self.applier.has_rows = True
        elif origin is not None and origin.gid and not self._gid:  # its fragments, if any, are in the log by now
            self._run_preparing(origin.gid, self._marking(origin.gid))
            if origin.gid.endswith(gate.UNPREPARED):  # the server finishes this even if the application dies
                waiting = f"SELECT raftlog.await_release({quote(origin.gid)}, {self.log.timeout}); {_COMMIT}"
                session.connection.pgconn.send_query(waiting.encode())
                session.connection.wait(generators.send(session.connection.pgconn))
        self._is_proposed = origin is not None
        return self.log.commit(write_set, body, self.applier if self.log.is_inline else None, None)

    @contextmanager
    def _in_order(self) -> Iterator[None]:
        """In a test database, one connection at a time commits and records its entry."""
        if not self.log.is_inline:
            yield
            return
        self.local.run(f"SET LOCAL lock_timeout = 0; SELECT pg_advisory_lock({ADVISORY_KEY})")
        try:
            yield
        finally:
            self.router.roll_back()
            if not self.connection.closed:
                self.local.run(f"SELECT pg_advisory_unlock({ADVISORY_KEY})")

    def _await_primary(self, *, has_committed: bool) -> None:
        """Other transactions must see an entry that is applied, so wait for the primary unless it `has_committed`."""
        session = self.session
        with suppress(psycopg.Error, PrimaryLost, ReadNotConfirmed):  # it has committed whatever happens now
            if session.status is TransactionStatus.ACTIVE:
                results = session.connection.wait(generators.execute(session.connection.pgconn))
                if results[-1].status != ExecStatus.COMMAND_OK:  # the node has applied the rows instead
                    session.connection.close()
            elif session is not self.local and not has_committed:
                self._note_session_state()  # first, because the session is given up if the primary changes meanwhile
                session.run(gate.awaiting_end(self._gid))
        self._gid = ""

    def _release_locks(self) -> None:
        """End a transaction whose commit has raised. It is rolled back here only if no entry can commit it."""
        session, gid = self.session, self._gid
        if not gid:
            return
        if not self._is_proposed:
            # The node notices that a session has ended, unless a pooler hides its process ID.
            if not (interruption.roll_back(session, gid) or gid.endswith(gate.UNPREPARED) or session.pid):
                interruption.propose_abort(gid, self.log)
        elif self._is_applied and not gid.endswith(gate.UNPREPARED):  # the node commits it
            interruption.fetch_pending(session)
        else:
            interruption.resolve(session, gid, self.log)
        self._gid = ""

    def _refused(self, apply_result: ApplyResult) -> Exception:
        if apply_result.reason == OLD_EPOCH:
            return PrimaryLost(f"{apply_result.reason}; nothing was changed. Retry the transaction")
        if self._is_proposed and apply_result.reason not in (ABORTED, DUPLICATE_COMMAND, FRAGMENTS_EXPIRED):
            unknown = TransactionOutcomeUnknown(_REJECTED_HERE.format(apply_result.reason), "")
            effects.note_failure(unknown)
            return unknown
        return super()._refused(apply_result)

    # LISTEN

    def _listen(self) -> None:
        """A transaction's LISTEN and UNLISTEN take effect when it commits, on this host."""
        for _, sql in self.listens:
            if sql:
                self.router.has_own_state = True
                self.local.run(sql)

    @contextmanager
    def _listening(self) -> Iterator[None]:
        """Listen before the entry is applied, so that the transaction receives its own notifications."""
        if not any(sql for _, sql in self.listens):
            yield
        elif self.local.status is not TransactionStatus.IDLE:  # it is not prepared, so they are part of it
            self._listen()
            yield
        else:
            (channels,) = self.local.run("SELECT 'LISTEN ' || quote_ident(pg_listening_channels())")
            self._listen()
            try:
                yield
            except BaseException:
                if not self.connection.closed:
                    self.local.run("; ".join(["UNLISTEN *", *(sql for (sql,) in channels)]))
                raise

    # The end

    def _abandon(self) -> None:
        session = self.session
        try:
            if self.state is State.OPEN:
                with self.internal():
                    self._end_on_server(session)
        except BaseException:
            if session.status is not TransactionStatus.IDLE:  # or the next statement would continue the transaction
                session.connection.pgconn.finish()
            raise
        finally:
            if self.unblocker is not None:
                self.unblocker.ended()
            if self.altered is not None:
                session.schema_changed()
                self.local.schema_changed()
            if self._activity is not None:
                reporter.current.pop(self._activity.id, None)
            session.capture.clear()
            self._upkeep.clear()
            self._clear()

    def _end_on_server(self, session: Session) -> None:
        self._release_locks()
        if session.status is TransactionStatus.ACTIVE:  # the outcome is unknown, and the server decides without us
            session.connection.pgconn.finish()
        has_effects = self._is_proposed or self._is_applied or not session.connection.closed
        if has_effects:  # otherwise they were rolled back
            self._assume_session_state()
        self.router.roll_back()
        if has_effects and not session.connection.closed:
            self._note_session_state()
            self.router.release()
        self.router.is_failed_over |= self._is_applied and self.connection.closed

    def _assume_session_state(self) -> None:
        """Count what the transaction may have left in its session, in case that is lost before it can be asked."""
        self.session.assume(self.session_effects | Effect.OBJECT if self.may_pin else self.session_effects)
        if Effect.SETTING in self.session_effects:
            self.router.settings_changed(self.session)

    def _note_session_state(self) -> None:
        """Copy the settings that the transaction has left in its session, and check whether it has pinned that."""
        session = self.session
        self._assume_session_state()
        with suppress(psycopg.OperationalError, PrimaryLost, ReadNotConfirmed):
            if self.sets_context or self.ran_code or Effect.SETTING in self.session_effects:
                self.router.settings_changed(session, is_certain=False)
                session.keep_alive()
                self.router.use(self.local)
            if self.may_pin or self.ran_code or self.session_effects & LISTED:
                session.note_state()
            self.sets_context = self.may_pin = self.ran_code = False
            self.session_effects = Effect(0)

    def close(self) -> None:
        """Call this once the connection is closed."""
        self.router.close()
        if "applier" in vars(self):
            self.applier.close()
        if self.unblocker is not None:
            self.unblocker.stop()
            # After a fork without hooks, Python 3.13 mistakes a thread that was never joined for one of the child's.
            self.unblocker.join(1.0)


class _Summary:
    """What every host records about a transaction: the parts of write_set.Origin that depend on its rows."""

    def __init__(self, table_schemas: dict[int, TableSchema]) -> None:
        self._table_schemas = table_schemas
        self.differences: dict[str, int] = defaultdict(int)
        self.replayed: list[str] = []
        self.feed = ChangeCollector()

    def adding(self, changes: Iterable[Captured]) -> Iterator[Captured]:
        for change in changes:
            if isinstance(change, Replay):
                self.replayed.append(change.table)
                self.feed.add_table(change.table, change.count)
            elif isinstance(change, tuple):
                self._add_row(self._table_schemas[change[1]], change[0], change[2])
            yield change

    def _add_row(self, table_schema: TableSchema, operation: int, values: tuple[Any, ...]) -> None:
        self.feed.captured(table_schema, operation, values)
        if operation == UPDATE:
            width = len(table_schema.columns)
            self.differences[table_schema.name] += row_number(values[width:]) - row_number(values[:width])
        else:
            self.differences[table_schema.name] += row_number(values) * (1 if operation == INSERT else -1)
