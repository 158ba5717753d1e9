"""The vendor-neutral part of the node's own connection, which applies the log instead of proposing to it.

A command runs through the ORM. Its changes are not proposed, but they are still captured, because certification,
fingerprints and the change feed need them.

This runs in the connection's thread. On SQLite, internal() takes the connection's lock.
"""

from __future__ import annotations

from raftlog.backends.transaction import BaseTransaction
from raftlog.state_machine.metadata.changes import Group
from raftlog.state_machine.port import TransactionPort
from raftlog.state_machine.transactions.applier import BaseApplier
from raftlog.state_machine.transactions.certify import Unexplained
from raftlog.state_machine.transactions.fingerprint import Unhashed
from raftlog.state_machine.transactions.write_set import UpkeepStatement


class BaseApplyPort(TransactionPort):
    """Applies entries through one connection's BaseTransaction."""

    def __init__(self, transaction: BaseTransaction) -> None:
        self._transaction = transaction

    def take_effects(self) -> tuple[bytes, list[Group]]:
        applier: BaseApplier = self._transaction.applier
        effects, applier.effects = applier.effects, (b"", [])
        return effects

    def take_unhashed(self) -> Unhashed:
        versions = self._transaction.applier.versions
        found: Unhashed = versions.unhashed
        versions.unhashed = {}
        return found

    def take_upkeep(self) -> list[UpkeepStatement]:
        applier: BaseApplier = self._transaction.applier
        statements, applier.upkeep = applier.upkeep, []
        return statements

    def has_replayed(self) -> bool:
        return bool(self._transaction.applier.has_replayed)

    def close_versions(self, index: int) -> bytes:
        with self._transaction.internal():
            return bytes(self._transaction.applier.versions.close(index))

    def unexplained(self) -> Unexplained | None:
        found: Unexplained | None = self._transaction.applier.unexplained
        return found
