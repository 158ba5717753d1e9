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
    """Works through one connection's StatementInterceptor."""

    def __init__(self, interceptor: Any) -> None:
        self._interceptor = interceptor

    def take_effects(self) -> tuple[bytes, list[Group]]:
        applier: BaseApplier = self._interceptor.applier
        effects, applier.effects = applier.effects, (b"", [])
        return effects

    def close_versions(self, index: int) -> bytes:
        with self._interceptor.internal():
            return bytes(self._interceptor.applier.versions.close(index))

    def unexplained(self) -> Unexplained | None:
        found: Unexplained | None = self._interceptor.applier.unexplained
        return found

    def void_reserved_keys(self, index: int) -> None:
        interceptor = self._interceptor
        with interceptor.internal():
            for name in interceptor.applier.schema.table_names():
                interceptor.applier.versions.set_table(
                    name, interceptor.applier.versions.table(name)._replace(key_epoch=index)
                )
            interceptor.applier.versions.end_entry()
