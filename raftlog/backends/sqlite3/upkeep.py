"""ANALYZE, PRAGMA optimize and VACUUM, which write to the file but change no rows.

Statistics are computed here, rolled back, and sent through the log, so that all hosts choose the same query plans at
the same entry. The connection's lock is held throughout. Rule: upkeep.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import Any, Final

from raftlog.apply.transactions.table_schema import is_replicated, quoted
from raftlog.apply.transactions.write_set import Statistics
from raftlog.backends.sqlite3.apply.entry import read_statistics
from raftlog.backends.sqlite3.connection import GuardedCursor
from raftlog.backends.sqlite3.db_config import has_open_transaction
from raftlog.backends.sqlite3.sql.statements import StatementInfo
from raftlog.backends.sqlite3.transaction import Transaction
from raftlog.backends.transaction import State
from raftlog.client.write_lock import locked
from raftlog.conf import load_settings
from raftlog.exceptions import RaftlogError, SnapshotError
from raftlog.exceptions.database import NotReplicable
from raftlog.operations.ask import fetch_status
from raftlog.operations.vacuum import vacuum_members
from raftlog.sql.tokens import sqlite_tokens
from raftlog.utils import clock, staleness
from raftlog.utils.log_fields import log_fields

logger = logging.getLogger("raftlog.backends")

# ANALYZE holds the host's write lock. If it takes longer than this many seconds, it starts over with a sample.
EXACT_TIME: Final = 1.0
SAMPLE_ROWS: Final = 1_000  # of each index
CHECK_STEPS: Final = 50_000  # SQLite virtual machine steps between two looks at the clock
OPTIMIZE_WAIT: Final = 0.5  # seconds that PRAGMA optimize waits for the host's write lock
OPTIMIZE_PAUSE: Final = 60.0  # seconds in which it does nothing in this process after it has failed
ONLY_LIST: Final = 1  # a bit in the argument of PRAGMA optimize

_optimizes_from = -inf  # monotonic seconds; any thread may set it


def run(
    transaction: Transaction, alias: str, cursor: GuardedCursor, info: StatementInfo, parameters: Any, in_node: bool
) -> None:
    """Run a statement of Kind.MAINTENANCE. `in_node` is true on the node's own connection, which cannot propose."""
    sql, is_alone = info.sql, transaction.state is State.IDLE
    transaction.raise_if_dead()
    transaction.read_ahead()
    transaction.execute_internally("SELECT 1 FROM main.sqlite_master LIMIT 0")  # notices a change of the schema
    if info.word == "PRAGMA":
        if info.optimize_mask & ONLY_LIST:
            _run_here(transaction, cursor, sql, parameters)
            return
        if not (in_node or staleness.allowed(0.0) == inf):
            transaction.when_committed(partial(_optimize, transaction, info.optimize_mask))
    elif in_node:
        raise NotReplicable(f"{info.word} cannot run in a command or an init_command; run it from the application")
    elif info.word == "ANALYZE":
        if is_alone:
            transaction.wait_until_fresh(writes=True)
        transaction.when_committed(partial(_analyze, transaction, [sql]))
    elif not is_alone:
        raise sqlite3.OperationalError("cannot VACUUM from within a transaction")
    elif info.vacuums == "INTO":
        transaction.wait_until_fresh()
        _run_here(transaction, cursor, sql, parameters)
        return
    else:
        _run_here(transaction, cursor, f"EXPLAIN {sql}", parameters)  # raises if the statement is not valid
        if transaction.file.path and info.vacuums != "TEMP":
            _vacuum(transaction, alias)
    cursor.run("", ())  # it has no result


def _run_here(transaction: Transaction, cursor: GuardedCursor, sql: str, parameters: Any) -> None:
    with transaction.internal():
        cursor.run(sql, parameters)
        cursor.read_ahead()


def _optimize(transaction: Transaction, mask: int) -> None:
    """Analyze the tables that SQLite suggests. Projects do this for every connection, so it never raises."""
    global _optimizes_from
    if clock.monotonic() < _optimizes_from:
        return
    try:
        if statements := _suggestions(transaction, mask):
            _analyze(transaction, statements, OPTIMIZE_WAIT)
    except (RaftlogError, sqlite3.OperationalError):
        _optimizes_from = clock.monotonic() + OPTIMIZE_PAUSE


def _suggestions(transaction: Transaction, mask: int) -> list[str]:
    """Empty tables are left out, because they get no statistics and would be suggested again and again."""
    run = transaction.cursor.execute
    # From SQLite 3.46 on, even the list may need SQLite's write lock.
    with transaction.internal(), _set(transaction, "busy_timeout", round(OPTIMIZE_WAIT * 1000)):
        return [
            sql
            for (sql,) in run(f"PRAGMA main.optimize({mask | ONLY_LIST})").fetchall()
            if is_replicated(table := sqlite_tokens(sql)[-1].text)
            and run(f"SELECT 1 FROM main.{quoted(table)} LIMIT 1").fetchall()
        ]


def _analyze(transaction: Transaction, statements: Sequence[str], timeout: float | None = None) -> None:
    timeout = max(transaction.lock_timeout(), transaction.log.timeout) if timeout is None else timeout
    transaction.file.check()
    if not transaction.lock.outside(transaction.write_lock.take, timeout, ahead=True):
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
                with _set(transaction, "analysis_limit", SAMPLE_ROWS):
                    after = _dry_run(transaction, statements, inf)
        tables = sorted(filter(is_replicated, before.keys() | after.keys()))
        if changed := {name: after.get(name, []) for name in tables if after.get(name) != before.get(name)}:
            transaction.propose_upkeep(Statistics(changed))
    finally:
        transaction.write_lock.release()


def _dry_run(transaction: Transaction, statements: Sequence[str], deadline: float) -> dict[str, list[Any]]:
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
def _set(transaction: Transaction, pragma: str, value: int) -> Iterator[None]:
    [(before,)] = transaction.cursor.execute(f"PRAGMA {pragma}").fetchall()
    transaction.cursor.execute(f"PRAGMA {pragma} = {value}").fetchall()
    try:
        yield
    finally:
        transaction.cursor.execute(f"PRAGMA {pragma} = {before}").fetchall()


def _vacuum(transaction: Transaction, alias: str) -> None:
    """Vacuum every member, as `raft vacuum` does. Only a failure on this host is an error."""
    from raftlog.backends.sqlite3.snapshot import vacuum  # it imports models, which cannot be loaded before a backend

    settings, status = load_settings(), None
    if not transaction.log.is_inline:
        with suppress(RaftlogError, OSError):
            status = transaction.lock.outside(fetch_status, settings)
    if status is None:  # a test database, or no node is running
        try:
            vacuum(alias, lambda done, total: None)
        except (SnapshotError, OSError) as error:
            raise sqlite3.OperationalError(str(error)) from error
        return
    results = transaction.lock.outside(vacuum_members, settings, status, status.members, lambda *_: None)
    for node_id, result in results.items():
        if result["error"] and node_id == settings.node_id:
            raise sqlite3.OperationalError(result["error"])
        if result["error"]:
            logger.warning(
                "%s was not vacuumed: %s. Run `manage.py raft vacuum %s` later",
                node_id,
                result["error"],
                node_id,
                extra=log_fields("upkeep_failed", peer=node_id, reason=result["error"]),
            )
