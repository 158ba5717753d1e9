"""The opening statements of a transaction, for which PostgreSQL takes no snapshot (rule: statement locks).

SET TRANSACTION may still follow them, and after LOCK TABLE a snapshot has all that the table's writers have committed.
raftlog's own queries take a snapshot at BEGIN, so in both cases the local transaction is begun again.

Runs in the connection's thread, without a lock.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql.statements import StatementInfo
from raftlog.backends.statements import Kind
from raftlog.backends.transaction import State

_TAKE_NO_SNAPSHOT: Final = frozenset(("LOCK", "SET", "RESET", "SHOW", "SAVEPOINT", "RELEASE", "ROLLBACK"))


def note_opening(transaction: Any, info: StatementInfo, text: Callable[[], str]) -> None:
    """Call this after each statement of a Transaction whose `opening` is not None."""
    if info.kind in (Kind.SEVERAL, Kind.BEGIN):  # the parts of the former have been noted
        return
    if info.word not in _TAKE_NO_SNAPSHOT:
        transaction.opening = None
        return
    transaction.opening.append(text())
    # It keeps its locks at the leader, so nothing can be committed to the table meanwhile.
    if info.word == "LOCK" and transaction.has_snapshot:
        begin_again(transaction)


def begin_again(transaction: Any) -> None:
    """Take a new snapshot at the chosen isolation level, and repeat the opening statements."""
    statements = transaction.opening
    if (
        transaction.migration is not None
        or transaction.connection.pgconn.transaction_status != TransactionStatus.INTRANS
    ):
        return
    transaction.execute_internally("ROLLBACK")
    transaction.state = State.BEGUN
    transaction.locks.forget_statements()
    transaction.begin()
    for sql in statements:
        transaction.execute_internally(sql)
    transaction.opening = statements
