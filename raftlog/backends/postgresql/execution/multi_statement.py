"""Runs a string of several statements one at a time, because each may need another route.

All results are left on the cursor, as psycopg does. Rule: transaction statements.
"""

from collections.abc import Callable
from typing import Any, Protocol

from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.execution import transaction_statements
from raftlog.backends.postgresql.execution.call import Call, Send
from raftlog.backends.postgresql.sql.statements import (
    CONTROL,
    EndInfo,
    SavepointInfo,
    SeveralInfo,
    StatementInfo,
    describe,
)
from raftlog.backends.postgresql.transaction.lifecycle import Transaction


class Execute(Protocol):
    """The signature of StatementInterceptor.execute(), which routes and runs one statement."""

    def __call__(
        self, query: str, parameters: Any, cursor: Any, send: Send, *, is_many: bool, is_part: bool
    ) -> None: ...


def run(transaction: Transaction, call: Call, execute: Execute) -> None:
    """Pass each statement of the call to `execute`, and leave all their results on the call's cursor."""
    collector = psycopg_internals.ResultCollector(call.cursor)
    row_counts = []

    def send(sql: str, parameters: Any) -> None:
        call.send(sql, parameters)
        collector.add()

    def run_part(part: str) -> None:
        execute(part, None, call.cursor, send, is_many=call.is_many, is_part=True)
        row_counts.append(call.cursor.rowcount)

    merged = describe(call.merged_sql())
    parts = merged.parts if isinstance(merged, SeveralInfo) else ()
    if isinstance(call.info, SeveralInfo) and call.info.has_control:
        transaction_statements.check_syntax(transaction, call)
        _run_with_implicit_transactions(transaction, parts, run_part)
    else:
        for part in parts:
            run_part(part)

    collector.finish()
    # finish() takes the row count from the first result. If that statement was replicated as SQL (large_statements.py),
    # the result is a placeholder without a count, so restore the count that the statement reported.
    psycopg_internals.set_rowcount(call.cursor, row_counts[0])


def _run_with_implicit_transactions(
    transaction: Transaction, parts: tuple[str, ...], run_part: Callable[[str], None]
) -> None:
    """Run statements that include transaction control, such as BEGIN or COMMIT.

    As in PostgreSQL, statements outside an explicit transaction form an implicit one, which BEGIN makes explicit.
    """
    is_implicit = False
    try:
        for part in parts:
            info = describe(part)
            if info.kind not in CONTROL:
                if transaction.in_autocommit:
                    transaction.ensure_open()
                    is_implicit = True
            elif is_implicit and _needs_explicit_transaction(info):
                transaction.rollback()  # so that PostgreSQL reports that it needs an explicit transaction
            run_part(part)
            if info.kind in CONTROL:
                is_implicit = False
        if is_implicit:
            transaction.commit()
    finally:
        if is_implicit:
            transaction.rollback()


def _needs_explicit_transaction(info: StatementInfo) -> bool:
    return isinstance(info, SavepointInfo) or (isinstance(info, EndInfo) and info.chains)
