"""Runs a schema statement with CONCURRENTLY, in autocommit mode (rule: concurrent indexes).

If possible, the nodes build or drop the index in the background (schema/concurrent_index.py). Otherwise the statement
runs without that keyword, because an entry is applied in one transaction.
"""

from collections.abc import Callable

from raftlog.backends.postgresql.catalog import settings
from raftlog.backends.postgresql.catalog.catalog_changes import STATE, CatalogState
from raftlog.backends.postgresql.execution.call import Call
from raftlog.backends.postgresql.schema.concurrent_index import ConcurrentIndex
from raftlog.backends.postgresql.sessions.session import Session
from raftlog.backends.postgresql.sql.statements import StatementInfo, describe, without_concurrently
from raftlog.backends.postgresql.transaction.lifecycle import Transaction
from raftlog.sql.statements import StatementKind


def run(transaction: Transaction, call: Call, run_in_own_transaction: Callable[[Call], None]) -> None:
    def commit_statement(sql: str) -> None:
        other_call = call.with_sql(sql)._replace(info=describe(sql))
        run_in_own_transaction(other_call.as_kind(StatementKind.SCHEMA))

    sql = call.merged_sql()
    if call.info.word == "REFRESH":  # PostgreSQL allows this one in a transaction
        commit_statement(sql)
        return

    index = transaction.replication.concurrent_index(sql)
    if index is None or _names_temporary_relation(transaction.router.last, call.info):
        commit_statement(without_concurrently(sql))
        return

    if call.info.word == "DROP":
        _drop_index(transaction, index, commit_statement)
    else:
        _build_index(transaction, index, commit_statement)


def _names_temporary_relation(session: Session, info: StatementInfo) -> bool:
    if not session.has_temporary:
        return False
    return not info.words.isdisjoint(CatalogState(*session.fetch_row(STATE)).temporary_names)


def _build_index(transaction: Transaction, index: ConcurrentIndex, commit_statement: Callable[[str], None]) -> None:
    """Have the nodes build an index, and commit the entry that adopts it."""
    read_index = transaction.log.read_index()
    local = transaction.router.use(transaction.local)
    # The nodes' sessions may write, so a read-only one runs the statement itself and gets PostgreSQL's error.
    is_read_only = local.fetch_value("SHOW transaction_read_only") == "on"
    reason = index.reason_not_to_build()
    if is_read_only or reason or index.exists(local.cursor):
        _run_with_table_lock(index, commit_statement, reason)
        return

    failures = index.build(settings.read(local.cursor, transaction.router.setting_names), read_index)
    if failures.of_this_host:
        reason = f"this host's node could not build the index ({failures.of_this_host})"
        _run_with_table_lock(index, commit_statement, reason)
        return
    for node_id, failure in failures.of_other_hosts.items():
        index.warn(f"it could not build the index ahead of the log ({failure})", node_id)
    commit_statement(index.adoption_sql(transaction.connection))


def _drop_index(transaction: Transaction, index: ConcurrentIndex, commit_statement: Callable[[str], None]) -> None:
    """Commit an entry that renames the index, and then drop the index."""
    transaction.log.read_index()
    local = transaction.router.use(transaction.local)
    plan = index.plan_drop(local.cursor)
    if not plan.rename_sql:
        _run_with_table_lock(index, commit_statement, plan.reason_to_lock)
        return
    commit_statement(plan.rename_sql)
    transaction.router.last.run(plan.drop_sql)


def _run_with_table_lock(index: ConcurrentIndex, commit_statement: Callable[[str], None], reason: str) -> None:
    """Commit the statement without CONCURRENTLY. `reason` is "" for a statement that will fail or do nothing."""
    commit_statement(without_concurrently(index.sql))
    if reason:
        index.warn(reason)
