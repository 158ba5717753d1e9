"""Begins, runs and prepares an INSERT, UPDATE or DELETE in autocommit mode with one message (rule: single writes).

The message assumes what the session's last transaction has found: the epoch, the schema, and that it can be prepared.
Its first query checks that. If anything is different, it is rolled back, and the statement takes the usual path.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql.capture.changes import START
from raftlog.backends.postgresql.capture.triggers import MANY_ROWS
from raftlog.backends.postgresql.combined import send_between
from raftlog.backends.postgresql.schema.table_schema import Schema
from raftlog.backends.postgresql.sql.session_effects import NO_EFFECTS
from raftlog.backends.postgresql.sql.statements import StatementInfo
from raftlog.backends.postgresql.transaction import Transaction
from raftlog.sql import large_statements
from raftlog.sql.statements import StatementKind

# A large transaction must not be prepared before its fragments are in the log, and a restart would use up the values of
# a sequence. This is the limit for a statement's text together with its parameters, in characters.
MAX_LENGTH: Final = 32 << 10
MAX_UNMATCHED: Final = 1_000
_SEQUENCE_FUNCTIONS: Final = frozenset({"nextval", "setval"})

# The statements that changed no row when they last ran. Preparing them would cost two flushes of the server's log,
# where the stock backend has none. It is only a hint, so threads share it without a lock.
_unmatched: set[str] = set()


def is_candidate(info: StatementInfo, sql: str, parameters: Any) -> bool:
    """Return whether the statement's own text allows it."""
    if info.kind is not StatementKind.WRITE or info.word not in ("INSERT", "UPDATE", "DELETE") or sql in _unmatched:
        return False
    if info.may_pin or info.prevents_prepare or info.sets_context or info.is_rewritten or info.effects != NO_EFFECTS:
        return False
    if "with" in info.words or (info.word == "INSERT" and "select" in info.words):
        return False
    if any(name in _SEQUENCE_FUNCTIONS or "advisory" in name for name in info.calls):
        return False
    values = parameters.values() if isinstance(parameters, Mapping) else parameters or ()
    return len(sql) + sum(len(value) for value in values if isinstance(value, str | bytes | list)) <= MAX_LENGTH


def runs_no_code(info: StatementInfo, schema: Schema) -> bool:
    functions, tables = schema.code()
    if not (info.calls.isdisjoint(functions) and info.words.isdisjoint(tables)):
        return False
    return info.words.isdisjoint(schema.views()) and schema.session_effects(info.words) == NO_EFFECTS


def note_result(sql: str, *, has_changes: bool) -> None:
    if has_changes:
        _unmatched.discard(sql)
        return
    if len(_unmatched) >= MAX_UNMATCHED:
        _unmatched.clear()
    _unmatched.add(sql)


def run(
    transaction: Transaction,
    cursor: Any,
    send: Callable[[str, Any], object],
    sql: str,
    parameters: Any,
    *,
    may_be_large: bool,
) -> bool:
    """Run a statement after Transaction.open_for_single_write(). Returns False if it must be run the usual way."""
    session = transaction.session
    limit = f"SET LOCAL raftlog.rows_left = {large_statements.LARGE_ROWS}; " if may_be_large else ""
    admit = f"SELECT raftlog.admit({session.epoch}, {session.schema.version})"
    begin = f"{session.discarding_sequences(session.epoch)}BEGIN; {START}; {limit}{admit}"
    cursor.use_session(session)
    try:
        transaction.prepare_with(lambda ending: send_between(cursor, send, begin, sql, parameters, ending))
    except psycopg.Error as error:
        if not _is_due_to_the_message(error):
            raise
        return False
    return True


def _is_due_to_the_message(error: psycopg.Error) -> bool:
    diagnostics = error.diag
    if error.sqlstate == MANY_ROWS or diagnostics.statement_position is not None:
        return True
    return "raftlog.admit(" in (diagnostics.context or "") and diagnostics.severity_nonlocalized == "ERROR"
