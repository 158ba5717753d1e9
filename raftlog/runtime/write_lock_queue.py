"""The leader's side of the cluster's write lock (rule: cluster's write lock).

The leader holds back other data entries, so that none enters the log between the state that the holder has seen and the
holder's own entry. It serves requests in order, and holds back a limited number of entries for a limited time. The lock
ends when the holder's entry is appended, it is released, the holder disconnects, its lease expires or leadership
changes.

The lock is advisory. Every entry is still certified, so a mistake here can cause a conflict but never a wrong result.

A *schema lock* is the write lock of a schema change. It also holds back commands, and covers everything that its
session proposes, so it ends with a release or with its lease instead of with an entry. The leader rejects entries that
a schema lock holds back for too long, whereas an ordinary write lock ends before that happens.

The current time is passed as an argument. Monitor: held, in every method.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf
from typing import Final, NamedTuple

from raftlog.consensus.entries import COMMAND, KEY, SCHEMA, TRANSACTION

LEASE: Final = 3.0  # seconds that a write lock lasts without a renewal
REPEATED_WITHIN: Final = 3.0  # seconds after which a request is forgotten unless it is repeated
# Seconds that an ordinary write lock may hold back an entry. If other requests wait, it lasts at most twice that.
HOLD_LIMIT: Final = 5.0
SCHEMA_LOCK_HOLD_LIMIT: Final = 8.0  # the same for a schema lock; below the proposal timeout, so callers learn why
MAX_WAITING: Final = 4_096  # requests that wait
SERVED: Final = 64  # keys that are remembered after they had the lock
MAX_HELD: Final = 4_096  # payloads held back
MAX_HELD_BYTES: Final = 64 << 20

_SESSION: Final = slice(KEY.start, KEY.start + 16)


class Holder(NamedTuple):
    """The transaction `key` of `node_id` has the write lock. It was granted when the log ended at `index`."""

    key: bytes
    node_id: str
    is_schema_lock: bool
    index: int  # type: ignore[assignment]  # hides tuple.index
    granted_at: float
    lease_until: float


class Waiting(NamedTuple):
    """A request that is waiting for the write lock. `asked_at` is when it was last received."""

    node_id: str
    is_schema_lock: bool
    asked_at: float


class HeldBack(NamedTuple):
    """Payloads that came together: from callers of this node (`peer` is ""), or forwarded by `peer` in a request."""

    payloads: list[bytes]
    peer: str
    request_id: int
    since: float


class WriteLockQueue:
    """The holder, the requests that wait for the write lock, and the payloads that are held back."""

    def __init__(self) -> None:
        # None: the write lock is free. grant() sets it, and ask() renews its lease.
        # release(), appended(), node_lost(), forget() and expire() end it.
        self.holder: Holder | None = None
        self.waiting: dict[bytes, Waiting] = {}  # in the order in which they are served
        self.held_back: deque[HeldBack] = deque()  # oldest first. Changes: hold(), taken(), forget()
        # The number and the bytes of all payloads in `held_back`.
        self._held_count = 0
        self._held_bytes = 0
        # The newest holders that release() has ended. Their repeated requests and renewals are not new requests.
        self._served: deque[bytes] = deque(maxlen=SERVED)

    @property
    def is_idle(self) -> bool:
        return self.holder is None and not self.waiting and not self.held_back

    # Requests

    def ask(self, key: bytes, node_id: str, *, is_schema_lock: bool, is_renewal: bool, now: float) -> bool:
        """Handle a new or repeated request or a renewal. Returns True if the grant to `key` must be resent."""
        holder = self.holder
        if holder is not None and holder.key == key:
            self.holder = holder._replace(lease_until=now + LEASE)
            return not is_renewal
        if key in self.waiting:
            self.waiting[key] = self.waiting[key]._replace(asked_at=now)
        elif key in self._served:
            return False
        elif is_renewal:
            if is_schema_lock:  # an earlier leader has granted it, so it goes first
                self.waiting = {key: Waiting(node_id, is_schema_lock, now), **self.waiting}
        elif len(self.waiting) < MAX_WAITING:
            self.waiting[key] = Waiting(node_id, is_schema_lock, now)
        return False

    def release(self, key: bytes) -> None:
        self.waiting.pop(key, None)
        if self.holder is not None and self.holder.key == key:
            self._served.append(key)
            self.holder = None

    def node_lost(self, node_id: str) -> None:
        """Drop the lock and the requests of a node that has disconnected."""
        if self.holder is not None and self.holder.node_id == node_id:
            self.holder = None
        self.waiting = {key: waiting for key, waiting in self.waiting.items() if waiting.node_id != node_id}

    def forget(self) -> None:
        """Reset after a leadership change. Nodes resend their requests and the entries that were held back."""
        self.holder = None
        self.waiting.clear()
        self.held_back.clear()
        self._held_count = self._held_bytes = 0

    def grant(self, last_index: int, now: float) -> Holder | None:
        """Give the lock to the next request, at the log's `last_index`. None: the lock is taken, or nobody waits."""
        if self.holder is not None or not self.waiting:
            return None
        key = next(iter(self.waiting))
        node_id, is_schema_lock, _ = self.waiting.pop(key)
        self.holder = Holder(key, node_id, is_schema_lock, last_index, now, now + LEASE)
        return self.holder

    # Payloads that are held back

    def holds_back(self, payload: bytes) -> bool:
        """Whether this payload has to wait until the write lock ends."""
        holder = self.holder
        if holder is None:
            return False
        if holder.is_schema_lock:
            return payload[0] in (TRANSACTION, SCHEMA, COMMAND) and payload[_SESSION] != holder.key[:16]
        return payload[0] in (TRANSACTION, SCHEMA) and payload[KEY] != holder.key

    def has_room(self, payloads: Iterable[bytes]) -> bool:
        sizes = [len(payload) for payload in payloads]
        return self._held_count + len(sizes) <= MAX_HELD and self._held_bytes + sum(sizes) <= MAX_HELD_BYTES

    def hold(self, payloads: list[bytes], peer: str, request_id: int, now: float) -> None:
        self.held_back.append(HeldBack(payloads, peer, request_id, now))
        self._count(payloads, 1)

    def appended(self, payloads: Iterable[bytes]) -> None:
        """Record that these payloads are in the log. An ordinary write lock ends with its holder's entry."""
        holder = self.holder
        if holder is not None and not holder.is_schema_lock and any(payload[KEY] == holder.key for payload in payloads):
            self.release(holder.key)

    def next_held_back(self) -> HeldBack | None:
        """Return the payloads to append next, or None if there are none or the lock is held. Then call taken()."""
        return self.held_back[0] if self.held_back and self.holder is None else None

    def taken(self) -> None:
        self._count(self.held_back.popleft().payloads, -1)

    def _count(self, payloads: list[bytes], sign: int) -> None:
        self._held_count += sign * len(payloads)
        self._held_bytes += sign * sum(map(len, payloads))

    # Time

    @property
    def deadline(self) -> float:
        """When expire() has something to do."""
        holder = self.holder
        deadlines = [waiting.asked_at + REPEATED_WITHIN for waiting in self.waiting.values()]
        if holder is not None:
            deadlines.append(holder.lease_until)
            if self.held_back:
                deadlines.append(
                    self.held_back[0].since + (SCHEMA_LOCK_HOLD_LIMIT if holder.is_schema_lock else HOLD_LIMIT)
                )
            if self.waiting and not holder.is_schema_lock:
                deadlines.append(holder.granted_at + 2 * HOLD_LIMIT)
        return min(deadlines, default=inf)

    def expire(self, now: float) -> list[HeldBack]:
        """End expired locks and requests, and return the payloads that a schema lock has blocked for too long."""
        lost = [key for key, waiting in self.waiting.items() if waiting.asked_at + REPEATED_WITHIN <= now]
        for key in lost:
            del self.waiting[key]
        holder = self.holder
        if holder is None:
            return []
        if not holder.is_schema_lock:
            held_too_long = bool(self.held_back) and self.held_back[0].since + HOLD_LIMIT <= now
            if held_too_long or (self.waiting and holder.granted_at + 2 * HOLD_LIMIT <= now):
                self.holder = None
        refused: list[HeldBack] = []
        if holder.lease_until <= now:
            self.holder = None
        elif holder.is_schema_lock:
            while self.held_back and self.held_back[0].since + SCHEMA_LOCK_HOLD_LIMIT <= now:
                refused.append(self.held_back[0])
                self.taken()
        return refused
