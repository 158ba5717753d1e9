"""Cleans up after a commit that an exception has interrupted, so that its locks are released at once (rule: commit).

A signal handler or gevent can raise between any two steps, also while a query is under way. Such an exception often
enforces a time limit, so nothing here waits for long. What remains undone is left to the primary's node.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import psycopg
from psycopg import errors
from psycopg.pq import ExecStatus, TransactionStatus

from raftlog.apply.transactions.write_set import Abort, WriteSet, encode_write_set
from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.gate import gate
from raftlog.backends.postgresql.gate.prepared import finish_prepared
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.client.transaction_log import TransactionLog
from raftlog.exceptions import RaftlogError
from raftlog.utils import clock

ENTRY_TIMEOUT: Final = 0.25  # seconds in which an entry that has been sent is usually applied
TIMEOUT: Final = 2.0  # seconds to wait for the server, and for the log


def roll_back(session: Session, gid: str) -> bool:
    """Roll back a transaction that has no entry, however far it has got.

    Return False if the transaction may still be prepared.
    """
    with suppress(psycopg.Error), _with_time_limit(session):
        if session.status is TransactionStatus.ACTIVE:
            _cancel(session)
            _fetch_results(session)
        if session.status is not TransactionStatus.IDLE:
            session.run("ROLLBACK")
        elif gate.is_prepared(gid):
            with suppress(errors.UndefinedObject):  # PREPARE has failed, or the node was first
                finish_prepared(session.cursor, "ROLLBACK", gid)
        return True
    return False


def resolve(session: Session, gid: str, log: TransactionLog) -> None:
    """End a transaction whose entry may or may not have been sent.

    If the entry is in the log, the transaction still commits.
    """
    if not gate.is_prepared(gid):
        _resolve_unprepared(session)
    elif not _ends_soon(session, gid):
        propose_abort(gid, log)


def propose_abort(gid: str, log: TransactionLog) -> None:
    """Have the log end a prepared transaction.

    Without a leader that takes long, so another thread waits for the result.
    """
    write_set = WriteSet.of_steps([Abort(gid)])

    def propose() -> None:
        with suppress(RaftlogError):
            log.commit(write_set, encode_write_set(write_set))

    thread = threading.Thread(target=propose, name="raftlog-abort", daemon=True)
    with suppress(RuntimeError):  # the interpreter is exiting
        thread.start()
        thread.join(TIMEOUT)


def _ends_soon(session: Session, gid: str) -> bool:
    """Wait briefly for the transaction's entry to end the transaction, and return whether that has happened.

    This usually avoids an Abort entry, of which an epoch has room for only a few.
    """
    with suppress(psycopg.Error), _with_time_limit(session):
        session.run(gate.awaiting_end(gid, ENTRY_TIMEOUT))
        return True
    return False


def _resolve_unprepared(session: Session) -> None:
    """Cancel a transaction that waits in the server for its entry. If that entry follows, the node applies the rows."""
    has_committed = session.status is TransactionStatus.IDLE
    if session.status is TransactionStatus.ACTIVE:
        with suppress(psycopg.Error), _with_time_limit(session):
            has_committed = _fetch_results(session)
    if not has_committed:  # the session's temporary tables and settings may not match the committed rows
        session.connection.pgconn.finish()


def fetch_pending(session: Session) -> None:
    """Make a database session usable again if the exception has left a query under way."""
    if session.status is TransactionStatus.ACTIVE:
        with suppress(psycopg.Error), _with_time_limit(session):
            _fetch_results(session)


def _fetch_results(session: Session) -> bool:
    """Wait for the query that is under way, and return whether the whole query has succeeded."""
    results = psycopg_internals.fetch_results(session.connection)
    return all(result.status != ExecStatus.FATAL_ERROR for result in results)


def _cancel(session: Session) -> None:
    psycopg.Connection.cancel_safe(session.connection, timeout=TIMEOUT)


@contextmanager
def _with_time_limit(session: Session) -> Iterator[None]:
    """Cancel a query that takes long, and close the session if the server does not respond."""
    deadline = clock.monotonic() + TIMEOUT

    def watch() -> None:
        if clock.monotonic() > deadline:
            raise psycopg.OperationalError(f"the server has not answered for {TIMEOUT:g} s")
        _cancel(session)

    before = session.connection.watch
    session.connection.watch = watch
    try:
        yield
    finally:
        session.connection.watch = before
