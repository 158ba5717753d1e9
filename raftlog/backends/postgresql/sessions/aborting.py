"""Aborts a transaction on the server, so that an error from raftlog leaves it in the same state as PostgreSQL's."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, NoReturn

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.backends.postgresql.capture.triggers import MANY_ROWS
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.exceptions.database import NotReplicable

ABORT: Final = "DO $$ BEGIN RAISE 'raftlog aborts this transaction, whose last statement has failed'; END $$"


def refuse_and_abort(session: Session, reason: str) -> NoReturn:
    """Abort the transaction and raise NotReplicable for a statement that has already run.

    The transaction is left as an error of the server would leave it.
    """
    with suppress(errors.RaiseException):
        session.run(ABORT)
    raise NotReplicable(reason)


@contextmanager
def aborting_on_refusal(session: Session) -> Iterator[None]:
    """Abort the transaction if the block, which checks a statement that has already run, raises NotReplicable."""
    try:
        yield
    except NotReplicable as refusal:
        refuse_and_abort(session, str(refusal))


@contextmanager
def abort_on_error(session: Session, savepoint: str) -> Iterator[None]:
    """Abort the enclosing transaction or savepoint if the block's statement fails in one of raftlog's savepoints.

    The error itself aborts only raftlog's savepoint. On the stock backend it would abort the enclosing one, and so
    release its locks.
    """
    try:
        yield
    except psycopg.Error as error:
        if error.sqlstate != MANY_ROWS and session.status is TransactionStatus.INERROR:
            with suppress(errors.RaiseException):
                session.run(f"ROLLBACK TO {savepoint}; RELEASE {savepoint}; {ABORT}")
        raise
