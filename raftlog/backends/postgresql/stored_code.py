"""Runs the project's functions and triggers in a savepoint, and finds out what they did (rule: stored code).

The rows that they write are captured as usual. This is about everything else, which only the catalogs show.

Runs in the connection's thread, inside its transaction.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, NoReturn

import psycopg
from psycopg import errors
from psycopg.pq import TransactionStatus

from raftlog.apply.transactions.write_set import Statement
from raftlog.backends.postgresql.capture import settings
from raftlog.backends.postgresql.capture.triggers import MANY_ROWS
from raftlog.backends.postgresql.schema import catalog_changes
from raftlog.backends.postgresql.schema.altering import Altering
from raftlog.backends.postgresql.schema.catalog_changes import COUNT, STATE, CatalogState, Counts, Refilled
from raftlog.backends.postgresql.sessions import Session
from raftlog.backends.postgresql.transaction import Transaction
from raftlog.exceptions.database import NotReplicable

ABORT: Final = "DO $$ BEGIN RAISE 'raftlog aborts this transaction, whose last statement has failed'; END $$"
# Whether TRUNCATE may remove rows that its capture trigger does not see: those that a snapshot or a policy hides, and
# those that a later BEFORE TRUNCATE trigger writes. Also, the trigger needs the SELECT privilege, and the nodes DELETE.
_HIDES_ROWS: Final = """
SELECT current_setting('transaction_isolation') !~ '^read '
    OR EXISTS (SELECT FROM pg_class WHERE relrowsecurity AND row_security_active(oid))
    OR EXISTS (SELECT FROM pg_class WHERE relkind = 'r' AND relacl IS NOT NULL AND oid >= 16384
                   AND has_table_privilege(oid, 'TRUNCATE')
                   AND NOT (has_table_privilege(oid, 'SELECT') AND has_table_privilege(relowner, oid, 'DELETE')))
    OR EXISTS (SELECT FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid  -- it needs no privilege on a child
               WHERE relkind = 'r' AND NOT has_table_privilege(c.oid, 'SELECT'))
    OR EXISTS (SELECT FROM pg_trigger WHERE tgtype & 34 = 34 AND tgname <> 'raftlog_truncate')"""
_BEGIN: Final = f"SAVEPOINT raftlog_code; DECLARE raftlog_before NO SCROLL CURSOR FOR {STATE}; {COUNT}"
_KEEP: Final = "CLOSE raftlog_before; RELEASE raftlog_code"
_UNDO: Final = "ROLLBACK TO raftlog_code; RELEASE raftlog_code"

MIXED: Final = (
    "a statement that changes the schema cannot use temporary objects too, because other hosts do not have them. "
    "Create the table first, and fill it with INSERT"
)
_NOT_REPLICATED: Final = (
    "the statement was rolled back, because its code has changed a role, database, tablespace, subscription or large "
    "object, which other hosts would miss. Change those on each server through a separate connection, and use a bytea "
    "column instead of a large object"
)
_UNREPEATABLE: Final = (
    "a deferred trigger, or code that COPY runs, has changed the schema, which other hosts cannot repeat. Make that "
    "change in a statement of its own, or in a trigger that fires during an INSERT, UPDATE or DELETE"
)


class SchemaChanged(NotReplicable):
    """Code has changed the schema, and was rolled back. Its statement must run on every host, if it can."""


def refuse_and_abort(session: Session, reason: str) -> NoReturn:
    """Fail a statement that has already run, as an error of the server would."""
    with suppress(errors.RaiseException):
        session.run(ABORT)
    raise NotReplicable(reason)


@contextmanager
def in_savepoint(session: Session, name: str) -> Iterator[None]:
    """An error must abort the enclosing transaction or savepoint, because that releases its locks."""
    try:
        yield
    except psycopg.Error as error:
        if error.sqlstate != MANY_ROWS and session.status is TransactionStatus.INERROR:
            with suppress(errors.RaiseException):
                session.run(f"ROLLBACK TO {name}; RELEASE {name}; {ABORT}")
        raise


def hides_rows(session: Session) -> bool:
    return bool(session.run(_HIDES_ROWS)[0][0][0])


@contextmanager
def observed(transaction: Transaction) -> Iterator[None]:
    """Wrap a statement that may run code. Raises SchemaChanged or NotReplicable."""
    session = transaction.session
    before = Counts(*session.run(_BEGIN)[0][0])
    try:
        with in_savepoint(session, "raftlog_code"):
            yield
    except Exception:
        if session.status is TransactionStatus.INTRANS:  # the client has failed, for example to adapt a parameter
            session.run(_UNDO)
        raise
    after = Counts(*session.run(COUNT)[0][0])
    if after.not_replicated != before.not_replicated:
        session.run(_UNDO)
        refuse_and_abort(session, _NOT_REPLICATED)
    refreshed = _refreshed_views(session) if after.compared != before.compared else []
    if refreshed is None or after.unreadable != before.unreadable:
        session.run(_UNDO)
        raise SchemaChanged(_UNREPEATABLE)
    if after.is_read_only and not before.is_read_only:  # releasing the savepoint would undo that
        session.run("CLOSE raftlog_before")
        transaction.listens.append(("raftlog_code", ""))
        transaction.may_be_read_only = True
    else:
        session.run(_KEEP)
    for view in refreshed:
        _note_refresh(transaction, view)


@contextmanager
def unrepeatable(transaction: Transaction) -> Iterator[None]:
    """Wrap a COPY or deferred triggers. Other hosts cannot repeat those, so they must not change the schema."""
    try:
        with observed(transaction):
            yield
    except SchemaChanged as error:
        refuse_and_abort(transaction.session, str(error))


def may_be_deferred(transaction: Transaction) -> bool:
    """Return whether triggers of the project may be waiting for the commit."""
    session = transaction.session
    is_usable = session.status is TransactionStatus.INTRANS
    return transaction.ran_code and is_usable and session.schema.has_deferrable_triggers()


def _refreshed_views(session: Session) -> list[Refilled] | None:
    """Return the views that the code has refreshed, or None if its captured rows cannot describe its other effects."""
    (old,), (new,), ((session.has_temporary,),) = session.run(
        f"FETCH raftlog_before; {STATE}; SELECT pg_my_temp_schema() <> 0"
    )
    before, after = CatalogState(*old), CatalogState(*new)
    refilled = catalog_changes.refilled(session.cursor, before, after)
    views = [each for each in refilled if each.is_view]
    if after.permanent == before.permanent and (views == refilled or not hides_rows(session)):
        return views
    if after.temporary != before.temporary or session.run(catalog_changes.USES_TEMPORARY)[0][0][0]:
        session.run(_UNDO)
        raise NotReplicable(MIXED)
    return None


def _note_refresh(transaction: Transaction, view: Refilled) -> None:
    """Have every host refresh a materialized view, after the rows captured so far."""
    session = transaction.session
    own_settings = settings.read(session.cursor, transaction.router.setting_names)
    # The code may have had another role, and the view's query runs as its owner anyway.
    del own_settings["role"], own_settings["session_authorization"]
    transaction.altered = transaction.altered or Altering(session)
    transaction.altered.note_refreshed(view.oid)
    sql = f"REFRESH MATERIALIZED VIEW {view.sql_name} WITH {'DATA' if view.is_populated else 'NO DATA'}"
    session.capture.note(Statement(sql, [], own_settings))
