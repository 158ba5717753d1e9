"""The connection that applies the log on SQLite (see raftlog/apply/port.py).

Only the connection's thread uses this. internal() takes the connection's lock.
"""

import contextlib
import os
import sqlite3
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final, override

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from raftlog.apply.modes import Mode, RetryBatch
from raftlog.apply.port import TransactionPort
from raftlog.apply.transactions.applier import AdmitGroup
from raftlog.apply.transactions.report import ApplyReport
from raftlog.apply.transactions.results import ApplyStatus
from raftlog.apply.transactions.table_schema import quoted
from raftlog.apply.transactions.write_set import WriteSet, decode_write_set
from raftlog.backends.sqlite3.connection.file import follow_link
from raftlog.backends.sqlite3.interceptor import ApplyingInterceptor
from raftlog.backends.sqlite3.transaction.lifecycle import Transaction
from raftlog.raft.server.problems import Problem
from raftlog.utils import clock

LARGE_WAL: Final = 16 << 20  # bytes; four times the size at which SQLite checkpoints by default
RELEASE_INTERVAL: Final = 1.0  # seconds between checks of the files' sizes


class _OwnCursor(SQLiteCursorWrapper):
    """Caches the placeholder conversion of raftlog's own statements, of which there are few."""

    @lru_cache(maxsize=64)  # noqa: B019  (one cursor for each node)
    @override
    def convert_query(self, query: str, *, param_names: list[str] | None = None) -> str:
        converted: str = super().convert_query(query, param_names=param_names)
        return converted


class ApplyPort(TransactionPort):
    """Applies log entries through a SQLite connection. TransactionPort documents the methods."""

    _transaction: Transaction

    def __init__(self, transaction: Transaction) -> None:
        super().__init__(transaction)
        self._data_version = -1  # PRAGMA data_version at the last was_changed_elsewhere(), or -1
        self._releases_at = 0.0  # when release_space() next checks the files
        self._is_in_short_transaction = False
        self._previous_interceptor = transaction.connection.interceptor
        transaction.connection.interceptor = ApplyingInterceptor(transaction, self._previous_interceptor.alias)
        transaction.cluster_lock.is_exempt = True
        transaction.authorizer.allows_own_tables = True
        transaction.write_lock.goes_first = True
        # A cursor for raftlog's own tables, which bypasses the StatementInterceptor.
        self._own_cursor = transaction.connection.cursor(_OwnCursor)
        self._own_cursor.row_factory = None
        with transaction.internal():
            if transaction.cursor.execute("PRAGMA journal_size_limit").fetchall() == [(-1,)]:
                transaction.cursor.execute(f"PRAGMA journal_size_limit = {LARGE_WAL}").fetchall()
            if not transaction.database.tables_exist():
                transaction.write_lock.take()
                try:
                    transaction.applier.make_tables()
                finally:
                    transaction.write_lock.release()

    @override
    def leave(self) -> None:
        """Return the connection to normal application use."""
        transaction = self._transaction
        transaction.connection.interceptor = self._previous_interceptor
        transaction.cluster_lock.is_exempt = False
        transaction.authorizer.allows_own_tables = False
        transaction.write_lock.goes_first = False
        transaction.applier.versions.forget()

    @override
    def waits_for(self) -> Problem | None:
        return self._transaction.write_lock.waits_for()

    @contextlib.contextmanager
    @override
    def short_transaction(self, mode: Mode) -> Iterator[Any]:
        """Run the block in a transaction for entries that change no schema (see TransactionPort)."""
        transaction = self._transaction
        transaction.read_ahead()
        transaction.file.check()
        transaction.write_lock.take()
        try:
            with (
                transaction.internal(),
                transaction.capture.sink.muting(),
                transaction.applier.transaction(),
                transaction.applier.schema.fixed(),
            ):
                self._is_in_short_transaction = True
                yield self._own_cursor
        finally:
            self._is_in_short_transaction = False
            transaction.write_lock.release()

    @contextlib.contextmanager
    @override
    def foreign_keys_for(self, write_set: WriteSet) -> Iterator[None]:
        """Set PRAGMA foreign_keys as the entry needs it, and turn it on again after the block."""
        transaction = self._transaction
        with transaction.internal():
            wanted = transaction.applier.enforcement(write_set, enforced=1).foreign_keys
            transaction.cursor.execute(f"PRAGMA foreign_keys = {wanted}")
        try:
            yield
        finally:
            with transaction.internal():
                transaction.cursor.execute("PRAGMA foreign_keys = ON")

    @override
    def apply(self, index: int, body: bytes, mode: Mode, log_time: int, admit_group: AdmitGroup) -> ApplyReport:
        self._transaction.applier.log_time = log_time
        if self._is_in_short_transaction:  # short_transaction() has prepared the connection
            return self._apply(index, decode_write_set(body), mode, admit_group)
        with self._transaction.internal(), self._transaction.capture.sink.muting():
            return self._apply(index, decode_write_set(body), mode, admit_group)

    def _apply(self, index: int, write_set: WriteSet, mode: Mode, admit_group: AdmitGroup) -> ApplyReport:
        transaction = self._transaction
        if mode is not Mode.SINGLE and not transaction.applier.enforcement(write_set, enforced=1).can_share_transaction:
            raise RetryBatch(Mode.SINGLE)  # PRAGMA foreign_keys cannot change inside a transaction
        if mode is not Mode.SINGLE or not write_set.needs_own_transaction:
            return transaction.applier.apply(index, write_set, mode, admit_group)
        # The savepoint restores the dropped triggers if the entry is refused.
        transaction.cursor.execute("SAVEPOINT raftlog_triggers")
        self._drop_triggers()
        report = transaction.applier.apply(index, write_set, mode, admit_group)
        if report.result.kind is not ApplyStatus.APPLIED:
            transaction.cursor.execute("ROLLBACK TO raftlog_triggers")
            transaction.capture.rolled_back_to_savepoint()
        transaction.cursor.execute("RELEASE raftlog_triggers")
        return report

    def _drop_triggers(self) -> None:
        """Drop all TEMP triggers, because a schema statement fails if it drops something that a trigger refers to."""
        transaction = self._transaction
        transaction.capture.drop()
        sql = "SELECT name FROM sqlite_temp_master WHERE type = 'trigger'"
        for (name,) in transaction.cursor.execute(sql).fetchall():
            transaction.cursor.execute(f"DROP TRIGGER temp.{quoted(name)}")

    @override
    def release_space(self) -> None:
        """Truncate a large WAL, and the unused end of a vacuumed file. SQLite would do so only at a later write.

        If another connection truncated them, was_changed_elsewhere() would mistake that for a write.
        """
        transaction, path = self._transaction, self._transaction.file.path
        if not path or clock.monotonic() < self._releases_at:
            return
        self._releases_at = clock.monotonic() + RELEASE_INTERVAL
        busy_timeout = transaction.database.pragma("busy_timeout")
        with contextlib.suppress(OSError, sqlite3.Error), transaction.internal():  # the next call retries
            if self._has_unused_space(path):
                self._truncate_files(busy_timeout)

    def _has_unused_space(self, path: str) -> bool:
        [(page_count,)] = self._transaction.cursor.execute("PRAGMA page_count").fetchall()
        used_bytes = page_count * self._transaction.database.pragma("page_size")
        return os.path.getsize(f"{follow_link(path)}-wal") > LARGE_WAL or os.path.getsize(path) > used_bytes

    def _truncate_files(self, busy_timeout: int) -> None:
        """Truncate the WAL and the database file, unless that would have to wait for another connection.

        A passive checkpoint, which blocks nobody, does the copying first.
        """
        execute, write_lock = self._transaction.cursor.execute, self._transaction.write_lock
        [(_, frames, copied_frames)] = execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        if frames != copied_frames or not write_lock.take_if_free():
            return
        try:
            execute("PRAGMA busy_timeout = 0").fetchall()
            execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        finally:
            write_lock.release()
            execute(f"PRAGMA busy_timeout = {busy_timeout}").fetchall()

    @override
    def was_changed_elsewhere(self) -> bool:
        """Return whether another connection has committed since the last call.

        Raises DatabaseReplaced if the database file has been replaced or removed.
        """
        self._transaction.file.check()
        with self._transaction.internal():
            (version,) = self._transaction.cursor.execute("PRAGMA data_version").fetchone()
        before, self._data_version = self._data_version, version
        return bool(version != before)
