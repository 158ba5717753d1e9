"""The leader's side of the cluster's write lock (rule: cluster's write lock).

Each node reports all claims of its callers, whenever they change and at short intervals. The leader grants them in the
order of their arrival, and holds back other entries that change rows, so that none enters the log between the state
that the holder has seen and the holder's own entry. The lock ends when that entry is appended, or when its node stops
reporting the claim. There is no other time limit.

The queue exists only in the leader's memory. A new leader waits briefly for a report from each node, so that a holder
keeps its lock. Every entry is still certified, so a mistake here can cause a conflict but never a wrong result.

The current time is passed as an argument. Monitor: held, in every method.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from raftlog.consensus.entries import KEY
from raftlog.runtime.ports import Claim
from raftlog.runtime.row_locks import RowLockTable
from raftlog.runtime.visibility import CHANGE_ROWS

LEASE: Final = 3.0  # seconds that a claim lasts without a report
RECONNECT_WITHIN: Final = 1.0  # the same, for a holder whose node has disconnected
HOLD_LIMIT: Final = 0.5  # seconds after which an entry that is held back is refused, so that its caller can queue
ENDED: Final = 64  # keys that are remembered after their entry has ended the lock
MAX_HELD: Final = 4_096  # payloads held back
MAX_HELD_BYTES: Final = 64 << 20

_SESSION: Final = slice(KEY.start, KEY.start + 16)


@dataclass(slots=True)
class Queued:
    """A claim of a caller on `node_id`, which has waited for the lock or held it `since` then."""

    claim: Claim
    node_id: str
    since: float
    lease_until: float
    index: int = 0  # for the holder: the end of the log when the lock was granted

    def describe(self, now: float) -> str:
        purpose = " for a schema change" if self.claim.is_schema_lock else ""
        return f"{self.claim.owner} (node {self.node_id}) has held the write lock{purpose} for {now - self.since:.1f} s"


class HeldBack(NamedTuple):
    """Payloads that came together: from callers of this node (`peer` is ""), or forwarded by `peer` in a request."""

    payloads: list[bytes]
    peer: str
    request_id: int
    since: float


class WriteLockQueue:
    """The holder, the claims that wait for the write lock, and the payloads that are held back."""

    def __init__(self) -> None:
        self.holder: Queued | None = None  # None: the write lock is free
        self.waiting: dict[bytes, Queued] = {}  # by key, in the order in which they are served
        self.rows = RowLockTable()
        self.held_back: deque[HeldBack] = deque()  # oldest first
        # The number and the bytes of all payloads in `held_back`.
        self._held_count = 0
        self._held_bytes = 0
        # The key of the last holder in this term, if any. Only that claim may resume a lock that has lapsed.
        self._last_key = b""
        # Claims that are over, although their nodes may still report them.
        self._ended: deque[bytes] = deque(maxlen=ENDED)
        # The nodes whose first report a new leader waits for, and until when.
        self._awaited: set[str] = set()
        self._awaited_until = inf

    @property
    def is_idle(self) -> bool:
        return not (self.is_closed or self.waiting or self.held_back or self.rows.claims)

    @property
    def is_closed(self) -> bool:
        """Whether some payloads have to wait."""
        return self.holder is not None or bool(self._awaited)

    def start_over(self, awaited: Iterable[str] = (), until: float = inf) -> None:
        """Reset after a leadership change. Nodes resend their claims and the entries that were held back."""
        self.holder, self._last_key = None, b""
        self.waiting.clear()
        self.rows.claims.clear()
        self.held_back.clear()
        self._ended.clear()
        self._held_count = self._held_bytes = 0
        self._awaited, self._awaited_until = set(awaited), until

    # Claims

    def report(self, node_id: str, claims: Collection[Claim], is_intact: Callable[[Claim], bool], now: float) -> None:
        """Replace a node's claims. `is_intact` tells whether nobody has written since a claim was granted."""
        self._awaited.discard(node_id)
        self.rows.report(node_id, [claim for claim in claims if claim.rows], now + LEASE)
        listed = {claim.key: claim for claim in claims if not claim.rows and claim.key not in self._ended}
        holder = self.holder
        if holder is not None and holder.node_id == node_id:
            if listed.pop(holder.claim.key, None) is None:
                self.holder = None
            holder.lease_until = now + LEASE
        for key in [key for key, each in self.waiting.items() if each.node_id == node_id and key not in listed]:
            del self.waiting[key]
        for key, claim in listed.items():
            if not claim.granted_at:
                self.waiting.setdefault(key, Queued(claim, node_id, now, 0.0)).lease_until = now + LEASE
            elif self.holder is None and self._last_key in (b"", key) and is_intact(claim):  # it has only lapsed
                self.holder, self._last_key = Queued(claim, node_id, now, now + LEASE, claim.granted_at), key

    def node_lost(self, node_id: str, now: float) -> None:
        """Drop the waiting claims of a node that has disconnected, and shorten its holder's lease."""
        self._awaited.discard(node_id)
        self.rows.report(node_id, (), now)
        if self.holder is not None and self.holder.node_id == node_id:
            self.holder.lease_until = min(self.holder.lease_until, now + RECONNECT_WITHIN)
        self.waiting = {key: each for key, each in self.waiting.items() if each.node_id != node_id}

    def grant(self, last_index: int, now: float) -> Queued | None:
        """Give the lock to the next claim, at the log's `last_index`. None: the lock is taken, or nobody waits."""
        if self.is_closed or not self.waiting:
            return None
        self._last_key = next(iter(self.waiting))
        holder = self.holder = self.waiting.pop(self._last_key)
        holder.since, holder.index = now, last_index
        return holder

    # Payloads that are held back

    def holds_back(self, payload: bytes) -> bool:
        """Whether this payload has to wait until a lock ends."""
        kind = payload[0]
        if not self.is_closed or kind not in CHANGE_ROWS:
            return False
        if self.holder is None:
            return bool(self._awaited)
        claim = self.holder.claim
        if claim.is_schema_lock:
            return payload[_SESSION] != claim.key[:16]
        return payload[KEY] != claim.key

    def has_room(self, payloads: Iterable[bytes]) -> bool:
        sizes = [len(payload) for payload in payloads]
        return self._held_count + len(sizes) <= MAX_HELD and self._held_bytes + sum(sizes) <= MAX_HELD_BYTES

    def hold(self, payloads: list[bytes], peer: str, request_id: int, now: float) -> None:
        self.held_back.append(HeldBack(payloads, peer, request_id, now))
        self._count(payloads, 1)

    def appended(self, payloads: Collection[bytes]) -> None:
        """Record that these payloads are in the log. The lock ends with its holder's entry."""
        self.rows.appended(payloads)
        holder = self.holder
        if holder is not None and any(payload[KEY] == holder.claim.key for payload in payloads):
            self._ended.append(holder.claim.key)
            self.holder = None

    def take_released(self) -> HeldBack | None:
        """Remove and return the payloads to append next, or None if there are none or they must go on waiting."""
        return self._take() if self.held_back and not self.is_closed else None

    def _take(self) -> HeldBack:
        taken = self.held_back.popleft()
        self._count(taken.payloads, -1)
        return taken

    def _count(self, payloads: list[bytes], sign: int) -> None:
        self._held_count += sign * len(payloads)
        self._held_bytes += sign * sum(map(len, payloads))

    # Time

    @property
    def deadline(self) -> float:
        """When expire() has something to do. A waiting claim that has expired does no harm until it is next."""
        deadline = min(self._awaited_until if self._awaited else inf, self.rows.deadline)
        refuses_at = self.held_back[0].since + HOLD_LIMIT if self.held_back else inf
        return deadline if self.holder is None else min(deadline, self.holder.lease_until, refuses_at)

    def expire(self, now: float) -> list[HeldBack]:
        """End expired claims, and return the payloads that have been held back for too long."""
        if now >= self._awaited_until:
            self._awaited.clear()
        while self.waiting and next(iter(self.waiting.values())).lease_until <= now:
            del self.waiting[next(iter(self.waiting))]
        if self.holder is not None and self.holder.lease_until <= now:
            self.holder = None
        refused: list[HeldBack] = []
        while self.held_back and self.held_back[0].since + HOLD_LIMIT <= now and self.holder is not None:
            refused.append(self._take())
        return refused
