"""NodeLog proposes this process's transactions through the local node. `log_for()` returns the log of an alias."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from raftlog.client import effects, propose
from raftlog.client.exceptions import DatabaseMissing, TransactionNotProposed, TransactionOutcomeUnknown
from raftlog.client.key_blocks import KeyBlocks
from raftlog.client.session import ClientSession
from raftlog.client.transaction_log import Applier, InlineLog, TransactionLog
from raftlog.client.write_lock import ClusterWriteLocks, HeldWriteLock
from raftlog.conf import load_settings
from raftlog.consensus.entries import RESERVE, SCHEMA, TRANSACTION
from raftlog.exceptions import NodeUnavailable, NotProposed
from raftlog.runtime import forks
from raftlog.runtime.ports import APPLIED, FAILED, UNKNOWN, Outcome
from raftlog.state_machine.failures import proposal_failure, refusal_of
from raftlog.state_machine.transactions.certify import ApplyResult, decode_apply_result
from raftlog.state_machine.transactions.write_set import WriteSet, reservation

TRANSACTION_SUFFIX = ":transaction"  # marks the proposal ID of a transaction, whose stored result is an ApplyResult


class NodeLog:
    """Proposes transactions through this host's node. Implements TransactionLog. Thread-safe."""

    holds_write_lock = False

    def __init__(self) -> None:
        self.key_blocks: KeyBlocks | None = KeyBlocks()
        # Seconds that a commit waits for its apply result.
        self.timeout = load_settings().proposal_timeout
        self._write_locks = ClusterWriteLocks()
        # The cluster of the newest connection, or "" if unknown. connected() sets it from any thread, without a lock.
        self._cluster_id = ""

    def commit(self, write_set: WriteSet, body: bytes, applier: Applier) -> ApplyResult:
        write_lock = self._write_locks.of_this_thread()
        try:
            return self._propose(SCHEMA if write_set.is_schema else TRANSACTION, body, write_lock)
        except TransactionNotProposed:
            if write_lock is not None:
                write_lock.keep()
            raise

    def cluster_write_lock(self, timeout: float, *, is_schema_lock: bool = False) -> AbstractContextManager[bool]:
        return self._write_locks.write_lock(timeout, is_schema_lock=is_schema_lock)

    def reserve(self, table: str, count: int) -> ApplyResult:
        """Raises TransactionNotProposed. Keys from a reservation that timed out are never used."""
        try:
            return self._propose(RESERVE, reservation(table, count))
        except TransactionOutcomeUnknown as unknown:
            # Only the reservation's outcome is unknown. The transaction itself was not proposed.
            raise TransactionNotProposed(
                f"nothing was done: auto-increment keys for {table} could not be reserved in time. Try again"
            ) from unknown

    @forks.using_node
    def make_database(self, path: str) -> None:
        try:
            # The node creates and fills the file before it applies an entry, so any entry will do.
            ClientSession(propose.current_session().proposer).open(self.timeout)
        except NotProposed as error:
            why = (
                str(error)
                if isinstance(error, NodeUnavailable)
                else "it has no leader or is waiting to join the cluster; see `manage.py raft status`"
            )
            raise DatabaseMissing(
                f"nothing can be read yet: this host's node has not created the database file {path}: {why}"
            ) from error

    def connected(self, cluster_id: str) -> None:
        if cluster_id and self._cluster_id and cluster_id != self._cluster_id and self.key_blocks is not None:
            self.key_blocks.drop_all()
        self._cluster_id = cluster_id or self._cluster_id

    def _propose(self, kind: int, body: bytes, write_lock: HeldWriteLock | None = None) -> ApplyResult:
        """Propose an entry and wait for it. Raises TransactionNotProposed, TransactionOutcomeUnknown."""
        reserved = write_lock.use if write_lock is not None else None
        try:
            outcome = propose.EntryProposal(body, self.timeout, kind, reserved, is_patient=True).propose()
            if outcome.status == APPLIED and kind != RESERVE:
                effects.note_written(outcome.index)
            return apply_result_of(outcome)
        except (TransactionNotProposed, TransactionOutcomeUnknown) as failure:
            effects.note_failure(failure)
            raise
        except NotProposed as error:
            refusal = TransactionNotProposed(f"nothing was done: {error}")
            effects.note_failure(refusal)
            raise refusal from error


def apply_result_of(outcome: Outcome) -> ApplyResult:
    """Decode an outcome. Raises TransactionNotProposed, TransactionOutcomeUnknown."""
    if outcome.status in (APPLIED, FAILED):
        return decode_apply_result(outcome.result)
    if outcome.status == UNKNOWN:
        proposal_id = propose.format_proposal_id(outcome.key) + TRANSACTION_SUFFIX
        raise TransactionOutcomeUnknown(refusal_of(outcome)[1], proposal_id)
    failure = proposal_failure(outcome)
    raise TransactionNotProposed(f"nothing was done: {failure}") from failure


# Database alias -> its log. Each change is a single dict operation, which avoids a lock that a fork could inherit.
_logs: dict[str, TransactionLog] = {}


def log_for(alias: str) -> TransactionLog:
    """Return the log set by use_log(). The default is a NodeLog for the replicated alias and otherwise an InlineLog."""
    log = _logs.get(alias)
    if log is None:
        log = _logs.setdefault(alias, NodeLog() if load_settings().database == alias else InlineLog())
    return log


def use_log(alias: str, log: TransactionLog) -> None:
    """From now on, new connections of `alias` send their transactions to `log`."""
    _logs[alias] = log


@contextmanager
def log_replaced(alias: str, log: TransactionLog) -> Iterator[None]:
    """For tests: temporarily make new connections of `alias` use `log`."""
    before = _logs.get(alias)
    _logs[alias] = log
    try:
        yield
    finally:
        if before is None:
            del _logs[alias]
        else:
            _logs[alias] = before
