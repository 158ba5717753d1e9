"""Runs a statement that changes the schema, and records its SQL for the other hosts to repeat (rule: schema entries).

A statement that changes only temporary objects is not recorded, because those exist in just this session.
"""

from __future__ import annotations

from typing import Final

from raftlog.apply.transactions.write_set import Statement
from raftlog.backends.postgresql.capture.settings import query
from raftlog.backends.postgresql.execution.call import Call
from raftlog.backends.postgresql.schema.catalog_changes import STATE, CatalogState
from raftlog.backends.postgresql.schema.partition_bounds import with_stored_bounds
from raftlog.backends.postgresql.schema.table_schema import IS_UNLOGGED
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql import rewriting
from raftlog.backends.postgresql.sql.statements import without_concurrently
from raftlog.backends.postgresql.transaction.aborting import abort_on_error, refuse_and_abort
from raftlog.backends.postgresql.transaction.current import CurrentTransaction
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.backends.postgresql.transaction.stored_code import USES_TEMPORARY_OBJECTS
from raftlog.exceptions.database import NotReplicable
from raftlog.sql.files import load_sql

_SQL: Final = load_sql(__name__, is_unlogged=IS_UNLOGGED)

_READS_SETTING: Final = (
    "needs a setting of the session, which other hosts lack when they repeat a row. Check the setting in a trigger or "
    "policy instead"
)
_IS_UNLOGGED: Final = (
    "is unlogged, so it would be emptied on a host that crashes, but not on the others; remove UNLOGGED"
)
_EXECUTES_PREPARED: Final = (
    "a statement that changes the schema cannot EXECUTE a prepared statement, because other hosts do not have that. "
    "Write out its query instead"
)


def run(transaction: Transaction, call: Call) -> None:
    may_be_temporary = transaction.session.has_temporary or call.info.names_temporary
    if may_be_temporary and _run_if_only_temporary(transaction.current, call):
        return
    replicate_as_sql(transaction, call)


def replicate_as_sql(transaction: Transaction, call: Call) -> None:
    """Run a statement that every other host will also run."""
    if call.info.runs_prepared:
        raise NotReplicable(_EXECUTES_PREPARED)
    current = transaction.current
    session = current.session
    sql = call.merged_sql()

    session.capture.before_statement()
    altering = current.start_altering()
    settings = current.read_settings()
    role_check = transaction.replication.role_check(session.cursor, transaction.log, settings)
    with altering.statement(sql), session.capture.paused():
        call.with_sql(sql).run_in(session)

    if role_check is not None and (refusal := role_check.refusal(sql, call.info)):
        refuse_and_abort(session, refusal)
    transaction.execute_internally("SELECT raftlog.install()")
    _check_new_objects(session)
    rewriting.rewrite_definitions(session.cursor)
    session.schema.forget()

    sql = with_stored_bounds(session, sql)
    if call.info.word == "REFRESH":
        sql = without_concurrently(sql)
    if call.info.is_rewritten:
        sql = rewriting.rewritten(sql)
    session.capture.note(Statement(sql, [], settings))


def _check_new_objects(session: Session) -> None:
    """Abort the transaction if other hosts could not maintain an object that it has made."""
    for (name,) in query(session.cursor, _SQL["new_objects_that_read_settings"]):
        refuse_and_abort(session, f"{name} {_READS_SETTING}")
    for (name,) in query(session.cursor, _SQL["new_unlogged_relations"]):
        refuse_and_abort(session, f"{name} {_IS_UNLOGGED}")


def _run_if_only_temporary(current: CurrentTransaction, call: Call) -> bool:
    """Try a statement, and keep its effects if it changes only temporary objects. Otherwise undo it, and return False.

    Raises NotReplicable if it uses temporary objects to change permanent ones.
    """
    session = current.session
    before = CatalogState(*session.fetch_row(f"SAVEPOINT raftlog_temporary; {STATE}"))
    with abort_on_error(session, "raftlog_temporary"):
        call.with_sql(call.merged_sql()).run_in(session)
    after = CatalogState(*session.fetch_row(STATE))

    temporary_names = [*before.temporary_names, *after.temporary_names]
    uses_temporary = before.temporary != after.temporary or not call.info.words.isdisjoint(temporary_names)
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
