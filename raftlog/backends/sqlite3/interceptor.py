"""Decides how each statement of a connection is handled: as a read, captured, replayed on every host, or refused.

Errors about BEGIN, COMMIT and savepoints use SQLite's own wording, as they do on the stock backend.

Rules: order of changes, schema entries, cluster's write lock.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from raftlog.backends.sqlite3 import upkeep
from raftlog.backends.sqlite3.connection import GuardedCursor
from raftlog.backends.sqlite3.fast_insert import FastInsert
from raftlog.backends.sqlite3.statements import StatementInfo, describe, savepoint_name
from raftlog.backends.sqlite3.transaction import Transaction
from raftlog.backends.sqlite3.writer import Writer
from raftlog.backends.statements import StatementKind
from raftlog.backends.transaction import State
from raftlog.client.exceptions import NotReplicable
from raftlog.state_machine.sqlite.virtual_tables import read_virtual_tables

MAX_STATEMENTS: Final = 4096  # the size of the StatementInfo cache


class StatementInterceptor:
    """Dispatches every statement of one raw connection. Each public method takes the connection's lock."""

    def __init__(self, transaction: Transaction, alias: str) -> None:
        self.transaction = transaction
        self._alias = alias
        self.fast_insert = FastInsert(transaction)
        self._writer = Writer(transaction)
        # Whether statements are replicated as SQL, as a table copy is. DatabaseWrapper.replaying() sets it.
        self.replays_next = False
        self._statements: dict[str, StatementInfo] = {}  # by text; only the connection's thread uses it

    def execute(self, cursor: GuardedCursor, sql: str, parameters: Any) -> None:
        transaction = self.transaction
        info = self._statements.get(sql) or self._describe(sql)
        kind = info.kind
        cursor.clear()
        with transaction.lock:
            transaction.row_locks.before(info, parameters)
            # A schema editor runs a PRAGMA after its commit. A lock that is lost by then has undone nothing.
            needs_no_lock = kind is StatementKind.OTHER and transaction.state is State.IDLE
            if kind is not StatementKind.COMMIT and kind is not StatementKind.ROLLBACK and not needs_no_lock:
                transaction.before_statement(sql)
            if kind is StatementKind.WRITE and (keys := self.fast_insert.add(sql, parameters)):
                cursor.inserted(keys)
                return
            if kind is StatementKind.OTHER:  # perhaps a PRAGMA
                sql = self._before_pragma(sql, info)
            if kind is StatementKind.MAINTENANCE:
                upkeep.run(transaction, self._alias, cursor, sql, parameters)
            elif self.replays_next or kind is StatementKind.SCHEMA:
                self._schema(cursor, sql, parameters, info)
            elif kind is StatementKind.READ or kind is StatementKind.OTHER:
                self._read(cursor, sql, parameters, info)
            elif kind is StatementKind.WRITE:
                self._writer.write(cursor, sql, [parameters], info, is_many=False)
            elif kind is StatementKind.EXPLAIN:
                transaction.raise_if_dead()
                with transaction.internal():
                    cursor.run(sql, parameters)
                    cursor.read_ahead()
            elif kind in (StatementKind.BEGIN, StatementKind.COMMIT, StatementKind.ROLLBACK):
                self._begin_or_end(info)
            else:
                transaction.savepoint(kind, savepoint_name(sql))

    def _before_pragma(self, sql: str, info: StatementInfo) -> str:
        """Prepare the connection for a PRAGMA, and return the statement to run."""
        transaction = self.transaction
        transaction.database.forget_pragmas()
        transaction.has_own_settings = True
        # Unlike a PRAGMA, a SELECT makes SQLite notice that the node has changed the schema.
        transaction.execute_internally("SELECT 1 FROM main.sqlite_master LIMIT 0")
        if info.sets_temp_store:
            # A change of temp_store silently drops the TEMP triggers, and later writes would not be captured.
            if transaction.state is not State.IDLE:
                return ""  # the open transaction needs its triggers, and the setting only affects speed
            with transaction.internal():
                transaction.capture.drop_all()
        return sql

    def executemany(self, cursor: GuardedCursor, sql: str, rows: list[Any]) -> None:
        transaction = self.transaction
        info = self._statements.get(sql) or self._describe(sql)
        cursor.clear()
        with transaction.lock:
            if rows:
                transaction.row_locks.before(info, rows[0])
            transaction.before_statement(sql)
            if info.kind is StatementKind.WRITE:
                self._writer.write(cursor, sql, rows, info, is_many=True)
            else:
                transaction.authorizer.preparing = info
                sqlite3.Cursor.executemany(cursor, sql, rows)

    def _describe(self, sql: str) -> StatementInfo:
        try:
            info = describe(sql)
        except ValueError as error:
            raise NotReplicable(str(error)) from None
        if len(self._statements) >= MAX_STATEMENTS:
            self._statements.clear()
        self._statements[sql] = info
        return info

    def _read(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        """Run a statement that appears not to write. It still may: SpatiaLite's functions change the schema."""
        transaction = self.transaction
        if transaction.applies:
            with transaction.internal():
                cursor.run(sql, parameters)
            return
        if transaction.state is not State.IDLE:
            transaction.raise_if_dead()
            # Even for a PRAGMA, because Django expects `foreign_keys = OFF` to have no effect in a transaction.
            transaction.open_snapshot()
        else:
            transaction.wait_until_fresh()
        authorizer = transaction.authorizer
        authorizer.preparing = info
        failure = self._failure_of(cursor, sql, parameters)
        if authorizer.refusal and self._learn_virtual_tables():
            # Opening a virtual table also prepares writes, and the authorizer did not know about this table yet.
            failure = self._failure_of(cursor, sql, parameters)
        if authorizer.refusal and info.kind is StatementKind.READ:
            self._schema(cursor, sql, parameters, info)
        elif failure is not None:
            self._writer.fail(failure, info)
        if transaction.state is not State.IDLE and info.kind is StatementKind.READ:
            transaction.read_set.add(info, parameters)
        elif transaction.state is not State.IDLE:
            transaction.after_pragma()

    def _failure_of(self, cursor: GuardedCursor, sql: str, parameters: Any) -> sqlite3.Error | None:
        self.transaction.authorizer.refusal = ""
        try:
            cursor.run(sql, parameters)
        except sqlite3.Error as error:
            return error
        return None

    def _learn_virtual_tables(self) -> bool:
        """Reload the virtual tables for the authorizer, and return whether they have changed."""
        transaction = self.transaction
        known = transaction.authorizer.virtual_tables
        with transaction.internal():
            transaction.authorizer.virtual_tables = read_virtual_tables(
                lambda query: transaction.cursor.execute(query).fetchall()
            )
        return transaction.authorizer.virtual_tables != known

    def _schema(self, cursor: GuardedCursor, sql: str, parameters: Any, info: StatementInfo) -> None:
        """Run DDL or a schema editor's table copy, which is replicated as a statement (rule: schema entries)."""
        transaction = self.transaction
        transaction.raise_if_dead()
        if transaction.applies and transaction.state is State.IDLE:
            transaction.check_end(has_changes=True)
            self._read(cursor, sql, parameters, info)  # the state machine's own preparations
        else:
            transaction.replay_in_entry(partial(self._writer.replay, cursor, sql, parameters, info))

    @contextmanager
    def reading_to_write(self) -> Iterator[None]:
        """Wrap a select_for_update() query, which reads rows that the transaction intends to write.

        As on SQLite, it takes no lock. These reads are certified at every isolation level, though.
        """
        read_set = self.transaction.read_set
        read_set.locks = True
        try:
            yield
        finally:
            read_set.locks = False

    def _begin_or_end(self, info: StatementInfo) -> None:
        transaction, kind = self.transaction, info.kind
        if kind is not StatementKind.BEGIN:
            if transaction.state is State.IDLE:
                raise sqlite3.OperationalError(f"cannot {kind.value} - no transaction is active")
            transaction.check_end()
            (transaction.commit if kind is StatementKind.COMMIT else transaction.rollback)()
        elif transaction.state is not State.IDLE:
            raise sqlite3.OperationalError("cannot start a transaction within a transaction")
        elif transaction.applies:
            transaction.start_writing()
        else:
            transaction.begin(locks_at_once=info.locks_at_once)
