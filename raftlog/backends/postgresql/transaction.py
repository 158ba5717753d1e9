"""One connection's transaction on PostgreSQL: from BEGIN to the log (rules: reads before writes, certification).

Transactions run side by side, each in PostgreSQL's REPEATABLE READ. The first statement reads the index of the last
applied entry, in the same snapshot as all others. No connection of an application ever commits a row.

Thread-safety: one thread at a time uses the connection, as Django has it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import psycopg
from psycopg import OperationalError, errors
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from raftlog.backends.postgresql import known
from raftlog.backends.postgresql.altering import Altering
from raftlog.backends.postgresql.apply import TransactionApplier
from raftlog.backends.postgresql.capture import ROWS, START, Capture
from raftlog.backends.postgresql.context import Context
from raftlog.backends.postgresql.read_set import ADVISORY, LOCKS, Lock, ReadSet
from raftlog.backends.postgresql.setup import ADVISORY_KEY, cluster_id_of
from raftlog.backends.postgresql.statements import ADVISORY_REFUSAL
from raftlog.backends.postgresql.unblocker import Unblocker
from raftlog.backends.transaction import BaseTransaction, State
from raftlog.client import effects
from raftlog.client.exceptions import NotReplicable, TransactionConflict, UniqueConflict
from raftlog.client.transaction_log import TransactionLog
from raftlog.state_machine.transactions.certify import ApplyResult, Refused, check_unchanged_since
from raftlog.state_machine.transactions.versions import decode_recent
from raftlog.state_machine.transactions.write_set import StepBuilder, WriteSet

_BEGIN: Final = f"BEGIN ISOLATION LEVEL REPEATABLE READ READ WRITE; SELECT {START}, marks, tableoid FROM "
ATTEMPTS: Final = 10  # to read the row of raftlog_appliedindex
_BEGIN_APPLYING: Final = f"BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; SELECT {START}"
_AGAIN: Final = "nothing was changed. Run the transaction again"


def _conflict_of(error: psycopg.Error) -> TransactionConflict | None:
    """The conflict that an error means, if another transaction has caused it."""
    if error.sqlstate in ("40001", "40P01"):
        return TransactionConflict(f"another transaction was in its way ({error.diag.message_primary}); {_AGAIN}")
    if error.sqlstate == "57P01" or (error.sqlstate == "57014" and "timeout" not in str(error)):
        return TransactionConflict(f"it held up the log, whose entries go first, and was cancelled; {_AGAIN}")
    return None


class Transaction(BaseTransaction):
    """See BaseTransaction."""

    altering: Altering
    applier: TransactionApplier

    def __init__(
        self,
        connection: psycopg.Connection[Any],
        log: TransactionLog,
        *,
        max_bytes: int,
        snapshot_isolation: bool,
        schema: str,
        database: str,
    ) -> None:
        super().__init__(log, max_bytes=max_bytes, snapshot_isolation=snapshot_isolation)
        self.connection = connection
        self._cursor: psycopg.Cursor[Any] = psycopg.Cursor(connection, row_factory=tuple_row)
        # How many internal() blocks are open. While there is one, the connection lets every statement pass.
        self.internal_depth = 0
        self.applier = TransactionApplier(self._cursor, schema)
        self.altering = Altering(self.applier)
        self._own = self.applier.versions.own  # stands before the names of raftlog's tables
        self.schema = self.applier.schema
        self.capture = Capture(self._cursor, self.schema)
        self.read_set = ReadSet(self.schema)
        self._database = database  # its name for known.py
        # Table -> see key_epoch(). Connections share it. _see() replaces it, and key_epoch() adds to it.
        self._key_epochs: dict[str, int] = {}
        # A statement broke a constraint. collided() sets it, until a rollback to a savepoint or the transaction's end.
        self._has_collided = False
        self.context = Context()
        self._attempt = 0  # of the statement that StatementInterceptor._run_alone() runs; else 0
        self.named_cursors = 0  # how many GuardedCursor has opened since _reset(); a rollback would end them
        # None but for the connection of the state machine. Changes: ApplyPort.cancel_blockers().
        self.unblocker: Unblocker | None = None

    # raftlog's own statements

    @contextmanager
    def internal(self) -> Iterator[None]:
        """Inside, statements are raftlog's own, or StatementInterceptor has let them pass."""
        self.internal_depth += 1
        try:
            yield
        finally:
            self.internal_depth -= 1

    def execute_internally(self, sql: str) -> Any:
        """Returns the rows of the last statement in `sql`; None: it gives none."""
        with self.internal():
            cursor = self._cursor.execute(sql.encode())
            while cursor.nextset():
                pass
            return cursor.fetchall() if cursor.description else None

    # Begin

    def ensure_open(self) -> None:
        if self.state is not State.OPEN:
            self.begin()

    def begin(self) -> None:
        if self.applies:
            if self.unblocker is not None:
                self.unblocker.begun()
            self.execute_internally(_BEGIN_APPLYING)
        else:
            if self.manual or self.state is State.BEGUN:
                self.cluster.at_begin()
            self.base = self._see(*self._begin_in_snapshot())
        self.applier.begun()
        self.state = State.OPEN

    def _begin_in_snapshot(self) -> Any:
        """Send BEGIN. Returns the marks in raftlog_appliedindex, and the OID of that table."""
        for _ in range(ATTEMPTS):
            try:
                rows = self.execute_internally(f"{_BEGIN}{self._own}raftlog_appliedindex")
            except (errors.UndefinedTable, errors.InvalidSchemaName):
                rows = [(None, None)]
            if rows and rows[0][-2] is not None:
                return rows[0][-2:]
            # No row: the query has waited while a snapshot was installed, and cannot see the new table's row.
            self.execute_internally("ROLLBACK")
            if rows:
                with self.internal():
                    self.applier.make_tables()
        raise OperationalError("the row of raftlog_appliedindex is gone: restore the database from a peer or a backup")

    def _see(self, versions: bytes, table: int) -> int:
        """Use the process's cache for the state with these marks (known.py). Returns the applied index.

        `table` is the OID of raftlog_appliedindex. An installed snapshot changes it, and all other OIDs. If the
        snapshot is another cluster's, blocks of keys are void.

        Rule: installed snapshots.
        """
        database = known.find(self.log, self._database, table)
        if database is None:
            with self.internal():
                self.log.connected(cluster_id_of(self._cursor, self._own))
            database = known.note(self.log, self._database, table)
        recent = decode_recent(versions)
        self.schema.share(recent.last_schema, database.catalogs.after(recent.last_schema))
        self._key_epochs = database.key_epochs.after(recent.last_key_epoch)
        return recent.applied

    def look(self) -> bool:
        """Outside a snapshot, take base and shapes from the newest state. False: begin() must make the books first."""
        if self.state is State.OPEN:
            return True
        sql = f"SELECT marks, tableoid FROM {self._own}raftlog_appliedindex"
        try:
            row = self._cursor.execute(sql.encode()).fetchone()
        except errors.UndefinedTable:
            return False
        if row is None or row[0] is None:
            return False
        self.base = self._see(*row)
        return True

    def key_epoch(self, table: str, *, has_looked: bool = False) -> int:
        """Index of the last entry that set back the table's counter of keys. `has_looked` saves a look()."""
        with self.internal():
            if not has_looked and not self.look():
                return 0
            if table not in self._key_epochs:
                self._key_epochs[table] = self.applier.versions.table(table).key_epoch
            return self._key_epochs[table]

    def next_keys(self, table: str, count: int) -> list[int]:
        with self.internal():
            self.ensure_open()
            return self.applier.next_keys(table, count)

    # End

    def commit(self) -> None:
        """End the transaction: through the log if it changed anything. Raises what the log says against it."""
        self.check_end(has_changes=self.capture.has_changes)
        try:
            with self.request():
                if self.state is State.DEAD:
                    self._end_dead()
                elif self.state is State.OPEN:
                    self._commit_open()
                else:
                    self._reset()
        finally:
            if self.state is not State.IDLE:
                self._reset()

    def _commit_open(self) -> None:
        if self.connection.pgconn.transaction_status == TransactionStatus.INERROR:
            self._abandon()  # as PostgreSQL does: COMMIT of a failed transaction rolls it back
        elif self.applies:
            self.execute_internally("COMMIT")
        else:
            settings = self.context.settings()
            self._commit_changes()
            self._send_again(settings)

    def _make_entry(self) -> tuple[WriteSet | None, bytes]:
        try:
            return super()._make_entry()
        except psycopg.Error as error:
            raise _conflict_of(error) or error from error

    def _send_again(self, statements: Iterable[tuple[str, Any]]) -> None:
        for sql, parameters in statements:
            psycopg.ClientCursor(self.connection).execute(sql, parameters)

    def _commit_entry(self, write_set: WriteSet, body: bytes) -> ApplyResult:
        if not self.log.holds_write_lock:
            return self.log.commit(write_set, body, self.applier)
        # A connection that applies its own entries must be alone in the database.
        self.execute_internally(f"SELECT pg_advisory_lock({ADVISORY_KEY})")
        try:
            return self.log.commit(write_set, body, self.applier)
        finally:
            self.execute_internally(f"SELECT pg_advisory_unlock({ADVISORY_KEY})")

    def _gather(self) -> WriteSet | None:
        if not self.capture.has_changes:
            return None
        cursor = self._cursor.execute(f"{LOCKS}; SET CONSTRAINTS ALL IMMEDIATE; {ROWS}".encode())
        locks = [Lock(*row) for row in cursor.fetchall()]
        if any(lock.kind == ADVISORY for lock in locks):
            raise NotReplicable(f"a function or trigger took {ADVISORY_REFUSAL}")
        cursor.nextset()
        cursor.nextset()
        changes, table_schemas = self.capture.parse(*cursor.fetchall()[0])
        builder = StepBuilder(table_schemas)
        builder.add_all(changes)
        if not builder.changes_anything:
            return None
        return self.write_set(builder, self.read_set.settle(locks, targets_only=self.snapshot_isolation))

    def _roll_back_locally(self) -> None:
        # A begin() that fails leaves a failed transaction in PostgreSQL, and the state is not OPEN.
        if self.state is State.OPEN or self.connection.pgconn.transaction_status == TransactionStatus.INERROR:
            self.execute_internally("ROLLBACK")
            self.state = State.BEGUN

    def _abandon(self) -> None:
        if self.applies:  # an earlier entry of the transaction may have changed the schema
            self.schema.forget()
        try:
            if not self.connection.closed:
                self._roll_back_locally()
        finally:
            self._reset()

    def _reset(self) -> None:
        if self.unblocker is not None:
            self.unblocker.ended()
        self.state = State.IDLE
        self._death = None
        self._has_collided = False
        self.context = Context()
        self.named_cursors = 0
        if self.capture.has_statements:
            self.schema.forget()
        self.capture.clear()
        self.altering.clear()
        self.keys.used()
        self.read_set = ReadSet(self.schema)
        self.cluster.release()

    def restart_capture(self) -> None:
        self.execute_internally(f"SELECT {START}")
        self.capture.clear()

    def close(self) -> None:
        if self.unblocker is not None:
            self.unblocker.stop()
            # After a fork without hooks, Python 3.13 mistakes a thread that was never joined for one of the child's.
            self.unblocker.join(1.0)

    def renew_snapshot(self) -> None:
        """Go on from the newest state. The transaction has written nothing, and got the cluster's write lock.

        Raises TransactionConflict where something that it read has changed since. Rule: reads before writes.
        """
        ((newest,),) = self.execute_internally("SELECT last_value FROM raftlog.newest")
        if newest <= self.base or self.named_cursors or self.context.is_opaque:
            return
        base = self.base
        locks = [lock for lock in map(Lock._make, self.execute_internally(LOCKS)) if lock.kind != ADVISORY]
        reads = self.read_set.settle(locks, targets_only=False)
        self.execute_internally("ROLLBACK")
        self.begin()
        self._send_again(self.context.statements())
        try:
            with self.internal():
                check_unchanged_since(self.applier.versions, base, sorted(reads.tables), list(reads.rows), ())
        except Refused as refused:
            self.die(TransactionConflict(f"{refused}, and now it wants to write; {_AGAIN}"))
            self.raise_if_dead()
        self.read_set.keep(reads)

    # Errors

    @contextmanager
    def request(self) -> Iterator[None]:
        """Stands around every request of the application. An error that another transaction has caused is a conflict.

        That holds for raftlog's own statements, too. Inside, every statement passes, as in internal(). Nests.
        """
        try:
            with self.internal():
                yield
        except psycopg.Error as error:
            is_open = self.state is not State.IDLE or self.manual or self._attempt
            met = _conflict_of(error) if is_open and not self.applies else None
            if met is None:
                raise
            self.die(met)
            raise met from error

    def die(self, death: Exception) -> None:
        super().die(death)
        effects.note_conflict()

    def after_rollback_to_savepoint(self) -> None:
        """Go on only if this snapshot shows the unique value that a statement met."""
        self.read_set.rolled_back_to_savepoint()
        if self.capture.has_statements:
            self.schema.forget()
        if self._has_collided and not self.applies:
            self._has_collided = False
            ((newest,),) = self.execute_internally("SELECT last_value FROM raftlog.newest")
            if newest > self.base:
                self.die(UniqueConflict(f"a concurrent transaction was first with a key or unique value; {_AGAIN}"))

    def collided(self) -> None:
        self._has_collided = True
        self.keys.collided()
