"""The interfaces around a node: the wire to each peer, the state machine, and the callers.

`transport` implements PeerChannel. `state_machine` implements StateMachine, and `snapshots` MaintenanceHooks. `client` calls
a Proposer. `node` puts them together.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol

import msgspec

from raftlog.consensus.entries import EntryBatch
from raftlog.consensus.messages import Message, RaftMessage
from raftlog.exceptions import DatabaseReplaced
from raftlog.runtime.deferred import DeferredCalls

# Messages between nodes that are not Raft's own: proposals on their way to the leader


class ForwardProposals(Message, frozen=True, tag="fp"):
    """A node sends proposals to the peer that it takes for the leader. `term` is the sender's."""

    request_id: int
    payloads: list[bytes]


class ForwardResponse(Message, frozen=True, tag="fpr"):
    """`first_index` 0: nothing was appended, and `reason` says why ("not_leader", "overloaded", "unsupported", …)."""

    request_id: int
    first_index: int
    leader_id: str
    reason: str
    # The keys of the payloads that a refusal is about. Empty: all payloads of the request.
    keys: list[bytes] = []  # msgspec copies it
    # The words for the callers, where the reason is "unsupported" or "leader_busy".
    text: str = ""


# The cluster's write lock (write_lock.py). `key` names the transaction that asks: the session and the sequence under
# which it will propose.


class WriteLockRequest(Message, frozen=True, tag="tq"):
    """A node asks the leader for the write lock. It repeats the request until it has an answer.

    `is_renewal`: the transaction has the lock, and needs it for longer.
    """

    key: bytes
    is_schema_lock: bool
    is_renewal: bool


class WriteLockGranted(Message, frozen=True, tag="tg"):
    """`key` has the write lock. Its transaction must begin from the leader's log up to `index`."""

    key: bytes
    index: int


class WriteLockReleased(Message, frozen=True, tag="tr"):
    """`key` no longer needs the write lock, whether it has the lock or waits for it."""

    key: bytes


PeerMessage = RaftMessage | ForwardProposals | ForwardResponse | WriteLockRequest | WriteLockGranted | WriteLockReleased

# Outcomes of proposals

APPLIED: Final = 0  # result: the command's encoded return value
FAILED: Final = 1  # result: msgpack (type name, text). The command raised, on every node alike
REFUSED: Final = 2  # the session is unknown or has expired: not applied now
NOT_PROPOSED: Final = 3  # not applied, now or later. result: msgpack (class name of an exception, text)
UNKNOWN: Final = 4  # no answer in time: it may be applied, now or later


class Outcome(msgspec.Struct, array_like=True, frozen=True):
    """How a proposal ended. `key` is `payload[KEY]`. `index` is 0 if it has none."""

    key: bytes
    status: int
    index: int
    result: bytes


def not_proposed(key: bytes, error: type[Exception], text: str) -> Outcome:
    """The outcome "nothing was done, and nothing will be". The caller raises `error`."""
    return Outcome(key, NOT_PROPOSED, 0, msgspec.msgpack.encode((error.__name__, text)))


# Called with the outcomes of some proposals of one caller.
Done = Callable[[list[Outcome]], None]
# For propose(): the payloads, the seconds that they may wait, and the function that gets their outcomes.
Proposal = tuple[list[bytes], float, Done]


class StateMachine(Protocol):
    """The state-machine thread calls it, outside the monitor. Any thread may call stop() and read `last_applied`."""

    # The most entries that apply() gets at once.
    max_entries: int
    # Whether a batch costs several times what one more entry in it costs, so that it pays to wait for more entries.
    gathers: bool

    @property
    def last_applied(self) -> int:
        """Index of the last entry whose effects are in the database (0: none). Read from the database at the start."""

    def apply(self, batch: EntryBatch) -> list[Outcome]:
        """Apply all entries of `batch` (which starts at last_applied + 1) in order, exactly once.

        Returns an outcome for each client entry. Blocks and retries while the database is unavailable.
        Raises ApplyStopped if this node cannot apply an entry: then it has applied nothing from that entry on.
        """

    def stop(self) -> None:
        """Give up waiting for an unavailable database. A blocked apply() then raises ApplyStopped."""

    def close(self) -> None: ...


class MaintenanceHooks(Protocol):
    """Keeps a state machine and its database together. The state-machine thread calls it, outside the monitor."""

    def notice_other_writers(self) -> None:
        """Called between batches. Raises DatabaseReplaced if the database is not the one that apply() wrote."""
        return

    def recover(self, error: DatabaseReplaced) -> int:
        """Open the database that is there now. Returns the index of the last entry that is applied in it.

        Raises ApplyStopped, IdentityMismatch.
        """
        raise error

    def caught_up(self) -> None:
        """All known committed entries are applied, for the first time since the start or since recover()."""
        return

    @property
    def has_snapshot(self) -> bool:
        """Whether a snapshot waits to be installed. Its entries are durable here, or come before this node's log."""

    def install(self, keys: list[bytes]) -> tuple[int, list[Outcome]]:
        """Replace the database's contents by the snapshot's.

        Returns the index that the database has reached, and the known outcomes of the proposals `keys`. (0, []): the
        snapshot could not be installed, and the thread that has pulled it knows.
        """
        return 0, []


class NoMaintenance(MaintenanceHooks):
    """For a state machine without a database."""

    has_snapshot = False


class PeerChannel(Protocol):
    """One outgoing connection to one peer. Its thread calls connect() and receive(). One thread at a time sends."""

    def connect(self) -> None:
        """Connect and authenticate. Blocks at most for the connect timeout. Raises TransportError, OSError."""

    def receive(self) -> Sequence[PeerMessage]:
        """Wait for answers. After a while without any, the result may be empty.

        Raises TransportError or OSError when the connection has ended.
        """

    def send(self, messages: Sequence[PeerMessage], urgent: Callable[[], Sequence[PeerMessage]]) -> None:
        """Send the messages in order, and block until the socket has taken them.

        A message larger than a chunk (256 KiB) travels in chunks. Between two chunks, the messages that `urgent()`
        returns go first (heartbeats, answers). Raises TransportError or OSError when the connection is lost. Earlier
        messages may have arrived.
        """

    def start_sending(
        self, messages: Sequence[PeerMessage], urgent: Callable[[], Sequence[PeerMessage]]
    ) -> Callable[[], None] | None:
        """As send(), but never block. None: the socket has taken everything.

        Else it returns a function that sends the rest, as send() does. That function must be called before anything
        else is sent.
        """

    def close(self) -> None:
        """Close the connection. A blocked call then raises. Any thread, any number of times."""


class Sender(Protocol):
    """Sends to one peer what the core has for it (peer.py)."""

    def take(self, now: float) -> DeferredCalls:
        """The call that sends everything that is due now. Make it outside the monitor. Monitor: held."""

    def next_deadline(self) -> float:
        """When take() has something without further input. Monitor: held."""


# Peer id -> the channel to it.
ChannelFactory = Callable[[str], PeerChannel]


class Proposer(Protocol):
    """The way of a caller to the log: the node in this process, or a client of the host's node.

    A proposer that may first have to connect has a method `may_block()`, which says whether a call would block now.
    """

    def propose(self, payloads: list[bytes], timeout: float, done: Done) -> None:
        """Propose payloads through this host's node. Does not wait for their outcomes.

        The node forwards them to the leader, and repeats that when the leader changes. Repeats are safe, because each
        entry carries its session and sequence. `done` is called one or more times, from any thread, until each payload
        has had exactly one outcome. Raises NodeUnavailable if the node cannot be reached: nothing was sent.
        """

    def is_being_applied(self, key: bytes, timeout: float) -> bool:
        """Whether the proposal `key` is committed and this host's node is working its way to it. Blocks.

        True: the proposal stays open beyond its time limit, and its caller may ask again within a second. False also
        if the node gives no answer within `timeout` seconds.
        """

    def read(self, timeout: float, done: Callable[[int, str], None]) -> None:
        """Ask for an index that is safe to read at. Does not wait.

        This host's database has applied that index, and it covers everything that was committed before this call.
        `done(index, "")` or `done(0, reason)` is called once, from any thread, perhaps during this call. Raises
        NodeUnavailable.
        """

    def take_write_lock(self, key: bytes, *, is_schema_lock: bool, timeout: float) -> bool:
        """Wait for the cluster's write lock, and until this host's node has applied everything that came before it.

        False: not granted in time. Raises NodeUnavailable.
        """

    def renew_write_lock(self, key: bytes, *, is_schema_lock: bool) -> None:
        """The write lock is needed for longer. Does not wait."""

    def release_write_lock(self, key: bytes) -> None:
        """The write lock is no longer needed. Does not wait."""
