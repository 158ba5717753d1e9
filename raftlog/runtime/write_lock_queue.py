"""The leader's side of the cluster's write lock (rule: cluster's write lock).

Each node reports all claims of its callers, whenever they change and at short intervals. The leader grants them in the
order of their arrival, and holds back other entries that change rows, so that none enters the log between the state
that the holder has seen and the holder's own entry. The lock ends when that entry is appended, or when its node stops
reporting the claim. There is no other time limit, except for a claim that yields.

Table locks (rule: table locks) are independent of that lock. Any number of them can be held, each on different tables,
and each holds back only the claims and entries that use one of its tables. Those callers do not queue, but ask again.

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

from raftlog.consensus.entries import COMMAND, KEY
from raftlog.runtime.ports import SCHEMA_CHANGES, Claim
from raftlog.runtime.row_locks import RowLockTable
from raftlog.runtime.visibility import CHANGE_ROWS

LEASE: Final = 3.0  # seconds that a claim lasts without a report
RECONNECT_WITHIN: Final = 1.0  # the same, for a holder whose node has disconnected
YIELD_AFTER: Final = 5.0  # seconds for which a claim that yields may keep others waiting
HOLD_LIMIT: Final = 0.5  # seconds after which an entry that is held back is refused, so that its caller can queue
ENDED: Final = 64  # keys that are remembered after their entry has ended the lock
MAX_HELD: Final = 4_096  # payloads held back
MAX_HELD_BYTES: Final = 64 << 20
TABLES_SHOWN: Final = 3

_SESSION: Final = slice(KEY.start, KEY.start + 16)

Tables = Collection[str] | None  # None: it may use any table


@dataclass(slots=True)
class Queued:
    """A claim of a caller on `node_id`, which has waited for the lock or held it `since` then."""

    claim: Claim
    node_id: str
    since: float
    lease_until: float
    # For the holder: the end of the log when the lock was granted, and when it must yield to those who wait.
    index: int = 0
    yields_at: float = inf

    def describe(self, now: float) -> str:
        purpose = " for a schema change" if self.claim.is_schema_lock else ""
        lock = name_of_lock(self.claim.tables if self.claim.is_table_lock else ())
        return f"{self.claim.owner} (node {self.node_id}) has held {lock}{purpose} for {now - self.since:.1f} s"


def name_of_lock(tables: Collection[str]) -> str:
    named = [name for name in tables if name != SCHEMA_CHANGES]
    if not named:
        return "the schema lock" if tables else "the write lock"
    more = f" and {len(named) - TABLES_SHOWN} more tables" if len(named) > TABLES_SHOWN else ""
    return f"a lock on {', '.join(named[:TABLES_SHOWN])}{more}"


class HeldBack(NamedTuple):
    """Payloads that came together: from callers of this node (`peer` is ""), or forwarded by `peer` in a request."""

    payloads: list[bytes]
    peer: str
    request_id: int
    since: float
    tables: list[Tables]  # of each payload


class WriteLockQueue:
    """The holder, the claims that wait for the write lock, and the payloads that are held back."""

    def __init__(self) -> None:
        self.holder: Queued | None = None  # None: the write lock is free
        self.waiting: dict[bytes, Queued] = {}  # by key, in the order in which they are served
        self.table_holders: dict[bytes, Queued] = {}  # by key
        self.rows = RowLockTable()
        self.held_back: deque[HeldBack] = deque()  # oldest first
        # Returns the tables that a payload uses. node/node.py sets it once, if there is a database.
        self.tables_of: Callable[[bytes], Tables] = lambda payload: None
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
        return not self._is_free or bool(self.table_holders)

    @property
    def _is_free(self) -> bool:
        return self.holder is None and not self._awaited

    def start_over(self, awaited: Iterable[str] = (), until: float = inf) -> None:
        """Reset after a leadership change. Nodes resend their claims and the entries that were held back."""
        self.holder, self._last_key = None, b""
        self.waiting.clear()
        self.table_holders.clear()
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
        for queued in (self.waiting, self.table_holders):
            for key in [key for key, each in queued.items() if each.node_id == node_id and key not in listed]:
                del queued[key]
        for key, claim in listed.items():
            if key in self.table_holders:
                self.table_holders[key].lease_until = now + LEASE
            elif not claim.granted_at:
                self.waiting.setdefault(key, Queued(claim, node_id, now, 0.0)).lease_until = now + LEASE
            else:
                self._resume(Queued(claim, node_id, now, now + LEASE, claim.granted_at), is_intact)

    def _resume(self, lapsed: Queued, is_intact: Callable[[Claim], bool]) -> None:
        claim = lapsed.claim
        if claim.is_table_lock:  # if others have written to its tables meanwhile, its entry is rejected
            if self.blocker_of(claim) is None:
                self.table_holders[claim.key] = lapsed
        elif self.holder is None and self._last_key in (b"", claim.key) and is_intact(claim):
            self.holder, self._last_key = lapsed, claim.key

    def node_lost(self, node_id: str, now: float) -> None:
        """Drop the waiting claims of a node that has disconnected, and shorten its holder's lease."""
        self._awaited.discard(node_id)
        self.rows.report(node_id, (), now)
        for holder in self.holders:
            if holder.node_id == node_id:
                holder.lease_until = min(holder.lease_until, now + RECONNECT_WITHIN)
        self.waiting = {key: each for key, each in self.waiting.items() if each.node_id != node_id}

    def grant(self, last_index: int, now: float) -> Queued | None:
        """Give the lock to the next claim, at the log's `last_index`. None: the lock is taken, or nobody waits."""
        if not self._is_free or not self.waiting:
            return None
        self._last_key = next(iter(self.waiting))
        holder = self.holder = self.waiting.pop(self._last_key)
        holder.since, holder.index = now, last_index
        return holder

    def grant_tables(self, last_index: int, now: float) -> list[Queued]:
        """Grant the table locks that are free, and drop the claims that one blocks. Call this before grant()."""
        granted = []
        for key, each in list(self.waiting.items()):
            if self.blocker_of(each.claim) is not None:
                del self.waiting[key]
            elif each.claim.is_table_lock and not self._awaited:
                each.since, each.index = now, last_index
                self.table_holders[key] = self.waiting.pop(key)
                granted.append(each)
        return granted

    @property
    def holders(self) -> list[Queued]:
        return [*filter(None, [self.holder]), *self.table_holders.values()]

    def blocker_of(self, claim: Claim) -> Queued | None:
        """Return the holder of a table lock that keeps this claim from being granted."""
        return self._locker_of(claim.tables, claim.key[:16] if claim.yields else b"")

    def _locker_of(self, tables: Tables, session: bytes) -> Queued | None:
        """A schema change lets its own process write, because a migration may be waiting for a thread of it."""
        for holder in self.table_holders.values():
            claim = holder.claim
            if not (claim.is_schema_lock and claim.key[:16] == session) and any(
                name != SCHEMA_CHANGES if tables is None else name in tables for name in claim.tables
            ):
                return holder
        return None

    def _end(self) -> None:
        assert self.holder is not None
        self._ended.append(self.holder.claim.key)
        self.holder = None

    # Payloads that are held back

    def holds_back(self, payload: bytes) -> bool:
        """Whether this payload has to wait until a lock ends."""
        kind = payload[0]
        if not self.is_closed or kind not in CHANGE_ROWS:
            return False
        if self.table_holders and self._locker_of(self.tables_of(payload), payload[_SESSION]):
            return True
        if self.holder is None:
            return bool(self._awaited)
        claim = self.holder.claim
        if claim.is_schema_lock:
            return payload[_SESSION] != claim.key[:16]
        return payload[KEY] != claim.key and not (claim.yields and kind == COMMAND)

    def has_room(self, payloads: Iterable[bytes]) -> bool:
        sizes = [len(payload) for payload in payloads]
        return self._held_count + len(sizes) <= MAX_HELD and self._held_bytes + sum(sizes) <= MAX_HELD_BYTES

    def hold(self, payloads: list[bytes], peer: str, request_id: int, now: float) -> None:
        self.held_back.append(HeldBack(payloads, peer, request_id, now, list(map(self.tables_of, payloads))))
        self._count(payloads, 1)

    def appended(self, payloads: Collection[bytes]) -> None:
        """Record that these payloads are in the log. The lock ends with its holder's entry."""
        self.rows.appended(payloads)
        holder = self.holder
        if holder is not None and any(payload[KEY] == holder.claim.key for payload in payloads):
            self._end()

    def take_released(self) -> HeldBack | None:
        """Remove and return the payloads to append next, or None if there are none or they must go on waiting."""
        for position, held in enumerate(self.held_back if self._is_free else ()):
            if self.holder_against(held) is None:
                return self._take(position)
        return None

    def holder_against(self, held: HeldBack) -> Queued | None:
        """Return the holder of a lock that these payloads wait for."""
        lockers = map(self._locker_of, held.tables, (payload[_SESSION] for payload in held.payloads))
        return next(filter(None, lockers), self.holder)

    def _take(self, position: int = 0) -> HeldBack:
        taken = self.held_back[position]
        del self.held_back[position]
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
        return min([deadline, *(min(each.lease_until, each.yields_at, refuses_at) for each in self.holders)])

    def expire(self, now: float) -> list[HeldBack]:
        """End expired claims, and return the payloads that have been held back for too long."""
        if now >= self._awaited_until:
            self._awaited.clear()
        while self.waiting and next(iter(self.waiting.values())).lease_until <= now:
            del self.waiting[next(iter(self.waiting))]
        if self.table_holders:
            self.table_holders = {key: each for key, each in self.table_holders.items() if each.lease_until > now}
        if (holder := self.holder) is not None:
            if holder.claim.yields and (self.waiting or self.held_back):
                holder.yields_at = min(holder.yields_at, now + YIELD_AFTER)
            if holder.yields_at <= now:
                self._end()
            elif holder.lease_until <= now:
                self.holder = None
        refused: list[HeldBack] = []
        while self.held_back and self.held_back[0].since + HOLD_LIMIT <= now and self.holders:
            refused.append(self._take())
        return refused
