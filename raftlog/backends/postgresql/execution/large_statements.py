"""Runs a statement that may change many rows, and replicates a large one as SQL instead (rule: large statements).

The statement first runs in a savepoint, with a low limit on its rows, so that a small one needs no further message. If
the capture triggers report that it exceeds that limit, it is rolled back, and its rows are counted. A large statement
is then restarted without capture. If other hosts might get other rows from the SQL, it is restarted with capture.
"""

from contextlib import suppress
from typing import Final

import psycopg
from msgspec import structs
from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.apply.transactions.write_set import Replay
from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.capture.proof import run_with_checksum
from raftlog.backends.postgresql.capture.replayable import as_replay
from raftlog.backends.postgresql.capture.triggers import MANY_ROWS
from raftlog.backends.postgresql.catalog.settings import query
from raftlog.backends.postgresql.catalog.table_schema import Schema
from raftlog.backends.postgresql.execution import row_count
from raftlog.backends.postgresql.execution.call import NO_RESULT, Call, raise_if_not_captured
from raftlog.backends.postgresql.sessions.aborting import abort_on_error
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.session_effects import NO_EFFECTS
from raftlog.backends.postgresql.sql.statements import WriteInfo
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.sql import large_statements
from raftlog.sql.conditions import Equal, analyse
from raftlog.sql.files import load_sql
from raftlog.sql.long_lists import shorten_lists

_SQL: Final = load_sql(__name__)
_END_LIMIT: Final = ("RELEASE raftlog_large", "SET LOCAL raftlog.rows_left = ''")
_UNDO: Final = "ROLLBACK TO raftlog_large; RELEASE raftlog_large"
# Without statistics, the planner expects a condition to select one row in this many.
_DEFAULT_SELECTIVITY: Final = 200
FIRST_ROWS: Final = 100  # after which a statement is stopped, so that its rows can be counted
MAX_REMEMBERED: Final = 1_000  # _with_many_rows is emptied at this size

# The statements that changed more than FIRST_ROWS rows when they last ran, and are therefore stopped at their first
# row. The set is only a hint, so threads share it without a lock.
_with_many_rows: set[str] = set()


def had_many_rows(sql: str) -> bool:
    return sql in _with_many_rows


def note_rows(sql: str, rows: int) -> None:
    """Remember whether a statement that may be large has changed more than FIRST_ROWS rows."""
    if rows <= FIRST_ROWS:
        _with_many_rows.discard(sql)
        return
    if len(_with_many_rows) >= MAX_REMEMBERED:
        _with_many_rows.clear()
    _with_many_rows.add(sql)


def row_limit(rows: int) -> str:
    """Return the SQL after which the triggers fail a statement with MANY_ROWS if it changes more rows, or is large."""
    return f"SET LOCAL raftlog.rows_left = {min(rows, large_statements.LARGE_ROWS)}"


def may_be_large(schema: Schema, call: Call) -> bool:
    """Return whether a statement may change many rows, and could be restarted if it does."""
    info = call.info
    if not isinstance(info, WriteInfo) or not info.may_be_large:
        return False
    # With server-side binding, the values have no text that means exactly the same.
    if call.is_many or not isinstance(call.cursor, psycopg.ClientCursor):
        return False

    # A rollback does not give back the values that the first run has taken from a sequence or from random().
    return _may_change_many_rows(schema, call, info) and not _may_use_sequence(schema, info)


def _may_use_sequence(schema: Schema, info: WriteInfo) -> bool:
    if schema.may_use_sequence(info.words, info.calls):
        return True
    if info.inserts_into is not None:
        target, given_columns = info.inserts_into
        return not given_columns.issuperset(schema.sequence_columns([target]))
    return "default" in info.words and not info.words.isdisjoint(schema.sequence_columns(info.words))


def _may_change_many_rows(schema: Schema, call: Call, info: WriteInfo) -> bool:
    if info.inserts_into is not None:
        return schema.find(info.inserts_into[0]) is not None

    analysis = analyse(shorten_lists(call.sql, "%s").sql, "%s")
    table = None if analysis is None else schema.find(analysis.sources[0].table)
    if analysis is None or table is None:
        return info.word != "INSERT"
    # A statement that lists the primary keys of its rows changes no more rows than it has parameters.
    terms = analysis.sources[0].terms
    listed_columns = {term.column.name for term in terms if isinstance(term, Equal) and isinstance(term.to, range)}
    return not listed_columns.issuperset(table.columns[position] for position in table.key)


def run(transaction: Transaction, call: Call) -> None:
    """Run a statement for which may_be_large() holds."""
    if not _run_unless_large(transaction, call) and not _replicate_as_sql(transaction, call):
        call.run_in(transaction.session)
    note_rows(call.sql, call.cursor.rowcount)


def _run_unless_large(transaction: Transaction, call: Call) -> bool:
    """Run the statement with capture. Return False, having changed nothing, if it is large."""
    current = transaction.current
    session = current.session
    # Once raftlog has released a savepoint of its own, a rollback to an outer one no longer wakes the sessions that
    # wait for the statement's rows. Inside the application's savepoints, a statement therefore runs without
    # raftlog's savepoint if the planner expects the statement to be small.
    if current.pending.savepoints and _run_if_planned_small(session, call):
        return True

    # A rollback does not undo an effect on the session, such as an advisory lock, so that is repeated only if need be.
    if call.info.effects == NO_EFFECTS:
        # Even a remembered statement starts as it was written, because an error must not name or quote raftlog's SQL.
        if _run_within(transaction, call, 0 if had_many_rows(call.sql) else FIRST_ROWS):
            return True
        if row_count.is_large(session, call.merged_sql()):
            return False
    return _run_within(transaction, call, large_statements.LARGE_ROWS)


def _run_if_planned_small(session: Session, call: Call) -> bool:
    """Run the statement with capture and without a limit. Return False instead if the planner expects many rows."""
    try:
        [plan] = session.run(f"SAVEPOINT raftlog_large; EXPLAIN {call.merged_sql()}\n; RELEASE raftlog_large")
    except psycopg.Error as error:
        _fail_as_single_statement(session, call, error)
        return True

    _cost, rows = row_count.planned(plan)
    if rows * _DEFAULT_SELECTIVITY >= large_statements.LARGE_ROWS:
        return False
    call.run_in(session)
    return True


def _run_within(transaction: Transaction, call: Call, limit: int) -> bool:
    """Run the statement with capture. If it changes more rows than `limit`, undo it and return False."""
    try:
        _run_with_limit(transaction.session, call, limit)
    except psycopg.Error as error:
        if error.sqlstate != MANY_ROWS:
            raise
        transaction.execute_internally("; ".join(["ROLLBACK TO raftlog_large", *_END_LIMIT]))
        return False
    return True


def _run_with_limit(session: Session, call: Call, limit: int) -> None:
    """Run a statement in a savepoint, which remains if the error is MANY_ROWS."""
    begin_limit = f"SAVEPOINT raftlog_large; {row_limit(limit)}"
    if call.can_share_message and not call.info.is_rewritten:
        call.cursor.use_session(session)
        try:
            call.run_between(begin_limit, _END_LIMIT)
        except psycopg.Error as error:
            _fail_as_single_statement(session, call, error)
        return

    session.run(begin_limit)
    try:
        with abort_on_error(session, "raftlog_large"):
            call.run_in(session)
    finally:
        if session.status is TransactionStatus.INTRANS:
            session.run("; ".join(_END_LIMIT))


def _fail_as_single_statement(session: Session, call: Call, error: psycopg.Error) -> None:
    """Fail as the statement would have on its own, after a message that combined it with raftlog's SQL has failed.

    The application gets the same error, and the transaction is left in the same state.
    """
    if error.diag.statement_position is not None:  # the error quotes the whole message
        with suppress(errors.InvalidSavepointSpecification):  # after a syntax error, not even SAVEPOINT has run
            session.run(_UNDO)
        call.run_in(session)
        return
    raise_if_not_captured(error)
    with suppress(errors.InvalidSavepointSpecification), abort_on_error(session, "raftlog_large"):
        raise error
    raise error  # a cancellation has arrived outside the savepoint


def _replicate_as_sql(transaction: Transaction, call: Call) -> bool:
    """Run the statement without capture, and record its SQL. Return False, having done nothing, if this is unsafe."""
    session = transaction.session
    isolation, lock_timeout = session.fetch_row(
        "SELECT current_setting('transaction_isolation'), current_setting('lock_timeout')"
    )
    if not isolation.startswith("read "):  # the transaction's snapshot may lack rows that the other hosts will see
        return False
    settings = transaction.current.read_settings()
    step = as_replay(session.cursor, session.schema, call.merged_sql(), settings)
    if step is None or not _may_all_hosts_run(transaction, step) or not _lock_tables(session, step, lock_timeout):
        return False

    with session.capture.paused():
        count, checksum = run_with_checksum(session.cursor, session.schema.table(step.table), step)
    session.capture.note(structs.replace(step, count=count, checksum=checksum))

    call.send(NO_RESULT, None)
    psycopg_internals.set_rowcount(call.cursor, count)
    psycopg_internals.set_logged_query(call.cursor, step.sql.encode())
    return True


def _may_all_hosts_run(transaction: Transaction, step: Replay) -> bool:
    """Return whether every host can run the statement under the same role, and read the rows for the checksum."""
    session = transaction.session
    table = session.schema.sql_name(step.table)
    if not query(session.cursor, "SELECT WHERE has_table_privilege(%s, 'SELECT')", table):
        return False
    return transaction.replication.can_act_as(session.cursor, transaction.log, step.settings["role"])


def _lock_tables(session: Session, step: Replay, lock_timeout: str) -> bool:
    """Keep others from changing the tables that a statement reads, so that every host sees the same rows.

    Return False if they are busy. `lock_timeout` is the application's value, which is restored.
    """
    tables = [session.schema.sql_name(name) for name in step.reads]
    ((own_timeout,),) = query(session.cursor, _SQL["lock_timeout"], tables)
    listed = ", ".join(f"ONLY {table}" for table in tables)
    try:
        session.run(
            f"SAVEPOINT raftlog_large; SET LOCAL lock_timeout = {own_timeout}; "
            f"LOCK {listed} IN SHARE ROW EXCLUSIVE MODE"
        )
    except errors.LockNotAvailable, errors.DeadlockDetected, errors.InsufficientPrivilege:
        session.run(_UNDO)
        return False
    session.run(f"RELEASE raftlog_large; SET LOCAL lock_timeout = '{lock_timeout}'")
    return True
