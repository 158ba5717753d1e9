"""Runs a schema statement with CONCURRENTLY, in autocommit mode (rule: concurrent indexes).

If possible, the nodes build or drop the index in the background (schema/concurrent_index.py). Otherwise the statement
runs without that keyword, because an entry is applied in one transaction.
"""

from __future__ import annotations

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

    change_index = _drop_index if call.info.word == "DROP" else _build_index
    if not change_index(transaction, index, commit_statement):
        commit_statement(without_concurrently(sql))
        if index.reason_to_lock:
            index.warn(index.reason_to_lock)


def _names_temporary_relation(session: Session, info: StatementInfo) -> bool:
    if not session.has_temporary:
        return False
    return not info.words.isdisjoint(CatalogState(*session.fetch_row(STATE)).temporary_names)


def _build_index(transaction: Transaction, index: ConcurrentIndex, commit_statement: Callable[[str], None]) -> bool:
    """Have the nodes build an index, and commit the entry that adopts it. Returns False if this node could not."""
    read_index = transaction.log.read_index()
    local = transaction.router.use(transaction.local)
    # The nodes' sessions may write, so a read-only one runs the statement itself and gets PostgreSQL's error.
    is_read_only = local.fetch_value("SHOW transaction_read_only") == "on"
    if is_read_only or index.reason_to_lock or index.exists(local.cursor):
        return False

    failures = index.build(settings.read(local.cursor, transaction.router.setting_names), read_index)
    if index.reason_to_lock:
        return False
    for node_id, reason in failures.items():
        index.warn(f"it could not build the index ahead of the log ({reason})", node_id)
    commit_statement(index.adoption_sql(transaction.connection))
    return True


def _drop_index(transaction: Transaction, index: ConcurrentIndex, commit_statement: Callable[[str], None]) -> bool:
    """Commit an entry that renames the index, and then drop it. Returns False if that is not possible."""
    transaction.log.read_index()
    local = transaction.router.use(transaction.local)
    rename_sql = index.rename_sql(local.cursor)
    if not rename_sql:
        return False
    commit_statement(rename_sql)
    transaction.router.last.run(index.drop_sql)
    return True
