"""Decides where and how each statement of a connection runs. The modules in execution/ then run the statement.

A query outside a transaction reads this host's own copy. Everything else runs on the primary's server, which has every
commit. This runs in the connection's thread, without a lock.

Rules: primary, order of changes, schema entries, large statements, transaction statements, stored code.
"""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any, Final

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus
from psycopg.sql import Composable

from raftlog.backends.postgresql.execution import (
    concurrently,
    in_transaction,
    large_statements,
    multi_statement,
    no_transaction,
    schema_changes,
    single_write,
    transaction_statements,
    upkeep,
)
from raftlog.backends.postgresql.execution.call import Call, Send, merge_parameters
from raftlog.backends.postgresql.gate import backup_lock
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.session_effects import OUTLASTS_ROLLBACK, Effect
from raftlog.backends.postgresql.sql.statements import (
    BeginInfo,
    EndInfo,
    SavepointInfo,
    SchemaChangeInfo,
    SeveralInfo,
    StatementInfo,
    describe,
)
from raftlog.backends.postgresql.transaction import stored_code
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.statements import StatementKind
from raftlog.sql.text import text_of

CLOSED: Final = "the connection is closed"  # the same message as psycopg's

type Query = str | bytes | Composable


class StatementInterceptor:
    """Routes the statements of an application's connection. All state is in `transaction`."""

    def __init__(self, transaction: Transaction) -> None:
        self.transaction = transaction

    def execute(
        self, query: Query, parameters: Any, cursor: Any, send: Send, *, is_many: bool = False, is_part: bool = False
    ) -> None:
        """Run a statement, and leave its result on the cursor. The class Call documents the arguments."""
        transaction = self.transaction
        connection = transaction.connection
        sql = self._text_of(query)
        info = describe(sql)
        if info.names_in_values and parameters:
            info = describe(merge_parameters(connection, sql, parameters))
        if info.refusal:
            raise NotReplicable(info.refusal)

        with transaction.request():
            if connection.closed:  # the cursor was created before that happened
                transaction.raise_if_dead()
                raise psycopg.OperationalError(CLOSED)
            call = Call(sql, parameters, info, connection, cursor, send, is_many, is_part)
            self._route(call)

            # Some effects, such as an advisory lock, outlast a rollback. The application may rely on them at once, so
            # they pin the session even while the transaction is still open.
            current = transaction.current
            if current.effects.in_session:
                current.session.assume_effects(current.effects.in_session & OUTLASTS_ROLLBACK)
            if info.word in upkeep.COMMAND_KEYWORDS:
                upkeep.after_statement(transaction, call.merged_sql())

    @contextmanager
    def copying(self, query: Query, cursor: Any) -> Iterator[None]:
        """Route the COPY that the block runs, and capture the rows that it writes.

        In autocommit mode it is never retried, because only the application has the data.
        """
        info = describe(self._text_of(query))
        if info.refusal:
            raise NotReplicable(info.refusal)
        if info.word != "COPY":  # psycopg would run the statement before complaining
            raise NotReplicable("cursor.copy() takes a single COPY statement; run anything else with cursor.execute()")

        transaction = self.transaction
        is_autocommit = transaction.in_autocommit
        with transaction.request():
            if is_autocommit and info.kind is StatementKind.READ and self._session_without_transaction(info, cursor):
                cursor.use_session(transaction.router.use(transaction.local))
                with no_transaction.read_only_block(transaction.local):
                    yield
                return

            if info.kind is not StatementKind.READ:
                transaction.before_unseen_write()
            self._begin_statement(info)
            current = transaction.current
            try:
                runs_code = current.note_statement(info)
                current.effects.ran_code |= runs_code
                cursor.use_session(current.session)
                with stored_code.forbid_schema_changes(current) if runs_code else nullcontext():
                    yield
                if is_autocommit:
                    transaction.commit()
            finally:
                if is_autocommit:
                    transaction.rollback()

    def _text_of(self, query: Query) -> str:
        return query if isinstance(query, str) else text_of(query, self.transaction.connection)

    def _route(self, call: Call) -> None:
        transaction = self.transaction
        info = call.info
        if info.kind is StatementKind.OTHER:
            transaction_statements.reject(transaction, call)
        elif isinstance(info, BeginInfo):
            self._begin(call, info.modes)
        elif isinstance(info, EndInfo):
            transaction_statements.end(transaction, call, chains=info.chains)
        elif isinstance(info, SeveralInfo) and info.has_control:
            multi_statement.run(transaction, call, self.execute)
        elif isinstance(info, SavepointInfo):
            transaction_statements.run_savepoint_statement(transaction, call, info.savepoint)
        elif transaction.in_autocommit:
            self._route_in_autocommit(call)
        else:
            self._run_in_transaction(call)

    def _begin(self, call: Call, modes: str) -> None:
        self.transaction.raise_if_dead()
        if self.transaction.in_autocommit:
            transaction_statements.begin(self.transaction, call, modes)
        else:  # inside a transaction, PostgreSQL only warns and sets the modes
            self._run_in_transaction(call.as_kind(StatementKind.SESSION))

    # In autocommit mode

    def _route_in_autocommit(self, call: Call) -> None:
        info = call.info
        if isinstance(info, SchemaChangeInfo) and info.is_concurrent:
            concurrently.run(self.transaction, call, self._run_in_own_transaction)
        elif info.kind in no_transaction.KINDS and (session := self._session_without_transaction(info, call.cursor)):
            self._run_without_transaction(session, call)
        else:
            self.transaction.run_and_commit(partial(self._run_as_only_statement, call))

    def _session_without_transaction(self, info: StatementInfo, cursor: Any) -> Session | None:
        return no_transaction.choose_session(self.transaction, info, cursor)

    def _run_without_transaction(self, session: Session, call: Call) -> None:
        router = self.transaction.router
        router.note_effects(call.info.effects)
        try:
            router.use(session)
            try:
                no_transaction.run(session, call)
            except errors.ReadOnlySqlTransaction:  # the query has reached a function that writes
                self._run_in_own_transaction(call.as_kind(StatementKind.CODE))
            if call.info.may_change_settings:
                self._note_settings_changed(session, call.info)
        finally:
            router.release()

    def _note_settings_changed(self, session: Session, info: StatementInfo) -> None:
        no_transaction.note_settings_changed(self.transaction.router, session, info)

    def _run_in_own_transaction(self, call: Call) -> None:
        self.transaction.run_and_commit(partial(self._run_in_transaction, call))

    def _run_as_only_statement(self, call: Call) -> None:
        """Begin a transaction and run the statement, if possible with one message. The caller commits."""
        if not single_write.try_to_run(self.transaction, call):
            self._run_in_transaction(call)
        if call.info.kind is StatementKind.WRITE:
            single_write.note_result(call.sql, has_changes=self.transaction.session.capture.has_changes)

    # Inside a transaction

    def _begin_statement(self, info: StatementInfo) -> None:
        self.transaction.raise_if_dead()
        self.transaction.open_or_confirm(writes=info.kind in (StatementKind.WRITE, StatementKind.SCHEMA))

    def _run_in_transaction(self, call: Call) -> None:
        transaction = self.transaction
        info = call.info
        self._begin_statement(info)

        current = transaction.current
        effects = current.effects
        effects.prevents_prepare |= getattr(call.cursor, "withhold", False)  # psycopg adds DECLARE … WITH HOLD later
        self._route_in_transaction(call)

        # An application may use an advisory lock to protect something outside the database, without ever committing.
        # The application must therefore not be told that it has the lock by a server that is no longer the primary.
        has_first_lock = Effect.LOCK in effects.in_session and not current.session.has_lock  # perhaps from a function
        if has_first_lock or any("advisory" in name for name in info.calls):
            transaction.router.confirm_lock(current.begun)

    def _route_in_transaction(self, call: Call) -> None:
        current = self.transaction.current
        session = current.session
        info = call.info
        if session.status is TransactionStatus.INERROR:
            call.run_in(session)  # for PostgreSQL's own error
        elif info.kind is StatementKind.SEVERAL:
            multi_statement.run(self.transaction, call, self.execute)
        elif info.names_read_only and info.may_change_settings and current.effects.may_write:
            in_transaction.change_access_mode(self.transaction, call)
        elif info.kind is StatementKind.SESSION:
            in_transaction.change_session(current, call)
        else:
            self._route_by_effects(call)

    def _route_by_effects(self, call: Call) -> None:
        transaction = self.transaction
        session = transaction.session
        info = call.info
        runs_code = transaction.current.note_statement(info)
        if runs_code and info.kind is StatementKind.READ and session.schema.needs_primary(info.words, info.calls):
            transaction.before_unseen_write()
        # A backup does not read temporary tables, and CONCURRENTLY does not block its reads.
        is_concurrent = isinstance(info, SchemaChangeInfo) and info.is_concurrent
        if info.word in backup_lock.WAITING_STATEMENTS and not (session.has_temporary or is_concurrent):
            session.run(backup_lock.AWAIT_BACKUP)
        if runs_code:
            in_transaction.run_code(transaction, call)
        elif info.kind is StatementKind.SCHEMA or (
            info.word == "TRUNCATE" and stored_code.truncate_may_miss_rows(session)
        ):
            schema_changes.run(transaction, call.as_kind(StatementKind.SCHEMA))
        elif info.word == "TRUNCATE" or info.kind is StatementKind.MAINTENANCE:
            with transaction.current.catalog_guard.allowing_changes():  # such as new files and statistics
                call.run_in(session)
        elif large_statements.may_be_large(session.schema, call):
            large_statements.run(transaction, call)
        else:
            call.run_in(session)


class ApplyingInterceptor(StatementInterceptor):
    """Takes the place of StatementInterceptor while a connection applies the log (apply_port.py).

    This class sends the state machine's statements to this host's server unchanged.
    """

    def execute(
        self, query: Query, parameters: Any, cursor: Any, send: Send, *, is_many: bool = False, is_part: bool = False
    ) -> None:
        sql = self._text_of(query)
        call = Call(sql, parameters, describe(sql), self.transaction.connection, cursor, send, is_many, is_part)
        with self.transaction.request():
            self._route(call)

    def _session_without_transaction(self, info: StatementInfo, cursor: Any) -> Session:
        return self.transaction.local

    def _note_settings_changed(self, session: Session, info: StatementInfo) -> None:
        """Do nothing, because there is no second database session to copy the settings to."""

    def _run_as_only_statement(self, call: Call) -> None:
        self._run_in_transaction(call)

    def _begin_statement(self, info: StatementInfo) -> None:
        self.transaction.raise_if_dead()
        self.transaction.ensure_open()

    def _run_in_transaction(self, call: Call) -> None:
        self._begin_statement(call.info)
        call.run_in(self.transaction.local)
