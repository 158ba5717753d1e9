"""Runs the statements inside a transaction that change the database session or access mode, or that run stored code."""

import psycopg

from raftlog.backends.postgresql.execution import schema_changes
from raftlog.backends.postgresql.execution.call import NO_RESULT, Call
from raftlog.backends.postgresql.sql.session_effects import Effect
from raftlog.backends.postgresql.sql.statements import describe
from raftlog.backends.postgresql.transaction import stored_code
from raftlog.backends.postgresql.transaction.current import CurrentTransaction
from raftlog.backends.postgresql.transaction.lifecycle import Transaction


def change_session(current: CurrentTransaction, call: Call) -> None:
    """Run SET, RESET, DISCARD, LISTEN or UNLISTEN."""
    session = current.session
    info = call.info
    if info.word in ("LISTEN", "UNLISTEN"):  # they run on this host's server when the transaction commits
        current.pending.add_listen(call.merged_sql())
        call.with_sql(NO_RESULT).run_in(session)
        return

    current.note_statement(info)
    if info.word == "RESET" and "all" in info.words:
        with session.capture.preserved():
            call.run_in(session)
    elif info.word == "SET" and "constraints" in info.words and stored_code.may_have_deferred_triggers(current):
        with stored_code.forbid_schema_changes(current):
            call.run_in(session)
    elif info.word == "DISCARD":  # it may drop temporary objects
        with current.catalog_guard.allowing_changes():
            call.run_in(session)
    else:
        call.run_in(session)


def change_access_mode(transaction: Transaction, call: Call) -> None:
    """Run a statement that may make the transaction read-only after it has written.

    The commit still has to write its marker. Releasing a savepoint is the only way back to read-write mode, so the
    statement runs in one that stays open until then.
    """
    current = transaction.current
    transaction.execute_internally("SAVEPOINT raftlog_read_only")
    current.note_read_only_savepoint("raftlog_read_only")
    runs_code = current.note_statement(call.info)
    if runs_code:
        run_code(transaction, call)
    else:
        call.run_in(current.session)


def run_code(transaction: Transaction, call: Call) -> None:
    """Capture the rows that functions and triggers write. If they change the schema, restart as a schema statement."""
    current = transaction.current
    # A parameter may be the SQL that the statement runs.
    if Effect.RUNS_ANY_SQL in current.effects.in_session and call.parameters:
        current.note_session_effects(describe(call.merged_sql()).effects)
    current.effects.may_write = True
    current.effects.ran_code = True
    current.update_base()

    # A cursor's query runs only as its rows are fetched, so there is nothing to observe yet.
    if isinstance(call.cursor, psycopg.ServerCursor) or call.info.word == "DECLARE":
        call.run_in(current.session)
        return
    try:
        with stored_code.observe(current):
            call.run_in(current.session)
        return
    except stored_code.SchemaChanged as changed:
        first_run = changed.first_run
    with current.catalog_guard.allowing_changes():
        schema_changes.replicate_as_sql(transaction, call, first_run)
