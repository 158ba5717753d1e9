"""TransactionLog is the interface through which a database backend commits transactions to the log."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from raftlog.client import effects
from raftlog.client.key_blocks import KeyBlocks
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.write_set import WriteSet


class Applier(Protocol):
    """What InlineLog needs from a connection's TransactionApplier, for either vendor."""

    @property
    def applied_index(self) -> int: ...

    def apply_alone(self, index: int, body: bytes) -> ApplyResult: ...


class TransactionLog(Protocol):
    """Accepts the entries of one database. The connections of all threads share one log."""

    # Whether the committing connection keeps the host's write lock until the entry is applied.
    holds_write_lock: bool
    # This process's reserved auto-increment keys, or None if the database assigns them because no other host writes.
    key_blocks: KeyBlocks | None

    def commit(self, write_set: WriteSet, body: bytes, applier: Applier) -> ApplyResult:
        """Propose an entry and return its apply result once this host's database has applied it.

        `applier` belongs to the calling connection. Only a log that applies inline uses it.

        Raises TransactionOutcomeUnknown, TransactionNotProposed.
        """

    def cluster_write_lock(self, timeout: float, *, is_schema_lock: bool = False) -> AbstractContextManager[bool]:
        """Hold the cluster's write lock, with all earlier entries applied on this host.

        Yields False if the lock was not granted within `timeout` seconds. The transaction may continue without it,
        because every entry is certified regardless.

        A commit by the calling thread releases the lock, but a schema lock lasts until the end of the block. Do not
        call this while holding the host's write lock, or if `holds_write_lock` is true.

        Rule: cluster's write lock.
        """

    def reserve(self, table: str, count: int) -> ApplyResult:
        """Reserve keys through the log and return which. Requires key_blocks; the write lock must not be held."""

    def make_database(self, path: str) -> None:
        """Have the node create the missing database file. Raises DatabaseMissing."""

    def connected(self, cluster_id: str) -> None:
        """Record that a connection to this cluster's database was opened. The ID is "" if it is not known yet."""


class InlineLog:
    """For test databases: applies each entry immediately, on the connection that created it and under its write lock.

    An entry's index is the applied index plus one, so any number of processes can share one file. Tests can add
    `observers`, which the committing thread calls with the index, body and apply result of each entry.
    """

    holds_write_lock = True
    key_blocks: KeyBlocks | None = None

    def __init__(self) -> None:
        self.observers: list[Callable[[int, bytes, ApplyResult], None]] = []

    def commit(self, write_set: WriteSet, body: bytes, applier: Applier) -> ApplyResult:
        index = applier.applied_index + 1
        apply_result = applier.apply_alone(index, body)
        for observer in self.observers:
            observer(index, body, apply_result)
        if apply_result.kind is ApplyStatus.APPLIED:
            effects.note_written(index)
        return apply_result

    def cluster_write_lock(self, timeout: float, *, is_schema_lock: bool = False) -> AbstractContextManager[bool]:
        return nullcontext(True)  # the host's write lock is the only one

    def reserve(self, table: str, count: int) -> ApplyResult:
        raise NotImplementedError("an inline log reserves no keys: this call is a bug in raftlog")

    def make_database(self, path: str) -> None:
        raise NotImplementedError("an inline log creates no database file: this call is a bug in raftlog")

    def connected(self, cluster_id: str) -> None:
        """There is no cluster."""
