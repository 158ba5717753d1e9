"""Decides how each statement of a connection is handled: as a read, captured, replayed on every host, or refused.

An application's connection has a ProposingInterceptor, and the one that applies the log has an ApplyingInterceptor.
Errors about BEGIN, COMMIT and savepoints use SQLite's own wording, as they do on the stock backend.

Rules: order of changes, schema entries, cluster's write lock.
"""

import sqlite3
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from raftlog.backends.sqlite3.connection.raw import GuardedCursor
from raftlog.backends.sqlite3.execution import upkeep
from raftlog.backends.sqlite3.execution.autocommit import run_in_autocommit
from raftlog.backends.sqlite3.execution.fast_insert import FastInsert
from raftlog.backends.sqlite3.execution.writer import Writer
from raftlog.backends.sqlite3.schema.virtual_tables import read_virtual_tables
from raftlog.backends.sqlite3.sql.read_tables import ReadTables
from raftlog.backends.sqlite3.sql.statements import (
    BeginInfo,
    Parameters,
    PragmaInfo,
    QueryInfo,
    SavepointInfo,
    StatementInfo,
    WriteInfo,
    describe,
)
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.backends.transaction import State
from raftlog.client.freshness import Freshness
from raftlog.client.in_command import refuse_end_of_transaction
from raftlog.exceptions.database import NotReplicable
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.server.table_marks import EVERYTHING
from raftlog.sql.statements import StatementKind

MAX_STATEMENTS: Final = 4096  # the size of the StatementInfo cache
MAX_ROWS_AHEAD: Final = 1_000  # a query with more rows keeps its snapshot, and so needs all tables to be fresh
# raftlog carries out these statements itself, and so must also call the application's authorizer for them. Each has the
# action and the first argument that SQLite would pass.
_AUTHORIZER_ACTIONS: Final = {
    StatementKind.BEGIN: (sqlite3.SQLITE_TRANSACTION, "BEGIN"),
    StatementKind.COMMIT: (sqlite3.SQLITE_TRANSACTION, "COMMIT"),
    StatementKind.ROLLBACK: (sqlite3.SQLITE_TRANSACTION, "ROLLBACK"),
    StatementKind.SAVEPOINT: (sqlite3.SQLITE_SAVEPOINT, "BEGIN"),
    StatementKind.RELEASE: (sqlite3.SQLITE_SAVEPOINT, "RELEASE"),
    StatementKind.ROLLBACK_TO: (sqlite3.SQLITE_SAVEPOINT, "ROLLBACK"),
}


class StatementInterceptor(ABC):
    """Dispatches every statement of one raw connection. Each public method takes the connection's lock."""

    def __init__(self, transaction: Transaction, alias: str) -> None:
        self.transaction = transaction
        self.alias = alias
        self.fast_insert = FastInsert(transaction)
        self._writer = Writer(transaction)
        # Whether statements are replicated as SQL, as a table copy is. DatabaseWrapper.replaying() sets this.
        self.replays_next = False
        self._statements: dict[str, StatementInfo] = {}  # by text; only the connection's thread uses this

    def execute(self, cursor: GuardedCursor, sql: str, parameters: Parameters) -> None:
        info = self._statements.get(sql) or self._describe(sql)
        cursor.clear()
        with self.transaction.lock:
            self._execute(cursor, sql, parameters, info)

    def _execute(self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo) -> None:
        transaction, kind = self.transaction, info.kind
        if kind is StatementKind.OTHER:  # perhaps a PRAGMA
            sql = self._before_pragma(sql, info)
        if kind in _AUTHORIZER_ACTIONS:
            action, operation = _AUTHORIZER_ACTIONS[kind]
            savepoint = info.savepoint if isinstance(info, SavepointInfo) else ""
            if not transaction.connection.callbacks.announce(sql, action, operation, savepoint or None):
                return  # the application's authorizer ignores the statement
        if kind is StatementKind.MAINTENANCE:
            self._maintain(cursor, parameters, info)
        elif self.replays_next or kind is StatementKind.SCHEMA:
            self._run_as_schema_change(cursor, sql, parameters, info)
        elif kind is StatementKind.READ or kind is StatementKind.OTHER:
            self._read(cursor, sql, parameters, info)
        elif isinstance(info, WriteInfo):
            self._write(cursor, [parameters], info, is_many=False)
        elif kind is StatementKind.EXPLAIN:
            self._explain(cursor, sql, parameters)
        elif isinstance(info, SavepointInfo):
            transaction.savepoint(kind, info.savepoint)
        else:
            self._begin_or_end(info)

    def _explain(self, cursor: GuardedCursor, sql: str, parameters: Parameters) -> None:
        transaction = self.transaction
        transaction.raise_if_dead()
        if transaction.state in (State.IDLE, State.BEGUN) and not self._is_in_node():
            # The statement reads only the schema, whose changes mark everything.
            transaction.wait_until_fresh(lambda lease: 0)
        with transaction.internal():
            cursor.run(sql, parameters)
            cursor.read_ahead()

    def _maintain(self, cursor: GuardedCursor, parameters: Parameters, info: StatementInfo) -> None:
        if self.transaction.connection.callbacks.authorizer is not None:
            raise NotReplicable(
                f"{info.word} runs on other connections, which this one's authorizer cannot control. "
                "Call set_authorizer(None) first"
            )
        upkeep.run(self.transaction, self.alias, cursor, info, parameters, in_node=self._is_in_node())

    def _begin_or_end(self, info: StatementInfo) -> None:
        is_open = self.transaction.state is not State.IDLE
        if isinstance(info, BeginInfo):
            if is_open:
                raise sqlite3.OperationalError("cannot start a transaction within a transaction")
            self._begin(is_immediate=info.is_immediate)
        elif not is_open:
            raise sqlite3.OperationalError(f"cannot {info.kind.value} - no transaction is active")
        elif info.kind is StatementKind.COMMIT:
            self.commit()
        else:
            self.rollback()

    def _before_pragma(self, sql: str, info: StatementInfo) -> str:
        """Prepare the connection for a PRAGMA, and return the statement to run."""
        transaction = self.transaction
        transaction.database.forget_pragmas()
        transaction.connection.has_own_settings = True
        # Unlike a PRAGMA, a SELECT makes SQLite notice that the node has changed the schema.
        transaction.execute_internally("SELECT 1 FROM main.sqlite_master LIMIT 0")
        if isinstance(info, PragmaInfo) and info.sets_temp_store:
            # A change of temp_store silently drops the TEMP triggers, and later writes would not be captured.
            if transaction.state is not State.IDLE:
                # Skip the PRAGMA: the open transaction needs its triggers, and the setting only affects speed.
                return ""
            with transaction.internal():
                transaction.capture.drop_all()
        return sql

    def executemany(self, cursor: GuardedCursor, sql: str, parameter_sets: list[Parameters]) -> None:
        transaction = self.transaction
        info = self._statements.get(sql) or self._describe(sql)
        cursor.clear()
        with transaction.lock:
            transaction.before_statement(info)
            if isinstance(info, WriteInfo):
                self._write(cursor, parameter_sets, info, is_many=True)
            else:
                transaction.authorizer.preparing = info
                cursor.run_many(sql, parameter_sets)

    def _describe(self, sql: str) -> StatementInfo:
        try:
            info = describe(sql)
        except ValueError as error:
            raise NotReplicable(str(error)) from None
        if len(self._statements) >= MAX_STATEMENTS:
            self._statements.clear()
        self._statements[sql] = info
        return info

    @contextmanager
    def reading_directly(self) -> Iterator[None]:
        """Wrap a method of the connection that reads the database without a statement.

        The method may read any table.
        """
        transaction = self.transaction
        with transaction.lock:
            if transaction.state is State.IDLE:
                transaction.wait_until_fresh()
            # Like any query, this one opens a transaction's snapshot, and resumes a paused transaction.
            transaction.connection.execute("SELECT 1 FROM main.sqlite_master LIMIT 0").fetchall()
            with transaction.internal():
                if transaction.state is not State.IDLE:
                    transaction.dependencies.read_set.add_all_tables()
                yield

    def commit(self) -> None:
        refuse_end_of_transaction()
        self.transaction.commit()

    def rollback(self) -> None:
        refuse_end_of_transaction()
        self.transaction.rollback()

    def close(self) -> None:
        self.transaction.rollback()
        self.transaction.close()

    @abstractmethod
    def must_reconnect(self) -> bool:
        """Return whether Django must reopen the connection, because the database file has been replaced."""

    @abstractmethod
    def _is_in_node(self) -> bool:
        """Return whether this is a connection of the node, which must not wait for the node."""

    @abstractmethod
    def _begin(self, *, is_immediate: bool) -> None: ...

    @abstractmethod
    def _read(self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo) -> None: ...

    @abstractmethod
    def _write(
        self, cursor: GuardedCursor, parameter_sets: list[Parameters], info: WriteInfo, *, is_many: bool
    ) -> None: ...

    @abstractmethod
    def _run_as_schema_change(
        self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo
    ) -> None:
        """Run DDL or a schema editor's table copy, which is replicated as a statement (rule: schema entries)."""


class ProposingInterceptor(StatementInterceptor):
    """Runs an application's statements. Reads wait until they are fresh, and a commit proposes the changes."""

    def __init__(self, transaction: Transaction, alias: str) -> None:
        super().__init__(transaction, alias)
        self._read_tables = ReadTables(transaction.cursor)

    def _execute(self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo) -> None:
        transaction, kind = self.transaction, info.kind
        # A schema editor runs a PRAGMA after its commit. If the editor has lost the lock by then, its changes are still
        # committed, so the PRAGMA must not raise WriteLockLost.
        needs_no_lock = kind is StatementKind.OTHER and transaction.state is State.IDLE
        if kind is not StatementKind.COMMIT and kind is not StatementKind.ROLLBACK and not needs_no_lock:
            transaction.before_statement(info)
        if kind is StatementKind.WRITE or kind is StatementKind.SCHEMA:
            transaction.connection.refuse_open_blob()
        if kind is StatementKind.WRITE and (keys := self.fast_insert.add(sql, parameters)):
            cursor.set_inserted_keys(keys)
            transaction.connection.counted_changes += len(keys)
        else:
            super()._execute(cursor, sql, parameters, info)

    def must_reconnect(self) -> bool:
        return self.transaction.has_lost_its_file()

    def _is_in_node(self) -> bool:
        return self.transaction.belongs_to_node

    def _begin(self, *, is_immediate: bool) -> None:
        self.transaction.begin(is_immediate=is_immediate)

    def _read(self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo) -> None:
        """Run a statement that appears not to write.

        The statement may write anyway: SpatiaLite's functions change the schema.
        """
        transaction = self.transaction
        is_of_connection = isinstance(info, PragmaInfo) and info.is_of_connection
        if transaction.state is not State.IDLE:
            transaction.raise_if_dead()
            # SQLite's transaction must be open even for a PRAGMA, because Django expects `foreign_keys = OFF` to have
            # no effect in a transaction.
            transaction.open_snapshot()
        elif not is_of_connection and self._wait_for_tables_of(info) is Freshness.READ_TABLES:
            # While a result is open, all queries read its snapshot, which may lack commits to their tables.
            self._run_query(cursor, sql, parameters, info)
            if cursor.read_ahead_within(MAX_ROWS_AHEAD):
                return
            transaction.wait_until_fresh()
        self._run_query(cursor, sql, parameters, info)

    def _run_query(self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo) -> None:
        transaction = self.transaction
        authorizer = transaction.authorizer
        authorizer.preparing = info
        failure = self._try_run(cursor, sql, parameters)
        if authorizer.refusal and self._reload_virtual_tables():
            # A virtual table prepares writes to its shadow tables on being opened. The authorizer refuses those writes
            # if the authorizer does not know about the table yet.
            failure = self._try_run(cursor, sql, parameters)
        if authorizer.refusal and info.kind is StatementKind.READ:  # a function in the query has tried to write
            self._run_as_schema_change(cursor, sql, parameters, info)
        elif failure is not None:
            self._writer.fail(failure, info)
        self._after_read(sql, parameters, info)

    def _after_read(self, sql: str, parameters: Parameters, info: StatementInfo) -> None:
        """Add a query to the read set, and keep track of PRAGMA defer_foreign_keys."""
        transaction = self.transaction
        is_in_transaction = transaction.state is not State.IDLE
        if info.kind is not StatementKind.READ:  # a PRAGMA
            if is_in_transaction or "defer_foreign_keys" in sql.lower():
                with transaction.internal():
                    [(is_deferred,)] = transaction.cursor.execute("PRAGMA defer_foreign_keys").fetchall()
                transaction.sqlite.defers_foreign_keys = bool(is_deferred)
        elif is_in_transaction:
            transaction.dependencies.read_set.add(info, parameters)
        else:  # a query in autocommit mode is a transaction, at whose end SQLite resets PRAGMA defer_foreign_keys
            transaction.sqlite.defers_foreign_keys = False

    def _wait_for_tables_of(self, info: StatementInfo) -> Freshness:
        return self.transaction.wait_until_fresh(partial(self._marks_of_query, info))

    def _marks_of_query(self, info: StatementInfo, lease: ReadLease) -> int:
        """Return the tables that a query may read, as bits (raft/server/table_marks.py; rule: read leases).

        A function of the application or of an extension may read any table, and so may a callback.
        """
        if not isinstance(info, QueryInfo):  # a PRAGMA
            return EVERYTHING
        connection = self.transaction.connection
        has_code = connection.has_extensions or connection.callbacks.has_any
        if has_code or not connection.function_names.isdisjoint(info.names):
            return EVERYTHING
        with self.transaction.internal():
            return self._read_tables.marks(info.names, info.relations)

    def _try_run(self, cursor: GuardedCursor, sql: str, parameters: Parameters) -> sqlite3.Error | None:
        """Run the statement, and return any error instead of raising it."""
        self.transaction.authorizer.refusal = ""
        try:
            cursor.run(sql, parameters)
        except sqlite3.Error as error:
            return error
        return None

    def _reload_virtual_tables(self) -> bool:
        """Reload the virtual tables for the authorizer, and return whether they have changed."""
        transaction = self.transaction
        known = transaction.authorizer.virtual_tables
        with transaction.internal():
            transaction.authorizer.virtual_tables = read_virtual_tables(
                lambda query: transaction.cursor.execute(query).fetchall()
            )
        return transaction.authorizer.virtual_tables != known

    def _write(
        self, cursor: GuardedCursor, parameter_sets: list[Parameters], info: WriteInfo, *, is_many: bool
    ) -> None:
        self._writer.write(cursor, parameter_sets, info, is_many=is_many)
        self.transaction.connection.counted_changes += self._writer.changed_rows

    def _run_as_schema_change(
        self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo
    ) -> None:
        """Run the statement under the schema lock."""
        transaction, cluster_lock = self.transaction, self.transaction.cluster_lock
        transaction.raise_if_dead()
        run = partial(self._writer.replay, cursor, sql, parameters, info, undo=transaction.die)
        if not transaction.in_autocommit:
            transaction.write_under_lock(is_schema_lock=True)
            run()
        elif not cluster_lock.is_optimistic:  # for example, a schema editor has taken the lock
            run_in_autocommit(transaction, run)
        else:
            cluster_lock.lock_schema()
            try:
                run_in_autocommit(transaction, run)
            finally:
                cluster_lock.unlock_schema()


class ApplyingInterceptor(StatementInterceptor):
    """Runs the statements of the state machine, and commits them to this host's database.

    The log has already ordered them, so they wait for nothing but the host's write lock, and nothing is certified.
    """

    def must_reconnect(self) -> bool:
        return False  # reconnecting would hide the loss from the node, whose next write raises DatabaseReplaced

    def _is_in_node(self) -> bool:
        return True

    def _begin(self, *, is_immediate: bool) -> None:
        transaction = self.transaction
        transaction.read_ahead()
        transaction.file.check()
        transaction.lock.outside_sqlite(transaction.write_lock.take)
        transaction.start_capturing()

    def _read(self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo) -> None:
        with self.transaction.internal():
            cursor.run(sql, parameters)

    def _write(
        self, cursor: GuardedCursor, parameter_sets: list[Parameters], info: WriteInfo, *, is_many: bool
    ) -> None:
        transaction = self.transaction
        transaction.raise_if_dead()
        is_autocommit = transaction.in_autocommit
        try:
            if transaction.state is not State.WRITING:
                self._begin(is_immediate=True)
            self._writer.capture(cursor, parameter_sets, info, is_many=is_many)
            if is_autocommit:
                self.commit()
        finally:
            if is_autocommit:
                transaction.rollback()

    def _run_as_schema_change(
        self, cursor: GuardedCursor, sql: str, parameters: Parameters, info: StatementInfo
    ) -> None:
        transaction = self.transaction
        transaction.raise_if_dead()
        if transaction.state is State.IDLE:  # the state machine is setting up its connection
            self._read(cursor, sql, parameters, info)
            return
        if transaction.state is not State.WRITING:
            self._begin(is_immediate=True)
        # The transaction holds other entries too, so a refusal must undo only this statement. The savepoint needs no
        # RELEASE, because it ends with the transaction.
        name = "raftlog_statement"
        transaction.savepoint(StatementKind.SAVEPOINT, name)
        self._writer.replay(
            cursor, sql, parameters, info, undo=lambda _: transaction.savepoint(StatementKind.ROLLBACK_TO, name)
        )

    def commit(self) -> None:
        transaction = self.transaction
        with transaction.lock:
            if transaction.state is State.WRITING:
                transaction.commit_locally()
            else:
                transaction.commit()
