"""The messages about the lock table: between a process and its node, and between a node and the leader."""

from __future__ import annotations

from typing import Final

import msgspec

from raftlog.consensus.leases import CLOCK_DRIFT
from raftlog.consensus.messages import Message
from raftlog.runtime.lock_modes import Lock, LockStatus

# Seconds for which every leader keeps the locks of a node that it does not hear. It is not a setting, because a new
# leader cannot know what its predecessors have promised.
LEASE: Final = 3.0
VALID_FOR: Final = LEASE * (1 - CLOCK_DRIFT)  # the same on that node's clock, from when it sent its last report
KEPT_FOR: Final = 6  # election timeouts for which the current leader keeps them, if that is longer
TRUSTED_FOR: Final = 1.0  # seconds for which a process relies on its node's word
POLL_INTERVAL: Final = 1.0  # seconds within which a node answers every request
PROCESS: Final = slice(16)  # the part of an owner's ID that is the same throughout its process


class Holder(msgspec.Struct, array_like=True, frozen=True):
    """Describes an owner. If it `spares` a session, its table locks block neither that nor its own process."""

    program: str = ""
    backend_pid: int = 0
    spares: bytes = b""


# What an owner asks for. Its ID changes whenever it holds nothing.


class Acquire(msgspec.Struct, array_like=True, frozen=True, tag=0):
    """Takes locks in order. If it `queues`, it waits at each busy one, and otherwise it skips them."""

    owner: bytes
    number: int
    locks: list[Lock]
    base: int
    queues: bool
    holder: Holder


class Release(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """`locks` is None for all of them. If it `cancels`, the owner also leaves its queue."""

    owner: bytes
    locks: list[Lock] | None
    cancels: bool


class Detect(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Looks for a deadlock. The backends in `blocks` wait for the owner in the database server of its host."""

    owner: bytes
    blocks: list[int]


class Reclaim(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """States all that an owner holds, after messages may have been lost or to a new leader."""

    owner: bytes
    number: int
    locks: list[Lock]
    holder: Holder
    # No leader up to `term` can end these locks for `valid_for` seconds. If none are left, only a leader that still has
    # them accepts this.
    valid_for: float
    term: int
    # Whether the owner has proposed its entry, so that an earlier leader may have ended the locks.
    is_ending: bool = False


Operation = Acquire | Release | Detect | Reclaim


class Grant(msgspec.Struct, array_like=True, frozen=True):
    """The state of an Acquire. The owner holds its first `taken` locks, except those at the positions in `busy`."""

    owner: bytes
    number: int
    status: LockStatus
    taken: int = 0
    busy: list[int] = []
    # The last entry that has changed one of the taken locks. The leader raises it to its commit index.
    index: int = 0
    is_stale: bool = False
    reason: str = ""

    def held(self, locks: list[Lock]) -> list[Lock]:
        busy = set(self.busy)
        return [lock for position, lock in enumerate(locks[: self.taken]) if position not in busy]


# Between a process and its node


class LockRequest(msgspec.Struct, array_like=True, frozen=True):
    """Without an operation, it asks whether the owner still has its locks. An Acquire can be repeated."""

    owner: bytes
    operation: Acquire | Release | None = None
    has_locks: bool = False
    # Seconds to wait for other owners and for this host to catch up. None: answer BUSY or STALE at once.
    timeout: float | None = None
    detect: Detect | None = None
    reclaim: Reclaim | None = None


class LockReply(msgspec.Struct, array_like=True, frozen=True):
    status: LockStatus
    grant: Grant | None = None
    valid_for: float = 0.0  # see Reclaim
    silent_for: float = 0.0  # seconds since the node last heard from a leader
    reason: str = ""
    term: int = 0  # see Reclaim


# Between a node and the leader


class LockReport(Message, frozen=True, tag="kq"):
    """The operations of a node's owners since its last report. It also renews their lease.

    `run` is the time at which the node started. Reports are numbered, and the one whose number is `epoch` reclaims
    everything. `sent_at` is a time of the sender's monotonic clock.
    """

    run: int
    epoch: int
    number: int
    operations: list[Operation]
    sent_at: float
    incarnation: str  # as in ReadIndexRequest
    is_complete: bool  # false while processes may still rely on locks from before the node's restart


class LockGrants(Message, frozen=True, tag="kr"):
    """Answer `number` of an epoch, as of the report `reported`. Number 0 asks for a new epoch."""

    run: int
    epoch: int
    number: int
    reported: int
    sent_at: float
    grants: list[Grant]
    is_confirmed: bool  # whether the sender was sure to lead
    lease: float  # seconds for which it keeps the node's locks after that report
    confirmed_by: int = 0  # otherwise, an entry that it has just appended, whose commit shows that
