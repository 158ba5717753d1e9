"""Runs the project's functions and triggers in a savepoint, and finds out what they did (rule: stored code).

The rows that such code writes are captured as usual. The code's other effects show only in the catalogs, so observe()
checks the catalogs after the statement:

- A refreshed materialized view is recorded, so that every host gets the view's rows.
- After a schema change, or a TRUNCATE whose rows cannot be replicated, the statement is rolled back. The caller
  can then run the statement again as a schema statement, which every host repeats.
- A change to something that raftlog does not replicate, such as a role, is rolled back and refused. So is one that
  drops or empties raftlog's own objects.

Runs in the connection's thread, inside its transaction.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from psycopg import IntegrityError, errors
from psycopg.pq import TransactionStatus

from raftlog.apply.transactions.table_schema import OWN_TABLES
from raftlog.apply.transactions.write_set import Statement, StatementResult
from raftlog.backends.postgresql.capture import deferred
from raftlog.backends.postgresql.catalog import catalog_changes, definitions
from raftlog.backends.postgresql.catalog.catalog_changes import COUNT, STATE, CatalogState, Counts, Refilled
from raftlog.backends.postgresql.catalog.scope import Locks, own_locks
from raftlog.backends.postgresql.sessions.aborting import abort_on_error, aborting_on_refusal, refuse_and_abort
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.transaction.current import CurrentTransaction
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__)
# The cursor keeps the catalogs' state from before the statement, and is read only if they have changed.
_BEGIN: Final = f"SAVEPOINT raftlog_code; DECLARE raftlog_before NO SCROLL CURSOR FOR {STATE}; {COUNT}"
_RELEASE: Final = "CLOSE raftlog_before; RELEASE raftlog_code"
_UNDO: Final = "ROLLBACK TO raftlog_code; RELEASE raftlog_code"

USES_TEMPORARY_OBJECTS: Final = (
    "a statement that changes the schema cannot use temporary objects too, because other hosts do not have them. "
    "Create the table first, and fill it with INSERT"
)
CHANGES_OWN_OBJECTS: Final = (
    "the statement was rolled back, because it would drop, move or empty raftlog's own tables or functions. To empty "
    "the database, drop your own tables by name, or run `manage.py flush`"
)
_NOT_REPLICATED: Final = (
    "the statement was rolled back, because its code has changed a role, database, tablespace, subscription or large "
    "object, which other hosts would miss. Change those on each server through a separate connection, and use a bytea "
    "column instead of a large object"
)
_CHECKED_EARLY: Final = (
    "the transaction was rolled back, because a statement of a deferred trigger has violated the deferred constraint "
    "{}, which raftlog checks after each such statement. Begin the trigger's function with SET CONSTRAINTS ALL DEFERRED"
)
_UNREPEATABLE: Final = (
    "a deferred trigger, or code that COPY runs, has changed the schema, which other hosts cannot repeat. Make that "
    "change in a statement of its own, or in a trigger that fires during an INSERT, UPDATE or DELETE"
)


class FirstRun(NamedTuple):
    """The transaction's state after stored code had changed the schema, before that was rolled back."""

    definitions: dict[str, str]  # of the objects that the transaction had created or altered
    locks: Locks


class SchemaChanged(NotReplicable):
    """Stored code has changed the schema, so its statement was rolled back.

    The statement can only be replicated as SQL.
    """

    def __init__(self, first_run: FirstRun) -> None:
        super().__init__(_UNREPEATABLE)
        self.first_run = first_run


class _CatalogChanges(NamedTuple):
    """What a statement's code has done, according to a comparison of the catalogs."""

    refreshed_views: list[Refilled]
    # Whether other hosts must repeat the statement, because rows and refreshes cannot describe its effects.
    needs_sql: bool


def truncate_may_miss_rows(session: Session) -> bool:
    """Return whether a TRUNCATE cannot be replicated as the rows that it removes."""
    return bool(session.fetch_value(_SQL["truncate_may_miss_rows"]))


def may_have_deferred_triggers(current: CurrentTransaction) -> bool:
    """Return whether triggers of the project may be waiting for the commit."""
    session = current.session
    is_usable = session.status is TransactionStatus.INTRANS
    may_have_run_code = current.effects.ran_code or current.altering is not None
    return may_have_run_code and is_usable and session.schema.has_deferrable_triggers()


def fire_deferred_triggers(current: CurrentTransaction) -> None:
    """Fire the transaction's deferred triggers, which must not change the schema.

    Firing them makes all constraints immediate, so the violation of a deferred constraint inside a trigger may be
    premature. It raises NotReplicable.
    """
    deferred_constraints = current.session.schema.initially_deferred()
    try:
        with forbid_schema_changes(current):
            deferred.fire_all(current.session.cursor, current.session.run)
    except IntegrityError as error:
        is_inside_trigger = bool(error.diag.context)
        if is_inside_trigger and error.diag.constraint_name in deferred_constraints:
            raise NotReplicable(_CHECKED_EARLY.format(error.diag.constraint_name)) from error
        raise


@contextmanager
def observe(current: CurrentTransaction) -> Iterator[None]:
    """Wrap a statement that may run stored code, and check its effects. Raises SchemaChanged or NotReplicable."""
    before = Counts(*current.session.fetch_row(_BEGIN))
    guard = current.catalog_guard
    guard.pause_if_unchanged(before.total)
    try:
        with _observing(current, before):
            yield
    finally:
        guard.resume()


@contextmanager
def _observing(current: CurrentTransaction, before: Counts) -> Iterator[None]:
    session = current.session
    try:
        with abort_on_error(session, "raftlog_code"):
            yield
    except Exception:
        if session.status is TransactionStatus.INTRANS:  # the client has failed, for example to adapt a parameter
            session.run(_UNDO)
        raise

    try:
        after = Counts(*session.fetch_row(COUNT))
        refreshed_views = _check_catalogs(session, before, after)
    except errors.InvalidSchemaName, errors.UndefinedFunction:  # the code has dropped raftlog's functions
        session.run(_UNDO)
        refuse_and_abort(session, CHANGES_OWN_OBJECTS)

    if after.is_read_only and not before.is_read_only:
        # The code has made the transaction read-only. Releasing the savepoint would undo that change, so the savepoint
        # stays open.
        session.run("CLOSE raftlog_before")
        current.note_read_only_savepoint("raftlog_code")
    else:
        session.run(_RELEASE)
    current.catalog_guard.resume(after.total)
    for view in refreshed_views:
        _note_refresh(current, view)


@contextmanager
def forbid_schema_changes(current: CurrentTransaction) -> Iterator[None]:
    """Wrap a COPY or deferred triggers. Other hosts cannot repeat either, so they must not change the schema."""
    try:
        with observe(current):
            yield
    except SchemaChanged as error:
        refuse_and_abort(current.session, str(error))


def _check_catalogs(session: Session, before: Counts, after: Counts) -> list[Refilled]:
    """Return the views that a statement has refreshed.

    After any other change to the catalogs, rolls the statement back and raises.
    """
    if after.not_replicated != before.not_replicated:
        session.run(_UNDO)
        refuse_and_abort(session, _NOT_REPLICATED)
    changes = _CatalogChanges(refreshed_views=[], needs_sql=False)
    if after.compared != before.compared:
        changes = _compare_catalogs(session)
    if changes.needs_sql or after.unreadable != before.unreadable:
        locks = own_locks(session.cursor)  # first, because describing an object may lock more
        first_run = FirstRun(definitions.written_by_transaction(session.cursor), locks)
        session.run(_UNDO)
        raise SchemaChanged(first_run)
    return changes.refreshed_views


def _compare_catalogs(session: Session) -> _CatalogChanges:
    """Compare the catalogs with their state before the statement.

    Rolls the statement back and raises NotReplicable if other hosts would have to repeat the statement, but lack its
    temporary objects.
    """
    old_rows, new_rows, temporary_rows = session.run(f"FETCH raftlog_before; {STATE}; SELECT pg_my_temp_schema() <> 0")
    before = CatalogState(*old_rows[0])
    after = CatalogState(*new_rows[0])
    session.has_temporary = temporary_rows[0][0]

    refilled = catalog_changes.refilled(session.cursor, before, after)
    if any(each.name in OWN_TABLES or each.schema == "raftlog" for each in refilled):
        session.run(_UNDO)
        refuse_and_abort(session, CHANGES_OWN_OBJECTS)
    views = [each for each in refilled if each.is_view]
    has_truncated = any(not each.is_view for each in refilled)
    needs_sql = after.permanent != before.permanent or (has_truncated and truncate_may_miss_rows(session))
    if needs_sql and (after.temporary != before.temporary or session.fetch_value(catalog_changes.USES_TEMPORARY)):
        session.run(_UNDO)
        raise NotReplicable(USES_TEMPORARY_OBJECTS)
    return _CatalogChanges(views, needs_sql)


def _note_refresh(current: CurrentTransaction, view: Refilled) -> None:
    """Have every host refresh a materialized view and adopt its rows, after the rows captured so far."""
    settings = current.read_settings()
    # The code may have run under another role than the session's. No role is needed, because a view's query always
    # runs as the view's owner.
    del settings["role"], settings["session_authorization"]
    session = current.session
    with aborting_on_refusal(session):
        rows = current.start_altering().rows_of_view(view.oid)
    sql = f"REFRESH MATERIALIZED VIEW {view.sql_name} WITH {'DATA' if view.is_populated else 'NO DATA'}"
    result = StatementResult(definitions.major_version(session.cursor), {}, [], [], rows)
    session.capture.note(Statement(sql, [], settings, result))
