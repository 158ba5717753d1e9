"""Runs a statement that changes the schema, and records its SQL for the other hosts to repeat (rule: schema entries).

The entry also has the statement's result here, which the other hosts must reach (apply/statements.py): the definitions
that the statement has changed, and the rows of the tables that the statement has filled. The rows that the statement
writes elsewhere are captured as usual. A statement whose definitions would differ on another host is refused, as far as
that can be told here.

A statement that changes only temporary objects is not recorded, because those objects exist in just this database
session.
"""

from typing import Final

import msgspec
import psycopg

from raftlog.apply.transactions.write_set import SequencePositions, Statement, StatementResult
from raftlog.backends.postgresql.capture.triggers import install
from raftlog.backends.postgresql.catalog import definitions, new_objects
from raftlog.backends.postgresql.catalog.catalog_changes import STATE, CatalogState
from raftlog.backends.postgresql.catalog.scope import Scope
from raftlog.backends.postgresql.execution.call import Call, raise_if_not_captured
from raftlog.backends.postgresql.schema import clock_constants
from raftlog.backends.postgresql.schema.partition_bounds import with_stored_bounds
from raftlog.backends.postgresql.sessions.aborting import abort_on_error, aborting_on_refusal, refuse_and_abort
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql import rewriting
from raftlog.backends.postgresql.sql.statements import without_concurrently
from raftlog.backends.postgresql.transaction.current import CurrentTransaction
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.backends.postgresql.transaction.stored_code import CHANGES_OWN_OBJECTS, USES_TEMPORARY_OBJECTS, FirstRun
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.tokens import Words, postgresql_tokens

_EXECUTES_PREPARED: Final = (
    "a statement that changes the schema cannot EXECUTE a prepared statement, because other hosts do not have that. "
    "Write out its query instead"
)
_HAS_CURRENT_TIME: Final = (
    "{} would contain the time at which this statement runs, which differs on each host. Write now() or CURRENT_DATE "
    "for the time at which the definition is used, or pass the time as a parameter of the statement"
)
_NOT_REPEATABLE: Final = (
    "the statement's code changes the schema differently each time it runs ({}), for example because it uses a value "
    "from a sequence, so other hosts could not repeat it. Save the row or compute the value first, and then pass it to "
    "a statement that changes the schema"
)


def run(transaction: Transaction, call: Call) -> None:
    may_be_temporary = transaction.session.has_temporary or call.info.names_temporary
    with transaction.current.catalog_guard.allowing_changes():
        if not (may_be_temporary and _run_if_only_temporary(transaction.current, call)):
            replicate_as_sql(transaction, call)


def replicate_as_sql(transaction: Transaction, call: Call, first_run: FirstRun | None = None) -> None:
    """Run a statement that every other host will also run. Stored code has a `first_run`, which was rolled back."""
    if call.info.runs_prepared:
        raise NotReplicable(_EXECUTES_PREPARED)
    current = transaction.current
    session = current.session
    cursor, capture = session.cursor, session.capture
    sql = call.merged_sql()

    capture.before_statement()
    scope = Scope(cursor, sql)
    if scope.may_write_rows:
        _note_sequence_positions(session)
    altering = current.start_altering()
    settings = current.read_settings()
    role_check = transaction.replication.role_check(cursor, transaction.log, settings, scope)
    # A smaller scope includes neither raftlog's own objects, nor any function or rule.
    own_objects = definitions.own_objects(cursor) if scope.is_whole else set()
    tracker = definitions.Tracker(cursor, scope)
    tables_before = altering.states(scope)
    inputs = altering.small_tables(first_run.locks, tables_before) if first_run else []

    pending = capture.begin_statement()
    call.with_sql(sql).run_in(session)

    if scope.is_whole and not own_objects <= definitions.own_objects(cursor):
        refuse_and_abort(session, CHANGES_OWN_OBJECTS)
    scope.extend()
    if role_check is not None and (refusal := role_check.refusal(sql, call.info)):
        refuse_and_abort(session, refusal)
    _check_new_objects(session, scope, first_run)
    changed = tracker.changed()
    session.schema.forget()
    sql = with_stored_bounds(session, sql, scope.words)
    if name := clock_constants.find(session, sql, changed, altering.given_moments):
        refuse_and_abort(session, _HAS_CURRENT_TIME.format(name))
    with aborting_on_refusal(session):
        tables = altering.after_statement(scope, tables_before, pending.truncated)

    install(cursor, list(map(session.schema.sql_name, tables.added)), scope.relations)
    if scope.is_whole:
        rewriting.rewrite_definitions(cursor)
    session.schema.forget()

    result = StatementResult(
        major_version=definitions.major_version(cursor),
        definitions=definitions.digests(changed),
        added_tables=tables.added,
        inputs=inputs,
        outputs=tables.rows,
    )
    capture.end_statement(pending, Statement(_for_other_hosts(sql, call), [], settings, result), tables.replaced)


def _for_other_hosts(sql: str, call: Call) -> str:
    if call.info.word == "REFRESH":
        sql = without_concurrently(sql)
    return rewriting.rewritten(sql) if call.info.is_rewritten else sql


def _note_sequence_positions(session: Session) -> None:
    """Record the current positions of the sequences that the transaction has used, ahead of a schema statement.

    When other hosts repeat the statement, it could otherwise take values that the transaction's earlier rows already
    have.
    """
    if not session.capture.has_writes:
        return
    try:
        positions = session.fetch_value("SELECT sequences FROM raftlog.transaction_effects()")
    except psycopg.Error as error:
        raise_if_not_captured(error)
        raise
    if positions:
        session.capture.note(SequencePositions(msgspec.json.decode(positions, type=list[tuple[str, int, bool]])))


def _check_new_objects(session: Session, scope: Scope, first_run: FirstRun | None) -> None:
    """Abort the transaction if other hosts could not make or maintain an object that the statement has made."""
    if refusal := new_objects.refusal(session.cursor, scope):
        refuse_and_abort(session, refusal)
    if first_run is not None:
        _check_same_result(session, first_run)


def _check_same_result(session: Session, first_run: FirstRun) -> None:
    """Abort the transaction if code has not even given the same definitions twice on this server."""
    first, second = first_run.definitions, definitions.written_by_transaction(session.cursor)
    differing = [name for name in first.keys() | second.keys() if first.get(name) != second.get(name)]
    if differing:
        refuse_and_abort(session, _NOT_REPEATABLE.format(min(differing, key=lambda name: (len(name), name))))


def _run_if_only_temporary(current: CurrentTransaction, call: Call) -> bool:
    """Try a statement, and keep its effects if it changes only temporary objects.

    Otherwise undo the statement, and return False.

    Raises NotReplicable if the statement uses temporary objects to change permanent ones.
    """
    session = current.session
    sql = call.merged_sql()
    own_objects = definitions.own_objects(session.cursor)
    before = CatalogState(*session.fetch_row(f"SAVEPOINT raftlog_temporary; {STATE}"))
    with abort_on_error(session, "raftlog_temporary"):
        call.with_sql(sql).run_in(session)
    if not own_objects <= definitions.own_objects(session.cursor):
        session.run("ROLLBACK TO raftlog_temporary; RELEASE raftlog_temporary")
        refuse_and_abort(session, CHANGES_OWN_OBJECTS)
    after = CatalogState(*session.fetch_row(STATE))

    temporary_names = [*before.temporary_names, *after.temporary_names]
    names_temporary = not call.info.words.isdisjoint(temporary_names) or _names_temporary_schema(sql)
    uses_temporary = before.temporary != after.temporary or names_temporary
    if uses_temporary and before.permanent == after.permanent and not after.changed_relations(before):
        session.run("RELEASE raftlog_temporary")
        session.has_temporary = True
        current.effects.may_pin = True
        return True

    session.run("ROLLBACK TO raftlog_temporary; RELEASE raftlog_temporary")
    if uses_temporary:
        session.has_temporary = True
        raise NotReplicable(USES_TEMPORARY_OBJECTS)
    return False


def _names_temporary_schema(sql: str) -> bool:
    """Return whether the SQL names the schema pg_temp, which is the only way to call a temporary function."""
    return Words(postgresql_tokens(sql)).has(("PG_TEMP",), (".",))
