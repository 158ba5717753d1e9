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
from raftlog.backends.sqlite3.interceptor import Control
from raftlog.state_machine.port import Mode, RunAgain
from raftlog.state_machine.transactions.certify import Verdict, VerdictKind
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

    _control: Control

    def __init__(self, control: Control) -> None:
        super().__init__(control)
        self._data_version = -1  # PRAGMA data_version at the last was_changed_elsewhere(); -1: none yet
        # Whether short_transaction() is open.
        self._is_short = False
        control.applies = control.authorizer.applies = control.write_lock.goes_first = True
        # The application's host checks the limit. Here, a local setting would decide a verdict.
        self._max_bytes, control.capture.sink.max_bytes = control.capture.sink.max_bytes, NO_LIMIT
        # For raftlog's own tables. Its statements do not go through Control.
        self._own = control.connection.cursor(_OwnCursor)
        self._own.row_factory = None
        with control.internal():
            if not control.tables_exist():
                control.write_lock.take()
                try:
                    control.applier.make_tables()
                finally:
                    control.write_lock.give_back()

    def leave(self) -> None:
        """The connection is an application's again."""
        control = self._control
        control.applies = control.authorizer.applies = control.write_lock.goes_first = False
        control.capture.sink.max_bytes = self._max_bytes
        control.applier.marks.forget()

    def waits_for(self) -> str:
        return self._control.write_lock.waits_for()

    @contextlib.contextmanager
    def short_transaction(self) -> Iterator[Any]:
        """See TransactionPort."""
        control = self._control
        control.read_ahead()
        control.file.check()
        control.write_lock.take()
        try:
            with (
                control.internal(),
                control.capture.sink.muting(),
                control.applier.transaction(),
                control.applier.schema.fixed(),
            ):
                self._is_short = True
                yield self._own
        finally:
            self._is_short = False
            control.write_lock.give_back()

    @contextlib.contextmanager
    def foreign_keys_for(self, body: bytes) -> Iterator[None]:
        """See TransactionPort."""
        control = self._control
        with control.internal():
            wanted = control.applier.enforcement(decode_write_set(body), 1)[0]
            control._cursor.execute(f"PRAGMA foreign_keys = {wanted}")
        try:
            yield
        finally:
            with control.internal():
                control._cursor.execute("PRAGMA foreign_keys = ON")

    def apply(self, index: int, body: bytes, mode: Mode) -> Verdict:
        if self._is_short:  # short_transaction() has prepared the connection
            return self._apply(index, decode_write_set(body), mode)
        with self._control.internal(), self._control.capture.sink.muting():
            return self._apply(index, decode_write_set(body), mode)

    def _apply(self, index: int, write_set: WriteSet, mode: Mode) -> Verdict:
        control = self._control
        if mode is not Mode.ALONE and not control.applier.enforcement(write_set, 1)[1]:
            raise RunAgain(Mode.ALONE)  # it needs another PRAGMA foreign_keys, which no transaction can change
        if mode is not Mode.ALONE or not write_set.is_schema:
            return control.applier.apply(index, write_set, mode)
        control._cursor.execute("SAVEPOINT raftlog_triggers")
        self._drop_triggers()
        verdict = control.applier.apply(index, write_set)
        if verdict.kind is not VerdictKind.APPLIED:
            control._cursor.execute("ROLLBACK TO raftlog_triggers")
            control.capture.sync()
        control._cursor.execute("RELEASE raftlog_triggers")
        return verdict

    def _drop_triggers(self) -> None:
        """A schema statement fails where a trigger names something that it drops. So drop all TEMP triggers."""
        control = self._control
        control.capture.drop()
        sql = "SELECT name FROM sqlite_temp_master WHERE type = 'trigger'"
        for (name,) in control._cursor.execute(sql).fetchall():
            control._cursor.execute(f"DROP TRIGGER temp.{quoted(name)}")

    def record(self, index: int) -> None:
        control = self._control
        control.applier.effects = b"", []
        if control.capture.sink.changes:
            with control.internal():
                control.applier.record_captured(index, control.capture.sink.changes, control.capture.sink.shapes)
            control.capture.sink.cut(0)

    def was_changed_elsewhere(self) -> bool:
        """Raises DatabaseReplaced where the path now names another file, or none."""
        self._control.file.check()
        with self._control.internal():
            (version,) = self._control._cursor.execute("PRAGMA data_version").fetchone()
        before, self._data_version = self._data_version, version
        return bool(version != before)

    def void_reserved_keys(self, index: int) -> None:
        with self._control.internal():
            self._control.applier.schema.refresh()
        super().void_reserved_keys(index)
