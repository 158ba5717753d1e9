"""The interfaces between a node and its peers, its state machine and its callers.

`transport` implements PeerChannel, `state_machine` implements StateMachine, and `snapshots` implements
MaintenanceHooks. `client` calls a Proposer, and `node` wires everything together.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, Protocol

import msgspec

from raftlog.exceptions.apply import DatabaseReplaced
from raftlog.raft.consensus.entries import EntryBatch
from raftlog.raft.consensus.messages import Message, RaftMessage
from raftlog.raft.coordinator.messages import (
    AllocatedKeys,
    ClaimAnswer,
    CoordinatorRequest,
    CoordinatorResponse,
    KeyRequest,
    WriteLockClaim,
)
from raftlog.raft.server.deferred import DeferredCalls
from raftlog.raft.server.lease_page import ReadLease

# Outcomes of proposals

APPLIED: Final = 0  # result: the command's encoded return value
FAILED: Final = 1  # result: msgpack (type name, text). The command has raised an exception, and changed nothing
REFUSED: Final = 2  # the session is unknown or has expired: not applied now
NOT_PROPOSED: Final = 3  # not applied, now or later. result: msgpack (class name of an exception, text)
UNKNOWN: Final = 4  # no answer in time: the entry may be applied, now or later


class Outcome(msgspec.Struct, array_like=True, frozen=True):
    """How a proposal ended. `key` is `payload[KEY]`. `index` is 0 if it has none."""

    key: bytes
    status: int
    index: int
    result: bytes
    # Whether PostgreSQL's primary is known to have applied the entry (rule: primary first).
    is_on_primary: bool = False
    # Whether this is the first outcome of a call whose `on_commit()` hooks now run. See Proposer.watch_hooks().
    has_hooks: bool = False
    # If the leader's queue has refused a call: the seconds for which it would probably refuse that command again.
    retry_after: float = 0.0


def not_proposed(key: bytes, error: type[Exception], text: str, retry_after: float = 0.0) -> Outcome:
    """Return an outcome for a proposal that was not and never will be applied. The caller raises `error`."""
    return Outcome(key, NOT_PROPOSED, 0, msgspec.msgpack.encode((error.__name__, text)), retry_after=retry_after)


# Called with the outcomes of some proposals of one caller.
type Done = Callable[[list[Outcome]], None]
# For propose(): the payloads, the seconds that they may wait, and the function that gets their outcomes.
type Proposal = tuple[list[bytes], float, Done]


# Peer messages that are not part of Raft: forwarding proposals to the leader


class ForwardProposals(Message, frozen=True, tag="fp"):
    """Proposals sent to the presumed leader. `term` is the sender's."""

    request_id: int
    payloads: list[bytes]
    # The key of each call of a command -> the seconds for which the call's caller still waits.
    timeouts: dict[bytes, float] = {}  # msgspec copies it
    resent: list[bytes] = []  # the keys of the calls that a leader may have accepted before


class CallRefusal(msgspec.Struct, array_like=True, frozen=True):
    """Why the leader has not added a call to its queue (rule: overload)."""

    text: str
    is_final: bool  # False while the leader does not know yet how long the command's calls take
    retry_after: float = 0.0  # as in Outcome


class ForwardResponse(Message, frozen=True, tag="fpr"):
    """The leader's response to ForwardProposals.

    If there is a `reason` ("not_leader", "overloaded", …), nothing was appended or queued.

    `first_index` is 0 in that case, and also if all payloads were calls for the leader's worker.
    """

    request_id: int
    first_index: int
    reason: str
    # The keys of the rejected payloads. If empty, a rejection applies to the whole request.
    keys: list[bytes] = []  # msgspec copies it
    # The error message for the callers, if the reason is "unsupported", "leader_busy" or "locked".
    text: str = ""
    # If the leader has waited for them (pending_responses.py).
    outcomes: list[Outcome] = []
    refusals: dict[bytes, CallRefusal] = {}  # of single calls, by key, if there is no `reason`


class HooksNotice(Message, frozen=True, tag="hn"):
    """The hooks of the call `key` have ended on the sender's host. Sent like a response, in any term, and only once."""

    key: bytes


PeerMessage = RaftMessage | ForwardProposals | ForwardResponse | HooksNotice | CoordinatorRequest | CoordinatorResponse


class StateMachine(Protocol):
    """Applies committed entries to a database.

    Called by the state machine thread, outside the monitor. Any thread may call stop() and read `last_applied`.
    """

    # The maximum number of entries per apply() call.
    max_entries: int
    # Whether a batch costs so much more than an additional entry that waiting for more entries pays off.
    collects_batches: bool

    @property
    def last_applied(self) -> int:
        """Index of the last entry whose effects are in the database (0: none). Read from the database at the start."""

    def apply(self, batch: EntryBatch) -> list[Outcome]:
        """Apply all entries of `batch` (which starts at last_applied + 1) in order, exactly once.

        The method may also apply later entries from ApplyProgress.next_entries().
        Return an outcome for each client entry. Block and retry while the database is unavailable.
        Raises ApplyStopped if this node cannot apply an entry: nothing from that entry on has then been applied.
        """

    def stop(self) -> None:
        """Give up waiting for an unavailable database. A blocked apply() then raises ApplyStopped."""

    def close(self) -> None: ...


class ApplyProgress:
    """What a state machine on PostgreSQL reports and asks during apply().

    Called by the machine's thread, outside the monitor.
    """

    def note_visible(self, index: int, outcomes: list[Outcome], epoch: int) -> None:
        """Record that queries see the rows up to `index`, and answer the callers of `outcomes`.

        See Raft.note_visible.
        """

    def next_entries(self, index: int) -> EntryBatch | None:
        """Wait for entries after `index` that may join the open batch. Return None once the batch's metadata is due."""
        return None


type OnApplied = Callable[[int, list[Outcome]], None]


class MaintenanceHooks:
    """Keeps a state machine in sync with its database, if any. Called by the machine's thread, outside the monitor."""

    def notice_other_writers(self) -> None:
        """Check between batches that the database is still the one that apply() wrote. Raises DatabaseReplaced."""

    def recover(self, error: DatabaseReplaced) -> int:
        """Reopen the replaced database, and return the index of the last entry applied to it.

        Raises ApplyStopped, IdentityMismatch.
        """
        raise error

    def caught_up(self) -> None:
        """React once all known committed entries are applied, for the first time since startup or recover()."""

    @property
    def has_snapshot(self) -> bool:
        """Whether a snapshot is ready to install.

        The snapshot's entries are durable here or precede this node's log.
        """
        return False

    def install(self, keys: list[bytes], on_installed: OnApplied) -> bool:
        """Replace the database's contents with the snapshot's.

        Calls `on_installed` with the database's new index and the known outcomes of the proposals in `keys`. Returns
        False instead if the installation failed, in which case the thread that pulled the snapshot has been informed.
        Raises DatabaseReplaced.
        """
        return False


class PeerChannel(Protocol):
    """One outgoing connection to one peer.

    The peer's thread calls connect() and receive(). One thread at a time sends.
    """

    # Whether the peer has stopped answering on the last connection that was established (rule: silent connections).
    is_silent: bool

    def connect(self) -> None:
        """Connect and authenticate. Blocks at most for the connect timeout. Raises TransportError, OSError."""

    def receive(self) -> Sequence[PeerMessage]:
        """Wait for answers. After a while without any, the result may be empty.

        Raises TransportError or OSError when the connection has ended, or has been silent for too long.
        """

    def send(self, messages: Sequence[PeerMessage], urgent: Callable[[], Sequence[PeerMessage]]) -> None:
        """Send the messages in order, blocking until the socket has accepted them.

        A message larger than 256 KiB is sent in chunks, and the messages that `urgent()` returns (heartbeats and
        responses) are sent between chunks. Raises TransportError or OSError if the connection is lost, in which case
        earlier messages may have arrived.
        """

    def start_sending(
        self, messages: Sequence[PeerMessage], urgent: Callable[[], Sequence[PeerMessage]]
    ) -> Callable[[], None] | None:
        """Send the messages as far as that is possible without blocking. Return None if the socket accepted everything.

        Otherwise, return a blocking function that sends the rest, which must be called before anything else is sent.
        """

    def close(self) -> None:
        """Close the connection, making any blocked call raise. Thread-safe and idempotent."""


class Sender(Protocol):
    """Sends the core's messages to one peer (peer.py)."""

    connected: bool

    def take(self, now: float) -> DeferredCalls:
        """Return the call that sends everything that is due, to run outside the monitor. Monitor: held."""

    def next_deadline(self) -> float:
        """Return the time at which take() has something to send without further input. Monitor: held."""


# Peer id -> the channel to that peer.
type ChannelFactory = Callable[[str], PeerChannel]


LONG_ENTRY: Final = b""  # in place of a key: see Proposer.is_being_applied()


class RequiredSpace(NamedTuple):
    """The bytes that a transaction has yet to write on each host."""

    log: int
    database: int = 0


class Proposer(Protocol):
    """A caller's access to the log: either the node in this process or a client of the host's node.

    Implementations inherit from this class, for the defaults at its end.
    """

    def propose(self, payloads: list[bytes], timeout: float, done: Done) -> None:
        """Propose payloads through this host's node. Does not wait for their outcomes.

        The node forwards them to the leader, and again whenever the leader changes. This is safe because each entry
        carries its client session and sequence number. `done` is called one or more times, from any thread, until each
        payload has had exactly one outcome. Raises NodeUnavailable, having sent nothing, if no node can be expected.
        """

    def is_being_applied(self, key: bytes, timeout: float) -> bool:
        """Return whether the proposal `key` is committed and this host's node is progressing towards that entry.

        Blocks.

        If so, the proposal stays open beyond its timeout, and the caller may ask again within a second. Also
        returns False if the node does not respond within `timeout` seconds.

        For LONG_ENTRY, return whether the node is applying an entry that takes long, or has just finished one.
        """

    def watch_hooks(self, key: bytes, timeout: float, done: Callable[[], None]) -> None:
        """Ask to be told when the hooks of the committed call `key` have ended. Neither connects nor waits.

        `done` is called at most once, from any thread, and also if the node has gone. The worker's message may be lost,
        so the caller must stop waiting by itself after `timeout` seconds.
        """

    def note_hooks_ended(self, key: bytes) -> None:
        """Tell the caller of the call `key`, on any host, that its hooks have ended.

        Only the worker calls this. It does not wait or raise.
        """

    def read(self, timeout: float, done: Callable[[int, str], None], *, accepts_lease: bool = False) -> None:
        """Ask for an index that is safe to read at. Does not wait.

        This host's database has the rows of that index, which covers everything that was committed before this call.
        `done(index, "")` or `done(0, reason)` is called once, from any thread, perhaps during this call. Raises
        NodeUnavailable.

        With `accepts_lease`, the node may rely on its read lease, and therefore on clocks. The node also asks for one.
        """

    def confirm_primary(self, timeout: float, done: Callable[[int, str], None]) -> None:
        """Ask for the epoch in which the leader is PostgreSQL's primary.

        This works like read(), but does not wait for this host's rows, and passes Raft.leader_epoch instead of an
        index.

        Only PostgreSQL's transactions call this. The epoch 0 is always a safe answer (rule: primary first).
        """

    def cluster_time(self, timeout: float) -> int:
        """Return the node's estimate of the cluster's present time, in microseconds since the epoch.

        Return 0 if the node has yet to hear from a leader. Raises NodeUnavailable after waiting for the node for
        `timeout` seconds.
        """

    def read_lease(self) -> ReadLease | None:
        """Return this host's read lease if it holds one now. Does not block, and sends no message."""

    def claim_write_lock(self, claim: WriteLockClaim) -> ClaimAnswer:
        """Wait until the cluster's write lock is granted and this host has applied all earlier rows, or renew the lock.

        Raises NodeUnavailable.
        """

    def release_write_lock(self, key: bytes) -> None:
        """Release the write lock, or stop waiting for it. Does not wait."""

    def allocate_keys(self, key_request: KeyRequest, timeout: float) -> AllocatedKeys | None:
        """Wait for keys from the leader's sequence. Return None on timeout. Raises NodeUnavailable."""

    # Members with a default

    @property
    def of_this_thread(self) -> Proposer:
        """The proposer of the calling thread's host. Only a test cluster has several hosts in one process."""
        return self

    def may_block(self) -> bool:
        """Return whether a call would first have to wait for a connection."""
        return False

    def is_alone(self) -> bool:
        """Return whether it is known, without asking the node, that no other host can have committed anything."""
        return False

    def would_create_cluster(self) -> bool:
        """Return whether there is no cluster yet, and the first proposal would create one with only this node."""
        return False

    def check_space(self, space: RequiredSpace) -> str:
        """Return why this host or a majority has no room, or "". Blocks. The default checks nothing."""
        return ""
