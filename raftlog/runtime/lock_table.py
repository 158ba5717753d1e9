"""The leader's lock table: who holds each name in which modes, who waits, and when it changed (rule: lock table).

The table knows nothing of time, messages or threads. Each method does work in proportion to the locks that it is given,
and adds the answers that have become due to `grants`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from raftlog.runtime.lock_messages import PROCESS, Acquire, Detect, Grant, Holder, Operation, Reclaim, Release
from raftlog.runtime.lock_modes import CONFLICTS, Lock, Locking, LockMode, LockStatus

REMEMBERED: Final = 32_768  # names whose last changes are remembered, at least
_BLOCKS_WRITES: Final = CONFLICTS[LockMode.ROW_EXCLUSIVE]

Name = tuple[str, str]
Source = tuple[str, int]  # a node, and the time at which it started


@dataclass(slots=True, eq=False)
class Owner:
    id: bytes
    source: Source
    holder: Holder
    number: int = 0  # of its last request
    held: set[Lock] = field(default_factory=set)
    # The request that is not finished, and the lock of it for which the owner is queued, if any.
    request: Acquire | None = None
    position: int = 0
    awaited: Lock | None = None
    blocks: list[int] = field(default_factory=list)  # see Detect

    def describe(self) -> str:
        return f"{self.holder.program} (node {self.source[0]})"


class Changes:
    """When each name last changed, by mode. Anything that is not remembered may have changed at `floor`."""

    def __init__(self, floor: int) -> None:
        self.floor = floor
        self.last_command = 0  # a command may write to any table
        self._newer: dict[Name, dict[int, int]] = {}
        self._older: dict[Name, dict[int, int]] = {}
        self._older_until = self._newer_until = floor

    def note(self, locks: Iterable[Lock], index: int) -> None:
        newer, self._newer_until = self._newer, max(index, self._newer_until)
        for table, item, mode in locks:
            if (modes := newer.get((table, item))) is None:
                modes = newer[table, item] = self._older.pop((table, item), {})
            modes[mode] = max(index, modes.get(mode, 0))
        if len(newer) >= REMEMBERED:
            self.floor, self._older_until, self._older, self._newer = self._older_until, self._newer_until, newer, {}

    def remembered(self, lock: Lock) -> int:
        """Return the last entry known to have used this name in a conflicting mode, or 0."""
        table, item, mode = lock
        conflicts = CONFLICTS[mode]
        last = self.last_command if table and not item and _BLOCKS_WRITES >> mode & 1 else 0
        if modes := self._newer.get((table, item)) or self._older.get((table, item)):
            for used, index in modes.items():
                if index > last and conflicts >> used & 1:
                    last = index
        return last

    def last(self, locks: Iterable[Lock]) -> int:
        return max((max(self.remembered(lock), self.floor) for lock in locks), default=0)


class LockTable:
    """`floor` is the log's last index when the table was created."""

    def __init__(self, floor: int = 0) -> None:
        self.owners: dict[bytes, Owner] = {}  # those that hold or ask for something
        self.changes = Changes(floor)
        self.grants: list[tuple[Source, Grant]] = []  # the caller empties it
        self._holders: dict[Name, dict[Owner, int]] = {}  # with the mask of each one's modes
        self._queues: dict[Name, list[Owner]] = {}
        # The table-level locks that hold back commands.
        self._against_writes: dict[tuple[Owner, Lock], None] = {}
        # A new leader grants nothing while earlier holders may reclaim. Changes: open().
        self.grants_rows = self.grants_advisory = True
        self._postponed: dict[Owner, None] = {}
        # The last earlier term that has an entry. No leader since has granted a lock, because a grant waits for one.
        self.previous_term = 0

    def perform(self, operation: Operation, source: Source) -> None:
        if isinstance(operation, Acquire):
            self._acquire(operation, source)
        elif isinstance(operation, Reclaim):
            self._reclaim(operation, source)
        elif (owner := self.owners.get(operation.owner)) is None or owner.source != source:
            return
        elif isinstance(operation, Release):
            if operation.cancels:
                self._cancel(owner)
            self._release(owner, owner.held if operation.locks is None else operation.locks)
        else:
            self._detect(owner, operation)

    def blocked(self) -> list[tuple[Owner, Lock, list[Owner]]]:
        """Return each waiter, the lock that it waits for, and the holders in its way."""
        waiters = [(owner, owner.awaited) for owner in self.owners.values() if owner.awaited is not None]
        return [(owner, lock, list(self._holders_against(owner, lock))) for owner, lock in waiters]

    def open(self, *, rows: bool, advisory: bool) -> None:
        self.grants_rows, self.grants_advisory = rows, advisory
        postponed, self._postponed = self._postponed, {}
        for owner in postponed:
            self._begin(owner)

    def drop(self, owners: Iterable[Owner]) -> None:
        """End all locks and requests of these owners."""
        owners = list(owners)
        for owner in owners:
            self._cancel(owner)
        for owner in owners:
            self._release(owner, owner.held)

    # Requests

    def _acquire(self, request: Acquire, source: Source) -> None:
        owner = self.owners.get(request.owner)
        if owner is None:
            owner = self.owners[request.owner] = Owner(request.owner, source, request.holder)
        elif owner.source > source:
            return
        self._cancel(owner)
        owner.source, owner.holder, owner.number, owner.request = source, request.holder, request.number, request
        self._begin(owner)

    def _begin(self, owner: Owner) -> None:
        request = owner.request
        assert request is not None
        if not self.grants_rows or not (self.grants_advisory or all(lock.table for lock in request.locks)):
            self._postponed[owner] = None
        elif request.queues:
            owner.position = 0
            if not self._advance(owner):
                self._answer(owner, LockStatus.BUSY, owner.position, [owner.position])
        else:
            busy = [position for position, lock in enumerate(request.locks) if not self._try(owner, lock)]
            self._answer(owner, LockStatus.BUSY if busy else LockStatus.GRANTED, len(request.locks), busy)
            owner.request = None
            self._forget_if_idle(owner)

    def _advance(self, owner: Owner) -> bool:
        """Take the owner's next locks, and queue for the first busy one. Returns whether it has them all."""
        assert owner.request is not None
        locks = owner.request.locks
        while owner.position < len(locks):
            lock = locks[owner.position]
            if not self._try(owner, lock):
                self._queues.setdefault(lock[:2], []).insert(len(self._ahead(owner, lock)), owner)
                owner.awaited = lock
                return False
            owner.position += 1
        self._answer(owner, LockStatus.GRANTED, len(locks), [])
        owner.request, owner.blocks = None, []
        self._forget_if_idle(owner)
        return True

    def _answer(self, owner: Owner, status: LockStatus, taken: int, busy: list[int], reason: str = "") -> None:
        request = owner.request
        assert request is not None
        index = self.changes.last(lock for lock in request.locks[:taken] if lock in owner.held)
        is_stale = index > request.base
        if status is LockStatus.BUSY:
            lock = request.locks[busy[0]]
            if holder := next(self._holders_against(owner, lock), None):
                reason = f"{holder.describe()} blocks the lock {lock.describe()}"
            else:
                reason = f"earlier requests wait for a lock that blocks {lock.describe()}"
        elif status is LockStatus.GRANTED and is_stale:
            status = LockStatus.STALE
        self.grants.append((owner.source, Grant(owner.id, owner.number, status, taken, busy, index, is_stale, reason)))

    def _try(self, owner: Owner, lock: Lock) -> bool:
        name = lock[:2]
        is_contested = (name in self._holders or name in self._queues) and lock not in owner.held
        if is_contested and (any(self._holders_against(owner, lock)) or any(self._waiters_against(owner, lock))):
            return False
        self.take(owner, lock)
        return True

    def take(self, owner: Owner, lock: Lock) -> None:
        """Give the owner a lock, whoever else has it."""
        table, item, mode = lock
        owner.held.add(lock)
        holders = self._holders.setdefault((table, item), {})
        holders[owner] = holders.get(owner, 0) | 1 << mode
        if table and not item and _BLOCKS_WRITES >> mode & 1:
            self._against_writes[owner, lock] = None

    def _holders_against(self, owner: Owner, lock: Lock) -> Iterator[Owner]:
        conflicts = CONFLICTS[lock.mode]
        for other, modes in self._holders.get(lock[:2], {}).items():
            if modes & conflicts and other is not owner and not _spares(other, owner, lock):
                yield other

    def _ahead(self, owner: Owner, lock: Lock) -> list[Owner]:
        """Return the waiters before the owner's place. As in PostgreSQL, it goes before one that its locks block."""
        queue = self._queues.get(lock[:2], [])
        if owner.awaited is not None:
            return queue[: queue.index(owner)]
        if lock.table and lock.item and not any(self._holders_against(owner, lock)):
            return []  # PostgreSQL looks at a row's queue only if a holder is in the way
        modes = self._holders.get(lock[:2], {}).get(owner, 0)
        for place, other in enumerate(queue if modes else ()):
            if other.awaited is not None and CONFLICTS[other.awaited.mode] & modes:
                return queue[:place]
        return queue

    def _waiters_against(self, owner: Owner, lock: Lock) -> Iterator[Owner]:
        conflicts = CONFLICTS[lock.mode]
        if any(_spares(other, owner, lock) for other in self._holders.get(lock[:2], ())):
            return  # those wait for a schema change, which may be waiting for this owner
        for other in self._ahead(owner, lock):
            if other.awaited is not None and conflicts >> other.awaited.mode & 1 and not _spares(other, owner, lock):
                yield other

    # Releasing

    def _cancel(self, owner: Owner) -> None:
        awaited, owner.request, owner.blocks = owner.awaited, None, []
        self._postponed.pop(owner, None)
        if awaited is not None:
            self._leave_queue(owner, awaited[:2])
            self._wake(awaited[:2])

    def _leave_queue(self, owner: Owner, name: Name) -> None:
        owner.awaited = None
        self._queues[name].remove(owner)
        if not self._queues[name]:
            del self._queues[name]

    def _release(self, owner: Owner, locks: Iterable[Lock]) -> None:
        awaited: dict[Name, None] = {}
        for lock in owner.held.intersection(locks):
            name = lock[:2]
            owner.held.remove(lock)
            holders = self._holders[name]
            holders[owner] &= ~(1 << lock.mode)
            if not holders[owner]:
                del holders[owner]
                if not holders:
                    del self._holders[name]
            if not lock.item:
                self._against_writes.pop((owner, lock), None)
            if name in self._queues:
                awaited[name] = None
        self._forget_if_idle(owner)
        for name in sorted(awaited):
            self._wake(name)

    def _forget_if_idle(self, owner: Owner) -> None:
        if not owner.held and owner.request is None:
            self.owners.pop(owner.id, None)

    def _wake(self, name: Name) -> None:
        for owner in list(self._queues.get(name, ())):
            if owner.awaited is not None and self._try(owner, owner.awaited):
                self._leave_queue(owner, name)
                self._advance(owner)

    def _reclaim(self, claim: Reclaim, source: Source) -> None:
        owner = self.owners.get(claim.owner)
        if owner is not None and owner.source <= source:  # it has had its locks all along
            self._cancel(owner)
            owner.source = source
            self._release(owner, owner.held.difference(claim.locks))
        elif claim.locks and (owner is not None or not self._resume(claim, source)):
            reason = "its host could not reach the leader for some seconds, or its node was restarted"
            self.grants.append((source, Grant(claim.owner, claim.number, LockStatus.LOST, reason=reason)))

    def _resume(self, claim: Reclaim, source: Source) -> bool:
        """Accept the locks that an earlier leader has granted, unless others may have used them since.

        Two claims conflict only if the entry of one is committed. Its node then releases the locks soon.
        """
        owner = Owner(claim.owner, source, claim.holder, claim.number)
        intact = [lock for lock in claim.locks if self._is_intact(owner, lock, claim.term)]
        is_harmless = claim.is_ending and all(lock.table for lock in set(claim.locks).difference(intact))
        if claim.valid_for <= 0 or (len(intact) < len(claim.locks) and not is_harmless):
            return False
        for lock in intact:
            self.owners[owner.id] = owner
            self.take(owner, lock)
        return True

    def _is_intact(self, owner: Owner, lock: Lock, term: int) -> bool:
        if not lock.table:
            return not self.grants_advisory and term >= self.previous_term
        return not self.grants_rows or not (self.changes.remembered(lock) or any(self._holders_against(owner, lock)))

    # Deadlocks

    def _detect(self, owner: Owner, request: Detect) -> None:
        """Fail the owner's request if it is part of a cycle. Like PostgreSQL, reorder a queue if that is enough."""
        if owner.awaited is None:
            return
        owner.blocks = request.blocks
        if cycle := self._cycle(owner, with_queues=False):
            waits = [f"{each.describe()} waits for {_awaited_by(each)}" for each in cycle]
            self._answer(owner, LockStatus.DEADLOCK, owner.position, [owner.position], "; ".join(waits))
            self._cancel(owner)
            self._forget_if_idle(owner)
        elif cycle := self._cycle(owner, with_queues=True):
            for waiter, blocker in zip(cycle, [*cycle[1:], owner], strict=True):
                if (lock := waiter.awaited) is not None and blocker not in self._blockers(waiter, with_queues=False):
                    queue = self._queues[lock[:2]]
                    queue.remove(waiter)
                    queue.insert(queue.index(blocker), waiter)
                    self._wake(lock[:2])
                    return

    def _cycle(self, start: Owner, *, with_queues: bool) -> list[Owner]:
        """Return owners from `start` on, of which each waits for the next and the last for `start`, or []."""
        paths, seen = [[start]], {start}
        for path in paths:
            for blocker in self._blockers(path[-1], with_queues=with_queues):
                if blocker is start:
                    return path
                if blocker not in seen:
                    seen.add(blocker)
                    paths.append([*path, blocker])
        return []

    def _blockers(self, owner: Owner, *, with_queues: bool) -> list[Owner]:
        if (lock := owner.awaited) is None:
            pid, node = owner.holder.backend_pid, owner.source[0]
            return [other for other in self.owners.values() if pid in other.blocks and other.source[0] == node]
        return [*self._holders_against(owner, lock), *(self._waiters_against(owner, lock) if with_queues else ())]

    # Entries

    def owner_of(self, locking: Locking, source: Source) -> Owner:
        """Return the owner of an entry. It is not in `owners` if it holds nothing."""
        return self.owners.get(locking.owner) or Owner(locking.owner, source, Holder(), locking.number)

    def refusal(self, locking: Locking, node_id: str, *, is_resent: bool = False) -> str:
        """Return why an entry must not be appended now, or "". One that may be in a log only waits for table locks."""
        if locking.has_locks and locking.owner not in self.owners and not is_resent:
            return "the leader does not know the transaction's locks"
        owner = self.owner_of(locking, (node_id, 0))
        for lock in locking.needs:
            if lock in owner.held or (is_resent and lock.item):
                continue
            if holder := next(self._holders_against(owner, lock), None):
                return f"{holder.describe()} blocks the lock {lock.describe()}"
            if not is_resent and any(self._waiters_against(owner, lock)):
                return f"earlier requests wait for a lock that blocks {lock.describe()}"
            if not is_resent and max(self.changes.floor, self.changes.remembered(lock)) > locking.base:
                return f"an entry after {locking.base} may have needed a lock that conflicts with {lock.describe()}"
        return ""

    def command_refusal(self, session: bytes) -> str:
        """Likewise for a command, which may write to any table."""
        for owner, lock in self._against_writes:
            if owner.holder.spares != session:
                return f"{owner.describe()} holds the lock {lock.describe()}"
        return ""

    def appended(self, locking: Locking, index: int) -> None:
        """End an owner's locks with its entry. The caller has noted the changes to `needs`."""
        owner = self.owners.get(locking.owner)
        if owner is not None:
            self.changes.note(owner.held, index)
            if owner.number <= locking.number:
                self._cancel(owner)
                self._release(owner, owner.held.difference(locking.keeps))


def _spares(owner: Owner, other: Owner, lock: Lock) -> bool:
    """A schema change lets its own process use its tables, because a migration may be waiting for a thread of it."""
    if not owner.holder.spares or lock.item or not lock.table:
        return False
    return owner.id[PROCESS] == other.id[PROCESS] and owner.source[0] == other.source[0]


def _awaited_by(owner: Owner) -> str:
    return owner.awaited.describe() if owner.awaited is not None else "a lock in its host's database"
