"""The port from the backend to the simulated cluster: a commit parks its thread until the verdict comes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raftlog.client.exceptions import DatabaseMissing, TransactionOutcomeUnknown
from raftlog.client.key_blocks import KeyBlocks
from raftlog.client.node_log import apply_result_of
from raftlog.client.transaction_log import Applier
from raftlog.consensus.entries import RESERVE, SCHEMA, TRANSACTION
from raftlog.runtime.ports import Outcome
from raftlog.state_machine.transactions.certify import ApplyResult
from raftlog.state_machine.transactions.write_set import WriteSet, reservation
from tests.simulation.sql.worker import here

NO_ID: Final = "simulated"


class WantsProposal:
    """A request to propose an entry. The answer is an Outcome, or None if it is unknown."""

    def __init__(self, kind: int, body: bytes) -> None:
        self.kind = kind
        self.body = body


class WantsClusterWriteLock:
    """A request for the cluster's write lock. The answer says whether the leader has granted it."""

    def __init__(self, *, is_schema_lock: bool) -> None:
        self.is_schema_lock = is_schema_lock  # True: the exclusive lock of a schema change
        # Becomes True, for good, once the holder's block has ended or the lock was not granted.
        # SqlClient then releases the lock.
        self.is_over = False


class HostLog:
    """Implements client.transaction_log.TransactionLog for the applications of one host, which share a process."""

    holds_write_lock = False  # the simulated node applies on a connection of its own, as a real one does

    def __init__(self) -> None:
        # Host.kill_applications() puts new ones here, since reserved keys end with their process.
        self.key_blocks: KeyBlocks | None = KeyBlocks()

    def commit(self, write_set: WriteSet, body: bytes, applier: Applier) -> ApplyResult:
        return self._propose(WantsProposal(SCHEMA if write_set.is_schema else TRANSACTION, body))

    def reserve(self, table: str, count: int) -> ApplyResult:
        return self._propose(WantsProposal(RESERVE, reservation(table, count)))

    @contextmanager
    def cluster_write_lock(self, timeout: float, *, is_schema_lock: bool = False) -> Iterator[bool]:
        request = WantsClusterWriteLock(is_schema_lock=is_schema_lock)
        granted = here.worker.park(request)
        try:
            yield granted
        finally:
            request.is_over = True

    def make_database(self, path: str) -> None:
        raise DatabaseMissing(f"the database file {path} does not exist, which a simulated host always has")

    def confirm_reads(self, max_age: float, *, is_chosen: bool = False) -> float:
        return float("inf")  # the test decides how far this host lags

    def connected(self, cluster_id: str) -> None:
        """A simulated host is of one cluster for all its life."""

    def _propose(self, request: WantsProposal) -> ApplyResult:
        outcome: Outcome | None = here.worker.park(request)
        if outcome is None:
            raise TransactionOutcomeUnknown("no answer came in time", NO_ID)
        return apply_result_of(outcome)
