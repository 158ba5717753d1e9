"""Runs a statement that may change many rows, and replicates a large one as SQL instead (rule: large statements).

The statement first runs in a savepoint, with a limit on its rows. If the capture triggers report that the statement
exceeds the limit, the statement is rolled back and restarted without capture. If other hosts might get other rows from
the SQL, the statement is restarted with capture and without the limit.
"""

import re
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
from raftlog.backends.postgresql.execution.call import NO_RESULT, Call, raise_if_not_captured
from raftlog.backends.postgresql.sessions.aborting import abort_on_error
from raftlog.backends.postgresql.sessions.session import Session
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

    # A rollback does not give back the values that the first run has taken from a sequence.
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
    current = transaction.current
    session = current.session
    # Once raftlog has released a savepoint of its own, a rollback to an outer one no longer wakes the sessions that
    # wait for the statement's rows. Inside the application's savepoints, a statement therefore runs without
    # raftlog's savepoint if the planner expects the statement to be small.
    if current.pending.savepoints and _is_planned_small(session, call):
        call.run_in(session)
        return

    try:
        _run_with_limit(session, call)
        return
    except psycopg.Error as error:
        if error.sqlstate != MANY_ROWS:
            raise
    transaction.execute_internally("; ".join(["ROLLBACK TO raftlog_large", *_END_LIMIT]))

    if not _replicate_as_sql(transaction, call):
        call.run_in(session)


def _is_planned_small(session: Session, call: Call) -> bool:
    (plan,) = session.run(f"EXPLAIN {call.merged_sql()}")
    estimates = [int(rows) for (line,) in plan for rows in re.findall(r" rows=(\d+) width", line)]
    return max(estimates, default=0) * _DEFAULT_SELECTIVITY < large_statements.LARGE_ROWS


def _run_with_limit(session: Session, call: Call) -> None:
    """Run a statement in a savepoint, which remains if the error is MANY_ROWS."""
    begin_limit = f"SAVEPOINT raftlog_large; {row_limit(large_statements.LARGE_ROWS)}"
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
    """A message with the statement has failed. Leave the error and the state that the statement itself would have."""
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
    """Run the statement without capture, and record its SQL. Returns False, having done nothing, if this is unsafe."""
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

    Returns False if they are busy. `lock_timeout` is the application's value, which is restored.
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
