"""Begins, runs and prepares an INSERT, UPDATE or DELETE in autocommit mode with one message (rule: single writes).

The message assumes that what the session's last transaction has found still holds: the epoch, the schema's version, and
that transactions can be prepared. The message's first query checks these assumptions. If anything is different, the
transaction is rolled back, and the statement takes the usual path.
"""

from collections.abc import Mapping
from functools import partial
from typing import Final

import psycopg

from raftlog.backends.postgresql.capture.changes import START
from raftlog.backends.postgresql.capture.triggers import MANY_ROWS
from raftlog.backends.postgresql.catalog.table_schema import Schema
from raftlog.backends.postgresql.execution import large_statements
from raftlog.backends.postgresql.execution.call import Call, raise_if_not_captured
from raftlog.backends.postgresql.sql.session_effects import NO_EFFECTS
from raftlog.backends.postgresql.sql.statements import StatementInfo
from raftlog.backends.postgresql.transaction import catalog_guard
from raftlog.backends.postgresql.transaction.commit import is_due_to_foreign_table
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.sql.statements import StatementKind

# The limit for a statement's text together with its parameters, in characters. A longer one may make the transaction
# too large to be prepared at once, which try_to_run() cannot undo for an INSERT.
MAX_LENGTH: Final = 32 << 10
# An UPDATE or DELETE is stopped after this many rows. More may be too large to be prepared at once, and finding that
# out at the statement's end would have them all captured twice.
MAX_ROWS: Final = 250
MAX_UNMATCHED: Final = 1_000  # _unmatched is emptied at this size
_SEQUENCE_FUNCTIONS: Final = frozenset({"nextval", "setval"})

# The statements that changed no row when they last ran. Preparing them would cost two flushes of the server's log,
# where the stock backend has none. The set is only a hint, so threads share the set without a lock.
_unmatched: set[str] = set()


def try_to_run(transaction: Transaction, call: Call) -> bool:
    """Run the statement in a new transaction, and prepare that transaction. The caller commits.

    Return False if the statement must take the usual path. The statement has then had no effect, and no transaction is
    open.
    """
    router = transaction.router
    if not (call.can_share_message and router.can_reuse_session and _is_candidate(call)):
        return False
    try:
        schema = router.last.schema
        if not _runs_no_code(call.info, schema) or _restart_may_skip_values(call.info, schema):
            return False
        if not transaction.open_for_single_write():
            return False
    except psycopg.OperationalError:  # the database session was lost while idle
        router.release()
        return False

    has_run = _send(transaction, call)
    # A large transaction should be prepared only after its fragments are in the log, so the statement starts again. An
    # INSERT does not, because that would use up the values of a sequence.
    if has_run and (transaction.session.capture.is_small or call.info.word == "INSERT"):
        return True
    transaction.rollback()
    return False


def note_result(sql: str, *, has_changes: bool) -> None:
    """Remember whether a write in autocommit mode has changed any row, whichever path the write took."""
    if has_changes:
        _unmatched.discard(sql)
        return
    if len(_unmatched) >= MAX_UNMATCHED:
        _unmatched.clear()
    _unmatched.add(sql)


def _is_candidate(call: Call) -> bool:
    """Return whether the statement's own text allows it to be sent as a single write."""
    info = call.info
    if info.kind is not StatementKind.WRITE or info.word not in ("INSERT", "UPDATE", "DELETE"):
        return False
    if call.sql in _unmatched or large_statements.had_many_rows(call.sql):
        return False
    if (
        info.may_pin
        or info.prevents_prepare
        or info.may_change_settings
        or info.is_rewritten
        or info.effects != NO_EFFECTS
    ):
        return False
    if "with" in info.words or (info.word == "INSERT" and "select" in info.words):
        return False
    if any(name in _SEQUENCE_FUNCTIONS or "advisory" in name for name in info.calls):
        return False
    values = call.parameters.values() if isinstance(call.parameters, Mapping) else call.parameters or ()
    length_of_values = sum(len(value) for value in values if isinstance(value, str | bytes | list))
    return len(call.sql) + length_of_values <= MAX_LENGTH


def _runs_no_code(info: StatementInfo, schema: Schema) -> bool:
    functions, tables, _ = schema.code_names()
    if not (info.calls.isdisjoint(functions) and info.words.isdisjoint(tables)):
        return False
    return info.words.isdisjoint(schema.views()) and schema.session_effects(info.words) == NO_EFFECTS


def _restart_may_skip_values(info: StatementInfo, schema: Schema) -> bool:
    """Return whether the statement might be restarted after it has taken values from a sequence."""
    return info.word != "INSERT" and ("default" in info.words or schema.may_use_sequence(info.words, info.calls))


def _may_exceed_row_limit(schema: Schema, call: Call) -> bool:
    if call.info.word == "INSERT":  # it is never restarted
        return False
    may_list_many_keys = len(call.parameters or ()) > MAX_ROWS
    return may_list_many_keys or large_statements.may_be_large(schema, call)


def _send(transaction: Transaction, call: Call) -> bool:
    """Send the message.

    Return False if it has failed, and the statement should run again on the usual path.
    """
    session = transaction.session
    beginning = [f"{session.discard_sequences_sql(session.epoch)}BEGIN", START]
    if _may_exceed_row_limit(session.schema, call):
        beginning.append(large_statements.row_limit(MAX_ROWS))
    beginning.append(f"SELECT raftlog.admit({session.epoch}, {session.schema.version})")
    checks = []
    if session.schema.code_names().has_functions:  # nothing else could change the schema
        beginning.append(catalog_guard.REMEMBER_COUNT)
        checks.append(catalog_guard.CHECK_REMEMBERED)

    call.cursor.use_session(session)
    try:
        final = transaction.prepare_with(partial(call.run_between, "; ".join(beginning)), checks)
    except psycopg.Error as error:
        raise_if_not_captured(error)
        catalog_guard.raise_if_refused(error)
        if not _is_due_to_the_message(error):
            raise
        if error.sqlstate == MANY_ROWS and large_statements.may_be_large(session.schema, call):
            large_statements.note_rows(call.sql, MAX_ROWS)
        return False
    if checks or final.schema_version == session.schema.version:
        return True
    # The statement may have waited for a migration that has added the first function.
    session.use_schema_version(final.schema_version)
    return not session.schema.code_names().has_functions


def _is_due_to_the_message(error: psycopg.Error) -> bool:
    """Return whether the statement should run again on the usual path, instead of failing with this error.

    This is so if the statement has exceeded the row limit, if the error has a position and so quotes the whole message,
    or if raftlog.admit() has found that the message's assumptions no longer hold. A write to a foreign table cannot
    be prepared, and need not be if it changes nothing else.
    """
    diagnostics = error.diag
    if error.sqlstate == MANY_ROWS or diagnostics.statement_position is not None or is_due_to_foreign_table(error):
        return True
    return "raftlog.admit(" in (diagnostics.context or "") and diagnostics.severity_nonlocalized == "ERROR"
