"""What callers ask of their node, and the one request and response between that node and the leader."""

import enum
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from raftlog.raft.consensus.messages import Message

# The callbacks that a method leaves to its caller: each is a function, followed by the function's arguments.
type Callbacks = list[tuple[Any, ...]]

# Called with the confirmed index and "", or with 0 and the reason why there is none.
# The client adds the remedy to the reason (client/read_rounds.py).
type ReadDone = Callable[[int, str], None]


class WriteLockClaim(msgspec.Struct, array_like=True, frozen=True):
    """A caller's request for the cluster's write lock, or for a renewal."""

    # The session and sequence number of the entry that will end the lock.
    key: bytes
    # The caller's process and request, for display.
    owner: str
    # Seconds to wait for other holders, and seconds to wait for a leader or for this host to catch up.
    timeout: float
    leader_timeout: float
    # A schema lock covers all entries of its client session, and only a release ends the lock.
    is_schema_lock: bool = False
    # The index at which the lock was granted, or 0 until then.
    granted_at: int = 0
    # Seconds that the claim has waited when its node sends it. They decide the claim's place in the queue.
    waited: float = 0.0
    # Whether the command worker makes the claim, on behalf of all waiting calls.
    is_for_commands: bool = False


class ClaimStatus(enum.IntEnum):
    HELD = 0
    LOCKED = 1  # others held the lock for the whole timeout
    LOST = 2  # the lock has lapsed, and others have used the lock or written since
    UNAVAILABLE = 3  # there is no leader, or this host is behind or has diverged
    STOPPING = 4  # ask again when the node has restarted


class ClaimAnswer(msgspec.Struct, array_like=True, frozen=True):
    """A node's answer to a WriteLockClaim.

    `index` is the `granted_at` of a lock that is held. `reason` describes the holder or the failure.
    """

    status: ClaimStatus
    index: int = 0
    reason: str = ""
    # Whether the leader still led after the claim was made, so that this host has everything committed before the
    # claim.
    is_fresh: bool = False


class KeyRequest(msgspec.Struct, array_like=True, frozen=True):
    """A request for `count` consecutive keys above `counter`. `epoch` rises when the table's counter is set back."""

    table: str
    count: int
    counter: int
    epoch: int


class AllocatedKeys(NamedTuple):
    """The first of the keys, and the term of the leader whose sequence they come from."""

    first: int
    term: int


class CoordinatorRequest(Message, frozen=True, tag="cq"):
    """Everything that the sender's callers hold or wait for. `sent_at` is a time of the sender's monotonic clock."""

    claims: list[WriteLockClaim]
    allocations: dict[int, KeyRequest]  # by an ID that the sender chooses
    sent_at: float
    incarnation: str = ""  # as in ReadIndexRequest
    # False if the request only adds claims to a proposal. The leader then responds when there is something to grant.
    needs_response: bool = True


class CoordinatorResponse(Message, frozen=True, tag="cr"):
    """What has been granted of the request that was `sent_at`."""

    # The key of each claim that holds its lock -> the index up to which the claim's host must apply the log first.
    granted: dict[bytes, int]
    allocated: dict[int, AllocatedKeys]
    holder: str  # a description of who has the write lock, or "" if it is free
    sent_at: float
    is_fresh: bool  # as in ClaimAnswer, once the index of a grant has been committed
