"""Runs a statement in autocommit mode that needs no transaction on the primary: a query, a SET, or maintenance.

A query runs on this host's own copy. It may reach a function that writes, which would change only this host, so it is
made read-only (rule: read-only queries). The database session's default_transaction_read_only cannot serve for that,
because that setting belongs to the application.
"""

from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final

import psycopg

from raftlog.backends.postgresql import psycopg_internals
from raftlog.backends.postgresql.execution.call import Call
from raftlog.backends.postgresql.execution.read_tables import marks_of_query
from raftlog.backends.postgresql.own_objects.setup import transaction_block
from raftlog.backends.postgresql.sessions import catalog_cache
from raftlog.backends.postgresql.sessions.router import Router
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.session_effects import NO_EFFECTS, Effect
from raftlog.backends.postgresql.sql.statements import ReadInfo, StatementInfo
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.client import freshness
from raftlog.client.freshness import Freshness
from raftlog.client.waits import count_forwarded_query
from raftlog.sql.statements import StatementKind
from raftlog.utils import staleness

KINDS: Final = (StatementKind.READ, StatementKind.SESSION, StatementKind.MAINTENANCE)

# The statements of one message form one transaction, so this costs no round trip.
_READ_ONLY_PREFIX: Final = "SET TRANSACTION READ ONLY; "


def choose_session(transaction: Transaction, info: StatementInfo, cursor: Any) -> Session | None:
    """Return the session in which a statement can run without a transaction, or None if it needs one."""
    if Effect.UNLISTED in info.effects.flags:  # such state cannot be copied to the session in which transactions run
        return None
    if isinstance(info, ReadInfo) and info.word != "LOCK":
        return transaction.local if _prepare_local_query(transaction, info, cursor) else None

    router = transaction.router
    router.check_pin()
    # Each host sends notifications to its own listeners. Outside a transaction, any server refuses a LOCK.
    is_always_local = info.word in ("LISTEN", "UNLISTEN", "LOCK")
    return router.last if router.is_pinned and not is_always_local else router.local


def _prepare_local_query(transaction: Transaction, info: ReadInfo, cursor: Any) -> bool:
    """Wait until this host's copy is fresh enough for a query. Return False if it must run on the primary."""
    if transaction.router.reads_on_primary or info.needs_primary:
        return False
    if info.names_read_only and info.word != "SHOW":  # the statement would see the mode of raftlog's own transaction
        return False
    if info.sets_time_zone:  # the statement reads no table, and the checks below would cost each new connection a query
        return True

    local = transaction.local
    if staleness.allowed(0.0) and not info.words.isdisjoint(("from", "table")):
        transaction.log.wait_for_own_commits()
    read_tables = partial(marks_of_query, local, info)
    if freshness.allowed_staleness():
        transaction.wait_until_fresh(read_tables)
    elif freshness.check(transaction.log, read_tables) is Freshness.UNKNOWN:
        is_fresh = transaction.log.confirm_reads_or_forward(partial(_can_forward, transaction.router, info, cursor))
        if not is_fresh:
            count_forwarded_query()
            return False

    local.refresh_schema(max_age=0.0 if info.calls else catalog_cache.MAX_AGE)
    if info.calls and local.schema.session_effects(info.calls) != NO_EFFECTS:
        return False
    return not local.schema.needs_primary(info.words, info.calls)


def _can_forward(router: Router, info: ReadInfo, cursor: Any, epoch: int) -> bool:
    """Return whether the primary can run a query for which this host is behind (rule: forwarded queries)."""
    # A held cursor would pin the connection to the primary, so that a failover would close the connection.
    if isinstance(cursor, psycopg.ServerCursor) or info.may_pin:
        return False
    # Only replicated tables are the same on each server. For example, Django asks pg_type for this server's OIDs.
    router.local.refresh_schema()
    if info.has_indirect_names or not info.relations or info.relations & router.local.schema.other_relations():
        return False
    return router.is_primary_ready(epoch)


def run(session: Session, call: Call) -> None:
    """Run a statement, read-only if it is a query. Raises errors.ReadOnlySqlTransaction if the query tries to write."""
    info = call.info
    if info.kind is not StatementKind.READ or info.word in ("LOCK", "SHOW"):
        call.run_in(session)
        return
    has_one_result = bool(info.word) and not call.is_many
    if has_one_result and isinstance(call.cursor, psycopg.ClientCursor) and _run_with_prefix(session, call):
        return
    with read_only_block(session):
        call.run_in(session)


def read_only_block(session: Session) -> AbstractContextManager[None]:
    """Return a context manager around a read-only transaction."""
    return transaction_block(session.cursor, "BEGIN READ ONLY")


def _run_with_prefix(session: Session, call: Call) -> bool:
    """Run a query in one message with _READ_ONLY_PREFIX, and remove all traces of that prefix from the cursor.

    Return False if the query has failed with an error that has a position, because that error quotes the prefix.
    """
    try:
        call._replace(sql=_READ_ONLY_PREFIX + call.sql).run_in(session)
    except psycopg.Error as error:
        if error.diag.statement_position is None:
            raise
        return False

    cursor = call.cursor
    psycopg_internals.set_results(cursor, psycopg_internals.results_of(cursor)[1:])
    logged = psycopg_internals.logged_query(cursor)
    psycopg_internals.set_logged_query(cursor, logged.removeprefix(_READ_ONLY_PREFIX.encode()))
    return True


def note_settings_changed(router: Router, session: Session, info: StatementInfo) -> None:
    """Record that a statement may have changed a setting, so that the connection's other session gets it too."""
    if isinstance(info, ReadInfo) and info.sets_time_zone:
        router.time_zone_changed(session)
        return
    is_certain = info.kind is StatementKind.SESSION or Effect.SETTING in info.effects.flags
    router.settings_changed(session, is_certain=is_certain)
    if info.word in ("RESET", "DISCARD"):
        session.restore_keepalive_settings()
        session.refresh_state()
    if info.word == "DISCARD":
        router.discard_elsewhere(session, info.words)
