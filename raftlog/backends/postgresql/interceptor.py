"""Decides where each statement of a connection runs, and whether it is captured, replayed on every host, or refused.

A query outside a transaction reads this host's own copy. Everything else runs on the primary's server, which is always
right. This runs in the connection's thread, without a lock.

Rules: primary, order of changes, schema entries, large statements, transaction statements, stored code.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

import psycopg
from msgspec import structs
from psycopg import errors
from psycopg import sql as psycopg_sql
from psycopg.pq import TransactionStatus

from raftlog.apply.transactions.write_set import Replay, Statement
from raftlog.backends.postgresql import single_write, stored_code, upkeep
from raftlog.backends.postgresql.capture import settings
from raftlog.backends.postgresql.capture.proof import run_proved
from raftlog.backends.postgresql.capture.triggers import MANY_ROWS, NOT_CAPTURING
from raftlog.backends.postgresql.combined import send_between
from raftlog.backends.postgresql.read_only import read_only_block, send_read_only
from raftlog.backends.postgresql.read_tables import marks_of_query
from raftlog.backends.postgresql.schema import roles
from raftlog.backends.postgresql.schema.altering import Altering
from raftlog.backends.postgresql.schema.catalog_changes import STATE, CatalogState
from raftlog.backends.postgresql.schema.concurrent_index import ConcurrentIndex
from raftlog.backends.postgresql.schema.table_schema import UNLOGGED_SQL
from raftlog.backends.postgresql.sessions import CATALOG_AGE, Session
from raftlog.backends.postgresql.sql import rewriting
from raftlog.backends.postgresql.sql.replayable import as_replay
from raftlog.backends.postgresql.sql.session_effects import (
    NO_EFFECTS,
    OUTLASTS_ROLLBACK,
    Effect,
    SessionEffects,
    combine,
)
from raftlog.backends.postgresql.sql.statements import CONTROL, StatementInfo, describe, replayable
from raftlog.backends.postgresql.transaction import RUN_DEFERRED, Transaction
from raftlog.backends.transaction import State
from raftlog.exceptions.database import NotReplicable
from raftlog.sql import large_statements
from raftlog.sql.conditions import Equal, analyse
from raftlog.sql.statements import StatementKind
from raftlog.utils import staleness

# Gives the application's cursor a result without rows, for a statement that raftlog has run in another form.
_NO_RESULT: Final = "SET LOCAL raftlog.rows_left = ''"
_END_LIMIT: Final = ("RELEASE raftlog_large", _NO_RESULT)
CLOSED: Final = "the connection is closed"  # the same message as psycopg's
_MODES: Final = "SHOW transaction_isolation; SHOW transaction_read_only; SHOW transaction_deferrable"
# How long a large statement waits for its tables, in ms. It gives up before PostgreSQL would look for a deadlock,
# unless only a vacuum is in the way, because that look is also what interrupts autovacuum.
_LOCK_TIMEOUT: Final = """
SELECT 500 + CASE WHEN bool_and(mode = 'ShareUpdateExclusiveLock')
    THEN (SELECT setting::int FROM pg_settings WHERE name = 'deadlock_timeout') ELSE 0 END
FROM pg_locks WHERE database = (SELECT oid FROM pg_database WHERE datname = current_database())
    AND relation = ANY(%s::text[]::regclass[]) AND pid IS DISTINCT FROM pg_backend_pid()
    AND mode NOT IN ('AccessShareLock', 'RowShareLock')"""
# New constraints and indexes that read a setting, or call a function that reads a custom one.
_NEED_SETTING: Final = r"""
SELECT pg_describe_object(d.classid, d.objid, 0) FROM pg_proc p
JOIN pg_depend d ON (refclassid, refobjid) = ('pg_proc'::regclass, p.oid)
WHERE p.oid >= 16384 AND prosrc ~* $$current_setting\(\s*'\w+\.$$ AND least(age(p.xmin), age(d.xmin)) <= 0
    AND (classid = 'pg_constraint'::regclass OR (classid = 'pg_class'::regclass AND objsubid = 0))
UNION ALL SELECT pg_describe_object(tableoid, oid, 0) FROM pg_constraint
WHERE age(xmin) <= 0 AND conbin::text ~ ANY (
    SELECT ':funcid ' || oid || ' ' FROM pg_proc WHERE proname = 'current_setting')"""
_REFUSED_OBJECTS: Final = {
    _NEED_SETTING: "needs a setting of the session, which other hosts lack when they repeat a row. Check the setting "
    "in a trigger or policy instead",
    f"{UNLOGGED_SQL} AND age(c.xmin) <= 0": "is unlogged, so it would be emptied on a host that crashes, but not on "
    "the others; remove UNLOGGED",
}
_PREPARED_ELSEWHERE: Final = (
    "a statement that changes the schema cannot EXECUTE a prepared statement, because other hosts do not have that. "
    "Write out its query instead"
)


class Call(NamedTuple):
    """One statement from the application."""

    sql: str
    parameters: Any
    info: StatementInfo
    cursor: Any  # the application's
    send: Callable[[str, Any], object]  # runs SQL on that cursor, bypassing the interceptor
    is_many: bool = False  # executemany(): only `send` has the parameters
    is_part: bool = False  # of a string of several statements, whose `send` collects each result

    @property
    def can_share_message(self) -> bool:
        """Whether raftlog may add statements of its own (combined.py)."""
        return isinstance(self.cursor, psycopg.ClientCursor) and not (self.is_many or self.is_part)


class StatementInterceptor(Transaction):
    """Every statement of an application's connection passes through here. See also apply_port.ApplyingInterceptor."""

    def execute(
        self,
        query: Any,
        parameters: Any,
        cursor: Any,
        send: Callable[[str, Any], object],
        *,
        is_many: bool = False,
        is_part: bool = False,
    ) -> None:
        sql = self._text(query)
        info = describe(sql)
        if info.names_in_values and parameters:
            info = describe(self._merged(sql, parameters))
        if info.refusal:
            raise NotReplicable(info.refusal)
        with self.request():
            if self.connection.closed:  # this cursor is older than that
                self.raise_if_dead()
                raise psycopg.OperationalError(CLOSED)
            self._handle(Call(sql, parameters, info, cursor, send, is_many, is_part))
            if self.session_effects:  # the transaction is still open, and the application relies on them from now on
                self.session.assume(self.session_effects & OUTLASTS_ROLLBACK)
            if info.word in upkeep.WORDS:
                upkeep.after_statement(self, self._merged(sql, parameters))

    def backend_pid(self) -> int:
        """Return what pg_backend_pid() would, which takes a session on the primary."""
        if self.internal_depth:  # another thread asks while a statement runs
            return int(self.router.running.connection.pgconn.backend_pid)
        self.router.is_pid_known = True
        if self.state is State.IDLE and not (self.log.is_inline or self.connection.closed):
            with self.request():
                self.ensure_open()
                self.rollback()
        return int(self.router.last.connection.pgconn.backend_pid)

    def _handle(self, call: Call) -> None:
        info = call.info
        match info.kind:
            case StatementKind.OTHER:
                self._reject(call)
            case StatementKind.BEGIN:
                self._begin_block(call)
            case StatementKind.COMMIT | StatementKind.ROLLBACK:
                self._end_block(call)
            case StatementKind.SEVERAL if info.has_control:
                self._run_several(call)
            case StatementKind.SAVEPOINT | StatementKind.RELEASE | StatementKind.ROLLBACK_TO:
                self._savepoint(call)
            case _ if not self.in_autocommit:
                self._inside(call)
            case StatementKind.SCHEMA if info.is_concurrent:
                self._run_concurrently(call)
            case StatementKind.READ | StatementKind.SESSION | StatementKind.MAINTENANCE if (
                session := self._outside(info)
            ) is not None:
                self._run_outside(session, call)
            case _:
                self.alone(partial(self._run_alone, call))

    def _merged(self, sql: str, parameters: Any) -> str:
        """Return the SQL with its parameters interpolated."""
        return sql if parameters is None else psycopg.ClientCursor(self.connection).mogrify(sql, parameters)

    def _text(self, query: str | bytes | psycopg_sql.Composable) -> str:
        if isinstance(query, str):
            return query
        return query.decode() if isinstance(query, bytes) else query.as_string(self.connection)

    def _send_call(self, session: Session, call: Call) -> None:
        call.cursor.use_session(session)
        try:
            if call.info.word == "NOTIFY" and call.info.is_rewritten and not call.is_many:
                session.run(rewriting.rewritten(self._merged(call.sql, call.parameters)))
                call.send(_NO_RESULT, None)
            else:
                call.send(rewriting.rewritten(call.sql) if call.info.is_rewritten else call.sql, call.parameters)
        except psycopg.Error as error:
            if error.sqlstate == NOT_CAPTURING:
                raise NotReplicable(str(error.diag.message_primary)) from None
            raise

    # BEGIN, COMMIT and ROLLBACK (rule: transaction statements)

    def _begin_block(self, call: Call) -> None:
        self.raise_if_dead()
        if self.in_autocommit:
            self.ensure_open(modes=call.info.modes)  # now() is the time of this statement
            self._leave_no_result(call)
        else:  # PostgreSQL warns, and sets the modes
            self._inside(call._replace(info=replace(call.info, kind=StatementKind.SESSION)))

    def _end_block(self, call: Call) -> None:
        info = call.info
        if info.chains and self.in_autocommit:
            self._send_call(self.session, call)  # PostgreSQL reports that there is no transaction
        self.check_end()
        commits = info.kind is StatementKind.COMMIT and self.session.status is not TransactionStatus.INERROR
        modes = self._chained_modes(commits=commits) if info.chains else ""
        if commits:
            self.commit()
        else:
            self.rollback()
        if info.chains:  # the modes of a chained transaction outlast its failure, unlike those of a BEGIN
            self.ensure_open(modes=f"{modes}; COMMIT AND CHAIN")
        self._leave_no_result(call)

    def _chained_modes(self, *, commits: bool) -> str:
        """Return the modes that the next transaction inherits."""
        self.raise_if_dead()
        self.ensure_open()
        if not commits:
            self.session.run("ROLLBACK AND CHAIN")  # a failed transaction would not answer
        isolation, read_only, deferrable = (rows[0][0] for rows in self.session.run(_MODES))
        access = "READ ONLY" if read_only == "on" else "READ WRITE"
        return f"ISOLATION LEVEL {isolation}, {access}, {'DEFERRABLE' if deferrable == 'on' else 'NOT DEFERRABLE'}"

    def _leave_no_result(self, call: Call) -> None:
        """Leave the application's cursor as if it had run a statement that raftlog has carried out itself."""
        call.cursor.use_session(self.session)
        call.send("", None)
        if call.cursor._query is not None:
            call.cursor._query.query = call.sql.encode()  # what Django logs

    def _reject(self, call: Call) -> NoReturn:
        """Fail a transaction statement that raftlog does not understand, if possible with PostgreSQL's own error."""
        self.raise_if_dead()
        self._check_syntax(call)
        raise NotReplicable(f"raftlog does not understand {call.sql!r}; use atomic()")

    def _check_syntax(self, call: Call) -> None:
        """PostgreSQL parses all statements of a message before it runs the first, which here always fails."""
        if not self.in_autocommit:
            self.ensure_open()
        session, sql = self.session, self._merged(call.sql, call.parameters)
        is_open = session.status is TransactionStatus.INTRANS
        if is_open:
            session.run("SAVEPOINT raftlog_syntax")
        with suppress(errors.RaiseException, errors.InFailedSqlTransaction):
            session.run(f"{stored_code.ABORT};\n{sql}")
        if is_open:
            session.run("ROLLBACK TO raftlog_syntax; RELEASE raftlog_syntax")

    # Outside a transaction

    def _outside(self, info: StatementInfo) -> Session | None:
        """Return the session in which a statement can run without a transaction, or None if it needs one."""
        if Effect.UNLISTED in info.effects.flags:  # it cannot be copied, so it must be where transactions run
            return None
        if info.kind is not StatementKind.READ or info.word == "LOCK":
            self.router.check_pin()
            is_local = info.word in ("LISTEN", "UNLISTEN", "LOCK")  # PostgreSQL refuses that LOCK
            return self.router.last if self.router.is_pinned and not is_local else self.local
        if self.router.reads_on_primary or info.needs_primary:
            return None
        if info.names_read_only and info.word != "SHOW":  # it would see the mode of raftlog's own transaction
            return None
        if info.sets_context and info.calls == {"set_config"}:  # Django's first statement needs no leader
            return self.local
        if staleness.allowed(0.0) and not info.words.isdisjoint(("from", "table")):
            self.log.wait_for_own_commits()
        self.wait_until_fresh(partial(marks_of_query, self.local, info))
        self.local.refresh_schema(0.0 if info.calls else CATALOG_AGE)
        schema = self.local.schema
        has_effects = bool(info.calls) and schema.session_effects(info.calls) != NO_EFFECTS
        return None if has_effects or schema.needs_primary(info.words, info.calls) else self.local

    def _run_outside(self, session: Session, call: Call) -> None:
        self.router.note_effects(call.info.effects)
        try:
            self._send_outside(self.router.use(session), call)
        finally:
            self.router.release()

    def _send_outside(self, session: Session, call: Call) -> None:
        info = call.info
        try:
            if info.kind is not StatementKind.READ or info.word in ("LOCK", "SHOW"):
                self._send_call(session, call)
            elif call.is_many or not info.word:  # it has several results, or none
                with read_only_block(session):
                    self._send_call(session, call)
            else:
                send_read_only(
                    session, call.cursor, call.sql, lambda sql: self._send_call(session, call._replace(sql=sql))
                )
        except errors.ReadOnlySqlTransaction:  # it reaches a function that writes
            self.alone(partial(self._inside, call._replace(info=replace(info, kind=StatementKind.CODE))))
        if info.sets_context:
            self._settings_changed(session, info)

    def _settings_changed(self, session: Session, info: StatementInfo) -> None:
        is_certain = info.kind is StatementKind.SESSION or Effect.SETTING in info.effects.flags
        self.router.settings_changed(session, is_certain=is_certain)
        if info.word in ("RESET", "DISCARD"):
            session.keep_alive()
            session.note_state()
        if info.word == "DISCARD":
            self.router.discard_elsewhere(session, info.words)

    def _run_alone(self, call: Call) -> None:
        """Run a statement in the transaction of its own that alone() commits."""
        if not self._run_as_single_write(call):
            self._inside(call)
        if call.info.kind is StatementKind.WRITE:
            single_write.note_result(call.sql, has_changes=self.session.capture.has_changes)

    def _run_as_single_write(self, call: Call) -> bool:
        """Returns False if the statement has had no effect, and no transaction is open (rule: single writes)."""
        if not (call.can_share_message and self.router.can_resume):
            return False
        if not single_write.is_candidate(call.info, call.sql, call.parameters):
            return False
        schema = self.router.last.schema
        try:
            if not (single_write.runs_no_code(call.info, schema) and self.open_for_single_write()):
                return False
        except psycopg.OperationalError:  # the session was lost while it was idle
            self.router.release()
            return False
        has_run = single_write.run(
            self, call.cursor, call.send, call.sql, call.parameters, may_be_large=self._may_be_large(call)
        )
        # A large transaction is prepared only after its fragments, but an INSERT would use up a sequence's values.
        if has_run and (self.session.capture.is_small or call.info.word == "INSERT"):
            return True
        self.rollback()
        return False

    # Inside a transaction

    def _inside(self, call: Call) -> None:
        info = call.info
        self.raise_if_dead()
        self._open_or_confirm(info)
        self.has_write_statement |= info.kind in (StatementKind.WRITE, StatementKind.CODE)
        self.prevents_prepare |= getattr(call.cursor, "withhold", False)  # psycopg adds DECLARE … WITH HOLD later
        if self.session.status is TransactionStatus.INERROR:
            self._send_call(self.session, call)
        elif info.kind is StatementKind.SEVERAL:
            self._run_several(call)
        elif info.names_read_only and info.sets_context and self.may_write:
            self._make_read_only(call)
        elif info.kind is StatementKind.SESSION:
            self._change_session(call)
        elif self._note(info):
            self._run_code(call)
        elif info.kind is StatementKind.SCHEMA or (info.word == "TRUNCATE" and stored_code.hides_rows(self.session)):
            self._change_schema(call._replace(info=replace(info, kind=StatementKind.SCHEMA)))
        elif not (self._may_be_large(call) and self._run_limited(call)):
            self._send_call(self.session, call)
        has_first_lock = Effect.LOCK in self.session_effects and not self.session.has_lock  # perhaps from a function
        if has_first_lock or any("advisory" in name for name in info.calls):  # it guards things outside the database
            self.confirm_lock()

    def _open_or_confirm(self, info: StatementInfo) -> None:
        if self.state is not State.OPEN:
            self.ensure_open(writes=info.kind in (StatementKind.WRITE, StatementKind.SCHEMA))
        elif self.session.has_lock:  # a new primary may have granted it to another
            self.confirm_lock()
        else:
            self.router.confirm()

    def _change_session(self, call: Call) -> None:
        info = call.info
        if info.word in ("LISTEN", "UNLISTEN"):
            self.listens.append(("", self._merged(call.sql, call.parameters)))
            self._send_call(self.session, call._replace(sql=_NO_RESULT, parameters=None))
            return
        self._note(info)
        if info.word == "RESET" and "all" in info.words:
            with self.session.capture.preserved():
                self._send_call(self.session, call)
        elif info.word == "SET" and "constraints" in info.words and stored_code.may_be_deferred(self):
            with stored_code.unrepeatable(self):
                self._send_call(self.session, call)
        else:
            self._send_call(self.session, call)

    def _make_read_only(self, call: Call) -> None:
        """The commit must write its marker. Releasing a savepoint is the only way back to read-write mode."""
        self.execute_internally("SAVEPOINT raftlog_read_only")
        self.listens.append(("raftlog_read_only", ""))
        self.may_be_read_only = True
        if self._note(call.info):
            self._run_code(call)
        else:
            self._send_call(self.session, call)

    def _note(self, info: StatementInfo) -> bool:
        """Note what a statement may do. Returns whether it may run the project's functions or triggers."""
        self.may_pin |= info.may_pin
        self.prevents_prepare |= info.prevents_prepare
        self.has_advisory_lock |= any("advisory_xact" in name for name in info.calls)
        self.sets_context |= info.sets_context and not info.is_local
        self._note_effects(info.effects)
        if info.kind is StatementKind.SCHEMA or info.word == "TRUNCATE" or "setval" in info.calls:
            self.update_base()
        if info.kind is StatementKind.SESSION:  # a query of the catalog would fix the transaction's snapshot
            return False
        schema, writes = self.session.schema, info.kind is not StatementKind.READ or info.needs_primary
        if info.word in ("LOCK", "SHOW"):
            return False
        if info.kind is not StatementKind.SCHEMA:
            reached = info.words | info.names_in_code if writes else info.calls | (info.words & schema.views())
            self._note_effects(schema.session_effects(reached))
        self.may_write |= writes or schema.needs_primary(info.words, info.calls)
        if schema.needs_primary(info.words & schema.views(), frozenset()) and info.kind is not StatementKind.SCHEMA:
            return True  # the view may call any function
        if info.kind in (StatementKind.CODE, StatementKind.SCHEMA):
            return info.kind is StatementKind.CODE
        functions, tables = schema.code()
        return not info.calls.isdisjoint(functions) or (writes and not info.words.isdisjoint(tables))

    def _note_effects(self, effects: SessionEffects) -> None:
        if effects != NO_EFFECTS:
            self.session_effects = combine(self.session_effects, effects.flags)
            # After SET LOCAL, a custom setting is empty instead of unknown.
            self.sets_context |= self.router.note_effects(effects)

    def _run_several(self, call: Call) -> None:
        """Run a multi-statement string one statement at a time, leaving all results on the cursor as psycopg does."""
        cursor, results, queries, counts = call.cursor, list[Any](), [], []

        def send(sql: str, parameters: Any) -> None:
            call.send(sql, parameters)
            results.extend(cursor._results)
            queries.append(cursor._query)

        def run(part: str) -> None:
            self.execute(part, None, cursor, send, is_many=call.is_many, is_part=True)
            counts.append(cursor._rowcount)

        parts = describe(self._merged(call.sql, call.parameters)).parts
        if call.info.has_control:
            self._check_syntax(call)
            self._run_with_control(parts, run)
        else:
            for part in parts:
                run(part)
        cursor._results = results
        cursor._select_current_result(0)
        cursor._rowcount = counts[0]  # the result of a large statement does not have it
        cursor._query.query = b";".join(each.query for each in queries)  # what Django logs

    def _run_with_control(self, parts: tuple[str, ...], run: Callable[[str], None]) -> None:
        """As in PostgreSQL, statements outside an explicit transaction form an implicit one, which BEGIN can adopt."""
        is_implicit = False
        try:
            for part in parts:
                info = describe(part)
                if info.kind not in CONTROL:
                    if self.in_autocommit:
                        self.ensure_open()
                        is_implicit = True
                elif is_implicit and (info.chains or info.savepoint):
                    self.rollback()  # so that PostgreSQL reports that it needs an explicit transaction
                run(part)
                if info.kind in CONTROL:
                    is_implicit = False
            if is_implicit:
                self.commit()
        finally:
            if is_implicit:
                self.rollback()

    def _run_code(self, call: Call) -> None:
        """Capture the rows that the code writes. If it changes the schema, restart it as a schema statement."""
        if Effect.RUNS_ANY_SQL in self.session_effects and call.parameters:  # one of them may be that SQL
            self._note_effects(describe(self._merged(call.sql, call.parameters)).effects)
        self.may_write = self.ran_code = True
        self.update_base()
        if isinstance(call.cursor, psycopg.ServerCursor) or call.info.word == "DECLARE":  # it runs as rows are fetched
            self._send_call(self.session, call)
            return
        with suppress(stored_code.SchemaChanged):
            with stored_code.observed(self):
                self._send_call(self.session, call)
            return
        self._replicate_as_sql(call)

    def _commit_open(self) -> None:
        if stored_code.may_be_deferred(self):
            with stored_code.unrepeatable(self):
                self.session.run(RUN_DEFERRED)
        super()._commit_open()

    def _change_schema(self, call: Call) -> None:
        may_be_temporary = self.session.has_temporary or call.info.names_temporary
        if not (may_be_temporary and self._changes_temporary(call)):
            self._replicate_as_sql(call)

    def _replicate_as_sql(self, call: Call) -> None:
        """Run a statement that every other host will also run."""
        if call.info.runs_prepared:
            raise NotReplicable(_PREPARED_ELSEWHERE)
        session, capture = self.session, self.session.capture
        text = self._merged(call.sql, call.parameters)
        call = call._replace(sql=replayable(text) if call.info.word == "REFRESH" else text, parameters=None)
        capture.before_statement()
        self.altered = self.altered or Altering(session)
        own_settings = settings.read(session.cursor, self.router.setting_names)
        role_check = roles.RoleCheck(session.cursor, self.log, own_settings)
        with self.altered.statement(text), capture.paused():
            self._send_call(session, call._replace(sql=text))
        if refusal := role_check.refusal(text, call.info):
            stored_code.refuse_and_abort(session, refusal)
        self.execute_internally("SELECT raftlog.install()")
        self._check_new_objects()
        rewriting.rewrite_definitions(session.cursor)
        session.schema.forget()
        capture.note(Statement(rewriting.rewritten(call.sql) if call.info.is_rewritten else call.sql, [], own_settings))

    def _check_new_objects(self) -> None:
        """Abort the transaction if other hosts could not maintain an object that it has made."""
        for sql, refusal in _REFUSED_OBJECTS.items():
            for (name,) in settings.query(self.session.cursor, sql):
                stored_code.refuse_and_abort(self.session, f"{name} {refusal}")

    def _changes_temporary(self, call: Call) -> bool:
        """Try a statement, and keep its effects if it changes only temporary objects. Raises NotReplicable."""
        session = self.session
        before = CatalogState(*session.run(f"SAVEPOINT raftlog_temporary; {STATE}")[0][0])
        with stored_code.in_savepoint(self.session, "raftlog_temporary"):
            self._send_call(session, call._replace(sql=self._merged(call.sql, call.parameters), parameters=None))
        after = CatalogState(*session.run(STATE)[0][0])
        names = [*before.temporary_names, *after.temporary_names]
        uses_temporary = before.temporary != after.temporary or not call.info.words.isdisjoint(names)
        if uses_temporary and before.permanent == after.permanent and not after.changed_relations(before):
            session.run("RELEASE raftlog_temporary")
            self.may_pin = session.has_temporary = True
            return True
        session.run("ROLLBACK TO raftlog_temporary; RELEASE raftlog_temporary")
        if uses_temporary:
            session.has_temporary = True
            raise NotReplicable(stored_code.MIXED)
        return False

    def _savepoint(self, call: Call) -> None:
        """SAVEPOINT, RELEASE or ROLLBACK TO."""
        kind = call.info.kind
        if self.state is State.DEAD and kind is not StatementKind.SAVEPOINT:
            return  # the next statement raises the reason; Django's own error would hide one raised here
        self.raise_if_dead()
        if not self.in_autocommit:
            self.ensure_open()  # otherwise PostgreSQL reports that there is no transaction
        self._send_call(self.session, call)
        name = call.info.savepoint
        if kind is StatementKind.SAVEPOINT:
            self.listens.append((name, ""))
        elif marks := [at for at, (each, _) in enumerate(self.listens) if each == name]:
            since = self.listens[marks[-1] :]
            self.listens[marks[-1] :] = (
                since[:1] if kind is StatementKind.ROLLBACK_TO else [each for each in since if each[1]]
            )
        if kind is StatementKind.ROLLBACK_TO and self.altered is not None:
            self.session.schema.forget()

    def set_manual(self, manual: bool) -> None:
        if not manual and self.manual and self.state is not State.IDLE:
            self.commit()  # as psycopg2 did
        self.manual = manual

    @contextmanager
    def copying(self, query: Any, cursor: Any) -> Iterator[None]:
        """Wrap a COPY. In autocommit mode it is never repeated, because only the application has the data."""
        info = describe(self._text(query))
        if info.refusal:
            raise NotReplicable(info.refusal)
        if info.word != "COPY":  # psycopg would run it before it complains
            raise NotReplicable("cursor.copy() takes a single COPY statement; run anything else with cursor.execute()")
        is_alone = self.in_autocommit
        with self.request():
            if is_alone and info.kind is StatementKind.READ and self._outside(info):
                cursor.use_session(self.router.use(self.local))
                with read_only_block(self.local):
                    yield
                return
            self.raise_if_dead()
            self.ensure_open(writes=info.kind is StatementKind.WRITE)
            try:
                runs_code = self._note(info)
                self.ran_code |= runs_code
                cursor.use_session(self.session)
                with stored_code.unrepeatable(self) if runs_code else nullcontext():
                    yield
                if is_alone:
                    self.commit()
            finally:
                if is_alone:
                    self.rollback()

    # Large statements

    def _may_be_large(self, call: Call) -> bool:
        info, schema = call.info, self.session.schema
        # With server-side binding, the values have no text that means exactly the same.
        if not info.may_be_large or call.is_many or not isinstance(call.cursor, psycopg.ClientCursor):
            return False
        if info.inserts_into is not None:  # a restart must not use up the values of a sequence
            table = schema.find(info.inserts_into[0])
            return table is not None and table.autoincrement in ("", *info.inserts_into[1])
        query = analyse(call.sql, "%s")
        if query is not None and (table := schema.find(query.sources[0].table)) is not None:
            terms = query.sources[0].terms
            listed = {term.column.name for term in terms if isinstance(term, Equal) and isinstance(term.to, range)}
            return not listed.issuperset(table.columns[position] for position in table.key)
        return info.word != "INSERT"

    def _run_limited(self, call: Call) -> bool:
        """Run a statement and, if it changes many rows, restart it to replicate it as SQL. False: it has not run."""
        # Once raftlog has released a savepoint, rolling back an outer one wakes no session that waits for its rows.
        if any(name for name, _ in self.listens) and self._is_planned_small(call):
            return False
        try:
            self._send_limited(call)
            return True
        except psycopg.Error as error:
            if error.sqlstate != MANY_ROWS:
                raise
        self.execute_internally("; ".join(["ROLLBACK TO raftlog_large", *_END_LIMIT]))
        return not (self.altered and self.altered.has_computed) and self._replay_large(call)

    def _send_limited(self, call: Call) -> None:
        """Run a statement in a savepoint, which remains if the error is MANY_ROWS."""
        session = self.session
        limit = f"SAVEPOINT raftlog_large; SET LOCAL raftlog.rows_left = {large_statements.LARGE_ROWS}"
        if call.can_share_message and not call.info.is_rewritten:
            call.cursor.use_session(session)
            try:
                send_between(call.cursor, call.send, limit, call.sql, call.parameters, _END_LIMIT)
            except psycopg.Error as error:
                self._end_failed_message(call, error)
            return
        session.run(limit)
        try:
            with stored_code.in_savepoint(session, "raftlog_large"):
                self._send_call(session, call)
        finally:
            if session.status is TransactionStatus.INTRANS:
                session.run("; ".join(_END_LIMIT))

    def _end_failed_message(self, call: Call, error: psycopg.Error) -> None:
        """Fail as the statement would have failed on its own."""
        if error.diag.statement_position is not None:  # the error quotes the whole message
            with suppress(errors.InvalidSavepointSpecification):  # nothing runs after a syntax error
                self.session.run("ROLLBACK TO raftlog_large; RELEASE raftlog_large")
            self._send_call(self.session, call)
            return
        if error.sqlstate == NOT_CAPTURING:
            raise NotReplicable(str(error.diag.message_primary)) from None
        with suppress(errors.InvalidSavepointSpecification), stored_code.in_savepoint(self.session, "raftlog_large"):
            raise error
        raise error  # a cancellation has arrived outside the savepoint

    def _is_planned_small(self, call: Call) -> bool:
        """Without statistics, the planner expects a condition to select one row in 200."""
        (plan,) = self.session.run(f"EXPLAIN {self._merged(call.sql, call.parameters)}")
        estimates = [int(rows) for (line,) in plan for rows in re.findall(r" rows=(\d+) width", line)]
        return max(estimates, default=0) * 200 < large_statements.LARGE_ROWS

    def _replay_large(self, call: Call) -> bool:
        """Every host must see the same rows, so its tables are locked. If they are busy, its rows are sent instead."""
        session = self.session

        def examine() -> Replay | None:
            own_settings = settings.read(session.cursor, self.router.setting_names)
            return as_replay(session.cursor, session.schema, self._merged(call.sql, call.parameters), own_settings)

        ((isolation, lock_timeout),) = self.execute_internally(
            "SELECT current_setting('transaction_isolation'), current_setting('lock_timeout')"
        )
        if not isolation.startswith("read ") or (step := examine()) is None:
            return False
        if not roles.can_replay(session.cursor, self.log, step.settings["role"], session.schema.sql_name(step.table)):
            return False
        tables = [session.schema.sql_name(name) for name in step.reads]
        ((timeout,),) = settings.query(session.cursor, _LOCK_TIMEOUT, tables)
        try:
            session.run(
                f"SAVEPOINT raftlog_large; SET LOCAL lock_timeout = {timeout}; "
                f"LOCK ONLY {', ONLY '.join(tables)} IN SHARE ROW EXCLUSIVE MODE"
            )
        except (errors.LockNotAvailable, errors.DeadlockDetected, errors.InsufficientPrivilege):
            session.run("ROLLBACK TO raftlog_large; RELEASE raftlog_large")
            return False
        session.run(f"RELEASE raftlog_large; SET LOCAL lock_timeout = '{lock_timeout}'")
        with session.capture.paused():
            count, checksum = run_proved(session.cursor, session.schema.table(step.table), step)
        session.capture.note(structs.replace(step, count=count, checksum=checksum))
        call.send(_NO_RESULT, None)
        call.cursor._rowcount, call.cursor._query.query = count, step.sql.encode()
        return True

    # CONCURRENTLY (rule: concurrent indexes)

    def _run_concurrently(self, call: Call) -> None:
        sql = self._merged(call.sql, call.parameters)
        index = ConcurrentIndex(sql)
        if call.info.word == "REFRESH":  # PostgreSQL runs it in a transaction
            self._run_as_schema(call, sql)
        elif self.log.is_inline or self._names_temporary(call.info):  # a test database has no node
            self._run_as_schema(call, replayable(sql))
        elif not (self._drop_index if call.info.word == "DROP" else self._build_index)(call, index):
            self._run_as_schema(call, replayable(sql))
            if index.obstacle:
                index.warn("", index.obstacle)

    def _names_temporary(self, info: StatementInfo) -> bool:
        session = self.router.last
        if not session.has_temporary:
            return False
        return not info.words.isdisjoint(CatalogState(*session.run(STATE)[0][0]).temporary_names)

    def _run_as_schema(self, call: Call, sql: str) -> None:
        info = replace(describe(sql), kind=StatementKind.SCHEMA)
        self.alone(partial(self._inside, call._replace(sql=sql, parameters=None, info=info)))

    def _build_index(self, call: Call, index: ConcurrentIndex) -> bool:
        """Have the nodes build an index, and commit the entry that adopts it. Returns False if this node could not."""
        after, cursor = self.log.read_index(), self.router.use(self.local).cursor
        # The nodes' sessions may write, so a read-only one runs the statement itself and gets PostgreSQL's error.
        is_read_only = self.local.run("SHOW transaction_read_only") == [[("on",)]]
        if is_read_only or index.obstacle or index.exists(cursor):
            return False
        missing = index.build(settings.read(cursor, self.router.setting_names), after)
        if index.obstacle:
            return False
        for node_id, reason in missing.items():
            index.warn(f" on host {node_id}", f"it could not build the index ahead of the log ({reason})")
        self._run_as_schema(call, index.adoption(self.connection))
        return True

    def _drop_index(self, call: Call, index: ConcurrentIndex) -> bool:
        self.log.read_index()
        if not (renaming := index.renaming(self.router.use(self.local).cursor)):
            return False
        self._run_as_schema(call, renaming)
        self.router.last.run(index.removal)
        return True
