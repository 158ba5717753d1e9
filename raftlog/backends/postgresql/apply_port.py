"""The connection that applies the log on PostgreSQL: see raftlog/backends/apply_port.py.

The thread of the connection runs this, and owns all fields.
"""

from __future__ import annotations

import psycopg

from raftlog.backends.apply_port import BaseApplyPort
from raftlog.backends.postgresql.interceptor import Control
from raftlog.backends.postgresql.setup import READ_ONLY
from raftlog.backends.postgresql.unblocker import Unblocker
from raftlog.exceptions import ApplyStopped
from raftlog.state_machine.port import Mode, RunAgain
from raftlog.state_machine.transactions.certify import Verdict
from raftlog.state_machine.transactions.write_set import decode_write_set


class ApplyPort(BaseApplyPort):
    """See BaseApplyPort."""

    _control: Control

    def __init__(self, control: Control) -> None:
        super().__init__(control)
        # The state of the sequence raftlog.edits at the last was_changed_elsewhere(); None: there was none.
        self._edits: tuple[int, bool] | None = None
        with control.internal():
            control.applier.make_tables()
            control.execute_internally("SET default_transaction_read_only = off")
            try:
                control.execute_internally("SET session_replication_role = origin")
            except psycopg.errors.InsufficientPrivilege as error:
                raise ApplyStopped(
                    "this database role may not set session_replication_role, which keeps triggers from firing twice. "
                    "As a superuser: GRANT SET ON PARAMETER session_replication_role TO the role (PostgreSQL 15 or "
                    "newer), or use a role that is a superuser."
                ) from error
        control.applying()

    def cancel_blockers(self) -> None:
        """From now on, local transactions that block this connection are cancelled."""
        control = self._control
        control.connection.prepare_threshold = 2
        with control.internal():
            control._cursor.execute("SET statement_timeout = 0; SET lock_timeout = 0; SET transaction_timeout = 0"
                                    if control.connection.info.server_version >= 170000
                                    else "SET statement_timeout = 0; SET lock_timeout = 0")  # fmt: skip
        control.unblocker = Unblocker(control.connection)
        control.unblocker.start()

    def leave(self) -> None:
        """The connection is an application's again."""
        self._control.applies = False
        self._control.applier.marks.forget()
        self._control.execute_internally(READ_ONLY)

    def apply(self, index: int, body: bytes, mode: Mode) -> Verdict:
        control, write_set = self._control, decode_write_set(body)
        if write_set.is_schema and mode is not Mode.ALONE:
            raise RunAgain(Mode.ALONE)  # a batch that fails is applied again from its start
        with control.internal():
            control.ensure_open()
            return control.applier.apply(index, write_set, mode)

    def record(self, index: int) -> None:
        control = self._control
        control.applier.effects = b"", []
        with control.internal():
            if control.context.has_settings():  # the command's role or time zone must not hold for what follows
                control.applier.enter()
            if not control.capture.has_changes:
                return
            changes, shapes = control.capture.read()
            if changes:
                control.applier.record_captured(index, changes, shapes)
            control.restart_capture()

    def was_changed_elsewhere(self) -> bool:
        """A superuser can write with the triggers switched off. The trigger raftlog_watch fires all the same."""
        (edits,) = self._control.execute_internally("SELECT last_value, is_called FROM raftlog.edits")
        before, self._edits = self._edits, edits
        return bool(edits != before)

    def void_reserved_keys(self, index: int) -> None:
        self._control.ensure_open()
        super().void_reserved_keys(index)

    def close_marks(self, index: int) -> bytes:
        self._control.ensure_open()
        return super().close_marks(index)
