"""NodeLog proposes this process's transactions through the local node. `log_for()` returns the log of an alias."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from math import inf

from raftlog.apply.transactions.results import ApplyResult, ResultOnPrimary, decode_apply_result
from raftlog.apply.transactions.write_set import NEEDS_ONLY_PRIMARY, WriteSet
from raftlog.client import effects, propose
from raftlog.client.holds import seconds_held
from raftlog.client.primary_rounds import confirm_primary, try_to_confirm_primary
from raftlog.client.read_rounds import confirm, current_rounds, read_lease
from raftlog.client.refusals import proposal_failure, refusal_of
from raftlog.client.session import ClientSession
from raftlog.client.transaction_log import InlineLog, TransactionLog
from raftlog.client.waits import Wait, WaitEvent
from raftlog.client.write_lock import ClusterWriteLocks, HeldWriteLock
from raftlog.conf import current_settings
from raftlog.conf.aliases import is_second_alias
from raftlog.exceptions import NotProposed, RaftlogError
from raftlog.exceptions.base import NotInLog
from raftlog.exceptions.database import (
    DatabaseMissing,
    ReadNotConfirmed,
    TransactionNotProposed,
    TransactionOutcomeUnknown,
    TransactionTooLarge,
)
from raftlog.exceptions.proposals import NodeUnavailable, NoLeader, WriteLockHeld
from raftlog.raft.consensus.entries import FRAGMENT, SCHEMA, TRANSACTION, format_proposal_id
from raftlog.raft.coordinator.messages import AllocatedKeys, KeyRequest
from raftlog.raft.log.running import has_node_died
from raftlog.raft.server.lease_page import ReadLease
from raftlog.raft.server.ports import APPLIED, FAILED, UNKNOWN, Outcome, RequiredSpace
from raftlog.utils import clock, forks

TRANSACTION_SUFFIX = ":transaction"  # marks the proposal ID of a transaction, whose stored result is an ApplyResult
OWN_COMMIT_TIMEOUT = 1.0  # seconds
FORWARD_TIMEOUT = 1.0  # seconds in which the leader must confirm the primary for a query to be forwarded
TIME_INTERVAL = 0.02  # seconds between requests for the cluster's time, while the node does not know it
MAX_ALLOCATING = 8  # concurrent requests for keys per process; further threads wait here


class _Forwarded(Exception):
    """Ends the wait of a query that will run on the primary."""


@contextmanager
def _as_transaction_errors() -> Iterator[None]:
    """Convert a refusal to the error that a query raises, and record failures for the current unit of work."""
    try:
        yield
    except (TransactionNotProposed, TransactionOutcomeUnknown) as failure:
        effects.note_failure(failure)
        raise
    except WriteLockHeld:  # the caller waits for the lock and retries
        raise
    except NotInLog as error:
        effects.note_failure(refusal := TransactionNotProposed(f"nothing was done: {error}"))
        raise refusal from error


class NodeLog:
    """Proposes transactions through this host's node. Implements TransactionLog. Thread-safe."""

    is_inline = False

    def __init__(self) -> None:
        self._timeout = (settings := current_settings()).proposal_timeout
        self.node_id = settings.node_id
        self._data_dir = settings.data_dir.absolute()
        self._write_locks = ClusterWriteLocks()
        self._committed_at = -inf  # when a commit last returned that this host may not have applied
        self._start_over()
        forks.in_child(self._start_over)

    @property
    def timeout(self) -> float:
        """The seconds that a read or a commit waits for the cluster, including any restart for a release."""
        return effects.timeout(self._timeout + seconds_held())

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._timeout = seconds

    def _start_over(self) -> None:
        self._allocating = threading.BoundedSemaphore(MAX_ALLOCATING)

    def commit(
        self, write_set: WriteSet, body: bytes, applier: object = None, lock: HeldWriteLock | None = None
    ) -> ApplyResult:
        if write_set.is_fragment:
            return self._send_fragment(body)
        kind = SCHEMA if write_set.is_schema else TRANSACTION
        apply_result = self._propose(kind, body, lock)
        if write_set.flags & NEEDS_ONLY_PRIMARY:
            self._committed_at = clock.monotonic()
        if lock is not None:
            lock.applied()
        return apply_result

    @_as_transaction_errors()
    def _send_fragment(self, body: bytes) -> ApplyResult:
        try:
            return self._propose(FRAGMENT, body)
        except TransactionOutcomeUnknown as error:  # a fragment commits nothing
            reason = f"a fragment of the transaction got no answer within {self.timeout:g} s"
            raise TransactionNotProposed(f"nothing was done: {reason}. Try again") from error

    def require_space(self, log: int, database: int) -> None:
        with _as_transaction_errors():
            reason = propose.missing_space(RequiredSpace(log, database))
        if reason:
            raise TransactionTooLarge(f"database or disk is full: nothing was changed, because {reason}")

    @_as_transaction_errors()
    def take_write_lock(self, user: object, timeout: float, *, is_schema_lock: bool) -> HeldWriteLock | None:
        covering = self._write_locks.schema_lock()
        if covering is not None and (not is_schema_lock or covering.thread is threading.current_thread()):
            return None
        with Wait(WaitEvent.LOCK):
            return self._write_locks.take(user, timeout, self.timeout, is_schema_lock=is_schema_lock)

    @forks.using_node
    @_as_transaction_errors()
    def allocate_keys(self, key_request: KeyRequest) -> AllocatedKeys:
        reason = f"no leader has answered after {self.timeout:g} s"
        try:
            with Wait(WaitEvent.KEYS), self._allocating:
                keys = propose.current_session().proposer.allocate_keys(key_request, self.timeout)
        except RaftlogError as error:
            keys, reason = None, str(error)
        if keys is None:
            raise NotProposed(f"there are no primary keys for {key_request.table}: {reason}. Try again")
        return keys

    @forks.using_node
    @_as_transaction_errors()
    def cluster_time(self) -> int:
        deadline = clock.monotonic() + self.timeout
        with Wait(WaitEvent.NODE):
            while not (time := propose.current_session().proposer.cluster_time(self.timeout)):
                if clock.monotonic() >= deadline:
                    reason = f"no leader has told this host the cluster's time within {self.timeout:g} s"
                    raise NoLeader(f"{reason}; run `manage.py raft status` for advice")
                clock.sleep(TIME_INTERVAL)
        return time

    def would_create_cluster(self) -> bool:
        """Return whether there is no cluster yet, and this process would create one by using the node."""
        try:
            proposer = propose.current_session().proposer
        except NodeUnavailable:
            return False
        return proposer.would_create_cluster()

    @forks.using_node
    def make_database(self, path: str) -> None:
        try:
            # The node creates and fills the file before applying an entry, so any entry will do.
            with Wait(WaitEvent.NODE):
                ClientSession(propose.current_session().proposer).open(self.timeout)
        except NotInLog as error:
            why = (
                str(error)
                if isinstance(error, NodeUnavailable)
                else "it has no leader or is waiting to join the cluster; see `manage.py raft status`"
            )
            raise DatabaseMissing(
                f"nothing can be read yet: this host's node has not created the database file {path}: {why}"
            ) from error

    def read_lease(self) -> ReadLease | None:
        return read_lease()

    def confirm_reads(self, max_age: float) -> None:
        confirm(max_age, self.timeout, accepts_lease=not max_age)

    def confirm_reads_or_forward(self, can_forward: Callable[[int], bool]) -> bool:
        def try_primary() -> None:
            epoch = self._epoch_by_lease() or try_to_confirm_primary(min(FORWARD_TIMEOUT, self.timeout / 2))
            if epoch and can_forward(epoch):
                raise _Forwarded

        try:
            confirm(0.0, self.timeout, accepts_lease=True, on_slow=try_primary)
        except _Forwarded:
            return False
        return True

    def read_index(self) -> int:
        return confirm(0.0, self.timeout).up_to

    def confirm_primary(self) -> int:
        return self._epoch_by_lease() or confirm_primary(self.timeout)

    def _epoch_by_lease(self) -> int:
        lease = self.read_lease()
        return 0 if lease is None else lease.epoch

    def has_node_died(self) -> bool:
        return has_node_died(self._data_dir)

    def wait_for_own_commits(self) -> None:
        if (committed_at := self._committed_at) == -inf:
            return
        with forks.using_node, suppress(ReadNotConfirmed):  # such a query must also work during an outage
            rounds = current_rounds()
            if not rounds.is_alone():
                rounds.wait(OWN_COMMIT_TIMEOUT)
        if self._committed_at == committed_at:
            self._committed_at = -inf

    @forks.using_node
    def wake_node(self) -> None:
        if (rounds := current_rounds()).is_alone():
            rounds.wait(self.timeout)

    @_as_transaction_errors()
    def _propose(self, kind: int, body: bytes, write_lock: HeldWriteLock | None = None) -> ApplyResult:
        """Propose an entry and wait for it. Raises TransactionNotProposed, TransactionOutcomeUnknown."""
        reserved = write_lock.use if write_lock is not None else None
        entry = propose.EntryProposal(body, self.timeout, kind, reserved, waits_for_progress=True)
        return apply_result_of(entry.propose())


def apply_result_of(outcome: Outcome) -> ApplyResult:
    """Decode an outcome. Raises TransactionNotProposed, TransactionOutcomeUnknown, WriteLockHeld."""
    if outcome.status in (APPLIED, FAILED):
        apply_result = decode_apply_result(outcome.result)
        return ResultOnPrimary(*apply_result) if outcome.is_on_primary else apply_result
    if outcome.status == UNKNOWN:
        proposal_id = format_proposal_id(outcome.key) + TRANSACTION_SUFFIX
        raise TransactionOutcomeUnknown(refusal_of(outcome)[1], proposal_id)
    failure = proposal_failure(outcome)
    if isinstance(failure, WriteLockHeld):
        raise failure
    raise TransactionNotProposed(f"nothing was done: {failure}") from failure


# Database alias -> its log. Each change is a single dict operation, which avoids a lock that a fork could inherit.
_logs: dict[str, TransactionLog] = {}


def log_for(alias: str) -> TransactionLog:
    """Return the log set by use_log(). The default is a NodeLog for the replicated alias and otherwise an InlineLog.

    A second alias for the replicated database shares the same log.
    """
    if is_second_alias(alias, replicated := current_settings().database):
        alias = replicated
    log = _logs.get(alias)
    if log is None:
        log = _logs.setdefault(alias, NodeLog() if current_settings().database == alias else InlineLog())
    return log


def use_log(alias: str, log: TransactionLog) -> None:
    """Make new connections of `alias` send their transactions to `log`."""
    _logs[alias] = log


@contextmanager
def log_replaced(alias: str, log: TransactionLog) -> Iterator[None]:
    """Make new connections of `alias` use `log` within the block, for tests."""
    before = _logs.get(alias)
    _logs[alias] = log
    try:
        yield
    finally:
        if before is None:
            del _logs[alias]
        else:
            _logs[alias] = before
