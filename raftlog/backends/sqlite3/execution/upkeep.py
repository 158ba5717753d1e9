"""ANALYZE, PRAGMA optimize and VACUUM, which write to the file but change no rows.

Statistics are computed here, rolled back, and sent through the log, so that all hosts choose the same query plans at
the same entry. The connection's lock is held throughout. Rule: upkeep.
"""

import logging
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import Final

from raftlog.apply.transactions.table_schema import is_replicated, quoted
from raftlog.apply.transactions.write_set import Statistics
from raftlog.backends.sqlite3.apply.statistics import TableStatistics, read_statistics
from raftlog.backends.sqlite3.connection.raw import GuardedCursor
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.sql.statements import OptimizeInfo, Parameters, StatementInfo, VacuumInfo
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.backends.transaction import State
from raftlog.client.write_lock import locked
from raftlog.conf import current_settings
from raftlog.exceptions import RaftlogError
from raftlog.exceptions.database import NotReplicable
from raftlog.exceptions.storage import SnapshotError
from raftlog.sql.tokens import sqlite_tokens
from raftlog.utils import clock, staleness
from raftlog.utils.log_fields import log_fields

# snapshot.py imports models, which Django cannot load before the backend.
lazy from raftlog.backends.sqlite3.snapshot import vacuum
lazy from raftlog.operations.vacuum import vacuum_members

logger = logging.getLogger("raftlog.backends")

# ANALYZE holds the host's write lock. If ANALYZE takes longer than this many seconds, it starts over with a sample.
EXACT_TIME: Final = 1.0
SAMPLE_ROWS: Final = 1_000  # of each index
CHECK_STEPS: Final = 50_000  # SQLite virtual machine steps between two checks of the clock
OPTIMIZE_WAIT: Final = 0.5  # seconds that PRAGMA optimize waits for the host's write lock
OPTIMIZE_PAUSE: Final = 60.0  # seconds for which PRAGMA optimize does nothing in this process after a failure
ONLY_LIST: Final = 1  # with this bit in its argument, PRAGMA optimize lists its statements instead of running them

# The monotonic time before which PRAGMA optimize does nothing, because the PRAGMA has failed. Any thread may set this.
_optimizes_from = -inf


def run(
    transaction: Transaction,
    alias: str,
    cursor: GuardedCursor,
    info: StatementInfo,
    parameters: Parameters,
    *,
    in_node: bool,
) -> None:
    """Run a MAINTENANCE statement. `in_node` is true on the node's own connection, which cannot propose."""
    sql = info.sql
    is_in_transaction = transaction.state is not State.IDLE
    transaction.raise_if_dead()
    transaction.read_ahead()
    transaction.execute_internally("SELECT 1 FROM main.sqlite_master LIMIT 0")  # SQLite then notices a new schema
    if isinstance(info, OptimizeInfo):
        if info.mask & ONLY_LIST:
            _run_locally(transaction, cursor, sql, parameters)
            return
        # Code that reads locally must work without a leader. For example, init_command runs that way.
        is_offline = staleness.allowed(0.0) == inf
        if not in_node and not is_offline:
            transaction.when_committed(partial(_optimize, transaction, info.mask))
    elif in_node:
        raise NotReplicable(f"{info.word} cannot run in a command or an init_command; run it from the application")
    elif not isinstance(info, VacuumInfo):  # ANALYZE
        if not is_in_transaction:
            transaction.wait_until_fresh(writes=True)
        transaction.when_committed(partial(_analyze, transaction, [sql]))
    elif is_in_transaction:
        raise sqlite3.OperationalError("cannot VACUUM from within a transaction")
    elif info.target == "INTO":
        transaction.wait_until_fresh()
        _run_locally(transaction, cursor, sql, parameters)
        return
    else:
        _run_locally(transaction, cursor, f"EXPLAIN {sql}", parameters)  # raises if the statement is not valid
        if transaction.file.path and info.target != "TEMP":
            _vacuum(transaction, alias)
    cursor.run("", ())  # leaves the cursor without a result, as the statement itself would


def _run_locally(transaction: Transaction, cursor: GuardedCursor, sql: str, parameters: Parameters) -> None:
    with transaction.internal():
        cursor.run(sql, parameters)
        cursor.read_ahead()


def _optimize(transaction: Transaction, mask: int) -> None:
    """Analyze the tables that SQLite suggests. Projects do this for every connection, so this function never raises."""
    global _optimizes_from
    if clock.monotonic() < _optimizes_from:
        return
    try:
        if statements := _suggestions(transaction, mask):
            _analyze(transaction, statements, OPTIMIZE_WAIT)
    except RaftlogError, sqlite3.OperationalError:
        _optimizes_from = clock.monotonic() + OPTIMIZE_PAUSE


def _suggestions(transaction: Transaction, mask: int) -> list[str]:
    """Return the ANALYZE statements that PRAGMA optimize would run.

    Empty tables are left out, because they get no statistics and would be suggested again and again.
    """
    execute = transaction.cursor.execute
    statements = []
    # From SQLite 3.46 on, even the list may need SQLite's write lock.
    with transaction.internal(), _pragma_set(transaction, "busy_timeout", round(OPTIMIZE_WAIT * 1000)):
        for (sql,) in execute(f"PRAGMA main.optimize({mask | ONLY_LIST})").fetchall():
            table = sqlite_tokens(sql)[-1].text
            if is_replicated(table) and execute(f"SELECT 1 FROM main.{quoted(table)} LIMIT 1").fetchall():
                statements.append(sql)
    return statements


def _analyze(transaction: Transaction, statements: Sequence[str], timeout: float | None = None) -> None:
    """Run the ANALYZE statements, roll them back, and propose the statistics that they have changed."""
    timeout = max(transaction.lock_timeout(), transaction.log.timeout) if timeout is None else timeout
    transaction.file.check()
    if not transaction.lock.outside_sqlite(transaction.write_lock.take, timeout, skip_queue=True):
        raise locked("another connection on this host is writing", timeout)
    try:
        with transaction.internal():
            if not transaction.database.tables_exist():
                transaction.applier.make_tables()
            before = read_statistics(transaction.cursor)
            try:
                after = _dry_run(transaction, statements, clock.monotonic() + EXACT_TIME)
            except sqlite3.OperationalError as error:
                if error.sqlite_errorname != "SQLITE_INTERRUPT":
                    raise
                with _pragma_set(transaction, "analysis_limit", SAMPLE_ROWS):
                    after = _dry_run(transaction, statements, inf)
        tables = sorted(filter(is_replicated, before.keys() | after.keys()))
        if changed := {name: after.get(name, []) for name in tables if after.get(name) != before.get(name)}:
            transaction.propose_upkeep(Statistics(changed))
    finally:
        transaction.write_lock.release()


def _dry_run(transaction: Transaction, statements: Sequence[str], deadline: float) -> TableStatistics:
    """Return the statistics that the statements would leave."""
    connection, cursor = transaction.connection, transaction.cursor
    cursor.execute("BEGIN IMMEDIATE")
    sqlite3.Connection.set_progress_handler(connection, lambda: clock.monotonic() > deadline, CHECK_STEPS)
    try:
        for sql in statements:
            cursor.execute(sql)
        return read_statistics(cursor)
    finally:
        connection.set_progress_handler(connection.callbacks.progress, connection.callbacks.progress_steps)
        if has_open_transaction(connection):
            cursor.execute("ROLLBACK")


@contextmanager
def _pragma_set(transaction: Transaction, pragma: str, value: int) -> Iterator[None]:
    [(before,)] = transaction.cursor.execute(f"PRAGMA {pragma}").fetchall()
    transaction.cursor.execute(f"PRAGMA {pragma} = {value}").fetchall()
    try:
        yield
    finally:
        transaction.cursor.execute(f"PRAGMA {pragma} = {before}").fetchall()


def _vacuum(transaction: Transaction, alias: str) -> None:
    """Vacuum every member, as `raft vacuum` does. Only a failure on this host is an error."""
    settings = current_settings()
    status = transaction.fetch_cluster_status()
    if status is None:  # a test database, or no node is running
        try:
            vacuum(alias, lambda done, total: None)
        except (SnapshotError, OSError) as error:
            raise sqlite3.OperationalError(str(error)) from error
        return
    results = transaction.lock.outside_sqlite(vacuum_members, settings, status, status.members, lambda *_: None)
    for node_id, result in results.items():
        # As on SQLite itself, the statement succeeds if the database was rewritten while a reader keeps the old pages.
        if result["bytes"] is None and node_id == settings.node_id:
            raise sqlite3.OperationalError(result["error"])
        if result["error"]:
            logger.warning(
                "%s was not vacuumed: %s. Run `manage.py raft vacuum %s` later",
                node_id,
                result["error"],
                node_id,
                extra=log_fields("upkeep_failed", peer=node_id, reason=result["error"]),
            )
