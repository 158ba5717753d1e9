"""Decides how each statement of a connection is handled: as a read, captured, replayed on every host, or refused.

This runs in the connection's thread, without a lock.

Rules: order of changes, keys in order, schema entries, statement locks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

import psycopg
from msgspec import structs
from psycopg import sql as psycopg_sql
from psycopg.pq import TransactionStatus
from psycopg.rows import tuple_row

from raftlog.backends import large_statements
from raftlog.backends.conditions import Equal, analyse
from raftlog.backends.postgresql import rewriting, upkeep
from raftlog.backends.postgresql.concurrent_index import ConcurrentIndex
from raftlog.backends.postgresql.locking_clauses import NO_REQUESTS
from raftlog.backends.postgresql.opening import begin_again, note_opening
from raftlog.backends.postgresql.pooling import has_pooler
from raftlog.backends.postgresql.proof import run_proved
from raftlog.backends.postgresql.replayable import as_replay
from raftlog.backends.postgresql.settings import own_names
from raftlog.backends.postgresql.settings import read as read_settings
from raftlog.backends.postgresql.setup import CANONICAL, EFFECTS_OF_CODE, MANY_ROWS, NOT_CAPTURING, READ_ONLY
from raftlog.backends.postgresql.statement_locks import Statement as LockingStatement
from raftlog.backends.postgresql.statements import (
    CURSOR_REFUSAL,
    LASTING_REFUSAL,
    StatementInfo,
    describe,
    replayable,
    savepoint_name,
)
from raftlog.backends.postgresql.transaction import Transaction
from raftlog.backends.postgresql.used_locks import send_with_added_columns
from raftlog.backends.statements import Kind
from raftlog.backends.transaction import State
from raftlog.client.exceptions import NotReplicable
from raftlog.state_machine.transactions.certify import ApplyStatus
from raftlog.state_machine.transactions.write_set import (
    FORMAT,
    HAS_STATEMENTS,
    Replay,
    Statement,
    Step,
    WriteSet,
    encode_write_set,
)


class Call(NamedTuple):
    """One statement from the application."""

    sql: str
    parameters: Any
    info: StatementInfo
    cursor: Any  # the application's
    send: Callable[[str, Any], object]  # runs SQL on that cursor, bypassing the interceptor
    is_many: bool = False  # executemany(): only `send` has the parameters


class StatementInterceptor(Transaction):
    """Every statement of one raw connection passes through here."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        # The session's own values for the settings that are overridden while entries are applied.
        self._own_settings: dict[str, str] = {}

    def automatic_keys(self, table: str, count: int) -> list[int] | None:
        keys = self.sequences.keys(table, count)
        self.statement_locks.names.note_drawn(table, keys or ())
        return keys

    # Statements

    def execute(
        self, query: Any, parameters: Any, cursor: Any, send: Callable[[str, Any], object], *, is_many: bool = False
    ) -> None:
        sql = self._text(query)
        info = describe(sql)
        if info.names_in_values and parameters:
            info = describe(self._merged(sql, parameters))
        if info.refusal and not self.applies:
            raise NotReplicable(info.refusal)
        if info.sets_context or info.word not in ("UPDATE", "INSERT"):  # for these, _run_code() does it
            self._setting_names |= own_names(sql, parameters)
        with self.request():
            self._leave_entries()
            if info.kind not in (Kind.ROLLBACK, Kind.ROLLBACK_TO):
                self.check_locks()
            if info.kind is Kind.SCHEMA and not self.applies:
                info, send = self.temporary.as_write(info, partial(self._merged, sql, parameters), send)
            self._handle(Call(sql, parameters, info, cursor, send, is_many))
            if self.opening is not None:
                note_opening(self, info, partial(self._merged, sql, parameters))
            if info.word in upkeep.WORDS and not (self.applies or self.temporary.are_named(info)):
                upkeep.after_statement(self, self._merged(sql, parameters))

    def _leave_entries(self) -> None:
        """Restore the connection's own settings before each statement of a command, including its savepoints."""
        if self.applies and self.applier.is_entered is not False and self.state is State.OPEN:
            self.applier.leave(self._own_settings)
            if self.unblocker is not None:  # a command takes no locks at the leader, so nobody is about to give way
                self.unblocker.patience = 0.0

    def _handle(self, call: Call) -> None:
        match call.info.kind:
            case Kind.READ | Kind.SESSION | Kind.MAINTENANCE if self._runs_alone(call.info):
                self._read_alone(call)
            case Kind.SCHEMA if call.info.is_concurrent:
                self._run_concurrently(call)
            case Kind.SCHEMA:
                self.replay_in_entry(partial(self._replay, call))
            case Kind.BEGIN:
                self.raise_if_dead()
                if self.state is State.IDLE:
                    self.state, self.chosen_isolation = State.BEGUN, call.info.isolation
            case Kind.COMMIT:
                self.commit()
            case Kind.ROLLBACK:
                self.check_end()
                self.rollback()
            case Kind.SAVEPOINT | Kind.RELEASE | Kind.ROLLBACK_TO:
                self._savepoint(call)
            case _ if self.in_autocommit:
                self.alone(partial(self._inside, call))
            case _:
                self._inside(call)

    def _merged(self, sql: str, parameters: Any) -> str:
        """Return the SQL with its parameters interpolated."""
        return sql if parameters is None else psycopg.ClientCursor(self.connection).mogrify(sql, parameters)

    def _text(self, query: str | bytes | psycopg_sql.Composable) -> str:
        if isinstance(query, str):
            return query
        return query.decode() if isinstance(query, bytes) else query.as_string(self.connection)

    def _read_alone(self, call: Call) -> None:
        if call.info.kind is Kind.READ:
            self.wait_until_fresh()
        is_query = call.info.kind is Kind.READ and call.info.word != "LOCK"
        try:
            with self.notify_trace.reading(call.info, call.cursor) if is_query else nullcontext():
                call.send(call.sql, call.parameters)
            if call.info.word in ("RESET", "DISCARD") and not has_pooler(self.connection):
                self._cursor.execute(READ_ONLY)
                self.locks.release(self.locks.ended_locally())
        except psycopg.errors.ReadOnlySqlTransaction:  # it calls a function that writes
            self._handle(call._replace(info=replace(call.info, kind=Kind.CODE)))

    def _inside(self, call: Call) -> None:
        info = call.info
        self.raise_if_dead()
        self.chosen_isolation = info.isolation or self.chosen_isolation
        if info.isolation and self.opening is not None:
            begin_again(self)
        self.ensure_open(writes=info.kind is Kind.WRITE)
        self.sequences.plan(info)  # before schema.apart(), so that other connections share the result
        if info.kind is Kind.SEVERAL:
            self.gatherer.defers_locks = False
            self._run_several(call)
        elif self.connection.pgconn.transaction_status == TransactionStatus.INERROR:
            self._run(call)
        else:
            with self.notify_trace.statement(info, call.cursor):
                (self._run if self.applies else self._with_locks)(call)

    # Locks

    def _runs_alone(self, info: StatementInfo) -> bool:
        """Return whether a statement that does not write can run outside a transaction."""
        if info.notifies or not self.sequences.runs_alone(info):
            return False
        if self.applies or info.kind is not Kind.READ or info.word == "LOCK":  # PostgreSQL refuses that one
            return True
        if info.requests or not info.calls:
            return not info.requests
        self.wait_until_fresh()
        return not (self.look() and self.statement_locks.used.requests(info, runs_code=self._runs_own_code(info)))

    def _with_locks(self, call: Call) -> None:
        """Run a statement in the open transaction, and take the locks that it needs (rule: statement locks)."""
        info, cursor = call.info, call.cursor
        runs_code = info.kind is Kind.CODE or self._runs_own_code(info)
        if info.may_change or runs_code:
            self.read_set.before_change()
        requests = self.statement_locks.used.requests(info, runs_code=runs_code)
        if isinstance(cursor, psycopg.ServerCursor) or info.word == "DECLARE":  # its query runs as rows are fetched
            if info.requests:
                raise NotReplicable(CURSOR_REFUSAL)
            requests = NO_REQUESTS
        if requests.sources and not call.is_many and call.sql == info.sql and cursor.row_factory is tuple_row:
            call = call._replace(send=partial(send_with_added_columns, requests, cursor, call.send))
        else:
            requests = requests._replace(sources=())
        is_repeatable = not runs_code and info.kind in (Kind.READ, Kind.WRITE)
        run = partial(self._with_tables, call, self._run_code if runs_code else self._run, is_repeatable=is_repeatable)
        checks_references = info.word == "SET" and {"constraints", "immediate"} <= info.words
        if self.migration is not None:  # it locks whole tables
            requests, checks_references = requests._replace(rows=None), False
        is_write = self.migration is None and (info.kind is Kind.WRITE or runs_code)
        if isinstance(cursor, psycopg.ServerCursor) or not (requests or is_write or checks_references):
            run()
            return
        self.gatherer.defers_locks &= not requests
        tables = partial(self.schema.named, info.words)
        target = info.target if is_write and info.target in tables() else ""
        text = str if call.is_many else partial(self._merged, call.sql, call.parameters)
        self.statement_locks.run(
            LockingStatement(run, requests, tables, target, cursor, self.gatherer.defers_locks, checks_references, text)
        )

    def _with_tables(self, call: Call, run: Callable[[Call], None], *, is_repeatable: bool = False) -> None:
        """Run a statement. A migration first locks the tables that it uses."""
        if self.migration is None or (call.info.word in ("SET", "RESET") and "constraints" not in call.info.words):
            run(call)
        elif isinstance(call.cursor, psycopg.ServerCursor):  # it cannot be declared twice
            self.migration.lock_named(call.info)
            run(call)
        else:
            self.migration.run(call.sql, call.info, partial(run, call), is_repeatable=is_repeatable)

    def _run_several(self, call: Call) -> None:
        """Run a multi-statement string one statement at a time, leaving all results on the cursor as psycopg does."""
        cursor, results, texts, counts = call.cursor, list[Any](), [], []

        def send(sql: str, parameters: Any) -> None:
            call.send(sql, parameters)
            results.extend(cursor._results)
            texts.append(cursor._query.query)

        for part in describe(self._merged(call.sql, call.parameters)).parts:
            self.execute(part, None, cursor, send, is_many=call.is_many)
            counts.append(cursor._rowcount)
        cursor._results = results
        cursor._select_current_result(0)
        cursor._rowcount = counts[0]  # the result of a large statement does not have it
        cursor._query.query = b";".join(texts)  # what Django logs

    def _runs_own_code(self, info: StatementInfo) -> bool:
        """Return whether the statement may run the project's functions or triggers, which could change the schema."""
        if info.kind is not Kind.WRITE and not info.calls:
            return False
        functions, tables = self.schema.code()
        return not info.calls.isdisjoint(functions) or (info.kind is Kind.WRITE and not info.words.isdisjoint(tables))

    def _run_code(self, call: Call) -> None:
        """Capture the rows that the code writes. If it changes the schema, replay the statement on every host."""
        self._setting_names |= own_names(call.sql, call.parameters)
        ((before,),) = self.execute_internally(f"SAVEPOINT raftlog_code; {EFFECTS_OF_CODE}")
        with self.schema.apart():
            self._run(call)
            ((after,),) = self.execute_internally(EFFECTS_OF_CODE)
        if after != before:
            has_made_some = self.temporary.outlast_code(call.info, call.sql)
            self.execute_internally("ROLLBACK TO raftlog_code; RELEASE raftlog_code")
            self.after_rollback_to_savepoint()
            self.temporary.refuse_code(has_made_some=has_made_some)
            self.replay_in_entry(partial(self._replay, call))
        elif (
            self.migration is not None
        ):  # otherwise it ends with the statement's own savepoint (Locks.open_statement())
            self.execute_internally("RELEASE raftlog_code")

    def _run(self, call: Call) -> None:
        info = call.info
        if not self.applies:
            if info.lasting_names is None:
                raise NotReplicable(LASTING_REFUSAL)
            if not self.snapshot_isolation:
                self.read_set.add(info, call.parameters)
        if not (self._may_be_large(call) and self._run_limited(call)):
            self._try(call)
        if info.sets_context:
            self.context.set(call.sql, call.parameters, lasts=info.lasts)
        if info.word == "DISCARD" and self.temporary.is_used:
            self.temporary.note(call.sql, set(), set())
        for name in info.lasting_names or ():  # rerunning the statement could write, or set a different value
            (setting,) = self._cursor.execute("SELECT %s::text, current_setting(%s)", (name, name))
            self.context.set("SELECT set_config(%s, %s, false)", setting, lasts=True)

    # Large statements

    def _may_be_large(self, call: Call) -> bool:
        info = call.info
        # With server-side binding, the values have no text that means exactly the same.
        if not info.may_be_large or call.is_many or self.applies or not isinstance(call.cursor, psycopg.ClientCursor):
            return False
        query = analyse(call.sql, "%s") if info.word in ("UPDATE", "DELETE") else None
        if query is not None and (table_schema := self.schema.find(query.sources[0].table)) is not None:
            terms = query.sources[0].terms
            listed = {term.column.name for term in terms if isinstance(term, Equal) and isinstance(term.to, range)}
            return not listed.issuperset(table_schema.columns[position] for position in table_schema.key)
        return self.sequences.plan(info) is None  # a restart would use up values

    def _run_limited(self, call: Call) -> bool:
        """Run a statement and, if it changes many rows, restart it to replicate it as SQL. False: it has not run."""
        self.execute_internally(f"SAVEPOINT raftlog_large; SET LOCAL raftlog.rows_left = {large_statements.LARGE_ROWS}")
        try:
            self._try(call)
            return True
        except psycopg.Error as error:
            if error.sqlstate != MANY_ROWS:
                raise
            self.execute_internally("ROLLBACK TO raftlog_large")
        finally:
            if self.connection.pgconn.transaction_status == TransactionStatus.INTRANS:
                release = "" if self.migration is None else "RELEASE raftlog_large; "  # as in _run_code()
                self.execute_internally(f"{release}SET LOCAL raftlog.rows_left = ''")
        return not self.altering.has_computed and self._replay_large(call)

    def _replay_large(self, call: Call) -> bool:
        def examine() -> Replay | None:
            settings = read_settings(self._cursor, self._setting_names)
            return as_replay(self._cursor, self.schema, self._merged(call.sql, call.parameters), settings)

        self.execute_internally("SAVEPOINT raftlog_large")
        step = examine()
        self.execute_internally("ROLLBACK TO raftlog_large; RELEASE raftlog_large")  # its locks would count as reads
        tables = self.schema.named(call.info.words) if step is None else step.reads
        self.lock_tables(tables)  # instead of so many rows
        step = step and examine()  # on the new state, and at the new time
        if step is None:
            return False
        self.gatherer.replayed.append((self.position()[0], list(tables)))
        try:
            with self.capture.paused():
                count, checksum = run_proved(self._cursor, self.schema.table(step.table), step)
        except psycopg.Error as error:
            self._failed(error, call.info)
            raise
        self.capture.note(structs.replace(step, count=count, checksum=checksum))
        # Give the application's cursor a result without rows, as if it had run the statement.
        call.send("SET LOCAL raftlog.rows_left = ''", None)
        call.cursor._rowcount, call.cursor._query.query = count, step.sql.encode()
        return True

    # Writes

    def _try(self, call: Call) -> None:
        try:
            self.sequences.run(call.info, partial(self._send_call, call), call.cursor)
        except psycopg.Error as error:
            if not self.applies:
                self._failed(error, call.info)
            raise

    def _send_call(self, call: Call) -> None:
        if call.info.word == "NOTIFY" and not call.is_many:  # the application's cursor gets the usual result
            call.send(call.sql, call.parameters)
            self.execute_internally(rewriting.rewritten(self._merged(call.sql, call.parameters)))
        else:
            call.send(rewriting.rewritten(call.sql) if call.info.is_rewritten else call.sql, call.parameters)

    def _failed(self, error: psycopg.Error, info: StatementInfo) -> None:
        """Record a failed statement, and raise a more helpful error if there is one. request() handles conflicts."""
        if isinstance(error, psycopg.IntegrityError):
            self.read_set.failed(info)
            self.collided()
        if error.sqlstate == NOT_CAPTURING:
            raise NotReplicable(str(error.diag.message_primary)) from None

    @contextmanager
    def copying(self, query: Any) -> Iterator[StatementInfo]:
        """Wrap a COPY. In autocommit mode it is never retried, because only the application has the data."""
        info = describe(self._text(query))
        if info.refusal:
            raise NotReplicable(info.refusal)
        is_alone = info.kind is Kind.WRITE and self.in_autocommit
        around: AbstractContextManager[None] = nullcontext()
        with self.request():
            if not self.in_autocommit or is_alone:
                self.raise_if_dead()
                self._leave_entries()
                self.check_locks()
                self.ensure_open(writes=info.kind is Kind.WRITE)
                self.read_set.before_change()
                self.read_set.add(info, None)
                self.opening = None
                tracing = self.notify_trace.statement(info)
                if self.migration is not None:
                    self.migration.lock_named(info)
                elif info.kind is Kind.WRITE and not self.applies:
                    around = self.statement_locks.once(self.schema.named(info.words))
            else:
                self.wait_until_fresh()
                self.look()
                tracing = self.notify_trace.reading(info)
            try:
                with tracing, around:
                    yield info
            except BaseException as error:
                if is_alone:
                    self.rollback()
                if isinstance(error, psycopg.Error) and self.state is State.OPEN:
                    self._failed(error, info)
                raise
            if is_alone:
                self.commit()

    def _replay(self, call: Call) -> None:
        """Run a statement that every other host will also run."""
        self.raise_if_dead()
        self.ensure_open()
        self.read_set.before_change()
        self._with_tables(call, self._run_replayed)

    def _run_concurrently(self, call: Call) -> None:
        """Run a statement with CONCURRENTLY (rule: concurrent indexes)."""
        if not self.in_autocommit and call.info.word != "REFRESH":
            self._inside(call)  # PostgreSQL raises its own error
            return
        sql = self._merged(call.sql, call.parameters)
        index = ConcurrentIndex(sql)
        is_alone = self.log.holds_write_lock or self.applies  # a test database has no node
        if not (is_alone or index.obstacle):
            with self.changing_schema():
                if not index.exists(self._cursor) and self._build_ahead(index):
                    return
        self.replay_in_entry(partial(self._replay, call._replace(sql=replayable(sql), parameters=None)))
        if index.obstacle and not is_alone:
            index.warn("", index.obstacle)

    def _build_ahead(self, index: ConcurrentIndex) -> bool:
        """Have the nodes build an index, and propose the entry that adopts it. Returns False if this node could not."""
        self.look()
        settings = read_settings(self._cursor, self._setting_names)
        missing = index.build(settings, self.base)
        if index.obstacle:
            return False
        for node_id, reason in missing.items():
            index.warn(f" on host {node_id}", f"it could not build the index ahead of the log ({reason})")
        # No result depends on an index that is not unique, so the entry uses no table and leaves all versions alone.
        steps: list[Step] = [Statement(index.adoption(self.connection), [], settings)]
        write_set = WriteSet(FORMAT, self.base, HAS_STATEMENTS, [], steps, [], [], bases={})
        try:
            if (result := self.apply_result_of(write_set, encode_write_set(write_set))).kind is not ApplyStatus.APPLIED:
                raise self._refused(result)
        finally:
            self._reset()
        return True

    def _run_replayed(self, call: Call) -> None:
        text = self._merged(call.sql, call.parameters)
        self.capture.before_statement()
        settings = read_settings(self._cursor, self._setting_names)
        with self.sequences.replaying(call.info), self.altering.statement(text), self.capture.paused():
            self._try(call._replace(sql=text, parameters=None))
        self.execute_internally("SELECT raftlog.install()")
        rewriting.rewrite_definitions(self._cursor)
        self.notify_trace.channels.clear()  # every host sends those as it runs the statement
        self.capture.note(Statement(text, [], settings))

    # Transaction control

    def set_manual(self, manual: bool) -> None:
        if not manual and self.manual and self.state is not State.IDLE:
            self.commit()  # as psycopg2 did
        self.manual = manual

    def _savepoint(self, call: Call) -> None:
        """SAVEPOINT, RELEASE or ROLLBACK TO."""
        kind = call.info.kind
        if self.state is State.DEAD and kind is not Kind.SAVEPOINT:
            return  # the next statement raises the reason; Django's own error would hide one raised here
        self.raise_if_dead()
        if not self.in_autocommit and kind is not Kind.ROLLBACK_TO:
            self.ensure_open()  # otherwise PostgreSQL reports that there is no transaction
        self._try(call)
        name = savepoint_name(call.sql)
        self.context.savepoint(kind, name)
        self.locks.savepoint(kind, name)
        if kind is Kind.ROLLBACK_TO:
            self.after_rollback_to_savepoint()

    # The apply connection

    def applying(self) -> None:
        """Switch this connection to applying the log."""
        self.applies = True
        names = (*CANONICAL, "role")
        (values,) = self.execute_internally("SELECT " + ", ".join(f"current_setting('{name}')" for name in names))
        self._own_settings = dict(zip(names, values, strict=True))
