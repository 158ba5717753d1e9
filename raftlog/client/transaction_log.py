"""TransactionLog is the interface by which a database backend commits a transaction to the log."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from raftlog.client import effects
from raftlog.client.key_blocks import KeyBlocks
from raftlog.state_machine.transactions.certify import ApplyResult, ApplyStatus
from raftlog.state_machine.transactions.write_set import WriteSet


class Applier(Protocol):
    """A connection's TransactionApplier, of either vendor, as InlineLog needs it."""

    @property
    def applied_index(self) -> int: ...

    def apply_alone(self, index: int, body: bytes) -> ApplyResult: ...


class TransactionLog(Protocol):
    """Takes the entries of one database. The connections of all threads share one log."""

    # Whether the committing connection keeps the host's write lock until the entry is applied.
    holds_write_lock: bool
    # Reserved automatic keys of this process; None: the database gives them, since no other host writes.
    key_blocks: KeyBlocks | None

    def commit(self, write_set: WriteSet, body: bytes, applier: Applier) -> ApplyResult:
        """Propose an entry, and return its verdict once this host's database has applied it.

        `applier` belongs to the calling connection. Only a log that applies inline uses it.

        Raises TransactionOutcomeUnknown, TransactionNotProposed.
        """

    def cluster_write_lock(self, timeout: float, *, is_schema_lock: bool = False) -> AbstractContextManager[bool]:
        """Inside, this host's node has the cluster's write lock, and has applied everything that came before it.

        False: the lock was not granted within `timeout` seconds. The transaction may go on, since every entry is
        certified in any case.

        A commit of the calling thread ends the lock. With `is_schema_lock`, for schema changes, it lasts until the end of the
        block. Do not call this while you hold the host's write lock, nor if `holds_write_lock`.

        Rule: cluster's write lock.
        """

    def reserve(self, table: str, count: int) -> ApplyResult:
        """Reserve keys through the log. The verdict says which. Only with key_blocks, and without the write lock."""

    def make_database(self, path: str) -> None:
        """The database file is missing: have the node make it. Raises DatabaseMissing, which says what to do."""

    def connected(self, cluster_id: str) -> None:
        """A connection to the database of this cluster was opened. "": the id is not known yet."""


class InlineLog:
    """For test databases: applies each entry at once, on the connection that made it, under its write lock.

    The index of an entry is the applied index plus one. So any number of processes may use one file.
    Tests add `observers`. The committing thread calls them with each entry: (index, body, verdict).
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
        raise NotImplementedError("an inline log makes no database file: this call is a bug in raftlog")

    def connected(self, cluster_id: str) -> None:
        """There is no cluster."""
