"""Commits one transaction through the log (rule: commit).

A transaction that has written takes these steps:

1. It runs its deferred constraints, inserts a marker (gate/gate.py), and is prepared on the primary's server.
2. Its write set is proposed.
3. The primary's node runs COMMIT PREPARED when it applies that entry.

If PostgreSQL cannot prepare the transaction, it waits in the server until the node releases it. A
transaction that has only notified or used sequences has an entry but no marker, and one without any effect has neither.

An exception may interrupt any step, so the fields record how far the commit may have got (interruption.py).
"""

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, Protocol

import psycopg
from psycopg import errors
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.pq.abc import PGresult
from psycopg.sql import quote

from raftlog.apply.transactions.results import ApplyResult, ApplyStatus, ResultOnPrimary
from raftlog.apply.transactions.write_set import (
    HAS_NOTIFICATIONS,
    HAS_REPLAYS,
    HAS_STATEMENTS,
    NEEDS_ONLY_PRIMARY,
    WriteSet,
)
from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.apply.applier import TransactionApplier
from raftlog.backends.postgresql.capture import deferred
from raftlog.backends.postgresql.capture.stack import EMPTY
from raftlog.backends.postgresql.capture.triggers import NOT_CAPTURING
from raftlog.backends.postgresql.gate import gate
from raftlog.backends.postgresql.gate.prepared import finish_prepared
from raftlog.backends.postgresql.sql.statements import describe
from raftlog.backends.postgresql.transaction import catalog_guard, interruption, stored_code
from raftlog.backends.postgresql.transaction.current import CurrentTransaction
from raftlog.backends.postgresql.transaction.write_set import FINAL_STATE, FinalState, build_write_set
from raftlog.client import effects
from raftlog.client.rejections import REJECTED_EVERYWHERE, rejected_only_here, retry_error
from raftlog.client.transaction_log import TransactionLog
from raftlog.conf import current_settings
from raftlog.exceptions.database import (
    NotReplicable,
    PrimaryLost,
    ReadNotConfirmed,
    TransactionConflict,
    TransactionNotProposed,
    TransactionOutcomeUnknown,
)

_NO_TIME_LIMIT: Final = "SET LOCAL statement_timeout = 0"  # COMMIT would run the deferred triggers without one
_HELD_CURSORS: Final = "SELECT statement FROM pg_cursors WHERE is_holdable AND creation_time >= now()"

_HELD_CURSOR_WRITES: Final = (
    "the transaction was rolled back, because the query of a cursor WITH HOLD may write or use a sequence. Call "
    ".iterator() inside atomic(), declare the cursor without HOLD, or close it before the commit"
)
_DEFERRED_AGAIN: Final = (
    "the transaction was rolled back, because a deferred trigger has written after raftlog had collected its changes. "
    "Remove SET CONSTRAINTS from the trigger's function"
)
_CANNOT_PREPARE: Final = (
    "a SERIALIZABLE transaction that writes must be prepared before it commits, and this one cannot be. Set "
    "max_prepared_transactions in postgresql.conf, and use no temporary tables or held cursors in its database session"
)
_LOCKED_TWICE: Final = (
    "the transaction was rolled back, because it holds an advisory lock that its database session holds too, and "
    "PostgreSQL cannot prepare that. Take the lock at one of these levels only"
)
_NOTIFIED: Final = (
    "the transaction was rolled back, because it has a NOTIFY or LISTEN in code that raftlog cannot rewrite, which "
    "would not reach all hosts. Call pg_notify() from a SQL or PL/pgSQL function that this role owns instead"
)
_FOREIGN_TABLE: Final = (
    "the transaction was rolled back, because it has used a postgres_fdw table, and PostgreSQL cannot prepare that for "
    "replication. Read the table outside a transaction, or reach its database through another alias in DATABASES"
)
_MADE_READ_ONLY: Final = (
    "the transaction was rolled back, because a function has made it read-only after it had written, so raftlog cannot "
    "record its commit. Run SET TRANSACTION READ ONLY as a statement of its own"
)

# Sends a message that ends with these single statements, and returns their results.
type SendWithEnding = Callable[[Sequence[str]], list[PGresult]]


class WriteSetSender(Protocol):
    """What a commit needs from its connection's Transaction."""

    log: TransactionLog

    @property
    def applier(self) -> TransactionApplier: ...

    def send_write_set(self, write_set: WriteSet) -> ApplyResult:
        """Split a write set into entries, and pass each to Commit.send_entry(). Return the result of the last."""

    def conflict_error(self, apply_result: ApplyResult) -> Exception:
        """Count a conflict, and return the exception for it."""


class Commit:
    """The commit of one transaction. After any exception, call release_locks()."""

    def __init__(self, current: CurrentTransaction, sender: WriteSetSender) -> None:
        self._current = current
        self._session = current.session
        self._router = current.router
        self._sender = sender
        # The transaction's global identifier, as in PREPARE TRANSACTION. The identifier is set before the marker is
        # inserted or the transaction is prepared, and is "" again once this connection is no longer responsible for
        # ending the transaction.
        self.gid = ""
        # The final state of a single write, once the message has prepared the transaction.
        self.prepared_state: FinalState | None = None
        # Whether the log may have an entry that commits the transaction, so that only the log may roll it back.
        self.is_proposed = False
        # Whether the transaction's entry has been applied, so that the transaction has committed whatever happens next.
        self.is_applied = False

    def prepare_with(self, send: SendWithEnding, checks: Sequence[str]) -> FinalState:
        """Prepare a single write with the same message that begins and runs it (rule: single writes)."""
        self.gid = self._new_gid(can_prepare=True)
        mark_if_changed = f"{_marker_sql(self.gid)} WHERE current_setting('raftlog.capture') <> '{EMPTY}'"
        final_statements = _final_statements(checks)
        results = send([*final_statements, mark_if_changed, *self._prepare_sql(self.gid)])
        (row,) = self._session.rows_of(results[len(final_statements) - 1])
        self.prepared_state = FinalState(*row)
        return self.prepared_state

    def run(self) -> None:
        """Commit the transaction, or raise an exception."""
        current = self._current
        if stored_code.may_have_deferred_triggers(current):
            self._session.run(_NO_TIME_LIMIT)
            stored_code.fire_deferred_triggers(current)
        if not (current.effects.may_write or current.group or self._session.capture.has_changes):
            self._session.run("; ".join([*current.catalog_guard.checks_without_writes, self._commit_sql()]))
            self._run_listens()
            return

        try:
            self._commit_changes()
        except BaseException as error:
            if isinstance(error, TransactionConflict | TransactionNotProposed):
                self.is_proposed = False  # the transaction's entry will never be applied
            elif isinstance(error, TransactionOutcomeUnknown):
                self.gid = ""  # an Abort entry would get no answer either, so the primary's node proposes one later
            self.release_locks()
            raise

    def _commit_changes(self) -> None:
        current = self._current
        capture = self._session.capture
        is_single_write = self.prepared_state is not None
        can_prepare = is_single_write or self._can_prepare()
        gid = self.gid or self._new_gid(can_prepare=can_prepare)
        final = self._final_state(gid, can_prepare=can_prepare)
        capture.verify(final.top)
        if not is_single_write:  # its message has its own checks
            current.catalog_guard.check_still_idle(final.schema_version)

        has_marker = is_single_write and final.top != EMPTY
        if capture.has_writes or current.group or has_marker:
            self._commit_writes(gid, final, can_prepare=can_prepare)
        elif capture.has_changes or (final.sequences and not final.is_read_only):
            self._commit_without_writes(gid, final, can_prepare=can_prepare)
        else:
            # There is no entry whose epoch would be checked. With a wrong clock, a DELETE that has found no row on a
            # deposed primary would be acknowledged and lost (rule: read leases).
            if current.effects.has_write_statement or current.effects.ran_code:
                self._router.confirm(accepts_lease=False)
            # Only PREPARE reveals a notification from code that was not rewritten, which other hosts would miss.
            self.commit_without_entry(gid if can_prepare and current.effects.ran_code else self.gid)

    def _new_gid(self, *, can_prepare: bool) -> str:
        gid = f"raftlog-{self._session.pid}-{os.urandom(8).hex()}"
        return gid if can_prepare else gid + gate.UNPREPARED

    # Preparing

    def _can_prepare(self) -> bool:
        current = self._current
        session = self._session
        if not current.begun.can_prepare or session.has_temporary or current.effects.prevents_prepare:
            return False
        # The node, or this session afterwards, may be unable to finish the transaction.
        if session.user != current.first_user:
            return False
        # PREPARE fails if the session and the transaction hold the same advisory lock. A serializable transaction has
        # no other way to commit, so the commit tries anyway.
        if current.effects.has_advisory_lock and (current.effects.may_pin or session.is_pinned):
            return bool(session.fetch_value("SHOW transaction_isolation") == "serializable")
        return True

    def _final_state(self, gid: str, *, can_prepare: bool) -> FinalState:
        """Run the deferred constraints, and read the final state. Usually the same message prepares the transaction."""
        if self.prepared_state is not None:
            return self.prepared_state
        current = self._current
        capture = self._session.capture
        final_statements = _final_statements(current.catalog_guard.checks)
        needs_more_statements = current.altering is not None or current.effects.may_be_read_only
        if can_prepare and capture.has_writes and capture.is_small and not needs_more_statements:
            self.gid = gid  # first, because the server may prepare the transaction although the call raises
            return self._fetch_final_state([*final_statements, _marker_sql(gid), *self._prepare_sql(gid)])

        # Without PREPARE, a trigger that is still pending would fail only when the entry is already in the log.
        if not can_prepare and (self._session.has_temporary or self._session.schema.has_deferrable_triggers()):
            self._session.run(_NO_TIME_LIMIT)
            deferred.fire_all(self._session.cursor, self._session.run)
        final = self._fetch_final_state(final_statements)
        if final.is_read_only and current.effects.may_be_read_only and current.pending.savepoints:
            # The marker needs read-write mode, and each RELEASE restores the mode from before its savepoint.
            final = self._fetch_final_state([*current.pending.release_all(), *final_statements])
        return final

    def _fetch_final_state(self, statements: Sequence[str]) -> FinalState:
        (row,) = self._session.run("; ".join(statements))[len(self._current.catalog_guard.checks)]
        return FinalState(*row)

    def _prepare_without_marker(self, gid: str) -> None:
        if self.prepared_state is None:
            self.gid = gid
            self._session.run("; ".join(self._prepare_sql(gid)))

    def _check_can_commit_unprepared(self, final: FinalState) -> None:
        """Refuse what could fail during COMMIT, when the entry is already in the log."""
        if final.isolation == "serializable":
            raise NotReplicable(_CANNOT_PREPARE)
        self._check_held_cursors()

    def _check_held_cursors(self) -> None:
        if not (self._current.effects.prevents_prepare or self._current.effects.ran_code):
            return
        schema = self._session.schema
        (cursors,) = self._session.run(_HELD_CURSORS)
        for (sql,) in cursors:
            info = describe(sql)
            functions = schema.code_names().functions
            calls_writer = not info.calls.isdisjoint({"nextval", "setval", *functions})
            if calls_writer or schema.needs_primary(info.words & schema.views(), frozenset()):
                raise NotReplicable(_HELD_CURSOR_WRITES)

    # The last statements

    def _forbid_writes_sql(self) -> list[str]:
        """Return the statements that keep the transaction from writing or notifying any more.

        PREPARE and COMMIT fire pending triggers, and COMMIT finishes held cursors, when capture has already ended. Both
        would first release any open savepoint, which restores the access mode from before that savepoint. Once
        `raftlog.capture` is empty, notifications are rejected too, although a read-only transaction may send them.
        """
        return [*self._current.pending.release_all(), "SET TRANSACTION READ ONLY", "SET LOCAL raftlog.capture = ''"]

    def _prepare_sql(self, gid: str) -> list[str]:
        """Return the statements that prepare the transaction.

        The role is reset first, so that the transaction belongs to the role that has logged in. The node can act only
        as that role when committing the transaction.
        """
        return [*self._forbid_writes_sql(), "SET LOCAL role = none", f"PREPARE TRANSACTION {quote(gid)}"]

    def _commit_sql(self) -> str:
        return "; ".join([*self._forbid_writes_sql(), "COMMIT"])

    # The three ways to commit

    def _commit_writes(self, gid: str, final: FinalState, *, can_prepare: bool) -> None:
        """Propose the transaction's write set, and wait until the primary's server has committed it.

        The primary's node commits the transaction when it applies the entry.
        """
        if not can_prepare:
            self._check_can_commit_unprepared(final)
        if self._current.altering is None:
            if final.has_snapshot and final.schema_version is None and not self.gid:
                raise retry_error("the schema has changed since the transaction took its snapshot")
            self._session.use_schema_version(final.schema_version)

        write_set = build_write_set(self._current, gid, final)
        if can_prepare and self._needs_only_primary(write_set):
            write_set.flags |= NEEDS_ONLY_PRIMARY
        apply_result = self._propose(write_set)
        self._await_primary(has_committed=isinstance(apply_result, ResultOnPrimary))

    def _needs_only_primary(self, write_set: WriteSet) -> bool:
        """Return whether the commit may return before this host has applied the entry (rule: primary first)."""
        if write_set.flags & (HAS_STATEMENTS | HAS_REPLAYS | HAS_NOTIFICATIONS) or self._current.group is not None:
            return False
        # On a site whose reads are not confirmed, the host's other processes would miss the commit.
        return self._session.capture.is_small and not current_settings().max_staleness

    def _await_primary(self, *, has_committed: bool) -> None:
        """Wait until the primary's server has committed the transaction, so that later transactions see the rows.

        With `has_committed`, the entry's result already shows that the server has committed (ResultOnPrimary).
        """
        session = self._session
        # The transaction has committed whatever happens now.
        with suppress(psycopg.Error, PrimaryLost, ReadNotConfirmed):
            if session.status is TransactionStatus.ACTIVE:  # the transaction is not prepared, and waits in the server
                results = psycopg_internals.fetch_results(session.connection)
                if results[-1].status != ExecStatus.COMMAND_OK:  # the node has applied the rows instead
                    session.connection.close()
            elif session is not self._router.local and not has_committed:
                # This comes first, because the session is given up if the primary changes during the wait.
                self._current.check_session_state()
                session.run(gate.awaiting_end(self.gid))
        self.gid = ""

    def _commit_without_writes(self, gid: str, final: FinalState, *, can_prepare: bool) -> None:
        """Commit a transaction that has only notified or used sequences.

        Such a transaction may be read-only, or belong to a role that can only read, and so has no marker. The entry is
        complete without the transaction's commit, so this connection commits the transaction afterwards. Until then the
        transaction's locks keep the notifications in order.
        """
        write_set = build_write_set(self._current, "", final)
        if can_prepare:
            self._prepare_without_marker(gid)
        else:
            self._check_can_commit_unprepared(final)
        try:
            self._propose(write_set)
        finally:
            self.is_proposed = False  # whatever becomes of the entry, the transaction may be rolled back

        if can_prepare:
            # The transaction's entry has taken effect anyway.
            with suppress(psycopg.Error, PrimaryLost, ReadNotConfirmed):
                self._commit_prepared()
        elif self._session.status is not TransactionStatus.IDLE:  # InlineCommit has committed the transaction already
            self._session.run(self._commit_sql())

    def commit_without_entry(self, gid: str = "") -> None:
        """Commit on the server only. With a `gid`, the transaction is prepared first."""
        if gid:
            self._prepare_without_marker(gid)
            self._commit_prepared()
        else:
            self._session.run(self._commit_sql())
        self._run_listens()

    def _commit_prepared(self) -> None:
        finish_prepared(self._session.cursor, "COMMIT", self.gid)
        self.gid = ""

    # Proposing

    def _propose(self, write_set: WriteSet) -> ApplyResult:
        with self._listening():
            apply_result = self._send_or_raise(write_set)
        self.is_applied = True
        return apply_result

    def _send_or_raise(self, write_set: WriteSet) -> ApplyResult:
        apply_result = self._sender.send_write_set(write_set)
        if apply_result.kind is ApplyStatus.APPLIED:
            return apply_result
        if apply_result.kind is ApplyStatus.ABORTED:
            self.is_proposed = False
            self.gid = ""
            self._session.run("")  # if the server has ended the database session, the server's error explains more
        raise self._error_for(apply_result)

    def send_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        """Propose a fragment, or the entry that commits the transaction."""
        origin = write_set.origin
        # The transaction's fragments, if any, are in the log by now.
        if origin is not None and origin.gid and not self.gid:
            self._mark_and_hold(origin.gid)
        self.is_proposed = origin is not None
        return self._sender.log.commit(write_set, body)

    def _mark_and_hold(self, gid: str) -> None:
        """Insert the marker, and leave the transaction for the primary's node to commit."""
        self.gid = gid
        if gate.is_prepared(gid):
            self._session.run("; ".join([_marker_sql(gid), *self._prepare_sql(gid)]))
            return
        self._session.run(_marker_sql(gid))
        # The server finishes this message even if the application dies.
        await_release = f"SELECT raftlog.await_release({quote(gid)}, {self._sender.log.timeout})"
        psycopg_internals.send_without_waiting(self._session.connection, f"{await_release}; {self._commit_sql()}")

    def _error_for(self, apply_result: ApplyResult) -> Exception:
        if apply_result.kind is ApplyStatus.OLD_EPOCH:
            return PrimaryLost(f"{apply_result.reason}; nothing was changed. Retry the transaction")
        if self.is_proposed and apply_result.kind not in REJECTED_EVERYWHERE:
            unknown = rejected_only_here(apply_result)
            effects.note_failure(unknown)
            return unknown
        return self._sender.conflict_error(apply_result)

    # LISTEN

    def _run_listens(self) -> None:
        """Run the transaction's LISTEN and UNLISTEN statements on this host's server.

        They are run only now, because they take effect when the transaction commits.
        """
        for sql in self._current.pending.listens:
            self._router.has_own_state = True
            self._router.local.run(sql)

    @contextmanager
    def _listening(self) -> Iterator[None]:
        """Listen before the entry is applied, so that the transaction receives its own notifications."""
        local = self._router.local
        if not self._current.pending.listens:
            yield
        elif local.status is not TransactionStatus.IDLE:  # the transaction is still open here, and includes them
            self._run_listens()
            yield
        else:
            (earlier_listens,) = local.run("SELECT 'LISTEN ' || quote_ident(pg_listening_channels())")
            self._run_listens()
            try:
                yield
            except BaseException:
                if not local.connection.closed:
                    local.run("; ".join(["UNLISTEN *", *(sql for (sql,) in earlier_listens)]))
                raise

    # After an exception

    def release_locks(self) -> None:
        """End a transaction whose commit has raised.

        The transaction is rolled back here only if no entry can commit it.

        If another exception interrupts this, a second call continues the work.
        """
        session = self._session
        gid = self.gid
        if not gid:
            return
        if not self.is_proposed:
            is_rolled_back = interruption.roll_back(session, gid)
            # The node notices that a database session has ended, unless a pooler hides the session's process ID.
            if not is_rolled_back and gate.is_prepared(gid) and not session.pid:
                interruption.propose_abort(gid, self._sender.log)
        elif self.is_applied and gate.is_prepared(gid):  # the node commits the transaction
            interruption.fetch_pending(session)
        else:
            interruption.resolve(session, gid, self._sender.log)
        self.gid = ""


def explain_failure(error: psycopg.Error, current: CurrentTransaction) -> str:
    """Return why raftlog cannot commit a transaction that the stock backend could, or "" for any other error."""
    if error.sqlstate == NOT_CAPTURING:
        return str(error.diag.message_primary)
    if catalog_guard.is_refusal(error):
        return catalog_guard.REFUSAL
    if error.diag.source_function == "AtPrepare_Notify":
        return _NOTIFIED
    if error.diag.source_function == "CheckForSessionAndXactLocks":
        return _LOCKED_TWICE
    if is_due_to_foreign_table(error):
        return _FOREIGN_TABLE
    if isinstance(error, errors.ReadOnlySqlTransaction):
        if "raftlog.mark(" in (error.diag.context or ""):
            return _MADE_READ_ONLY
        if current.effects.prevents_prepare:
            return _HELD_CURSOR_WRITES
        if not current.effects.may_be_read_only:
            return _DEFERRED_AGAIN
    return ""


def is_due_to_foreign_table(error: psycopg.Error) -> bool:
    """Return whether PREPARE has failed because the transaction has used postgres_fdw."""
    return isinstance(error, errors.FeatureNotSupported) and error.diag.source_function == "pgfdw_xact_callback"


def _final_statements(checks: Sequence[str]) -> list[str]:
    """Return the statements that end the transaction's work. The last one returns the FinalState."""
    return [_NO_TIME_LIMIT, deferred.FIRE, *checks, FINAL_STATE]


def _marker_sql(gid: str) -> str:
    """Return the statement that inserts a transaction's marker."""
    return f"SELECT raftlog.mark({quote(gid)}, {gate.is_prepared(gid)})"
