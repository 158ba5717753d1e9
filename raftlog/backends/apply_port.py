"""The node's own connection applies the log, instead of proposing to it. This is the part that both vendors share.

A command runs through the ORM. Its changes are captured, and not proposed: certification, fingerprints and the change
feed must know of them.

The connection's thread runs this. On SQLite, internal() takes the connection's lock.
"""

from __future__ import annotations

from typing import Any

from raftlog.state_machine.metadata.changes import Group
from raftlog.state_machine.port import TransactionPort
from raftlog.state_machine.transactions.applier import BaseApplier
from raftlog.state_machine.transactions.certify import Unexplained


class BaseApplyPort(TransactionPort):
    """Works through one connection's Control."""

    def __init__(self, control: Any) -> None:
        self._control = control

    def take_effects(self) -> tuple[bytes, list[Group]]:
        applier: BaseApplier = self._control.applier
        effects, applier.effects = applier.effects, (b"", [])
        return effects

    def close_marks(self, index: int) -> bytes:
        with self._control.internal():
            return bytes(self._control.applier.marks.close(index))

    def unexplained(self) -> Unexplained | None:
        found: Unexplained | None = self._control.applier.unexplained
        return found

    def void_reserved_keys(self, index: int) -> None:
        control = self._control
        with control.internal():
            for name in control.applier.schema.table_names():
                control.applier.marks.set_table(name, control.applier.marks.table(name)._replace(key_epoch=index))
            control.applier.marks.end_entry()
