"""BEGIN, COMMIT, ROLLBACK and savepoints, when the application sends them as SQL (rule: transaction statements).

raftlog carries out the first three itself, because a transaction begins on the primary and commits through the log.
"""

from contextlib import suppress
from typing import Final, NoReturn

from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.execution.call import Call
from raftlog.backends.postgresql.sessions.aborting import ABORT
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.backends.transaction import State
from raftlog.client.in_command import refuse_end_of_transaction
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.statements import StatementKind

_SHOW_MODES: Final = "SHOW transaction_isolation; SHOW transaction_read_only; SHOW transaction_deferrable"


def begin(transaction: Transaction, call: Call, modes: str) -> None:
    """Begin on the server at once, because now() must return the time of this statement."""
    transaction.ensure_open(modes=modes)
    _leave_empty_result(transaction, call)


def end(transaction: Transaction, call: Call, *, chains: bool) -> None:
    """Run COMMIT or ROLLBACK, with or without AND CHAIN."""
    if chains and transaction.in_autocommit:
        call.run_in(transaction.session)  # PostgreSQL reports that there is no transaction
    refuse_end_of_transaction()

    commits = call.info.kind is StatementKind.COMMIT and transaction.session.status is not TransactionStatus.INERROR
    modes = _modes_to_inherit(transaction, commits=commits) if chains else ""
    if commits:
        transaction.commit()
    else:
        transaction.rollback()
    if chains:
        # The modes of a chained transaction outlast its failure, unlike those of a BEGIN, so this one is chained too.
        transaction.ensure_open(modes=f"{modes}; COMMIT AND CHAIN")
    _leave_empty_result(transaction, call)


def _modes_to_inherit(transaction: Transaction, *, commits: bool) -> str:
    transaction.raise_if_dead()
    transaction.ensure_open()
    session = transaction.session
    if not commits:
        session.run("ROLLBACK AND CHAIN")  # a failed transaction would not answer
    isolation, read_only, deferrable = (rows[0][0] for rows in session.run(_SHOW_MODES))
    access_mode = "READ ONLY" if read_only == "on" else "READ WRITE"
    deferrable_mode = "DEFERRABLE" if deferrable == "on" else "NOT DEFERRABLE"
    return f"ISOLATION LEVEL {isolation}, {access_mode}, {deferrable_mode}"


def _leave_empty_result(transaction: Transaction, call: Call) -> None:
    """Leave the application's cursor as if it had run a statement that raftlog has carried out itself."""
    call.cursor.use_session(transaction.session)
    call.send("", None)
    psycopg_internals.set_logged_query(call.cursor, call.sql.encode())


def run_savepoint_statement(transaction: Transaction, call: Call, savepoint: str) -> None:
    """Run SAVEPOINT, RELEASE or ROLLBACK TO."""
    kind = call.info.kind
    if transaction.state is State.DEAD and kind is not StatementKind.SAVEPOINT:
        return  # Django's own error would hide one raised here, so the next statement raises the reason
    transaction.raise_if_dead()
    if not transaction.in_autocommit:  # in autocommit mode, PostgreSQL reports that there is no transaction
        transaction.ensure_open()

    current = transaction.current
    call.run_in(current.session)
    current.catalog_guard.resume()  # after a schema statement or stored code has failed
    if kind is StatementKind.SAVEPOINT:
        current.pending.add_savepoint(savepoint)
    elif kind is StatementKind.RELEASE:
        current.pending.release(savepoint)
    else:
        current.pending.roll_back_to(savepoint)
        if current.altering is not None:
            current.session.schema.forget()


def reject(transaction: Transaction, call: Call) -> NoReturn:
    """Fail a transaction statement that raftlog does not understand, if possible with PostgreSQL's own error."""
    transaction.raise_if_dead()
    check_syntax(transaction, call)
    raise NotReplicable(f"raftlog does not understand {call.sql!r}; use atomic()")


def check_syntax(transaction: Transaction, call: Call) -> None:
    """Have PostgreSQL parse the SQL without running it.

    PostgreSQL parses all statements of a message before running the first, which here is one that always fails.
    """
    if not transaction.in_autocommit:
        transaction.ensure_open()
    session = transaction.session
    sql = call.merged_sql()
    is_open = session.status is TransactionStatus.INTRANS
    if is_open:
        session.run("SAVEPOINT raftlog_syntax")
    with suppress(errors.RaiseException, errors.InFailedSqlTransaction):
        session.run(f"{ABORT};\n{sql}")
    if is_open:
        session.run("ROLLBACK TO raftlog_syntax; RELEASE raftlog_syntax")
