"""Applies transaction entries to PostgreSQL (rules: primary, commit).

The primary commits the prepared transaction. Every other host repeats the transaction's rows, with
session_replication_role set to `replica`, so the connection's role must be allowed to set that parameter. No triggers
fire, because their effects were captured on the primary, which has also checked the foreign keys. Nothing is certified:
a row that differs from what the transaction saw means that a database has diverged.

This runs in the connection's thread, without a lock.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

import msgspec
import psycopg
from psycopg import errors

from raftlog.apply.failures import describe_refusal, is_refusal
from raftlog.apply.metadata.changes import Group
from raftlog.apply.metadata.running_hash import encode_differences
from raftlog.apply.transactions.altered import adopt
from raftlog.apply.transactions.applier import BaseApplier
from raftlog.apply.transactions.entry import BaseEntry
from raftlog.apply.transactions.fingerprint import EMPTY, Remainder
from raftlog.apply.transactions.results import APPLIED, ApplyResult, ApplyStatus, Refused, Unexplained
from raftlog.apply.transactions.versions import TableVersions
from raftlog.apply.transactions.write_set import (
    HAS_NOTIFICATIONS,
    NEEDS_ONLY_PRIMARY,
    Abort,
    Altered,
    Checksum,
    Deletes,
    EndOfCall,
    Fragment,
    Inserts,
    Notifications,
    Origin,
    Primary,
    Replay,
    SearchPath,
    SequencePositions,
    Statement,
    Step,
    Updates,
    UpkeepStatement,
    WriteSet,
)
from raftlog.backends.postgresql.apply import check_constraints
from raftlog.backends.postgresql.apply.batching_cursor import BatchingCursor
from raftlog.backends.postgresql.apply.merged_steps import MergedSteps
from raftlog.backends.postgresql.apply.row_writer import RowWriter
from raftlog.backends.postgresql.apply.session_settings import SessionSettings
from raftlog.backends.postgresql.apply.statements import StatementRepeater
from raftlog.backends.postgresql.apply.table_rows import TableRows
from raftlog.backends.postgresql.apply.unblocker import parameters_of
from raftlog.backends.postgresql.apply.versions import Versions
from raftlog.backends.postgresql.capture import notifications, sequences
from raftlog.backends.postgresql.capture.proof import run_with_checksum
from raftlog.backends.postgresql.capture.triggers import SWITCH_OFF
from raftlog.backends.postgresql.catalog.table_schema import PostgreSQLTable, Schema
from raftlog.backends.postgresql.connecting.untraced import connect_untraced
from raftlog.backends.postgresql.gate.gate import SCHEMA_CHANGES, Gate
from raftlog.backends.postgresql.own_objects.setup import make_tables, transaction_block

BEGIN_APPLY: Final = f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; {SWITCH_OFF}"
MAX_DIFFERENCES: Final = 5  # that are named in the reason for a snapshot
_DUPLICATE: Final = 'duplicate key value violates unique constraint "{}"'

_decode_groups = msgspec.msgpack.Decoder(list[Group]).decode


class TransactionApplier(BaseApplier):
    """The BaseApplier for PostgreSQL."""

    cursor: BatchingCursor
    schema: Schema
    rows: TableRows
    versions: Versions

    def __init__(self, cursor: psycopg.Cursor, project_schema: str) -> None:
        cursor = BatchingCursor(cursor.connection)
        schema = Schema(cursor, project_schema)
        super().__init__(cursor, schema, TableRows(cursor, schema), Versions(cursor, project_schema), binary=True)
        self.settings = SessionSettings(cursor, schema)
        # Called with each error before the error becomes a result. ApplyPort.cancel_blockers() sets this.
        self.on_error: Callable[[psycopg.Error], None] = lambda error: None
        self.notified: set[tuple[str, str]] = set()  # the channel and payload of each notification in this transaction
        self.node_id = ""  # of the node that applies the log through this connection, if any
        self.has_rows = False  # whether this connection has already committed the entry's rows (InlineCommit)
        self.committed_index = 0  # the entry whose transaction this server has just committed as the primary, or 0
        self.merged = MergedSteps(cursor, self.rows)  # this has steps only inside pipelined()
        # Whether the pipelined transaction must commit soon, because queries see the effects of one of its entries only
        # after the commit, or because a caller waits for that entry.
        self.needs_commit = False
        self._gate: Gate | None = None
        # The last epoch in which this server has lost a transaction, and has therefore closed the epoch's gate.
        self._lost_epoch = 0
        self._running_epoch = 0  # the last epoch of which this server is known to have run a transaction
        # The transactions whose rows this server got with a copy of the primary's, although this server has not applied
        # them.
        self.copied_commits: set[str] = set()

    def new_entry(self, index: int, write_set: WriteSet) -> TransactionEntry:
        return TransactionEntry(self, index, write_set)

    def make_tables(self) -> None:
        """Create raftlog's own tables, with versions of any existing ones. Call this outside a transaction."""
        make_tables(self.cursor, lambda: self.create_tables(self._existing_tables))
        self.schema.forget()

    def _existing_tables(self) -> list[PostgreSQLTable]:
        self.on_begin()
        self.settings.set_for_transaction()
        return [self.schema.table(name) for name in self.schema.table_names()]

    # On the primary

    @contextmanager
    def gate(self) -> Iterator[Gate]:
        """Yield the gate, which has a connection of its own.

        A database error in the block becomes an OperationalError, so that it is never taken for the entry's
        result.
        """
        try:
            if self._gate is None:
                self._gate = Gate(connect_untraced(psycopg.Connection, **parameters_of(self.connection)))
                self._gate.listen()
            yield self._gate
        except psycopg.Error as error:
            self.close()
            raise psycopg.OperationalError(f"the transactions on this server cannot be ended: {error}") from error

    def close(self) -> None:
        if self._gate is not None:
            self._gate.connection.close()
            self._gate = None

    def commit_prepared(self, origin: Origin, *, changes_schema: bool) -> bool:
        """Commit a transaction of this server. Return False if it was lost, so that its rows must be applied."""
        if self._lost_epoch == origin.epoch:
            return False
        with self.gate() as gate:
            if gate.commit(origin.gid, changes_schema=changes_schema):
                self._delete_marker(origin.gid)
                self._running_epoch = origin.epoch
                return True
            gate.close()  # other transactions may have taken the locks that the lost one had
        self._lost_epoch = origin.epoch
        return False

    def runs_transactions_of(self, epoch: int) -> bool:
        """Return whether this server still has the transactions of an epoch in which this host is the primary.

        It does not if this host had another database then, for example before a restore.

        A transaction keeps its lock on the gate until its entry is applied. Without such a lock, the transaction counts
        as lost, and the gate is closed so that no other one uses a sequence while the entry moves it. A marker shows
        that this server has committed a later transaction, whose rows must not be written again.
        """
        if epoch not in (self._running_epoch, self._lost_epoch):
            with self.gate() as gate:
                if gate.is_held(epoch) or gate.markers():
                    self._running_epoch = epoch
                else:
                    gate.close()
                    self._lost_epoch = epoch
        return epoch != self._lost_epoch

    def leave_copied_transactions(self) -> None:
        """End the transactions that a base backup of the primary has brought along, unless this is the primary.

        Nothing else would end a prepared one, and the transaction's locks would block the log. The transaction's entry
        has the same rows.
        """
        primary = self.versions.positions().primary
        if primary is None or primary.node_id != self.node_id:
            with self.gate() as gate:
                gate.close()
                self.copied_commits = gate.markers()
            self.close()

    def take_copied_commit(self, gid: str) -> bool:
        """Return whether this server has got a transaction's rows with a base backup."""
        if gid in self.copied_commits:
            self._delete_marker(gid)
        return gid in self.copied_commits

    def _delete_marker(self, gid: str) -> None:
        if self.cursor.defers:
            self.merged.markers.append(gid)
        else:
            self.cursor.defer("DELETE FROM raftlog.markers WHERE gid = %s", [gid])

    @property
    def may_commit_later(self) -> bool:
        """Return whether the commit may be postponed, because nothing waits for it (see TransactionPort)."""
        has_reader = self._gate is not None and self._gate.has_waiting_reader
        return self.cursor.defers and not (self.needs_commit or has_reader)

    # Called by the owner of the transaction

    @contextmanager
    def pipelined(self) -> Iterator[None]:
        """Open a transaction that defers its statements. Call end_pipelining() before any other kind of transaction.

        The settings, prepared statements and versions are kept from one such transaction to the next.
        """
        if self.cursor.is_full:
            self.end_pipelining()
        if not self.settings.are_in_session:
            self.versions.forget()
        self.settings.set_for_session()
        self.notified.clear()
        self.needs_commit = False
        try:
            with self.cursor.transaction():
                yield
                self.merged.flush()
        except BaseException:
            self.merged = MergedSteps(self.cursor, self.rows)
            with suppress(psycopg.OperationalError):  # the connection is lost
                self.end_pipelining()
            raise

    def end_pipelining(self) -> None:
        if self.settings.are_in_session:
            self.on_begin()
            self.cursor.deallocate()
            self.settings.reset_session()

    def on_begin(self) -> None:
        """Reset the state that is kept for each transaction. Call this at the start of one that is not pipelined."""
        self.notified.clear()
        self.versions.forget()
        self.settings.are_set = False

    def use_path(self, schemas: str) -> None:
        """Use the origin's search path, because indexes and constraints may call functions by name."""
        if schemas != self.settings.path:
            self.merged.flush()  # the merged rows were written under the earlier path
            self.settings.set_path(schemas)

    def prepare(self) -> None:
        self.settings.set_for_transaction()
        self.use_path(self.schema.default_path)
        self.schema.refresh_to(self.versions.positions().last_schema)

    def undo(self) -> None:
        self.cursor.execute("ROLLBACK TO raftlog_entry")
        self.settings.path = None
        self.schema.forget()

    def apply_result_of(self, error: psycopg.Error) -> ApplyResult:
        self.on_error(error)
        # The server's message is localized, but an apply result must be identical on every node.
        diagnostics = error.diag
        if isinstance(error, (errors.UniqueViolation, errors.ExclusionViolation)):
            return ApplyResult(ApplyStatus.UNIQUE_CONFLICT, _DUPLICATE.format(diagnostics.constraint_name))
        if isinstance(error, psycopg.IntegrityError):
            violated = diagnostics.constraint_name or f"NOT NULL of column {diagnostics.column_name}"
            return ApplyResult(ApplyStatus.INTEGRITY, f"table {diagnostics.table_name}: {violated} is violated")
        if is_refusal(error):
            return ApplyResult(ApplyStatus.REFUSED, describe_refusal(error))
        raise error

    @contextmanager
    def transaction_for(self, write_set: WriteSet) -> Iterator[None]:
        with transaction_block(self.cursor, BEGIN_APPLY):
            self.on_begin()
            yield


class TransactionEntry(BaseEntry):
    """One entry that is being applied. BaseEntry documents the public methods."""

    def __init__(self, applier: TransactionApplier, index: int, write_set: WriteSet) -> None:
        self.applier = applier
        self.index = index
        self.write_set = write_set
        self.cursor = applier.cursor
        self.schema = applier.schema
        self.versions = applier.versions
        self.is_certified = False  # whether the entry belongs to the current epoch, and so should succeed
        self._altered: dict[str, bytes] = {}  # the fingerprints of the tables that the entry's statements have altered
        self._differences: list[str] = []  # how the result of the entry's statements differs from the primary's

    def run(self) -> ApplyResult:
        write_set = self.write_set
        origin = write_set.origin
        has_rows = origin is not None and self._admit(origin)
        if not write_set.flags & NEEDS_ONLY_PRIMARY:
            self.applier.needs_commit = True
        # A database that already has the transaction's rows still has to send its notifications.
        if not has_rows or write_set.flags & HAS_NOTIFICATIONS:
            self.applier.needs_commit = True
            for step in write_set.steps:
                if not has_rows or isinstance(step, Notifications):
                    self._step(step)
        if origin is not None:
            self._record(origin, has_rows=has_rows)
        self.applier.use_path(self.schema.default_path)  # where the caller finds raftlog's tables
        return APPLIED

    def _admit(self, origin: Origin) -> bool:
        """Raise Refused unless the transaction may commit. On the primary, commit it.

        Return whether this database now has the transaction's rows, so that they need not be written.
        """
        applier = self.applier
        recent = self.versions.open()
        if origin.epoch != _epoch_of(recent.primary):
            raise Refused(ApplyStatus.OLD_EPOCH, "the primary has changed since the transaction began")
        if origin.gid in recent.aborted:
            raise Refused(ApplyStatus.ABORTED, "the transaction was rolled back, because its commit took too long")
        self.is_certified = True
        if self._is_primary(recent.primary):
            if origin.gid:
                has_rows = applier.commit_prepared(origin, changes_schema=self.write_set.is_schema)
            else:  # the transaction has only notified or used sequences, and its own connection commits it
                has_sequences = any(isinstance(step, SequencePositions) for step in self.write_set.steps)
                has_rows = not has_sequences or applier.runs_transactions_of(origin.epoch)
            applier.committed_index = self.index if has_rows else 0
            return has_rows
        return applier.has_rows or applier.take_copied_commit(origin.gid)

    def _is_primary(self, primary: Primary | None) -> bool:
        return primary is not None and primary.node_id == self.applier.node_id

    def _step(self, step: Step) -> None:
        _STEPS[type(step)](self, step)

    def _move_sequences(self, step: SequencePositions) -> None:
        # A sequence moves back only if no entry has changed rows since the transaction's base (rule: sequences).
        may_go_back = self.versions.open().last_data <= self.write_set.base
        for position in step.positions:
            if self.cursor.defers:
                self.applier.merged.move_sequence(*position, may_go_back)
            else:
                self.cursor.defer(sequences.MOVE, [*position, may_go_back])

    def _use_path(self, step: SearchPath) -> None:
        self.applier.use_path(step.schemas)

    def _notify(self, step: Notifications) -> None:
        channels_and_payloads = [list(column) for column in zip(*step.sent, strict=True)]
        self.cursor.defer(notifications.SEND, channels_and_payloads)
        self.applier.notified.update(step.sent)

    def _store_fragment(self, step: Fragment) -> None:
        self.applier.fragments.store(step, self.applier.log_time)

    def _complete_fingerprint(self, step: Checksum) -> None:
        self.versions.complete_fingerprint(step.table, Remainder(step.since, step.sum))

    def _queue_upkeep(self, step: UpkeepStatement) -> None:
        self.applier.upkeep.append(step)

    # The primary

    def _change_primary(self, step: Primary) -> None:
        recent = self.versions.open()
        if step.epoch != _epoch_of(recent.primary):
            raise Refused(ApplyStatus.CONFLICT, "another entry has changed the primary meanwhile")
        if self._is_primary(recent.primary) or self._is_primary(step):
            with self.applier.gate() as gate:
                gate.close()
                if self._is_primary(step):
                    gate.open(self.index)
                else:
                    gate.end_advisory_locks()
        recent.primary = Primary(step.node_id, step.address, self.index)
        recent.aborted = ()

    def _abort(self, step: Abort) -> None:
        recent = self.versions.open()
        recent.aborted += (step.gid,)
        if self._is_primary(recent.primary):
            with self.applier.gate() as gate:
                gate.roll_back(step.gid)

    # Rows

    def _table(self, number: int) -> PostgreSQLTable:
        name, digest = self.write_set.tables[number]
        table_schema = self.schema.find(name)
        if table_schema is None or table_schema.digest != digest:
            raise Refused(ApplyStatus.CONFLICT, f"table {name} is missing, or has other columns than on the primary")
        return table_schema

    def _write_rows(self, step: Inserts | Updates | Deletes) -> None:
        table_schema = self._table(step.table)
        if self.cursor.defers:  # after a failure, the batch is applied again without deferring
            self.applier.merged.add(table_schema, step)
            return
        writer = RowWriter(self.cursor, self.applier.rows, table_schema)
        check_constraints.write_rows(self.cursor, table_schema.oid, partial(writer.write, step))

    # Statements

    def _run_statement(self, step: Statement) -> None:
        repeater = StatementRepeater(self.cursor, self.schema, self.applier.settings, step)
        try:
            repeater.repeat()
        finally:
            self._differences += repeater.differences

    def _replay(self, step: Replay) -> None:
        if (table_schema := self.schema.find(step.table)) is None:
            raise Refused(ApplyStatus.CONFLICT, f"table {step.table} is missing", (step.table, ()))
        check_constraints.write_rows(self.cursor, table_schema.oid, partial(self._run_and_verify, table_schema, step))

    def _run_and_verify(self, table_schema: PostgreSQLTable, step: Replay) -> None:
        """Run a replayed statement. Raises Refused unless it changes the same rows as on the primary."""
        self.applier.settings.switch_to_origin(step.settings)
        count, checksum = run_with_checksum(self.cursor, table_schema, step)
        self.applier.settings.switch_back()
        if (count, checksum) != (step.count, step.checksum):
            reason = f"a statement changes other rows of table {step.table} than it did on the primary"
            raise Refused(ApplyStatus.CONFLICT, reason, (step.table, ()))

    # Fingerprints and the change feed

    def _record(self, origin: Origin, *, has_rows: bool) -> None:
        """Update the versions and fingerprints of the tables that the transaction has changed.

        On the primary this must not touch the project's tables, which the next transaction may have locked.
        """
        versions = self.versions
        index = self.index
        for name, difference in origin.differences.items():
            versions.record_change(name, index, int.from_bytes(difference, "big"))
        for name in origin.replayed:
            versions.leave_unhashed(name, index)
        for altered in self.write_set.altered:
            self._record_altered(altered, has_rows=has_rows)
        if self._differences:
            # Only an accepted result is committed (rule: replayed entries), which the scan must not take for an edit.
            for name in sorted({*versions.tables(), *self.schema.table_names()}):
                versions.leave_unhashed(name, index)
        versions.open().last_data = index
        if self.write_set.is_schema:
            versions.open().last_schema = index
            if not has_rows or self.applier.has_rows:
                self.cursor.execute(f"SET CONSTRAINTS ALL IMMEDIATE; {SCHEMA_CHANGES}".encode())

    def _record_altered(self, altered: Altered, *, has_rows: bool) -> None:
        """Make an altered table's rows equal to the primary's, if the entry has them, and set the table's versions."""
        name = altered.table
        unhashed = 0
        if altered.sum is not None:
            if has_rows:
                fingerprint = altered.sum or EMPTY
            else:
                fingerprint = adopt(self.applier.rows, altered)
                if fingerprint != altered.sum:
                    self._differences.append(f"the rows of {name} differ")
        elif altered.is_unchanged:
            earlier = self.versions.table(name)
            fingerprint = earlier.fingerprint
            unhashed = earlier.unhashed
        else:  # the primary has not read the table's rows, so the background scan must
            fingerprint = EMPTY
            unhashed = self.index

        self._altered[name] = fingerprint
        index = self.index
        table_versions = TableVersions(changed=index, schema_changed=index, fingerprint=fingerprint, unhashed=unhashed)
        self.versions.set_table(name, table_versions)

    def finish(self) -> tuple[bytes, list[Group]]:
        self.versions.end_entry(self.index)
        if (origin := self.write_set.origin) is None:
            return b"", []
        return encode_differences(origin.differences | self._altered), _decode_groups(origin.changes)

    def other_result(self) -> Unexplained | None:
        if not self._differences:
            return None
        more = len(self._differences) - MAX_DIFFERENCES
        listed = "; ".join(self._differences[:MAX_DIFFERENCES]) + (f"; and {more} more" if more > 0 else "")
        return Unexplained("", None, f"its result differs from the primary's ({listed})", is_refusal=True)

    def unexplained(self, reason: str, row: tuple[str, tuple[Any, ...]] | None) -> Unexplained | None:
        """Report a refusal as divergence if the entry is certified, because the primary has accepted the entry."""
        tables = ", ".join(sorted(name for name, _ in self.write_set.tables))
        table, key = row or (tables, None)
        return (self.other_result() or Unexplained(table, key, reason)) if self.is_certified else None


def _epoch_of(primary: Primary | None) -> int:
    """Return the current epoch, which is 0 until the log has named a primary."""
    return primary.epoch if primary else 0


# The type of a step -> the method that applies such a step.
_STEPS: Final[dict[type, Callable[[TransactionEntry, Any], None]]] = {
    Inserts: TransactionEntry._write_rows,
    Updates: TransactionEntry._write_rows,
    Deletes: TransactionEntry._write_rows,
    SequencePositions: TransactionEntry._move_sequences,
    SearchPath: TransactionEntry._use_path,
    Notifications: TransactionEntry._notify,
    Statement: TransactionEntry._run_statement,
    Replay: TransactionEntry._replay,
    Primary: TransactionEntry._change_primary,
    Abort: TransactionEntry._abort,
    EndOfCall: lambda entry, step: None,  # the origin has described each call's changes
    Fragment: TransactionEntry._store_fragment,
    Checksum: TransactionEntry._complete_fingerprint,
    UpkeepStatement: TransactionEntry._queue_upkeep,
}
