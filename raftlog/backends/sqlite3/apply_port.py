"""The connection that applies the log on SQLite: see raftlog/backends/apply_port.py.

The thread of the connection runs this, and owns all fields. internal() takes the connection's lock.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, Final

from django.db.backends.sqlite3.base import SQLiteCursorWrapper

from raftlog.backends.apply_port import BaseApplyPort
from raftlog.backends.sqlite3.interceptor import StatementInterceptor
from raftlog.state_machine.port import Mode, RetryBatch
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.table_schema import quoted
from raftlog.state_machine.transactions.write_set import WriteSet, decode_write_set

NO_LIMIT: Final = 1 << 62  # bytes


class _OwnCursor(SQLiteCursorWrapper):
    """For raftlog's own statements. They are few, so each is converted to SQLite's placeholders once."""

    @lru_cache(maxsize=64)  # noqa: B019  (one cursor for each node)
    def convert_query(self, query: str, *, param_names: list[str] | None = None) -> str:
        converted: str = super().convert_query(query, param_names=param_names)
        return converted


class ApplyPort(BaseApplyPort):
    """See BaseApplyPort."""

    _interceptor: StatementInterceptor

    def __init__(self, interceptor: StatementInterceptor) -> None:
        super().__init__(interceptor)
        self._data_version = -1  # PRAGMA data_version at the last was_changed_elsewhere(); -1: none yet
        # Whether short_transaction() is open.
        self._is_short = False
        interceptor.applies = interceptor.authorizer.applies = interceptor.write_lock.goes_first = True
        # The application's host checks the limit. Here, a local setting would decide a verdict.
        self._max_bytes, interceptor.capture.sink.max_bytes = interceptor.capture.sink.max_bytes, NO_LIMIT
        # For raftlog's own tables. Its statements do not go through StatementInterceptor.
        self._own = interceptor.connection.cursor(_OwnCursor)
        self._own.row_factory = None
        with interceptor.internal():
            if not interceptor.tables_exist():
                interceptor.write_lock.take()
                try:
                    interceptor.applier.make_tables()
                finally:
                    interceptor.write_lock.release()

    def leave(self) -> None:
        """The connection is an application's again."""
        interceptor = self._interceptor
        interceptor.applies = interceptor.authorizer.applies = interceptor.write_lock.goes_first = False
        interceptor.capture.sink.max_bytes = self._max_bytes
        interceptor.applier.versions.forget()

    def waits_for(self) -> str:
        return self._interceptor.write_lock.waits_for()

    @contextlib.contextmanager
    def short_transaction(self) -> Iterator[Any]:
        """See TransactionPort."""
        interceptor = self._interceptor
        interceptor.read_ahead()
        interceptor.file.check()
        interceptor.write_lock.take()
        try:
            with (
                interceptor.internal(),
                interceptor.capture.sink.muting(),
                interceptor.applier.transaction(),
                interceptor.applier.schema.fixed(),
            ):
                self._is_short = True
                yield self._own
        finally:
            self._is_short = False
            interceptor.write_lock.release()

    @contextlib.contextmanager
    def foreign_keys_for(self, body: bytes) -> Iterator[None]:
        """See TransactionPort."""
        interceptor = self._interceptor
        with interceptor.internal():
            wanted = interceptor.applier.enforcement(decode_write_set(body), 1)[0]
            interceptor._cursor.execute(f"PRAGMA foreign_keys = {wanted}")
        try:
            yield
        finally:
            with interceptor.internal():
                interceptor._cursor.execute("PRAGMA foreign_keys = ON")

    def apply(self, index: int, body: bytes, mode: Mode) -> ApplyResult:
        if self._is_short:  # short_transaction() has prepared the connection
            return self._apply(index, decode_write_set(body), mode)
        with self._interceptor.internal(), self._interceptor.capture.sink.muting():
            return self._apply(index, decode_write_set(body), mode)

    def _apply(self, index: int, write_set: WriteSet, mode: Mode) -> ApplyResult:
        interceptor = self._interceptor
        if mode is not Mode.ALONE and not interceptor.applier.enforcement(write_set, 1)[1]:
            raise RetryBatch(Mode.ALONE)  # it needs another PRAGMA foreign_keys, which no transaction can change
        if mode is not Mode.ALONE or not write_set.is_schema:
            return interceptor.applier.apply(index, write_set, mode)
        interceptor._cursor.execute("SAVEPOINT raftlog_triggers")
        self._drop_triggers()
        apply_result = interceptor.applier.apply(index, write_set)
        if apply_result.kind is not ApplyStatus.APPLIED:
            interceptor._cursor.execute("ROLLBACK TO raftlog_triggers")
            interceptor.capture.sync()
        interceptor._cursor.execute("RELEASE raftlog_triggers")
        return apply_result

    def _drop_triggers(self) -> None:
        """A schema statement fails where a trigger names something that it drops. So drop all TEMP triggers."""
        interceptor = self._interceptor
        interceptor.capture.drop()
        sql = "SELECT name FROM sqlite_temp_master WHERE type = 'trigger'"
        for (name,) in interceptor._cursor.execute(sql).fetchall():
            interceptor._cursor.execute(f"DROP TRIGGER temp.{quoted(name)}")

    def record(self, index: int) -> None:
        interceptor = self._interceptor
        interceptor.applier.effects = b"", []
        if interceptor.capture.sink.changes:
            with interceptor.internal():
                interceptor.applier.record_captured(
                    index, interceptor.capture.sink.changes, interceptor.capture.sink.table_schemas
                )
            interceptor.capture.sink.cut(0)

    def was_changed_elsewhere(self) -> bool:
        """Raises DatabaseReplaced where the path now names another file, or none."""
        self._interceptor.file.check()
        with self._interceptor.internal():
            (version,) = self._interceptor._cursor.execute("PRAGMA data_version").fetchone()
        before, self._data_version = self._data_version, version
        return bool(version != before)

    def void_reserved_keys(self, index: int) -> None:
        with self._interceptor.internal():
            self._interceptor.applier.schema.refresh()
        super().void_reserved_keys(index)
