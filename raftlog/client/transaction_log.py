"""TransactionLog is the interface through which a database backend commits transactions to the log."""

from collections.abc import Callable
from typing import Protocol

from raftlog.apply.transactions.results import ApplyResult
from raftlog.apply.transactions.write_set import WriteSet
from raftlog.client.write_lock import HeldWriteLock
from raftlog.raft.coordinator.messages import AllocatedKeys, KeyRequest
from raftlog.raft.log.access import make_database
from raftlog.raft.server.lease_page import ReadLease
from raftlog.utils import clock
lazy from raftlog.apply.transactions.applier import BaseApplier


class TransactionLog(Protocol):
    """Accepts the entries of one database. The connections of all threads share one log."""

    # Whether this is a test database, whose connections apply their own entries under the host's write lock.
    is_inline: bool
    # Seconds to wait for the node, a leader or a commit.
    timeout: float
    node_id: str  # this host's

    def commit(
        self, write_set: WriteSet, body: bytes, applier: BaseApplier | None = None, lock: HeldWriteLock | None = None
    ) -> ApplyResult:
        """Propose an entry and return its apply result once this host's database has applied it.

        With the flag NEEDS_ONLY_PRIMARY, it may return a ResultOnPrimary before that.

        `applier` is the calling connection's. Only a log that applies inline uses it. The entry ends `lock`,
        unless that is a schema lock.

        Raises TransactionOutcomeUnknown, TransactionNotProposed, or WriteLockHeld if another transaction has the lock.
        """

    def require_space(self, log: int, database: int) -> None:
        """Check that the log and the database can grow by so many bytes (rule: disk space).

        Raises TransactionTooLarge or TransactionNotProposed.
        """

    def take_write_lock(self, user: object, timeout: float, *, is_schema_lock: bool) -> HeldWriteLock | None:
        """Take the cluster's write lock for as long as `user` exists, with all earlier rows applied on this host.

        Return None if no lock is needed, because this process has the schema lock. Do not call this while holding the
        host's write lock.

        Raises DatabaseLocked after waiting `timeout` seconds for other holders, or TransactionNotProposed.

        Rule: cluster's write lock.
        """

    def allocate_keys(self, key_request: KeyRequest) -> AllocatedKeys:
        """Return keys from the leader's sequence. Raises TransactionNotProposed."""

    def cluster_time(self) -> int:
        """Return the cluster's present time, in microseconds since the epoch. Raises TransactionNotProposed."""

    def make_database(self, path: str) -> None:
        """Have the node create the missing database file. Raises DatabaseMissing."""

    def read_lease(self) -> ReadLease | None:
        """Return this host's read lease if it holds one now. Sends no message (rule: read leases)."""

    def confirm_reads(self, max_age: float) -> None:
        """Wait until this host has every row that was committed `max_age` seconds before this call.

        Do not call this while holding the host's write lock. Raises ReadNotConfirmed, or TooStale if `max_age` is not 0
        (rule: fresh reads).
        """

    def confirm_reads_or_forward(self, can_forward: Callable[[int], bool]) -> bool:
        """Wait as confirm_reads(0.0) does and return True, or return False if the query should go to the primary.

        This is only for PostgreSQL. If this host is slow to catch up, `can_forward` gets a result of confirm_primary()
        other than 0, and decides (rule: forwarded queries).
        """

    def read_index(self) -> int:
        """Wait as confirm_reads(0.0) does, but without relying on a lease.

        Return an index that covers all earlier commits, or 0 without other hosts.
        """

    def confirm_primary(self) -> int:
        """Return the epoch whose primary has every commit that any host can have seen, or 0 if none is known to.

        It confirms that the leader still leads, if possible by this host's lease, and does not wait for any rows.

        After 0, the caller needs a read index. Raises ReadNotConfirmed (rule: primary first).
        """

    def wait_for_own_commits(self) -> None:
        """Wait briefly until this host has applied this process's commits, before a query that may be stale."""

    def has_node_died(self) -> bool:
        """Return whether this host's node has ended without being asked to, and has not been started again.

        Only the PostgreSQL backend asks this.
        """

    def wake_node(self) -> None:
        """Wait until the node runs, if need be in this process, unless there are other hosts.

        Raises ReadNotConfirmed.
        """


class InlineLog:
    """For test databases: applies each entry immediately, on the connection that created it and under its write lock.

    An entry's index is the applied index plus one, so any number of processes can share one file. Tests can add
    `observers`, which the committing thread calls with the index, body and apply result of each entry.
    """

    is_inline = True
    timeout = 0.0
    node_id = ""

    def __init__(self) -> None:
        self.observers: list[Callable[[int, bytes, ApplyResult], None]] = []

    def commit(
        self, write_set: WriteSet, body: bytes, applier: BaseApplier | None = None, lock: HeldWriteLock | None = None
    ) -> ApplyResult:
        assert applier is not None
        index = applier.applied_index + 1
        apply_result = applier.apply_and_commit(index, body).result
        for observer in self.observers:
            observer(index, body, apply_result)
        return apply_result

    def require_space(self, log: int, database: int) -> None:
        """Do nothing, because the database reports a full disk by itself."""

    def take_write_lock(self, user: object, timeout: float, *, is_schema_lock: bool) -> None:
        """Do nothing, because the host's write lock is the only one."""

    def allocate_keys(self, key_request: KeyRequest) -> AllocatedKeys:
        raise NotImplementedError("an inline log has no leader: this call is a bug in raftlog")

    def cluster_time(self) -> int:
        return clock.wall_microseconds()

    def make_database(self, path: str) -> None:
        """Create the file directly, because there is no node to do that."""
        make_database(path)

    def read_lease(self) -> ReadLease | None:
        return None

    def confirm_reads(self, max_age: float) -> None:
        """Do nothing, because there is no other host."""

    def confirm_reads_or_forward(self, can_forward: Callable[[int], bool]) -> bool:
        return True

    def read_index(self) -> int:
        return 0

    def confirm_primary(self) -> int:
        return 0

    def wait_for_own_commits(self) -> None:
        """Do nothing, because each commit has already been applied."""

    def has_node_died(self) -> bool:
        return False

    def wake_node(self) -> None:
        """Do nothing, because there is no node."""
